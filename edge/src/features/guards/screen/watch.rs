//! Checks one response. [`Hold`] decides which of its events may be sent; this asks the guards.

use super::checker::Failure;
use super::{FOLD_COST, GuardedRequest, SEARCH_COST};
use crate::base::parse;
use crate::base::refusal::Refusal;
use crate::base::refusal::stop::Stop;
use crate::features::guards::table::CompiledGuard;
use crate::steps::admitted::Admitted;
use crate::steps::response::progress::Delivered;
use bytes::Bytes;
use guard::dialect::Side;
use guard::hold::{Hold, Unreadable};
use guard::prompt::Prompt;
use guard::verdict::PATTERN;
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
    pub(crate) hold: Hold<Delivered>,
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
        let hold = Hold::new(admitted.endpoint == Endpoint::Chat, admitted.choices, has_model);
        let is_translated = admitted.is_translated;
        Self {
            screen,
            blocking,
            hold,
            passing: Default::default(),
            is_readable: true,
            due: None,
            is_translated,
        }
    }

    pub(crate) async fn push(&mut self, events: Vec<u8>, delivered: Delivered) -> Result<(), Refusal> {
        let is_readable = self.is_readable;
        let bytes = events.len();
        let push = move |hold: &mut Hold<Delivered>| {
            (if is_readable { hold.push(&events, delivered) } else { Ok(()) }, events)
        };
        let (pushed, events) = self.with_hold(bytes, FOLD_COST, push).await;
        if self.blocking.is_empty() {
            self.hold.release();
            self.passing = (events, Some(delivered));
        }
        self.read(pushed)
    }

    pub(crate) async fn push_whole(&mut self, json: Bytes) -> Result<(), Refusal> {
        let pushed = self.with_hold(json.len(), FOLD_COST, move |hold| hold.push_whole(&json)).await;
        self.read(pushed)
    }

    /// Runs work on the hold that takes `cost` times as long as parsing this many bytes.
    async fn with_hold<T: Send + 'static>(
        &mut self,
        bytes: usize,
        cost: usize,
        work: impl FnOnce(&mut Hold<Delivered>) -> T + Send + 'static,
    ) -> T {
        if parse::is_quick(bytes * cost) {
            return work(&mut self.hold);
        }
        let mut hold = std::mem::replace(&mut self.hold, Hold::new(true, 0, false));
        let (done, hold) =
            parse::in_turn(&self.screen.checker.tenant, bytes, move || (work(&mut hold), hold)).await;
        self.hold = hold;
        done
    }

    /// The first guard whose patterns match.
    async fn search(&mut self) -> Option<Arc<CompiledGuard>> {
        let has_patterns = |known: &&Arc<CompiledGuard>| !known.guard.patterns.is_empty();
        let guards = Vec::from_iter(self.blocking.iter().filter(has_patterns).cloned());
        let bytes = self.hold.unsearched_bytes() * guards.len().min(1);
        let search = move |hold: &mut Hold<Delivered>| {
            let searching = guards.iter().filter_map(|known| Some((known, known.patterns().ok()??)));
            let (owners, patterns): (Vec<_>, Vec<_>) = searching.unzip();
            hold.search(&patterns).map(|at| owners[at].clone())
        };
        self.with_hold(bytes, SEARCH_COST, search).await
    }

    /// Checks what is due, or all if the response `is_complete`.
    pub(crate) async fn check(&mut self, is_complete: bool) -> Result<(), Refusal> {
        if is_complete {
            self.hold.close();
        }
        if let Some(known) = self.search().await {
            return Err(self.screen.checker.block(&known, Side::Output, PATTERN));
        }
        let Self { screen, blocking, hold, .. } = self;
        let checker = &screen.checker;
        if hold.unchecked_bytes() > 0 {
            let due = *self.due.get_or_insert_with(|| Instant::now() + WAIT_MAX);
            if is_complete || hold.is_due() || due <= Instant::now() {
                let new: Vec<_> = hold.unchecked().collect();
                let windows = |known: &CompiledGuard| {
                    new.iter()
                        .map(|(text, from)| pieces::with_context(text, *from, known.guard.piece_bytes()))
                        .collect()
                };
                checker.enforce(blocking, Side::Output, windows).await?;
                hold.passed();
                self.due = None;
            }
        }
        for known in blocking.iter().filter(|_| is_complete) {
            checker.pass(known, Side::Output);
            // With `allow`, a part may have passed without a verdict.
            let texts = hold.texts().filter(|_| known.guard.on_failure == OnFailure::Refuse);
            texts.for_each(|text| checker.remember_as_input(known, text));
        }
        Ok(())
    }

    /// The body of a server's error, which may quote the response. Unless it passes as output, only its code is left.
    pub(crate) async fn check_error(
        screen: &'a mut GuardedRequest,
        admitted: &Admitted,
        body: &[u8],
    ) -> Option<String> {
        let mut watch = Self::new(screen, admitted);
        // Under this name, the escapes of JSON are read too.
        let text = serde_json::json!({ "arguments": String::from_utf8_lossy(body) }).to_string();
        if watch.blocking.is_empty()
            || watch.push_whole(text.into()).await.is_ok() && watch.check(true).await.is_ok()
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
        if self.blocking.is_empty() { std::mem::take(&mut self.passing) } else { self.hold.release() }
    }

    /// The field `moderation`, if the request has asked for it.
    pub(crate) async fn report(&mut self) -> Option<Value> {
        let (checker, input, output) = (&self.screen.checker, self.screen.reported.as_ref()?, self.output());
        let (input, output) =
            tokio::join!(checker.scores(Side::Input, input), checker.scores(Side::Output, &output));
        let verdicts = [input.ok(), output.ok().filter(|_| self.is_readable)];
        Some(moderation::field(&checker.name(), verdicts, !self.is_translated))
    }

    fn output(&self) -> Arc<Prompt> {
        Arc::new(Prompt::from_texts(&self.hold.texts().collect::<Vec<_>>()))
    }

    fn read(&mut self, pushed: Result<(), Unreadable>) -> Result<(), Refusal> {
        let Err(unreadable) = pushed else { return Ok(()) };
        self.is_readable = false;
        let failure = Failure::Unreadable(unreadable.to_string());
        self.blocking
            .first()
            .map_or(Ok(()), |known| Err(self.screen.checker.fail(known, Side::Output, &failure)))
    }
}

/// Guards that only score get the response however it has ended.
impl Drop for OutputFilter<'_> {
    fn drop(&mut self) {
        let scoring = self.screen.guards(Side::Output, GuardMode::Score);
        if !scoring.is_empty() {
            self.screen.checker.score(scoring, Side::Output, self.output());
        }
    }
}

/// So a slow stream still moves.
const WAIT_MAX: Duration = Duration::from_secs(1);
const WITHHELD: &str = "a server has reported an error whose text has not passed a guard";
