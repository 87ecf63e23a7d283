//! Guards: the [`table`] of those that exist, the [`screen`] that applies them to a request, and [`moderations`].
//!
//! Each [`call`] of a model waits in one of the [`queues`], and a [`canary`] tests that the model reads. The [`memory`]
//! spares a turn the work of earlier ones.

mod call;
pub(crate) mod canary;
pub(crate) mod memory;
pub(crate) mod moderations;
pub(crate) mod queues;
pub(crate) mod screen;
pub(crate) mod table;
