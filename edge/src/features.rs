//! What only some tenants, models or clusters use. Each feature has its state, its steps and its tasks in one folder.

pub(crate) mod adapters;
pub(crate) mod batches;
pub(crate) mod cache;
pub(crate) mod gpu_jobs;
pub(crate) mod guards;
pub(crate) mod issuers;
pub(crate) mod kept_responses;
pub(crate) mod models;
pub(crate) mod own_usage;
pub(crate) mod rollouts;
pub(crate) mod tools;
pub(crate) mod transcripts;
pub(crate) mod vector_search;
