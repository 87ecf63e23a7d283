//! The files of batches, and the states of their jobs. Pure.
//!
//! A tenant uploads a [`file`] of [`lines`], and creates a batch, which is a [`job`] for edges. So is a background
//! [`response`]. [`names`] says where a store has all that, [`page`] lists it, [`totals`] bounds it, and [`call`] has its paths in the API.

pub mod call;
pub mod file;
pub mod job;
pub mod lines;
pub mod names;
pub mod page;
pub mod response;
pub mod totals;

#[cfg(test)]
mod tests;
