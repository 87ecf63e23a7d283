//! Keeps the chats of tenants who have that switched on, and exports them.
//!
//! A request has a [`capture`], which ends in the [`queue`]. The [`writer`] takes that to the stores, so no request waits for
//! one. An [`export`] reads them again, and [`stock`] finds what a tenant has.

pub(crate) mod capture;
pub(crate) mod export;
pub(crate) mod queue;
pub(crate) mod stock;
pub(crate) mod writer;
