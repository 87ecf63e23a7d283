//! Files, batches and background responses. The [`calls`] of clients write them to the [`stores`] of regions, and
//! [`jobs`] runs them. [`upkeep`] erases them when [`retention`] says so. A [`draft`] has what a background response has generated and not stored yet.

pub(crate) mod calls;
pub(crate) mod draft;
pub(crate) mod jobs;
pub(crate) mod retention;
pub(crate) mod stores;
pub(crate) mod upkeep;
