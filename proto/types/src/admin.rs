//! What the admin endpoints of edges, region agents and name servers return.
//!
//! The reader may be older or newer than the writer. So unknown fields are skipped, a field that is added later needs a
//! default, and words such as states and reasons are text instead of enums.

pub mod adapters;
pub mod batches;
pub mod dns;
pub mod fleet;
pub mod limits;
pub mod preflight;
pub mod replicas;
pub mod request;
pub mod rollouts;
pub mod route;
pub mod store_call;
pub mod stores;
pub mod traffic;
pub mod transcripts;

/// A word from a set that may grow. The writer's constants are not copied, since edges record some for each request.
pub type Word = std::borrow::Cow<'static, str>;

/// What `/readyz` of an agent says while its node has nothing to run.
pub const NO_REPLICAS: &str = "waits for a deployment with replicas on this node";
/// The same while its first replica starts, which can take long.
pub const FIRST_REPLICA: &str = "waits for the first replica to be ready";
