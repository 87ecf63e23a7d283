//! Finds out who has sent a request, and whether they are let in. Every later step needs the result, which only this
//! file can make.

use crate::Edge;
use crate::base::decision_log::Decision;
use crate::base::origin::Origin;
use crate::base::refusal::Refusal;
use crate::base::tenant_table::subject::Subject;
use crate::base::tenant_table::{Caller, KeyRefused};
use crate::steps::record::Record;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use types::{ApiKey, KeyId};

/// A caller that has been let in, for one request.
pub(crate) struct Authorized {
    caller: Caller,
    /// The request's entry in the decision log.
    pub(crate) decision: Arc<Decision>,
}

/// How a request shows who has sent it.
pub(crate) enum Credential<'a> {
    /// An API key, or a token that stands for one.
    Shown(&'a str),
    /// What an earlier request has proven: the one that created a job, or opened a session.
    Proven(Proof),
}

#[derive(Clone)]
pub(crate) struct Proof {
    pub(crate) key: KeyId,
    pub(crate) subject: Option<Arc<Subject>>,
    /// A session ends with the secret that has opened it. A job belongs to its key, and has none.
    pub(crate) hash: Option<types::KeyHash>,
}

impl Deref for Authorized {
    type Target = Caller;

    fn deref(&self) -> &Caller {
        &self.caller
    }
}

impl Authorized {
    pub(crate) fn proof(&self) -> Proof {
        Proof { key: self.key_id(), subject: self.subject.clone(), hash: self.shown_hash }
    }
}

impl Edge {
    pub(crate) async fn authorize(
        &self,
        credential: Credential<'_>,
        origin: Origin,
        traceparent: Option<&str>,
        record: &mut Record<'_>,
    ) -> Result<Authorized, Refusal> {
        self.check_certificate()?;
        let caller = match credential {
            Credential::Shown(text) => self.caller_showing(text, origin, record).await?,
            Credential::Proven(proof) => self.caller_of(&proof, origin)?,
        };
        // This comes first, so that a rejection is recorded with its tenant.
        let decision = record.authenticated(&caller, traceparent);
        check_access(&caller)?;
        Ok(Authorized { caller, decision })
    }

    /// The same checks for a job that waits or a session that is open, which are no new requests. Returns the caller as
    /// it is now.
    pub(crate) fn check_again(&self, proof: &Proof, origin: Origin) -> Result<Caller, Refusal> {
        self.check_certificate()?;
        let caller = self.caller_of(proof, origin)?;
        check_access(&caller)?;
        Ok(caller)
    }

    /// The same for work that is a part of an earlier request, whose entry in the decision log it shares.
    pub(crate) fn authorize_again(
        &self,
        proof: &Proof,
        origin: Origin,
        decision: Arc<Decision>,
    ) -> Result<Authorized, Refusal> {
        Ok(Authorized { caller: self.check_again(proof, origin)?, decision })
    }

    pub(crate) fn check_certificate(&self) -> Result<(), Refusal> {
        if self.is_revoked.load(Relaxed) {
            Err(Refusal::NotReady { missing: "valid certificate" })
        } else {
            Ok(())
        }
    }

    /// The credential is looked at first, so that a valid one works from an address that is being throttled.
    async fn caller_showing(
        &self,
        credential: &str,
        origin: Origin,
        record: &mut Record<'_>,
    ) -> Result<Caller, Refusal> {
        let address = origin.address();
        let found = match ApiKey::parse(credential) {
            Ok(key) => {
                let owner = self.tenants.owner(&key, origin, self.clock.wall());
                owner.map_err(|refused| refusal(refused, key.id()))
            }
            Err(_) if jwt::Token::is_meant(credential) => {
                Box::pin(self.bearer(credential, origin, record)).await
            }
            Err(_) => Err(Refusal::BadKey),
        };
        if let (Err(Refusal::BadKey | Refusal::BadToken(_)), Some(address)) = (&found, address)
            && let Some(retry_after) = self.wrong_keys.lock().count(address.ip(), self.clock.now())
        {
            return Err(Refusal::TooManyBadKeys { retry_after });
        }
        found
    }

    async fn bearer(&self, token: &str, origin: Origin, record: &mut Record<'_>) -> Result<Caller, Refusal> {
        let subject = self.issuers.subject(token, self.clock).await.inspect_err(|refusal| {
            if let Some(rejected) = self.issuers.recognize(token, refusal, self.clock) {
                record.token_rejected(rejected, refusal);
            }
        })?;
        self.caller_with(subject.key, None, Some(subject), origin)
    }

    fn caller_of(&self, Proof { key, subject, hash }: &Proof, origin: Origin) -> Result<Caller, Refusal> {
        let subject = subject.as_ref().map(|subject| self.issuers.current(subject)).transpose()?;
        self.caller_with(*key, *hash, subject, origin)
    }

    fn caller_with(
        &self,
        key: KeyId,
        hash: Option<types::KeyHash>,
        subject: Option<Arc<Subject>>,
        origin: Origin,
    ) -> Result<Caller, Refusal> {
        let owner = self.tenants.find(key, hash, origin, self.clock.wall());
        let mut caller = owner.map_err(|refused| refusal(refused, key))?;
        caller.subject = subject;
        Ok(caller)
    }
}

fn check_access(caller: &Caller) -> Result<(), Refusal> {
    // The address comes first, so that a thief learns nothing else.
    let address = caller.origin.address().map(|address| address.ip());
    if caller.origin.is_new_use() && !caller.key().works_from(address) {
        return Err(Refusal::AddressNotAllowed(address.map(|address| address.to_canonical())));
    }
    if caller
        .subject
        .as_ref()
        .is_some_and(|subject| caller.settings().suspended_subjects.contains(&subject.id))
    {
        return Err(Refusal::SubjectSuspended);
    }
    match (caller.settings().suspended, caller.key().suspended) {
        (true, _) => Err(Refusal::Suspended),
        (false, true) => Err(Refusal::KeySuspended),
        (false, false) => Ok(()),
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
