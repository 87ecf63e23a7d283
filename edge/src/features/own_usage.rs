//! What tenants can ask about their own usage: the [`query`], and the [`ledger`] that answers it.

pub(crate) mod ledger;
pub(crate) mod query;
