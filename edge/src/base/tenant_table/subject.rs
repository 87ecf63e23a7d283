//! The person or workload that a verified token is about.

use parking_lot::Mutex;
use quota::Kind;
use quota::token_bucket::TokenBucket;
use std::sync::Arc;
use types::intent::{Limit, Limits, RuleName};
use types::{KeyId, SubjectId};

#[derive(Debug)]
pub(crate) struct Subject {
    pub(crate) id: SubjectId,
    /// What the rule that its token matches gives it.
    pub(crate) key: KeyId,
    pub(crate) limits: Limits,
    /// That rule. `None` for a job of an earlier release, whose order does not name it.
    pub(crate) rule: Option<RuleName>,
    /// All of its tokens share this. `None` without limits.
    pub(crate) used: Option<Arc<Debts>>,
}

/// What a subject has used of each limit at this edge, as a level below zero.
pub(crate) type Debts = Mutex<[Option<(Kind, TokenBucket)>; Limit::ALL.len()]>;
