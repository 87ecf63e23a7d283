//! Decides which text a guard checks, and what of a response may be sent. Pure: the edge asks the models.
//!
//! [`prompt`] finds the texts of a request, and [`hold`] those of a response, whose events it keeps until they are
//! checked. Both [`fold`] them first. [`patterns`] search them. For a model they are cut into [`pieces`], and
//! [`dialect`] writes the call and reads its [`verdict`]. [`share`] bounds a tenant's calls, and [`moderation`] writes
//! verdicts for clients.

pub mod dialect;
mod fold;
pub mod hold;
pub mod moderation;
pub mod patterns;
pub mod pieces;
pub mod prompt;
pub mod share;
pub mod verdict;
