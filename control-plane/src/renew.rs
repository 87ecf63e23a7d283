//! Signs certificates, if this voter has the certificate authority. A voter without it, or with a former one, gets it
//! from an operator who changes the authority, or from another voter.

use crate::authorise::peer;
use client::{Dialer, VoterList};
use identity::{Authority, Identity, Live, OPERATOR_LIFE, Role, SignError, Subject};
use proto::v1;
use proto::v1::cluster_client::ClusterClient;
use raft::Raft;
use state::State;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use time::OffsetDateTime;
use tokio::sync::{Semaphore, watch};
use tokio::time::{sleep, timeout};
use tonic::{Request, Response, Status};
use tracing::{error, info, warn};

/// Cheap to clone.
#[derive(Clone)]
pub(crate) struct Renew(Arc<Signer>);

struct Signer {
    /// `None` if only other voters have it.
    authority: watch::Sender<Option<Arc<Authority>>>,
    /// `None` if this voter must not have it.
    dir: Option<PathBuf>,
    life: time::Duration,
    signing: Semaphore,
}

impl Renew {
    pub(crate) fn new(authority: Option<Arc<Authority>>, dir: Option<PathBuf>, life: time::Duration) -> Self {
        Self(Arc::new(Signer {
            authority: watch::Sender::new(authority),
            dir,
            life,
            signing: Semaphore::new(SIGNING_MAX),
        }))
    }

    pub(crate) fn service(&self) -> v1::identity_server::IdentityServer<Self> {
        v1::identity_server::IdentityServer::new(self.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX)
    }

    pub(crate) fn authority(&self) -> Option<Arc<Authority>> {
        self.0.authority.borrow().clone()
    }

    pub(crate) fn authorities(&self) -> watch::Receiver<Option<Arc<Authority>>> {
        self.0.authority.subscribe()
    }

    /// The authority, or an error after which callers try again, if possible at another voter.
    pub(crate) fn signer(&self) -> Result<Arc<Authority>, Status> {
        self.authority().ok_or_else(|| Status::unavailable("this voter has no CA"))
    }

    /// Signs the key in a certificate request (PEM). Returns the certificate (PEM).
    pub(crate) async fn sign(&self, subject: &Subject, request: &str) -> Result<v1::RenewReply, Status> {
        let Some(authority) = self.authority() else {
            return Err(Status::failed_precondition("this voter has no CA; ask another voter"));
        };
        let waited = timeout(WAIT_MAX, self.0.signing.acquire()).await;
        let _permit = waited
            .map_err(|_| Status::resource_exhausted("too many concurrent renewals; retry in a moment"))?;
        let life = if subject.name.role == Role::Operator { OPERATOR_LIFE } else { self.0.life };
        let signed = authority.sign_for(subject, request, life, OffsetDateTime::now_utc());
        let certificate = signed.map_err(|error| match error {
            SignError::TooLong | SignError::BadRequest(_) | SignError::Reserved => {
                Status::invalid_argument(format!("request: {error}"))
            }
            SignError::Make(error) => {
                warn!(name = %subject.name, error = &error as &dyn std::error::Error, "cannot sign a certificate");
                Status::internal("cannot create the certificate")
            }
        })?;
        Ok(v1::RenewReply { certificate, authority: authority.certificate().to_owned() })
    }

    /// Stores the authority that will sign next, unless this voter must not have any.
    pub(crate) fn keep_next(&self, authority: &Authority) -> Result<(), Status> {
        let stored = self.0.dir.as_ref().map_or(Ok(()), |dir| authority.store(&dir.join(NEXT)));
        stored.map_err(|error| Status::failed_precondition(types::error::chain(&error)))
    }

