//! Runs the engines of one node and gives them requests.
//!
//! Each node has one agent. It starts the engines that the control plane wants there, restarts those that end, and is
//! the only way to reach them. It keeps the latest intent on disk, so it also starts and serves without a control
//! plane.
//!
//! The way of a request: [`ingress`] accepts it from an edge over mutual TLS. [`forward`] reads its headers, waits for
//! one of the [`slots`] that [`dispatch`] shares out, sends it to the engine as an [`upload`], and relays the response.
//!
//! The life of a replica: [`intent`] receives what is [`desired`] on this node. [`replicas`] plans the changes,
//! supervises a process for each replica, and publishes its [`replica_status`].
//!
//! Stock engines, such as vLLM, are no replicas: [`servers`] runs them, and passes requests on as they are.
//! [`pools`] runs the replicas of both kinds that the planner has put here, on [`gpus`] that it claims, and
//! [`inventory`] tells the planner how they are. The [`processes`] of both kinds have the same [`supervisor`], and
//! outlive an agent that is replaced. No replica starts before its [`files`] are fetched and verified. [`jobs`] use the
//! GPUs that no replica needs.
//!
//! Around all of it: [`agent`] starts and stops everything, [`config`] holds the settings and [`node`] what all parts
//! share, such as the state of [`hosted`] servers and [`planned`] replicas. [`load`] is what edges learn of this node;
//! [`admin`] and [`metrics`] are for operators.

mod admin;
mod agent;
mod config;
pub mod desired;
mod dial_out;
mod dispatch;
mod engine_logs;
mod files;
mod forward;
mod gpus;
mod hosted;
pub mod ingress;
pub mod intent;
mod inventory;
pub mod jobs;
mod load;
mod metrics;
pub mod node;
mod planned;
mod pools;
pub mod preflight;
mod processes;
pub mod replica_status;
pub mod replicas;
mod servers;
pub mod slots;
pub mod supervisor;
mod upload;

pub use agent::{StartError, load_identity, run};
pub use config::{Config, ConfigError, File, Problem};
pub use desired::assignment::FIRST_PORT as FIRST_GROUP_PORT;
