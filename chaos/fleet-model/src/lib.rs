//! A model of the intent, for all simulations of the planner.

mod store;

pub use store::{Store, agent_key};

/// Parses a name that a simulation has made up.
pub fn name<T: std::str::FromStr<Err: std::fmt::Debug>>(text: &str) -> T {
    text.parse().expect("a simulation's own names are valid")
}
