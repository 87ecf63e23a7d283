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
use openai::BadRequest;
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
    let checker = GuardClient::new(edge, caller)?;
    Box::pin(GuardedRequest::begin(checker, inference.moderation, form, &inference.body)).await.map(Some)
}

impl GuardedRequest {
    /// Rejects input that a pattern matches or that cannot be read, and prepares the calls of models.
    async fn begin(
        checker: GuardClient,
        asked: Option<Asked>,
        (path, content_type): (&str, String),
        body: &Bytes,
    ) -> Result<Box<Self>, Refusal> {
        let mut screen = Box::new(Self { checker, asked, reported: None, pending: None, waits: false });
        let [blocking, scoring] =
            [GuardMode::Block, GuardMode::Score].map(|mode| screen.guards(Side::Input, mode));
        let searched = blocking.clone();
        let has_patterns = blocking.iter().any(|known| !known.guard.patterns.is_empty());
        let work = if has_patterns { body.len() * SEARCH_COST } else { body.len() };
        let read = parse::read_as_large_as(&screen.checker.tenant, work, body, move |body| {
            let prompt = Prompt::read(&content_type, body)?;
            let matched = searched.into_iter().find(|known| known.matches(&prompt) == Some(true));
            Ok::<_, BadRequest>((Arc::new(prompt), matched))
        });
        let (prompt, matched) = match read.await {
            Ok(read) => read,
            Err(_)
                if blocking.is_empty()
                    && asked.is_none()
                    && screen.guards(Side::Output, GuardMode::Block).is_empty() =>
            {
                return Ok(screen);
            }
            Err(bad) => return Err(bad.into()),
        };
        // The text of a transcript is in a format of the client's choice.
        let is_transcript = matches!(path, "/v1/audio/transcriptions" | "/v1/audio/translations");
        screen.check_readable(Side::Input, prompt.unreadable_input.as_deref())?;
        screen.check_readable(
            Side::Output,
            prompt.unreadable_output.as_deref().or(is_transcript.then_some("file")),
        )?;
        screen.checker.score(scoring, Side::Input, prompt.clone());
        if let Some(known) = matched {
            return Err(screen.checker.block(&known, Side::Input, PATTERN));
        }
        screen.reported = asked.map(|_| prompt.clone());
        screen.waits = blocking.iter().any(|known| known.guard.wait);
        let checker = screen.checker.clone();
        let verdict = async move {
            checker.enforce(&blocking, Side::Input, |_| prompt.texts().collect()).await?;
            blocking.iter().for_each(|known| checker.count(known, Side::Input, "passed"));
            Ok(())
        };
        screen.pending = Some(Box::pin(verdict));
        Ok(screen)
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

    fn check_readable(&self, side: Side, unreadable: Option<&str>) -> Result<(), BadRequest> {
        let Some(param) = unreadable else { return Ok(()) };
        if self.guards(side, GuardMode::Block).iter().all(|known| known.guard.allow_unreadable) {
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
}

/// Outside of ASCII, patterns with `\b` can take this many times as long as translating the same bytes.
const SEARCH_COST: usize = 64;
