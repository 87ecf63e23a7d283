//! Why a node does not take a request that another may take.

use types::Condition;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rejection {
    NoPath,
    NoModel,
    RateLimit,
    /// It or its model cannot do what the request asks for.
    Unsupported,
    /// The key or the account of this edge, which is none of the client's business.
    Account,
    /// It has read the files of the adapter, and cannot use them.
    Adapter,
}

impl Rejection {
    /// What the status of a server means. `condition` is what its body says of the server, if that was read.
    pub(super) fn from_status(status: u16, condition: Option<Condition>) -> Option<Self> {
        match (status, condition) {
            (401..=403 | 407, _) | (_, Some(Condition::Unpaid)) => Some(Self::Account),
            (429, _) => Some(Self::RateLimit),
            (404, Some(Condition::WrongModel)) => Some(Self::NoModel),
            (404 | 405, _) => Some(Self::NoPath),
            _ => None,
        }
    }
}
