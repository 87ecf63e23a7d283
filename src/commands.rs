//! Commands that read and change a cluster. They parse, call the `operator` library, and render; one file per noun.
//!
//! What they share: [`context`] says which cluster, [`change`] writes a change, and [`hints`] adds to an error what to do
//! next.

pub mod adapter;
pub mod api_token;
pub mod apply;
pub mod approval;
pub mod audit;
pub mod backup;
pub mod batch;
pub mod cache;
pub mod certificate;
pub mod change;
pub mod cluster_version;
pub mod context;
pub mod deployment;
pub mod dnssec;
pub mod domain;
pub mod drain;
pub mod fleet;
pub mod freeze;
pub mod geo;
pub mod get;
pub mod guard;
pub mod hints;
pub mod history;
pub mod hosts;
pub mod import;
pub mod invite;
pub mod issuer;
pub mod job;
pub mod key;
pub mod limits;
pub mod live_view;
pub mod login;
pub mod logs;
pub mod member;
pub mod model;
pub mod names;
pub mod node;
pub mod operators;
pub mod pending;
pub mod prepared;
pub mod price;
pub mod region;
pub mod restore;
pub mod rollout;
pub mod run;
pub mod sandbox;
pub mod show;
pub mod split;
pub mod status;
pub mod store;
pub mod suspension;
pub mod tenant;
pub mod tls;
pub mod tool;
pub mod transcript;
pub mod upgrade;
pub mod usage;

pub use context::ClusterOptions;

/// Parses the options of one command.
#[cfg(test)]
fn parse<T: clap::Args>(words: &str) -> Result<T, clap::Error> {
    let command = T::augment_args(clap::Command::new("x").no_binary_name(true));
    T::from_arg_matches(&command.try_get_matches_from(words.split_whitespace())?)
}
