//! Chats in the response cache.

use super::{Looked, MISS, Miss, Visit, bypass, is_as_asked, send_end, tell};
use crate::Edge;
use crate::base::parse;
use crate::base::refusal::Refusal;
use crate::base::refusal::stop::Stop;
use crate::features::cache::memory::{Cached, Content};
use crate::steps::admit::Chosen;
use crate::steps::admitted::Admitted;
use crate::steps::authorize::Authorized;
use crate::steps::recipient::Recipient;
use crate::steps::recipient::tap::Tap;
use crate::steps::record::Record;
use crate::steps::relay::ADJUSTED;
use crate::steps::relay::keep_alive::KeepAlive;
use crate::steps::response::progress::Exactness;
use bytes::Bytes;
use cache::Key;
use openai::RequestView;
use std::sync::Arc;
use types::ModelVersion;

/// A chat whose response is being recorded.
pub(crate) struct ChatMiss<'a> {
    visit: Visit<'a>,
    key: Key,
    version: ModelVersion,
}

/// Without a `view`, the chat passes the cache by.
pub(super) async fn look<'a>(
    edge: &'a Edge,
    caller: &'a Authorized,
    body: &Bytes,
    view: Option<Box<RequestView>>,
    chosen: &mut Chosen,
    recipient: &mut Recipient<'_>,
    record: &mut Record<'_>,
) -> Result<Looked<'a>, Stop> {
    let admitted = &chosen.admitted;
    let visit = Visit::begin(edge, caller, recipient);
    let scope = visit.as_ref().and_then(|visit| visit.scope(admitted, admitted.endpoint.path()));
    let (Some(mut visit), Some(mut scope), Some(view)) = (visit, scope, view) else {
        return bypass(edge, recipient).await;
    };
    let Some(of_body) = parse::read(&caller.tenant, body, move |body| cache::chat::key(body, &view)).await
    else {
        return bypass(edge, recipient).await;
    };
    scope.add(&of_body);
    let key = scope.key();
    let mut found = find(&visit, &key).await;
    if found.is_none() {
        let keep_alive = KeepAlive::for_response(edge, admitted, recipient, record.request_id());
        visit.take_turn(key, recipient, keep_alive).await?;
        found = find(&visit, &key).await;
    }
    if let Some(cached) = found {
        return send(&visit, &cached, chosen, recipient, record).await.map(|()| Looked::Hit);
    }
    tell(edge, recipient, MISS).await?;
    recipient.tap = Some(Box::new(Tap::Chat { recording: Default::default(), adjusted: String::new() }));
    Ok(Looked::Miss(Miss::Chat(Box::new(ChatMiss { visit, key, version: admitted.version }))))
}

async fn find(visit: &Visit<'_>, key: &Key) -> Option<Arc<Cached>> {
    let cached = visit.get(key)?;
    match &cached.job {
        Some(job) if !visit.may_use_results_of(job).await => None,
        Some(_) | None => Some(cached),
    }
}

impl ChatMiss<'_> {
    /// Stores the response, and then sends its end.
    pub(super) async fn finish(
        self,
        admitted: &Admitted,
        recipient: &mut Recipient<'_>,
        record: &mut Record<'_>,
    ) -> Result<(), Stop> {
        let Self { mut visit, key, version } = self;
        let delivered = record.so_far();
        let is_degraded =
            admitted.max_tokens.is_some() || delivered.joins.exactness == Some(Exactness::Approximate);
        if let Some(Tap::Chat { recording, adjusted }) = recipient.tap.take().map(|tap| *tap)
            && is_as_asked(version, admitted, record)
            && !is_degraded
            && let Some(entry) = recording.finish(delivered.prompt_tokens, delivered.completion_tokens)
        {
            let tokens = delivered.prompt_tokens.saturating_add(delivered.completion_tokens);
            visit.put(key, Content::Chat { entry, tokens, adjusted });
        }
        visit.wake_waiting();
        send_end(recipient, record).await
    }
}

async fn send(
    visit: &Visit<'_>,
    cached: &Cached,
    chosen: &mut Chosen,
    recipient: &mut Recipient<'_>,
    record: &mut Record<'_>,
) -> Result<(), Stop> {
    let Content::Chat { entry, tokens, adjusted } = &cached.content else {
        unreachable!("its key has the path of chats")
    };
    recipient.make_room(entry.bytes())?;
    visit.admit_hit(chosen, (*tokens, visit.age(cached)), recipient, record).await?;
    if let Some(adjusted) = recipient.with_left_out(adjusted) {
        recipient.tell(ADJUSTED, &adjusted).await?;
    }
    let (admitted, id) = (&chosen.admitted, record.request_id());
    let created = admitted.created.0 / 1000;
    recipient.expect_prompt(entry.prompt_tokens);
    if admitted.stream {
        recipient.begin_events(id).await?;
        recipient.write(entry.events(id, created, admitted.include_usage).into(), true).await?;
    } else {
        let json = recipient.translated(&admitted.tenant, entry.whole(id, created).into()).await;
        let failed = |error: openai::BrokenResponse| Refusal::AttemptsFailed {
            attempts: 0,
            retry_after: None,
            said: Some(error.to_string()),
        };
        recipient.write_json(200, id, &[], json.map_err(failed)?).await?;
    }
    record.complete();
    Ok(())
}
