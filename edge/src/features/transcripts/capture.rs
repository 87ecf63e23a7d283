//! Chooses the requests that get a transcript, and collects each while it runs.

use super::queue::{Fate, Transcript};
use crate::Edge;
use crate::base::memory::{CountedBytes, SMALL_BYTES};
use crate::base::outcome::Ended;
use crate::base::tenant_table::Caller;
use crate::base::{parse, random};
use crate::steps::request::{Kind, Request};
use batch::transcript::{self, Head, Outcome, REQUEST_BYTES_MAX, Recording};
use bytes::Bytes;
use openai::{Endpoint, Usage};
use parking_lot::Mutex;
use std::sync::Arc;
use types::intent::{Revision, Transcripts};
use types::{KeyId, ModelName, Owner, RequestId, SubjectId, UnixMs, UserId};

/// The recipient of a request adds the response, and its record ends it.
#[derive(Clone)]
pub(crate) struct Capture(Arc<Mutex<Option<Captured>>>);

struct Captured {
    owner: Owner,
    revision: Revision,
    key: KeyId,
    subject: Option<SubjectId>,
    user: Option<UserId>,
    request: Bytes,
    media_omitted: bool,
    response: Recording,
    counted: CountedBytes,
}

/// What the record of a request knows at its end.
pub(crate) struct Ending {
    pub(crate) id: RequestId,
    pub(crate) started: UnixMs,
    pub(crate) model: ModelName,
    pub(crate) ended: Ended,
    pub(crate) usage: Usage,
}

/// Chooses a request for a transcript, by returning the revision at which its text has arrived. Any later erasure covers
/// it, also if the request waits in a batch or for a tool. `first_round` is what this has returned for an earlier round.
pub(crate) async fn choose(
    edge: &Edge,
    caller: &Caller,
    kept: Transcripts,
    request: &Request,
    first_round: Option<Revision>,
) -> Option<Revision> {
    let is_sampled = || {
        kept.per_million >= Transcripts::ALL_CHATS
            || random::seed() % u64::from(Transcripts::ALL_CHATS) < u64::from(kept.per_million)
    };
    let order = caller.origin.line().map(|line| &line.order);
    let revision = order.map_or_else(|| edge.stores.revision(), |order| order.revision);
    let is_chosen = match request.kind {
        // Its client's own `store` is not in this body.
        Kind::Translated => match order.and_then(|order| order.response.as_ref()) {
            Some(terms) => terms.is_stored && is_sampled(),
            None => return first_round,
        },
        Kind::Generate(Endpoint::Chat) | Kind::Respond | Kind::Message => {
            is_sampled() && !parse::read(&caller.tenant, &request.body, transcript::is_forbidden_by).await
        }
        Kind::Generate(Endpoint::Completions)
        | Kind::WarmUp
        | Kind::CountTokens
        | Kind::PassThrough(_)
        | Kind::Realtime => false,
    };
    is_chosen.then_some(revision)
}

impl Capture {
    /// `chat` has been masked. Returns `None`, and counts that, if it is too large.
    pub(crate) async fn begin(
        edge: &Edge,
        caller: &Caller,
        revision: Revision,
        chat: &Bytes,
        has_media: bool,
        user: Option<UserId>,
    ) -> Option<Self> {
        let request = if has_media {
            parse::read(&caller.tenant, chat, transcript::without_media).await.map(Bytes::from)
        } else if chat.len() <= SMALL_BYTES {
            // It may be a slice of a much larger buffer.
            Some(Bytes::copy_from_slice(chat))
        } else {
            (chat.len() <= REQUEST_BYTES_MAX).then(|| chat.clone())
        };
        let mut counted = CountedBytes::none(caller.entry.clone());
        let Some(request) = request.filter(|it| it.len() <= SMALL_BYTES || counted.grow_if_spare(it.len()))
        else {
            edge.transcripts.count(Fate::TooLarge, 1);
            return None;
        };
        Some(Self(Arc::new(Mutex::new(Some(Captured {
            owner: Owner { tenant: caller.tenant.clone(), created: caller.created() },
            revision,
            key: caller.key_id(),
            subject: caller.principal().subject,
            user,
            request,
            media_omitted: has_media,
            response: Recording::default(),
            counted,
        })))))
    }

    pub(crate) fn add_events(&self, events: &[u8]) {
        if let Some(Captured { request, response, counted, .. }) = &mut *self.0.lock() {
            response.add_events(events);
            if response.bytes() > SMALL_BYTES {
                counted.set(request.len() + response.bytes());
            }
        }
    }

    pub(crate) fn add_whole(&self, json: &[u8]) {
        if let Some(captured) = &mut *self.0.lock() {
            captured.response.add_whole(json);
        }
    }

    /// Queues it, unless the client has got nothing, or a guard has blocked a part.
    pub(crate) fn end(self, edge: &Edge, Ending { id, started, model, ended, usage }: Ending) {
        let Some(captured) = self.0.lock().take() else { return };
        let Captured { owner, revision, key, subject, user, request, media_omitted, response, counted: _ } =
            captured;
        let outcome = match ended {
            Ended::Complete => Outcome::Complete,
            Ended::ClientGone => Outcome::ClientGone,
            Ended::Broken => Outcome::CutOff,
            Ended::Refused | Ended::Blocked => return,
        };
        match response {
            Recording::TooLarge => edge.transcripts.count(Fate::TooLarge, 1),
            Recording::Unreadable => edge.transcripts.count(Fate::Unreadable, 1),
            Recording::Empty => {}
            _ if response.bytes() == 0 && outcome != Outcome::Complete => {}
            response => {
                let head = Head { id, unix_ms: started, model, key, subject, user, outcome, media_omitted };
                edge.transcripts.push(
                    owner,
                    Transcript { head, revision, request, response, usage },
                    edge.clock.now(),
                );
            }
        }
    }
}
