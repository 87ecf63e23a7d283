//! The client against mock voters, some of which misbehave.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod ask;
mod disk;
mod follow;
mod renew;
mod warm;
mod world;
