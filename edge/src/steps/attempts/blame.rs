//! Decides whose fault an error is. Servers answer 5xx when they are broken, but also to requests that their template,
//! model or memory cannot take; firewalls answer 403 to some prompts, and providers 402 to expensive ones. And a server that has
//! lost its model may call every request invalid.
//!
//! So such an error counts against its server only when that is settled: another server has answered the request, or this
//! one fails a plain request too. A request that fails the same way on servers that serve others is at fault itself.

use crate::Edge;
use crate::base::servers::{Rejections, Server, Use};
use crate::process::probe::server::ServerProbe;
use crate::steps::admitted::Admitted;
use crate::steps::attempts::lease::Lease;
use futures_util::future::join_all;
use openai::Endpoint;
use openai::reply::{Cause, ServerError};
use routing::{Node, Outcome};
use std::sync::Arc;
use std::time::{Duration, Instant};
use types::{NodeKey, TenantName};

/// The errors of one request that are not settled. Attempts bound their number.
#[derive(Default)]
pub(crate) struct Suspects(Vec<Suspect>);

pub(crate) struct Suspect {
    key: NodeKey,
    node: Node,
    server: Arc<Server>,
    pub(crate) error: Box<ServerError>,
    tenant: TenantName,
    at: Instant,
}

impl Suspect {
    /// `None` if the error shows whose fault it is.
    pub(crate) fn from_error(lease: &Lease<'_>, error: &ServerError) -> Option<Self> {
        let is_open = match error.cause {
            Cause::Unclear | Cause::Unsupported => true,
            Cause::Server => !error.is_finish_reason(),
            Cause::Account => matches!(error.status, 402 | 403),
            Cause::Request => {
                error.is_rejection() && error.status != 413 && !error.error.is_context_exceeded()
            }
            Cause::NoRoom | Cause::NotHere => false,
        };
        let (server, at) = (lease.server.clone().filter(|_| is_open)?, Instant::now());
        Some(Self {
            key: lease.node.clone(),
            node: lease.entry.clone(),
            server,
            error: error.clone().into(),
            tenant: lease.admitted.tenant.clone(),
            at,
        })
    }

    /// Whether the server has answered a request for the model that was sent after the error. If no client has sent one,
    /// the edge does.
    async fn serves_others(&self, edge: &Edge, admitted: &Admitted, path: &'static str) -> bool {
        // With these statuses, a server does not claim to have failed.
        if (self.error.status < 500 || self.error.status == 501) && self.error.cause == Cause::Unsupported {
            return true;
        }
        let _turn = self.server.probe_turn.acquire().await;
        let known = self.server.facts().last_trial.filter(|trial| trial.version == admitted.version);
        if let Some(trial) = known.filter(|trial| trial.sent > self.at) {
            return trial.is_served;
        }
        let sent = Instant::now();
        // It may lack the whole endpoint.
        let may_lack_path = self.error.cause == Cause::Unsupported && path != Endpoint::Chat.path();
        let is_served = self.trial(edge, admitted, path).await
            || may_lack_path && self.trial(edge, admitted, Endpoint::Chat.path()).await;
        self.server.facts().note_trial(admitted.version, sent, is_served);
        is_served
    }

    async fn trial(&self, edge: &Edge, admitted: &Admitted, path: &'static str) -> bool {
        let to = ServerProbe { edge, key: &self.key, node: &self.node, server: &self.server };
        match Use::from_path(path) {
            Some(tried) => to.responds_to(tried, &admitted.model).await,
            // An image or speech costs too much for a trial, so the server's words have to do.
            None => self.error.cause == Cause::Unsupported,
        }
    }

    /// Has the edge test the server if it goes on rejecting requests. Returns false if no test resembles this one.
    pub(crate) fn note_rejection(&self, admitted: &Admitted, path: &str, is_disputed: bool) -> bool {
        let Some(used) = Use::from_path(path) else { return false };
        let first = Rejections { model: admitted.model.clone(), used, count: 0, is_disputed, since: self.at };
        let mut facts = self.server.facts();
        let rejections = facts.rejections.get_or_insert(first);
        rejections.count = rejections.count.saturating_add(1);
        rejections.is_disputed |= is_disputed;
        true
    }

    /// Another server has accepted the request that this one has called invalid.
    pub(crate) fn disprove(&self, edge: &Edge, admitted: &Admitted, path: &str) {
        self.note_rejection(admitted, path, true);
        edge.health().note_error(&self.key, Some(&self.tenant), edge.clock.now());
    }

    fn blame(&self, edge: &Edge) {
        self.server.note_error(self.error.status, &self.error.body);
        let (mut health, now) = (edge.health(), edge.clock.now());
        health.settled(&self.key, Outcome::Failed, now);
        health.note_error(&self.key, Some(&self.tenant), now);
    }
}

impl Suspects {
    pub(crate) fn add(&mut self, suspect: Suspect) {
        self.0.push(suspect);
    }

    pub(crate) fn last_error(&self) -> Option<&ServerError> {
        self.0.last().map(|suspect| &*suspect.error)
    }

    /// Another server has answered the request. One that has said that it cannot is only different.
    pub(crate) fn answered_elsewhere(&mut self, edge: &Edge, admitted: &Admitted, path: &str) {
        for one in self.0.drain(..) {
            match one.error.cause {
                Cause::Unsupported => {}
                Cause::Account if one.note_rejection(admitted, path, true) => {}
                _ => one.blame(edge),
            }
        }
    }

    /// No server has answered the request. Returns the error if it is the request's fault.
    pub(crate) async fn unanswered(
        &mut self,
        edge: &Edge,
        admitted: &Admitted,
        path: &'static str,
    ) -> Option<Box<ServerError>> {
        let all = std::mem::take(&mut self.0);
        let is_explained = |one: &Suspect| {
            matches!(one.error.cause, Cause::Unsupported | Cause::Account)
                || all.iter().filter(|other| other.error.is_like(&one.error)).count() > 1
        };
        let is_innocent = async |one: &Suspect| {
            let serves = tokio::time::timeout(TRIAL_MAX, one.serves_others(edge, admitted, path));
            // A server that is too busy for the trial is not known to be broken.
            if is_explained(one) { serves.await.ok() } else { Some(false) }
        };
        let verdicts = join_all(all.iter().map(is_innocent)).await;
        // A provider's bad moment looks the same to one request after another, so that takes two servers.
        let is_lasting = |one: &Suspect| {
            one.error.cause != Cause::Server
                || all.iter().any(|other| other.key != one.key && other.error.is_like(&one.error))
        };
        let mut request_error = None;
        for (suspect, is_innocent) in all.iter().zip(verdicts) {
            match is_innocent {
                Some(true) if is_lasting(suspect) => request_error = Some(suspect),
                Some(false) => suspect.blame(edge),
                Some(true) | None => {}
            }
        }
        request_error.map(|suspect| suspect.error.clone())
    }
}

/// The client is waiting for its error.
const TRIAL_MAX: Duration = Duration::from_secs(5);
