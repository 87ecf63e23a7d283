//! What operators do with a cluster, as async functions. Callers only parse, call and render.
//!
//! A change has two steps: a function compares the input with the cluster and returns a [`Plan`], and
//! [`review::apply`] writes it. In between, a caller can show the plan, ask, or [check](Cluster::check) it.
//!
//! In reading order:
//! - [`context`]: connects with a context file; [`cluster`]: reads and writes; [`error`]: how calls fail
//! - [`resources`], [`difference`], [`plan`]: what exists, and what would change; [`document`]: resources as TOML
//! - [`places`] and [`effects`], with [`review`]: the clients and the stored data that a plan would hurt
//! - [`apply`]: gets and applies resources of any kind
//! - [`tenant`], [`key`], with [`limits`] and [`patch`]; [`guard`]; [`issuer`]; [`tool`]; [`batch`], [`stores`]; [`usage`]
//! - [`model`], [`adapter`], [`price`], [`deployment`]; [`region`]; [`node`], [`drain`]
//! - [`domain`]: the global name, with its keys and certificates
//! - [`member`], [`cluster_version`], [`upgrade`]; [`access`], [`invitation`], [`join_token`], [`api_token`], [`audit`], [`drills`]
//! - [`status`], with [`hosts`]; [`history`], [`scope`]; [`explain`], [`requests`]; [`fleet`]; [`traffic`]
//! - [`moment`]: the clock, and times as text

pub mod access;
pub mod adapter;
pub mod api_token;
pub mod apply;
pub mod audit;
pub mod batch;
pub mod cluster;
pub mod cluster_version;
pub mod context;
pub mod deployment;
pub mod difference;
pub mod document;
pub mod domain;
pub mod drain;
pub mod drills;
pub mod effects;
pub mod error;
pub mod explain;
pub mod fleet;
pub mod freeze;
pub mod gpu_job;
pub mod guard;
pub mod history;
pub mod hosts;
pub mod invitation;
pub mod issuer;
pub mod join_token;
pub mod key;
pub mod limits;
pub mod member;
pub mod model;
pub mod moment;
mod names;
pub mod node;
pub mod patch;
pub mod places;
pub mod plan;
mod prefill;
pub mod preflight;
pub mod price;
pub mod region;
pub mod requests;
pub mod resources;
pub mod review;
pub mod rollout;
pub mod scope;
pub mod seed;
pub mod split;
pub mod status;
mod store_call;
pub mod stores;
pub mod suspension;
pub mod tenant;
pub mod tool;
pub mod traffic;
pub mod transcript;
pub mod upgrade;
pub mod usage;
pub mod version;

pub use cluster::Cluster;
pub use error::{Error, Result};
pub use plan::{Applied, Plan};
pub use resources::Resources;
pub use telemetry::{Entity, EntityKind, graph};

/// Handlers of servers need futures that are `Send`, which an async closure can prevent unnoticed.
#[cfg(test)]
#[allow(dead_code, reason = "it only has to compile")]
fn futures_are_send(cluster: &Cluster, host: &types::NodeKey, document: &document::Document) -> impl Send {
    async move {
        let scope = types::intent::DrainScope::Node(host.clone());
        let plan = apply::plan(cluster, document, apply::Options::default()).await?;
        review::apply(cluster, &plan).await?;
        drain::wait(cluster, &scope, |_| ()).await?;
        usage::report(cluster, &usage::Query::default()).await?;
        node::test::Test::start(cluster, host, None, None).await?.finish().await?;
        history::events(cluster, moment::now(), moment::now(), None).await?;
        status::read(cluster).await;
        preflight::run(cluster, &[]).await;
        explain::request("")?.ask(cluster, None).await?;
        access::has_member(cluster, host).await?;
        upgrade::plan(cluster, "", &[]).await?;
        upgrade::install(cluster, host, "").await
    }
}
