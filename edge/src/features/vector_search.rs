//! Searches vector stores. A [`search`] asks the tenant's [`models`], and has a [`replica`] do the scan.
//!
//! The API of vector stores and their indexing are parts of `batches`, since they are items and jobs of a store.

pub(crate) mod models;
mod replica;
pub(crate) mod search;
