//! Checks what the clients of a control plane saw against its promises: no acknowledged write is lost or applied twice,
//! reads are linearizable, subscribers get every change once and in order, and all voters agree.
//!
//! Every response of the control plane carries a revision, its position in the log. So no order has to be searched for:
//! the revisions claim one, and it is enough to check that claim. If each response equals what the writes up to its
//! revision give, and revisions never go back in real time, then that order is a linearization.
//!
//! In reading order:
//! - [`record`]: what is recorded
//! - `timeline`: all writes that took effect, in the order of their revisions
//! - `order`: whether that order agrees with real time
//! - `writes`, `reads`, `subscribers`, `voters`: whether each response agrees with it
//! - [`contradiction`]: what was found, in words

pub mod contradiction;
mod order;
mod reads;
pub mod record;
mod subscribers;
mod timeline;
mod voters;
mod writes;

pub use contradiction::{Broken, Contradiction, Part};
pub use record::{
    Call, Change, Content, History, Key, Observed, Operation, Outcome, Selection, Subscriber, Update, Value,
    VoterState,
};

use order::Order;
use std::collections::BTreeSet;
use timeline::Timeline;

/// The result of [`check`].
#[derive(Debug, Clone, Default)]
pub struct Verdict {
    /// The best explanation comes first: a contradiction in the log itself if there is one, between the fewest
    /// operations, and the earliest of those. Later ones are often consequences. Empty if every promise was kept.
    pub contradictions: Vec<Contradiction>,
    /// Acknowledged writes that a voter does not have at the end, as indexes of operations.
    pub lost: BTreeSet<usize>,
    /// Writes without a response that took effect, as indexes of operations.
    pub applied_unanswered: BTreeSet<usize>,
}

/// Checks a complete history.
///
/// A write without a response may have been applied or not; what was seen later decides. So the history must end with a
/// read of everything from each voter, and each write must put a resource that no other write touches.
///
/// # Panics
///
/// If two writes put the same value into the same resource, since nobody could tell them apart.
pub fn check(history: &History) -> Verdict {
    let mut found = Vec::new();
    let timeline = Timeline::new(history, &mut found);
    let order = Order::new(history, &timeline);
    order.check(history, &timeline, &mut found);
    writes::check(history, &timeline, &order, &mut found);
    reads::check(history, &timeline, &mut found);
    subscribers::check(history, &timeline, &mut found);
    voters::check(history, &mut found);
    found.sort_by(|a, b| a.rank(history).cmp(&b.rank(history)));
    Verdict {
        contradictions: found,
        lost: voters::lost(history, &timeline),
        applied_unanswered: timeline.applied_unanswered(),
    }
}
