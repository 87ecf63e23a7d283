//! Applies the guards of a request: checks its input beside the first attempt, and [watches](watch) its response.
//!
//! Patterns are searched before anything is sent. Guards that only score run in the background, and delay nothing.

mod call;
pub(crate) mod checker;
mod relay;
pub(crate) mod watch;

use crate::Edge;
use crate::base::parse;
use crate::base::refusal::Refusal;
use crate::base::refusal::stop::Stop;
use crate::features::guards::table::CompiledGuard;
use crate::steps::admitted::Admitted;
use crate::steps::attempts::attempt::pass_through::JSON;
use crate::steps::authorize::Authorized;
use crate::steps::inference::Inference;
use crate::steps::relay::protocol::Protocol;
use bytes::Bytes;
use checker::GuardClient;
use futures_util::future::{BoxFuture, ready};
use guard::dialect::Side;
use guard::moderation::Asked;
use guard::prompt::Prompt;
use guard::verdict::PATTERN;
use openai::{BadRequest, Endpoint};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use types::intent::GuardMode;

/// A request that has guards, and the state of the checks on its input.
pub(crate) struct GuardedRequest {
    checker: GuardClient,
    /// The request's field `moderation`.
    asked: Option<Asked>,
    /// The input, if the response is to report on it.
    reported: Option<Arc<Prompt>>,
    /// The verdict of models on the input, until they have passed it.
    pending: Option<BoxFuture<'static, Result<(), Refusal>>>,
    /// No attempt begins before that verdict.
    waits: bool,
}

/// Begins the checks of the request's guards, if it has any.
pub(crate) async fn begin(
    edge: &Arc<Edge>,
    caller: &Authorized,
    admitted: &Admitted,
    inference: &Inference<'_>,
) -> Result<Option<Box<GuardedRequest>>, Refusal> {
    if !caller.is_guarded(&edge.region) {
        return Ok(None);
    }
    let form = match &inference.protocol {
        Protocol::Chat => (admitted.endpoint.path(), JSON.to_owned()),
        Protocol::PassThrough(request) => (request.path, request.content_type.clone()),
        // It has been rejected if a guard would block anything.
        Protocol::Realtime(_) => return Ok(None),
    };
    let screen = Box::new(GuardedRequest::new(GuardClient::new(edge, caller)?, inference.moderation));
    Box::pin(screen.begin(form, &inference.body)).await.map(Some)
}

/// Rejects a chat that is about to be stored, if a pattern matches or it cannot be read. Models are asked when it runs.
pub(crate) async fn search_before_storing(
    edge: &Arc<Edge>,
    caller: &Authorized,
    Inference { body, moderation, .. }: Inference<'_>,
) -> Result<(), Refusal> {
    if !caller.is_guarded(&edge.region) {
        return Ok(());
    }
    let screen = GuardedRequest::new(GuardClient::new(edge, caller)?, moderation);
    match screen.search((Endpoint::Chat.path(), JSON.to_owned()), &body).await? {
        Some(Searched { matched: Some(known), .. }) => {
            Err(screen.checker.block(&known, Side::Input, PATTERN))
        }
        Some(_) | None => Ok(()),
    }
}

/// An input that has been read.
struct Searched {
    prompt: Arc<Prompt>,
    /// A guard that blocks it by a pattern.
    matched: Option<Arc<CompiledGuard>>,
}

impl GuardedRequest {
    fn new(checker: GuardClient, asked: Option<Asked>) -> Self {
        Self { checker, asked, reported: None, pending: None, waits: false }
    }

    /// Rejects input that a pattern matches or that cannot be read, and prepares the calls of models.
    async fn begin(mut self: Box<Self>, form: (&str, String), body: &Bytes) -> Result<Box<Self>, Refusal> {
        let Some(Searched { prompt, matched }) = self.search(form, body).await? else { return Ok(self) };
        self.checker.score(self.guards(Side::Input, GuardMode::Score), Side::Input, prompt.clone());
        if let Some(known) = matched {
            return Err(self.checker.block(&known, Side::Input, PATTERN));
        }
        let blocking = self.guards(Side::Input, GuardMode::Block);
        self.reported = self.asked.map(|_| prompt.clone());
        self.waits = blocking.iter().any(|known| known.guard.wait);
        let checker = self.checker.clone();
        let verdict = async move {
            checker.enforce(&blocking, Side::Input, |_| prompt.texts().collect()).await?;
            blocking.iter().for_each(|known| checker.pass(known, Side::Input));
            Ok(())
        };
        self.pending = Some(Box::pin(verdict));
        Ok(self)
    }

