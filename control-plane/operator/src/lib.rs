//! What operators do with a cluster, as async functions. Callers only parse, call and render.
//!
//! A change has two steps: a function compares the input with the cluster and returns a [`Plan`], and
//! [`Cluster::apply`] writes it. In between, a caller can show the plan, ask, or [check](Cluster::check) it.
//!
//! In reading order:
//! - [`context`]: connects with a context file; [`cluster`]: reads and writes; [`error`]: how calls fail
//! - [`resources`], [`difference`], [`plan`]: what exists, and what would change; [`document`]: resources as TOML
//! - [`apply`]: gets and applies resources of any kind
//! - [`tenant`], [`key`], with [`limits`] and [`patch`]; [`usage`]; [`drain`]
//! - [`moment`]: the clock, and times as text

pub mod apply;
pub mod cluster;
pub mod context;
pub mod difference;
pub mod document;
pub mod drain;
pub mod error;
pub mod key;
pub mod limits;
pub mod moment;
pub mod patch;
pub mod plan;
pub mod resources;
pub mod tenant;
pub mod usage;

pub use cluster::Cluster;
pub use error::{Error, Result};
pub use plan::{Applied, Plan};
pub use resources::Resources;
