//! The files of batches, and the states of their jobs. Pure.
//!
//! A tenant uploads a [`file`] of [`lines`], and creates a batch, which is a [`job`] for edges. So is a background
//! [`response`]. [`names`] says where a store has all that, [`page`] lists it, [`totals`] bounds it, and [`retention`] says when
//! it is erased. [`call`] has its paths in the API, and [`messages`] the forms of Anthropic's.
//!
//! [`duty`] says which edges watch a store, and a [`lease`] which jobs an edge runs. [`places`] shares an edge between
//! batches, and [`alike`] tells a bad line from a bad moment. Only [`intact`] results reach a client.
//!
//! A store also has the [`transcript`]s of tenants, of which an [`export`] makes a training set.

pub mod alike;
pub mod call;
pub mod duty;
pub mod export;
pub mod file;
pub mod intact;
pub mod job;
pub mod lease;
pub mod lines;
pub mod messages;
pub mod names;
pub mod page;
pub mod places;
pub mod response;
pub mod retention;
pub mod totals;
pub mod transcript;

#[cfg(test)]
mod tests;
