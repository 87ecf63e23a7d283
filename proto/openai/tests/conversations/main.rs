//! Conversations of agents through both translations: what the server gets, what the client gets, and what comes back.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod client;
mod histories;
mod pieces;
mod tools;
mod turns;
