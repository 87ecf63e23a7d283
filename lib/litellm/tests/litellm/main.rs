#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod bad_input;
mod manual;
mod properties;
mod secrets;
mod settings;
mod world;
