//! API tokens, and the receipts of the creates that they made.
//!
//! Like those in [`decide`](super::decide), the rules for changes also judge old logs.

use super::{Access, Denied, Edit};
use std::collections::BTreeMap;
use std::time::Duration;
use types::access::{ApiToken, Bearer, Digest, Holder, Idempotency, Receipt, Record, Scope};
use types::intent::Revision;
use types::{NodeName, UnixMs};

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NotAuthenticated {
    #[error("the API token is wrong or was revoked")]
    Unknown,
    #[error("the API token has expired; an admin can replace it with `rhumb access api-token create`")]
    Expired,
}

/// Apart from the other records, which each action goes through.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Receipts {
    by_id: BTreeMap<Digest, Receipt>,
    /// Two writes never have the same revision.
    by_age: BTreeMap<Revision, Digest>,
}

impl Receipts {
    pub(super) fn insert(&mut self, receipt: Receipt) {
        self.remove(&receipt);
        self.by_id.insert(receipt.of.id, receipt);
        self.by_age.insert(receipt.revision, receipt.of.id);
    }

    pub(super) fn remove(&mut self, receipt: &Receipt) {
        if let Some(gone) = self.by_id.remove(&receipt.of.id) {
            self.by_age.remove(&gone.revision);
        }
    }
}

impl Access {
    pub fn authenticate(&self, bearer: &Bearer, now: UnixMs) -> Result<&ApiToken, NotAuthenticated> {
        // Digests are compared, so the time that this takes says nothing about the secret.
        match self.api_token(bearer.name.operator()).filter(|token| token.digest == bearer.secret.digest()) {
            None => Err(NotAuthenticated::Unknown),
            Some(token) if token.expires_unix_ms <= now => Err(NotAuthenticated::Expired),
            Some(token) => Ok(token),
        }
    }

    /// The token that acts as this operator.
    pub(super) fn api_token(&self, operator: &NodeName) -> Option<&ApiToken> {
        let Record::ApiToken(found) = self.records.get(&format!("api-token/{operator}"))? else {
            return None;
        };
        Some(found)
    }

    /// Whether `token` is an API token that `creator` has created.
    pub(super) fn acts_for(&self, token: &Holder, creator: &Holder) -> bool {
        matches!(token, Holder::Operator(name) if self.api_token(name).is_some_and(|it| it.created_by == *creator))
    }

    pub fn receipt(&self, id: &Digest, now: UnixMs) -> Option<&Receipt> {
        self.receipts.by_id.get(id).filter(|receipt| now < receipt.unix_ms + RECEIPT_LASTS)
    }

    /// Oldest first.
    pub fn receipts(&self) -> impl Iterator<Item = &Receipt> {
        self.receipts.by_age.values().filter_map(|id| self.receipts.by_id.get(id))
    }

    pub(super) fn create_api_token(&self, token: ApiToken, at: UnixMs) -> Result<Vec<Edit>, Denied> {
        let life = Duration::from_millis(token.expires_unix_ms.0.saturating_sub(at.0));
        if life.is_zero() || life > LIFE_MAX {
            return Err(Denied::ApiTokenLife);
        }
        let is_scoped = token.permissions.scope < Scope::Cluster;
        if token
            .permissions
            .tenants
            .as_ref()
            .is_some_and(|it| !is_scoped || !(1..=TENANTS_MAX).contains(&it.len()))
        {
            return Err(Denied::ApiTokenTenants);
        }
        let operator = token.name.operator();
        if self.api_token(operator).is_some_and(|known| at < known.expires_unix_ms) {
            return Err(Denied::ApiTokenExists(token.name));
        }
        if self.operator(operator).is_some() {
            return Err(Denied::SharedName(operator.clone()));
        }
        self.has_room("API tokens", TOKENS_MAX, at, |record| matches!(record, Record::ApiToken(_)))?;
        Ok(vec![Edit::Put(Record::ApiToken(token))])
    }

    /// Each receipt takes old ones with it, so that no timer is needed.
    pub(super) fn issue_receipt(
        &self,
        of: Idempotency,
        revision: Revision,
        at: UnixMs,
    ) -> Result<Vec<Edit>, Denied> {
        if self.receipt(&of.id, at).is_some() {
            return Err(Denied::Repeated);
        }
        let is_full = self.receipts.by_id.len() >= RECEIPTS_MAX;
        let old =
            self.receipts().take(DROPPED_MAX).filter(|old| is_full || old.unix_ms + RECEIPT_LASTS <= at);
        let new = Edit::Put(Record::Receipt(Receipt { of, revision, unix_ms: at }));
        Ok(old.map(|old| Edit::Delete(Record::Receipt(*old))).chain([new]).collect())
    }
}

const LIFE_MAX: Duration = Duration::from_secs(5 * 366 * 86_400);
const TENANTS_MAX: usize = 100;
const TOKENS_MAX: usize = 10_000;
/// Outlasts a queue of retries that is stuck overnight.
const RECEIPT_LASTS: Duration = Duration::from_secs(86_400);
/// Some 20 MB in the memory of each voter.
const RECEIPTS_MAX: usize = 100_000;
/// More than one, so that the table shrinks after a busy day.
const DROPPED_MAX: usize = 4;
