//! Applies the guards of a request: searches and masks its input, has models check that, and [watches](watch) its response.
//!
//! Rules run when the request is read, so no cache, server or model gets a masked value. What they reject is rejected only
//! after admission, so that it counts against limits. Guards that only score run in the background, and delay nothing.

mod ask;
pub(crate) mod checker;
mod findings;
mod read_ahead;
mod relay;
pub(crate) mod results;
pub(crate) mod watch;

use crate::Edge;
use crate::base::parse;
use crate::base::refusal::Refusal;
use crate::base::refusal::stop::Stop;
use crate::features::guards::table::CompiledGuard;
use crate::steps::admitted::Admitted;
use crate::steps::authorize::Authorized;
use bytes::Bytes;
use checker::{GuardClient, GuardedText};
use findings::GuardFinding;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, ready};
use guard::dialect::Side;
use guard::moderation::Asked;
use guard::placeholders::Placeholders;
use guard::prompt::Prompt;
use guard::search::{Finding, Searched};
use guard::source::Source;
use openai::BadRequest;
use openai::translate::names::FieldNames;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use types::intent::{GuardMode, RuleAction, UnreadableKind};

/// A request that has guards, and the state of the checks on its input.
pub(crate) struct GuardedRequest {
    checker: GuardClient,
    /// The request's field `moderation`.
    asked: Option<Asked>,
    /// Until the checks begin, or for as long as the response is to report on it.
    input: Option<GuardedText>,
    rejection: Option<Rejection>,
    has_masked_setting: bool,
    /// The numbers that the masks of the response must leave out.
    placeholders: Placeholders,
    /// The verdict of models on the input, until they have passed it.
    pending: Option<BoxFuture<'static, Result<(), Refusal>>>,
    /// No attempt begins before that verdict.
    waits: bool,
    /// For a second attempt, if the first has to give up its slot before the verdict.
    body: Option<Bytes>,
}

/// A request as its servers would get it without guards.
pub(crate) struct Unchecked {
    pub(crate) path: &'static str,
    pub(crate) content_type: String,
    pub(crate) body: Bytes,
    /// The client's request, if that was translated.
    pub(crate) untranslated: Option<(FieldNames, Bytes)>,
    pub(crate) asked: Option<Asked>,
}

enum Rejection {
    Unreadable(BadRequest),
    Matched(Finding),
}

impl GuardedRequest {
    /// Applies the rules to a request. Returns its body too, if anything is masked.
    pub(crate) async fn search(
        edge: &Arc<Edge>,
        caller: &Authorized,
        Unchecked { path, content_type, body, untranslated, asked }: Unchecked,
    ) -> Result<(Box<Self>, Option<Bytes>), Refusal> {
        let (names, untranslated) = untranslated.unzip();
        let checker = GuardClient { names: names.map(Arc::new), ..GuardClient::new(edge, caller).await? };
        let source = |body| Source::Request { content_type: content_type.clone(), body };
        let mut input = GuardedText {
            untranslated: untranslated.map(Source::json),
            ..GuardedText::new(source(body.clone()))
        };
        let (rejection, placeholders, pending) = Default::default();
        let mut request = Box::new(Self {
            checker,
            asked,
            input: None,
            rejection,
            placeholders,
            pending,
            waits: false,
            has_masked_setting: false,
            body: None,
        });
        let acting = request.guards(Side::Input, GuardMode::Block);
        let mut masked = None;
        if !acting.is_empty() || !request.guards(Side::Output, GuardMode::Block).is_empty() {
            let checker = request.checker.clone();
            let text = input.clone();
            let search = move |_: &[u8]| checker.search(&acting, true, &text);
            match parse::read_at_cost(&caller.tenant, SEARCH_COST, &body, search).await {
                Ok(searched) => masked = request.take(searched, path),
                Err(bad) => request.rejection = Some(Rejection::Unreadable(bad)),
            }
        }
        input.masked = masked.clone().map(source);
        request.input = Some(input);
        Ok((request, masked))
    }

    /// A hit would skip its rejection, has no scores, and must not be that of another `user`.
    pub(crate) fn may_use_cache(&self) -> bool {
        self.rejection.is_none() && self.asked.is_none() && !self.has_masked_setting
    }

    /// Rejects input that a rule blocks, or that cannot be read.
    pub(crate) fn check_rules(&mut self) -> Result<(), Refusal> {
        match self.rejection.take() {
            Some(Rejection::Unreadable(bad)) => Err(bad.into()),
            Some(Rejection::Matched(finding)) => {
                Err(self.checker.block(GuardFinding::from_search(&finding, Side::Input)))
            }
            None => Ok(()),
        }
    }

