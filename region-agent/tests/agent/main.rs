//! Agents with real child processes, which start, crash, hang and end.
//!
//! [`stand_in`] is the engine. [`replicas`] and [`restart`] test a whole agent without a control plane, and [`follow`]
//! one with a mock voter; [`world`] sets them up. [`change`] tests a [`node`] whose intent changes.
//! [`stock`] tests engines such as vLLM. [`ingress`] needs no processes.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod change;
mod follow;
mod ingress;
mod node;
mod replicas;
mod restart;
mod stand_in;
mod stock;
mod world;
