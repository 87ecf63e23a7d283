//! Checks one response. [`CheckedResponse`] decides which of its events may be sent; this asks the guards.

use super::checker::GuardedText;
use super::findings::GuardFinding;
use super::{FOLD_COST, GuardedRequest, SEARCH_COST};
use crate::base::parse;
use crate::base::refusal::Refusal;
use crate::base::refusal::stop::Stop;
use crate::features::guards::table::{CompiledGuard, Failure};
use crate::steps::admitted::Admitted;
use crate::steps::response::progress::Delivered;
use bytes::Bytes;
use guard::dialect::Side;
use guard::hold::{Hold, Unreadable};
use guard::prompt::Prompt;
use guard::response::{CheckedResponse, Halt};
use guard::source::Source;
use guard::{moderation, pieces};
use openai::Endpoint;
use openai::ErrorObject;
use openai::error::code;
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use types::intent::{GuardMode, OnFailure};

/// Passes the events of one response on, and holds back those whose text the guards have yet to check.
pub(crate) struct OutputFilter<'a> {
    screen: &'a mut GuardedRequest,
    blocking: Vec<Arc<CompiledGuard>>,
    pub(crate) response: CheckedResponse<Delivered>,
    /// Without a guard that blocks, events pass the hold by, whether it can read them or not.
    passing: (Vec<u8>, Option<Delivered>),
    is_readable: bool,
    /// When models check the text, however little it is.
    due: Option<Instant>,
    is_translated: bool,
}

impl<'a> OutputFilter<'a> {
    pub(crate) fn new(screen: &'a mut GuardedRequest, admitted: &Admitted) -> Self {
        let blocking = screen.guards(Side::Output, GuardMode::Block);
        let has_model = blocking.iter().any(|known| known.guard.model.is_some());
        let masks = blocking.iter().filter_map(|known| known.rules()).any(|rules| rules.masking.is_some());
        let placeholders = masks.then(|| screen.placeholders.clone());
        let response = CheckedResponse::new(
            admitted.endpoint == Endpoint::Chat,
            admitted.choices,
            has_model,
            placeholders,
        );
        let is_translated = admitted.is_translated;
        Self {
            screen,
            blocking,
            response,
            passing: Default::default(),
            is_readable: true,
            due: None,
            is_translated,
        }
    }

    pub(crate) async fn push(&mut self, events: Vec<u8>, delivered: Delivered) -> Result<(), Refusal> {
        let is_readable = self.is_readable;
        let bytes = events.len();
        let push = move |response: &mut CheckedResponse<Delivered>| {
            (if is_readable { response.incoming.push(&events, delivered) } else { Ok(()) }, events)
        };
        let (pushed, events) = self.with_response(bytes, FOLD_COST, push).await;
        if self.blocking.is_empty() {
            self.response.incoming.release();
            self.passing = (events, Some(delivered));
        }
        self.read(pushed)
    }

    pub(crate) async fn push_whole(&mut self, json: Bytes) -> Result<(), Refusal> {
        let pushed =
            self.with_response(json.len(), FOLD_COST, move |response| response.push_whole(json)).await;
        self.read(pushed)
    }