    /// The same for a request that is admitted. Then it begins the calls of models.
    pub(crate) async fn begin(&mut self, admitted: &Admitted) -> Result<(), Refusal> {
        self.checker.class = admitted.priority;
        let input = if self.asked.is_some() { self.input.clone() } else { self.input.take() };
        // What could not be searched is not masked, so no model may get it.
        let (Some(input), None | Some(Rejection::Matched(_))) = (input, &self.rejection) else {
            return self.check_rules();
        };
        for known in self.guards(Side::Input, GuardMode::Score) {
            self.checker.score(known, Side::Input, input.clone());
        }
        self.check_rules()?;
        let blocking = self.guards(Side::Input, GuardMode::Block);
        let mut prompt = Prompt::default();
        if let source @ Source::Request { body, .. } = input.for_models()
            && blocking.iter().any(|known| known.guard.model.is_some())
        {
            let source = source.clone();
            prompt = parse::read_at_cost(&admitted.tenant, FOLD_COST, body, move |_| Prompt::read(&source))
                .await?;
        }
        self.waits = blocking.iter().any(|known| known.guard.wait);
        let checker = self.checker.clone();
        let mut verdict = Box::pin(async move {
            checker.enforce(&blocking, Side::Input, &prompt, |_| prompt.texts()).await?;
            blocking.iter().for_each(|known| checker.pass(&known.guard.name, Side::Input));
            Ok(())
        });
        // Its first calls join their queues now, which shows how long it will take.
        if let Some(remembered) = verdict.as_mut().now_or_never() {
            return remembered;
        }
        self.waits |= self.checker.is_slow.load(Relaxed);
        self.pending = Some(verdict);
        Ok(())
    }

    /// Runs `then` as soon as the input has passed.
    pub(crate) fn after_input(&mut self, then: impl FnOnce() + Send + 'static) {
        let Some(verdict) = self.pending.take() else { return then() };
        self.pending = Some(Box::pin(async move { verdict.await.map(|()| then()) }));
    }

    /// Waits for the verdict on the input, unless that is expected so soon that an engine may begin.
    pub(crate) async fn before_attempts(&mut self, admitted: &Admitted, body: &Bytes) -> Result<(), Stop> {
        if self.waits {
            return self.verdict_on_input(admitted).await;
        }
        self.body = self.pending.as_ref().map(|_| body.clone());
        Ok(())
    }

    /// The body, if an attempt has given up its slot. The next one waits for the verdict.
    pub(crate) fn take_withdrawn(&mut self) -> Option<Bytes> {
        self.body.take_if(|_| self.waits)
    }

    /// Notes the findings, and returns the masked body.
    fn take(
        &mut self,
        Searched { findings, unreadable, masked, has_masked_setting, placeholders }: Searched,
        path: &str,
    ) -> Option<Bytes> {
        self.placeholders = placeholders;
        self.has_masked_setting = has_masked_setting;
        self.rejection = self.check_readable(unreadable, path).err().map(Rejection::Unreadable);
        for finding in findings {
            let outcome = match finding.rule.action {
                RuleAction::Block if self.rejection.is_none() => {
                    self.rejection = Some(Rejection::Matched(finding));
                    continue;
                }
                RuleAction::Block | RuleAction::Count => "flagged",
                RuleAction::Mask => "masked",
            };
            self.checker.note(GuardFinding::from_search(&finding, Side::Input), outcome);
        }
        masked.map(Bytes::from)
    }

    fn check_readable(
        &self,
        mut all: Vec<(Side, UnreadableKind, String)>,
        path: &str,
    ) -> Result<(), BadRequest> {
        // The file is audio there, and its transcript is in a format of the client's choice.
        if matches!(path, "/v1/audio/transcriptions" | "/v1/audio/translations") {
            all.retain(|(_, _, field)| field != "file");
            all.extend(Side::ALL.map(|side| (side, UnreadableKind::Audio, "file".to_owned())));
        }
        let is_rejected =
            |side, kind| self.guards(side, GuardMode::Block).iter().any(|it| !it.guard.allows(kind));
        let Some((_, kind, param)) = all.into_iter().find(|(side, kind, _)| is_rejected(*side, *kind)) else {
            return Ok(());
        };
        let reason = match kind {
            UnreadableKind::Images => "a guard checks this request, and can read only text, not images",
            UnreadableKind::Audio => {
                "a guard checks this request, and can read only text, not audio or transcripts"
            }
            UnreadableKind::Video => "a guard checks this request, and can read only text, not video",
            UnreadableKind::Files => "a guard checks this request, and can read only text, not files",
            UnreadableKind::TokenIds => "a guard checks this request, and can read only text, not token ids",
            UnreadableKind::Logprobs => {
                "a guard checks the response, and cannot read the logprobs of alternative tokens"
            }
        };
        Err(BadRequest::NotOffered { param, reason })
    }

    async fn verdict_on_input(&mut self, admitted: &Admitted) -> Result<(), Stop> {
        let Some(pending) = &mut self.pending else { return Ok(()) };
        let verdict = pending.await;
        self.body = None;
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

/// Normalising a text in three readings takes this many times as long as parsing it.
const FOLD_COST: usize = 32;
/// Around their matches, patterns with `\b` can take this many times as long as translating the same bytes.
pub(super) const SEARCH_COST: usize = 64;
