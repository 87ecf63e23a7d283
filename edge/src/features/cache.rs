//! The response cache: its [`memory`], and the [`lookup`] of a request in it.

pub(crate) mod lookup;
pub(crate) mod memory;