    /// Reads the input, and searches it for the patterns that block. `None` if it is malformed, and no guard would block.
    fn search(
        &self,
        (path, content_type): (&str, String),
        body: &Bytes,
    ) -> impl Future<Output = Result<Option<Searched>, BadRequest>> + use<> {
        let [of_input, of_output] =
            [Side::Input, Side::Output].map(|side| self.guards(side, GuardMode::Block));
        let may_be_malformed = of_input.is_empty() && of_output.is_empty() && self.asked.is_none();
        let has_patterns = of_input.iter().any(|known| !known.guard.patterns.is_empty());
        let cost = if has_patterns { SEARCH_COST } else { FOLD_COST };
        // The text of a transcript is in a format of the client's choice.
        let is_transcript = matches!(path, "/v1/audio/transcriptions" | "/v1/audio/translations");
        let search = move |body: &[u8]| {
            let prompt = match Prompt::read(&content_type, body) {
                Ok(prompt) => prompt,
                Err(_) if may_be_malformed => return Ok(None),
                Err(bad) => return Err(bad),
            };
            check_readable(&of_input, Side::Input, prompt.unreadable_input.as_deref())?;
            let unreadable_output = prompt.unreadable_output.as_deref().or(is_transcript.then_some("file"));
            check_readable(&of_output, Side::Output, unreadable_output)?;
            let matched = of_input.into_iter().find(|known| known.matches(&prompt) == Some(true));
            Ok(Some(Searched { prompt: Arc::new(prompt), matched }))
        };
        let tenant = self.checker.tenant.clone();
        let body = body.clone();
        async move { parse::read_at_cost(&tenant, cost, &body, search).await }
    }

    /// Runs `then` as soon as the input has passed.
    pub(crate) fn after_input(&mut self, then: impl FnOnce() + Send + 'static) {
        let Some(verdict) = self.pending.take() else { return then() };
        self.pending = Some(Box::pin(async move { verdict.await.map(|()| then()) }));
    }

    async fn verdict_on_input(&mut self, admitted: &Admitted) -> Result<(), Stop> {
        let Some(pending) = &mut self.pending else { return Ok(()) };
        let verdict = pending.await;
        admitted.is_stopped_by_guard.store(verdict.is_err(), Relaxed);
        // A refusal stays, whatever else the request may try.
        self.pending = verdict.clone().err().map(|refusal| Box::pin(ready(Err(refusal))) as _);
        Ok(verdict?)
    }

    fn guards(&self, side: Side, mode: GuardMode) -> Vec<Arc<CompiledGuard>> {
        let asked = self.asked.unwrap_or_default();
        let mode_of = |known: &CompiledGuard| match side {
            Side::Input if !asked.blocks_input => known.guard.input,
            Side::Output if !asked.blocks_output => known.guard.output,
            Side::Input | Side::Output => GuardMode::Block,
        };
        self.checker.guards.iter().filter(|known| mode_of(known) == mode).cloned().collect()
    }
}

fn check_readable(
    blocking: &[Arc<CompiledGuard>],
    side: Side,
    unreadable: Option<&str>,
) -> Result<(), BadRequest> {
    let Some(param) = unreadable else { return Ok(()) };
    if blocking.iter().all(|known| known.guard.allow_unreadable) {
        return Ok(());
    }
    let reason = match side {
        Side::Input => {
            "a guard checks this request, and can read only text, not images, audio, files or token ids"
        }
        Side::Output => {
            "a guard checks the response, and cannot read audio, transcripts or alternative tokens"
        }
    };
    Err(BadRequest::NotOffered { param: param.to_owned(), reason })
}

/// Normalising a text in three readings takes this many times as long as parsing it.
pub(super) const FOLD_COST: usize = 32;
/// Outside of ASCII, patterns with `\b` can take this many times as long as translating the same bytes.
const SEARCH_COST: usize = 64;
