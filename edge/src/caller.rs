//! Finds out who has sent a request: the tenant of its API key, or of the key that its token stands for.

use crate::Edge;
use crate::refusal::Refusal;
use crate::tenant_table::{Caller, KeyRefused};
use std::net::SocketAddr;
use std::sync::atomic::Ordering::Relaxed;
use types::{ApiKey, KeyId};

impl Edge {
    /// The credential is looked at first, so that a valid one works from an address that is being throttled.
    pub(crate) async fn caller(&self, credential: &str, from: Option<SocketAddr>) -> Result<Caller, Refusal> {
        let refusal = match ApiKey::parse(credential) {
            Ok(key) => match self.tenants.owner(&key, self.clock.wall()) {
                Ok(caller) => return Ok(caller),
                Err(refused) => refusal(refused, key.id()),
            },
            Err(_) if jwt::Token::is_meant(credential) => match Box::pin(self.bearer(credential)).await {
                Ok(caller) => return Ok(caller),
                Err(refusal) => refusal,
            },
            Err(_) => Refusal::BadKey,
        };
        let sender = from.filter(|_| matches!(refusal, Refusal::BadKey | Refusal::BadToken(_)));
        let wait = sender.and_then(|sender| self.wrong_keys.lock().count(sender.ip(), self.clock.now()));
        Err(wait.map_or(refusal, |retry_after| Refusal::TooManyBadKeys { retry_after }))
    }

    /// The caller with this key, which has been proven in some other way.
    pub(crate) fn caller_with(&self, key: KeyId) -> Result<Caller, Refusal> {
        self.tenants.owner_by_id(key, self.clock.wall()).map_err(|refused| refusal(refused, key))
    }

    pub(crate) fn check_certificate(&self) -> Result<(), Refusal> {
        if self.is_revoked.load(Relaxed) {
            Err(Refusal::NotReady { missing: "valid certificate" })
        } else {
            Ok(())
        }
    }

    async fn bearer(&self, token: &str) -> Result<Caller, Refusal> {
        let subject = self.issuers.subject(token, self.clock).await?;
        let mut caller = self.caller_with(subject.key)?;
        caller.subject = Some(subject);
        Ok(caller)
    }
}

fn refusal(refused: KeyRefused, key: KeyId) -> Refusal {
    match refused {
        KeyRefused::Unknown => Refusal::BadKey,
        KeyRefused::Expired(tenant) => Refusal::ExpiredKey(tenant, key),
        KeyRefused::Revoked(tenant) => Refusal::RevokedKey(tenant, key),
        KeyRefused::NoTable => Refusal::NotReady { missing: "tenant table" },
    }
}