    /// Runs work on the response that takes `cost` times as long as parsing this many bytes.
    async fn with_response<T: Send + 'static>(
        &mut self,
        bytes: usize,
        cost: usize,
        work: impl FnOnce(&mut CheckedResponse<Delivered>) -> T + Send + 'static,
    ) -> T {
        if parse::is_quick(bytes * cost) {
            return work(&mut self.response);
        }
        let mut response = std::mem::replace(&mut self.response, CheckedResponse::new(true, 0, false, None));
        let done;
        (done, self.response) =
            parse::in_turn(&self.screen.checker.tenant, bytes, move || (work(&mut response), response)).await;
        done
    }

    /// Applies the rules that block, and those that mask.
    async fn search(&mut self, is_complete: bool) -> Result<(), Refusal> {
        let guards = self.blocking.clone();
        let blocks = guards.iter().filter_map(|known| known.rules()).any(|rules| rules.blocking.is_some());
        let unsearched = if blocks { self.response.incoming.unsearched_bytes() } else { 0 };
        let search = move |response: &mut CheckedResponse<Delivered>| {
            let rules = guards.iter().filter_map(|known| known.rules());
            let blocking = Vec::from_iter(rules.clone().filter_map(|rules| rules.blocking.as_ref()));
            let masking = Vec::from_iter(rules.filter_map(|rules| rules.masking.as_ref()));
            response.search(&blocking, &masking, is_complete)
        };
        let noted = self.response.masked_by().len();
        let searched =
            self.with_response(unsearched + self.response.unmasked_bytes(), SEARCH_COST, search).await;
        for rule in &self.response.masked_by()[noted..] {
            self.screen.checker.note(GuardFinding::in_response(rule), "masked");
        }
        match searched {
            Ok(()) => Ok(()),
            Err(Halt::Blocked(rule)) => Err(self.screen.checker.block(GuardFinding::in_response(&rule))),
            Err(Halt::Unreadable(unreadable)) => self.read(Err(unreadable)),
        }
    }

    /// Checks what is due, or all if the response `is_complete`.
    pub(crate) async fn check(&mut self, is_complete: bool) -> Result<(), Refusal> {
        self.search(is_complete).await?;
        let Self { screen, blocking, response, .. } = self;
        let checker = &screen.checker;
        let hold = response.outgoing();
        if hold.unchecked_bytes() > 0 {
            let due = *self.due.get_or_insert_with(|| Instant::now() + WAIT_MAX);
            if is_complete || hold.is_due() || due <= Instant::now() {
                let new: Vec<_> = hold.unchecked().collect();
                let windows = |known: &CompiledGuard| {
                    new.iter()
                        .map(|(text, from)| pieces::with_context(text, *from, known.guard.piece_bytes()))
                        .collect()
                };
                checker.enforce(blocking, Side::Output, &Prompt::default(), windows).await?;
                hold.passed();
                self.due = None;
            }
        }
        for known in blocking.iter().filter(|_| is_complete) {
            checker.pass(&known.guard.name, Side::Output);
            // With `allow`, a part may have passed without a verdict.
            let texts = hold.texts().filter(|_| known.guard.on_failure == OnFailure::Refuse);
            texts.for_each(|text| checker.remember_as_input(known, text));
        }
        Ok(())
    }

    /// The body of a server's error, which may quote the response. Unless it passes without a mask, only its code is left.
    pub(crate) async fn check_error(
        screen: &'a mut GuardedRequest,
        admitted: &Admitted,
        body: &[u8],
    ) -> Option<String> {
        let mut watch = Self::new(screen, admitted);
        // Under this name, the escapes of JSON are read too.
        let text = serde_json::json!({ "arguments": String::from_utf8_lossy(body) }).to_string();
        if watch.blocking.is_empty()
            || watch.push_whole(text.into()).await.is_ok()
                && watch.check(true).await.is_ok()
                && watch.response.masked_by().is_empty()
        {
            return None;
        }
        let is_too_long = ErrorObject::from_engine(body).is_context_exceeded();
        let code = if is_too_long { code::CONTEXT_LENGTH_EXCEEDED } else { code::REJECTED_BY_SERVER };
        Some(ErrorObject::new(WITHHELD, "invalid_request_error", code).to_json())
    }

    /// The same for whatever has stopped a request.
    pub(crate) async fn check_stop(
        screen: &'a mut GuardedRequest,
        admitted: &Admitted,
        mut stop: Stop,
    ) -> Stop {
        match &mut stop {
            Stop::Engine { body, .. } => {
                *body =
                    Self::check_error(screen, admitted, body).await.map_or_else(|| body.clone(), Into::into);
            }
            Stop::Refused(Refusal::AttemptsFailed { said: Some(said), .. }) => {
                if Self::check_error(screen, admitted, said.as_bytes()).await.is_some() {
                    WITHHELD.clone_into(said);
                }
            }
            Stop::Refused(_) | Stop::ClientGone => {}
        }
        stop
    }

    /// Waits until a check is due although no more text has come.
    pub(crate) fn overdue(&self) -> impl Future<Output = ()> + use<> {
        let due = self.due;
        async move {
            match due {
                Some(due) => tokio::time::sleep_until(due).await,
                None => std::future::pending().await,
            }
        }
    }

    /// The events that may be sent, and how far the response has come with them.
    pub(crate) fn release(&mut self) -> (Vec<u8>, Option<Delivered>) {
        if self.blocking.is_empty() {
            std::mem::take(&mut self.passing)
        } else {
            self.response.outgoing().release()
        }
    }

    /// The field `moderation`, if the request has asked for it.
    pub(crate) async fn report(&mut self) -> Option<Value> {
        let input = self.screen.input.clone()?;
        let output = self.output();
        let checker = &self.screen.checker;
        let (input, output) =
            tokio::join!(checker.scores(Side::Input, &input), checker.scores(Side::Output, &output));
        let verdicts = [input.ok(), output.ok().filter(|_| self.is_readable)];
        Some(moderation::field(&checker.name(), verdicts, !self.is_translated))
    }

    fn output(&mut self) -> GuardedText {
        let source = |hold: &Hold<Delivered>| Source::Response(hold.texts().map(str::to_owned).collect());
        let masked = self.response.masks().then(|| source(self.response.outgoing()));
        GuardedText { masked, ..GuardedText::new(source(&self.response.incoming)) }
    }

    fn read(&mut self, pushed: Result<(), Unreadable>) -> Result<(), Refusal> {
        let Err(unreadable) = pushed else { return Ok(()) };
        self.is_readable = false;
        let failure = Failure::Unreadable(unreadable.to_string());
        self.blocking
            .first()
            .map_or(Ok(()), |known| Err(self.screen.checker.fail(&known.guard.name, Side::Output, &failure)))
    }
}

/// Guards that only score, and rules that only count, get the response however it has ended.
impl Drop for OutputFilter<'_> {
    fn drop(&mut self) {
        let scoring = self.screen.guards(Side::Output, GuardMode::Score);
        let mut counting = std::mem::take(&mut self.blocking);
        counting.retain(|known| known.rules().is_some_and(|rules| rules.counts_in_responses));
        if scoring.is_empty() && counting.is_empty() {
            return;
        }
        let output = self.output();
        for known in scoring {
            self.screen.checker.score(known, Side::Output, output.clone());
        }
        for known in counting {
            self.screen.checker.count_matches(known, output.clone());
        }
    }
}

/// So a slow stream still moves.
const WAIT_MAX: Duration = Duration::from_secs(1);
const WITHHELD: &str = "a server has reported an error whose text has not passed a guard";
