//! A model of what `control-plane/src/quota` does around the real allocators, for all simulations of limits.
//!
//! A simulation has the clock, the links and the elections. It calls a [`Voter`], and then delivers what that has
//! [sent](Voter::take_sent). Its edges have the buckets, and a [`Session`] each.

mod session;
mod voter;

pub use session::{Message, Process, Session};
pub use voter::Voter;
