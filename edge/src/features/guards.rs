//! Guards: the [`table`] of those that exist, the [`screen`] that applies them to a request, and [`moderations`].

pub(crate) mod moderations;
pub(crate) mod screen;
pub(crate) mod table;