    /// Gets the authority that signs, whenever this voter lacks it. So certificates can be renewed after the loss of any
    /// host. Never returns.
    pub(crate) async fn keep_authority(self, own: Arc<Live>, dialer: Dialer, voters: VoterList) {
        let Some(dir) = &self.0.dir else { return std::future::pending().await };
        let (mut changes, mut round) = (own.changes(), 0_u32);
        loop {
            let current = own.current();
            let was_changed = !current.trusted().trust().authorities.is_empty();
            if self.authority().is_some_and(|authority| !was_changed || authority.signs_for(&current)) {
                round = 0;
                // The sender is part of `own`.
                let _ = changes.changed().await;
                continue;
            }
            self.0.authority.send_replace(None);
            if let Some(authority) = obtain(dir, &current, &dialer, &voters).await {
                info!("this voter signs certificates now");
                self.0.authority.send_replace(Some(Arc::new(authority)));
                continue;
            }
            // The first rounds may come before the others know this voter.
            round += 1;
            if round == WARN_AFTER {
                warn!("no other voter sends the CA; this voter cannot sign certificates");
            }
            sleep(COPY_EVERY).await;
        }
    }
}

async fn obtain(dir: &Path, own: &Identity, dialer: &Dialer, voters: &VoterList) -> Option<Authority> {
    let store = |certificate: &str, key: &str| {
        let stored = Authority::copy(certificate, key, own, dir);
        stored
            .inspect_err(|error| {
                warn!(error = error as &dyn std::error::Error, "cannot store the CA");
            })
            .ok()
    };
    let next = dir.join(NEXT);
    if let Some(kept) = Authority::load(&next).ok().filter(|kept| kept.signs_for(own)) {
        let authority = store(kept.certificate(), &kept.key())?;
        // It is only a second copy now.
        let _ = std::fs::remove_dir_all(next);
        return Some(authority);
    }
    for voter in voters.now().iter() {
        let mut client = ClusterClient::new(dialer.channel(voter));
        let Ok(Ok(reply)) = timeout(WAIT_MAX, client.authority(v1::AuthorityRequest {})).await else {
            continue;
        };
        if let Some(authority) = store(&reply.get_ref().certificate, &reply.get_ref().key) {
            return Some(authority);
        }
    }
    None
}

/// Makes this voter accept the certificates that the replicated state says. Never returns.
pub(crate) async fn follow_trust(raft: Raft<State>, own: Arc<Live>) {
    let (mut writes, mut known) = (raft.recent().newest(), None);
    loop {
        let trust = raft.state().access().trust().cloned();
        if let Some(trust) =
            trust.filter(|trust| known.as_ref().is_none_or(|known| !Arc::ptr_eq(known, trust)))
        {
            if let Err(error) = own.learn(&trust) {
                error!(%error, "cannot read which certificates to accept; the previous ones stay");
            }
            known = Some(trust);
        }
        // The sender is part of `raft`.
        let _ = writes.changed().await;
    }
}

/// Warns each day once the authority is close to its end. Never returns.
pub(crate) async fn watch_expiry(own: Arc<Live>) {
    loop {
        let expires = own.current().trusted().ends();
        if expires - OffsetDateTime::now_utc() < OPERATOR_LIFE {
            warn!(%expires, "the CA expires soon; replace it with `rhumb cluster ca rotate-authority`");
        }
        sleep(Duration::from_secs(86_400)).await;
    }
}

#[tonic::async_trait]
impl v1::identity_server::Identity for Renew {
    async fn renew(&self, request: Request<v1::RenewRequest>) -> Result<Response<v1::RenewReply>, Status> {
        let subject = &peer(&request)?.subject;
        let reply = self.sign(subject, &request.get_ref().request).await?;
        info!(name = %subject.name, "certificate renewed");
        Ok(Response::new(reply))
    }
}

/// Each takes a core for about a millisecond.
const SIGNING_MAX: usize = 2;
const WAIT_MAX: Duration = Duration::from_secs(5);
const MESSAGE_BYTES_MAX: usize = 64 * 1024;
const COPY_EVERY: Duration = Duration::from_secs(2);
const WARN_AFTER: u32 = 15;
/// Below the directory of the authority.
const NEXT: &str = "next";
