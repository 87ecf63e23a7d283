//! Delivers a response that has begun, and continues it on another stream if the first one is lost.
//!
//! A stream is lost when it breaks. If it only hangs, it races against a second stream, and the first to send an event
//! carries the response. Streams are never mixed: events are taken over as a whole, and the next stream continues
//! exactly after the last one.

use crate::base::alarm::Alarm;
use crate::base::decision_log::{Decision, Event};
use crate::base::outcome::NotResumable;
use crate::base::refusal::{self, Refusal, cut_off};
use crate::features::batches::draft::{Head, Source, Step};
use crate::steps::attempts::Attempts;
use crate::steps::attempts::attempt::Answering;
use crate::steps::attempts::lease::Lease;
use crate::steps::attempts::observed::Observed;
use crate::steps::attempts::resume::Unsaved;
use crate::steps::attempts::stall_timeout::StallTimeout;
use crate::steps::recipient::Recipient;
use crate::steps::recipient::tap::Tap;
use crate::steps::relay::held_calls::HeldCalls;
use crate::steps::response::progress::{Delivered, Exactness, Progress};
use crate::steps::response::stream::StreamError;
use openai::BrokenResponse;
use openai::reply::{Cause, ServerError};
use prometheus::Histogram;
use rollout::tally::End;
use routing::{Outcome, Purpose};
use std::pin::pin;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use types::{Failure, NodeKey};

pub(crate) struct Delivery<'a, 'b> {
    attempts: &'b mut Attempts<'a>,
    answering: Box<Answering<'a>>,
    progress: Progress,
    stall_timeout: StallTimeout,
    /// When the wait for the next event began.
    waiting_since: Instant,
    alarm: Alarm,
    /// The histogram of its model, from the first gap on.
    gaps: Option<Histogram>,
    /// Set while tool calls wait for the end of the response.
    held_calls: Option<Box<HeldCalls>>,
}

/// Why a response that had begun cannot be completed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Lost {
    #[error("{broke}; {unsaved}")]
    Unsaved { broke: StreamError, unsaved: Unsaved },
    /// The request is at fault.
    #[error(transparent)]
    Rejected(Box<ServerError>),
    #[error("the stream stalled")]
    Stalled,
    #[error("the chunks do not form a valid response")]
    Unfit(#[from] BrokenResponse),
}

/// The result of waiting for more of the response.
enum Next<'a> {
    Events,
    Broke(StreamError),
    /// Another stream continues the response.
    Resumed(Box<Answering<'a>>),
    Unsaved(StreamError, Unsaved),
    Stalled,
}

impl<'a, 'b> Delivery<'a, 'b> {
    pub(crate) fn begin(
        attempts: &'b mut Attempts<'a>,
        mut answering: Box<Answering<'a>>,
    ) -> Result<Self, Lost> {
        let restored = answering.restored.take();
        let is_restored = restored.is_some();
        let progress = restored.map_or_else(|| new_progress(attempts, &mut answering), |progress| *progress);
        let (stall_timeout, waiting_since) = (StallTimeout::default(), Instant::now());
        let mut delivery = Self {
            attempts,
            answering,
            progress,
            stall_timeout,
            waiting_since,
            alarm: Alarm::default(),
            gaps: None,
            held_calls: None,
        };
        if is_restored {
            delivery.joined();
        }
        delivery.take_over()?;
        // The built-in engine and translations use the id of the request.
        if delivery.answering.lease.server.is_some() && !delivery.attempts.admitted.is_translated {
            delivery.attempts.decision.response_began(delivery.progress.unsent());
        }
        Ok(delivery)
    }

    pub(crate) fn progress(&mut self) -> &mut Progress {
        &mut self.progress
    }

    /// Gives the cache the server's usage of a complete stream, which its client may not have asked for.
    pub(crate) fn tap_usage(&self, recipient: &mut Recipient<'_>) {
        if let Some(Tap::Chat { recording, .. }) = recipient.tap.as_deref_mut()
            && let Some(chunk) = self.answering.stream.hidden_usage()
        {
            recording.add(&chunk);
        }
    }

    pub(crate) fn attempts(&self) -> u32 {
        self.attempts.count()
    }

    /// Where the response comes from.
    pub(crate) fn node(&self) -> &NodeKey {
        &self.answering.lease.node
    }

    /// Waits for more of the response, from any stream.
    pub(crate) async fn advance(&mut self) -> Result<(), Lost> {
        // Starts here and not after the last event: a client that reads slowly does not make the node silent.
        self.waiting_since = Instant::now();
        let is_paused = self.answering.lease.may_have_to_yield()
            && Box::pin(self.attempts.pause(&mut self.answering, &self.progress)).await;
        let next = if is_paused {
            Next::Broke(StreamError::Reported(Failure::Preempted))
        } else {
            match self.wait().await {
                // Boxed, because it is rare.
                Next::Stalled if self.may_pause() => Box::pin(self.outwait()).await,
                next => next,
            }
        };
        match next {
            Next::Events => {
                let gap = self.waiting_since.elapsed();
                self.stall_timeout.event_after(gap);
                self.count_gap(gap);
                self.answering.lease.gaps += gap;
                if let Some(observed) = &mut self.answering.lease.observed {
                    observed.attempt.longest_gap = observed.attempt.longest_gap.max(Some(gap));
                    observed.attempt.gaps += gap;
                }
                self.take_over()
            }
            Next::Broke(_) | Next::Stalled if self.progress.has_finished() => {
                self.progress.finish();
                Ok(())
            }
            Next::Broke(broke) => {
                if let StreamError::Server(error) = &broke {
                    self.answering.lease.judge(End::Failed);
                    self.answering.lease.note_error(false);
                    self.attempts.suspect(&mut self.answering.lease, error);
                }
                broken(self.attempts.decision, &mut self.answering.lease, &self.progress, &broke);
                let broke = match broke {
                    StreamError::Server(error) if error.cause == Cause::Request => {
                        return Err(Lost::Rejected(error));
                    }
                    broke => broke,
                };
                let Answering { lease, replica, .. } = &*self.answering;
                let round = if broke.is_preemption() {
                    self.attempts.preempted_round(&self.progress)
                } else {
                    // If an agent reported the failure itself, only its replica is lost.
                    let node = (lease.server.is_some() || !broke.is_from_node()).then_some(&lease.node);
                    self.attempts.resume_round(&self.progress, node, replica.as_ref())
                };
                // Boxed, because the future is large and rarely needed.
                match Box::pin(self.attempts.resume(round, &self.progress)).await {
                    Ok(answering) => self.join(answering, broke.outcome()),
                    Err(unsaved) => Box::pin(self.unsaved(broke, unsaved)).await,
                }
            }
            Next::Resumed(answering) => {
                self.answering.lease.count_failure();
                self.answering.lease.judge(End::Lost);
                self.join(answering, Outcome::Unknown)
            }
            Next::Unsaved(broke, unsaved) => Box::pin(self.unsaved(broke, unsaved)).await,
            Next::Stalled => {
                self.attempts.decision.add(Event::Lost { why: "the stream stalled".to_owned() });
                Err(Lost::Stalled)
            }
        }
    }

    /// Frees the slot and the reservation of a complete response, which guards or the client have yet to read.
    pub(crate) fn free_slot(&mut self) {
        self.note_completion();
        let Answering { lease, stream, .. } = &mut *self.answering;
        lease.free_slot(if stream.is_done() { Outcome::Served } else { Outcome::Unknown });
    }

    fn note_completion(&mut self) {
        let lease = &mut self.answering.lease;
        let Delivered { prompt_tokens, cached_tokens, completion_tokens, is_prompt_estimated, joins, .. } =
            self.progress.delivered();
        if !is_prompt_estimated && joins.count == 0 {
            lease.counted(prompt_tokens, cached_tokens);
            lease.generated(completion_tokens);
        }
        lease.completed(self.attempts.admitted.endpoint.path());
    }

    /// Ends the request at the node, and returns the complete response.
    pub(crate) fn served(mut self) -> Progress {
        self.note_completion();
        let Answering { mut lease, stream, .. } = *self.answering;
        lease.observed.iter_mut().for_each(|observed| observed.completed(&self.progress));
        if stream.is_done() {
            let load = stream.last_load();
            lease.served(stream.into_upstream(), load);
        } else {
            // The response was completed without the end of this stream.
            lease.end(Outcome::Unknown);
        }
        self.progress
    }

    /// Takes the evidence of a complete response that guards have yet to check. The caller reports it.
    pub(crate) fn take_evidence(&mut self) -> Option<Box<Observed>> {
        let mut observed = self.answering.lease.observed.take()?;
        observed.completed(&self.progress);
        Some(observed)
    }

    /// Cancels the request at its engine, because a guard has blocked the response.
    pub(crate) fn blocked(mut self) {
        self.answering.lease.judge(End::Blocked);
    }

    pub(crate) fn failed(self) {
        self.answering.lease.end(Outcome::Failed);
    }

    async fn wait(&mut self) -> Next<'a> {
        let Self { attempts, answering, progress, stall_timeout, alarm, waiting_since, .. } = self;
        let Answering { lease, stream, step, replica, .. } = &mut **answering;
        let mut advanced = pin!(stream.advance());
        let stall_max = attempts.admitted.waits.stall;
        let came = |advanced: Result<(), StreamError>| match advanced {
            Ok(()) => Next::Events,
            Err(error) => Next::Broke(error),
        };
        if progress.has_finished() || progress.kept().is_err() {
            // Either only the end of the stream is missing, or the response cannot continue elsewhere anyway.
            let silence_max = if progress.has_finished() { FINISH_MAX } else { stall_max };
            return alarm
                .timeout_at(*waiting_since + silence_max, advanced)
                .await
                .map_or(Next::Stalled, came);
        }
        let (edge, decision) = (attempts.edge, attempts.decision);
        // The usual case needs one timer and shares nothing with other streams.
        if let Ok(advanced) = alarm.timeout_at(*waiting_since + WATCHED_AFTER, advanced.as_mut()).await {
            return came(advanced);
        }
        let (began, position) = (Instant::now(), progress.completion_tokens());
        let mut waited = WATCHED_AFTER;
        while began.elapsed() < stall_max {
            let silence_max = stall_timeout.silence_max(*step, stall_max);
            let round = attempts.resume_round(progress, Some(&lease.node), replica.as_ref());
            let is_elsewhere =
                attempts.is_elsewhere_than(vec![lease.node.clone()], Purpose::Resume, round.family());
            let suspected = tokio::select! {
                biased;
                advanced = &mut advanced => return came(advanced),
                () = edge.until_down(&lease.node, &is_elsewhere) => "the node stopped responding to probes",
                () = sleep(silence_max.saturating_sub(waited)) => "the stream was silent for too long",
            };
            // An agent may have another replica, but a server would only get the same request twice.
            if lease.server.is_some() && !is_elsewhere() {
                waited = silence_max.saturating_sub(RESUME_AGAIN_AFTER);
                continue;
            }
            decision.add(Event::Suspected { position, why: suspected.into() });
            let mut resumed = Box::pin(attempts.resume(round, progress));
            let (resumed, broke) = tokio::select! {
                biased;
                advanced = &mut advanced => match advanced {
                    Ok(()) => {
                        stall_timeout.false_alarm();
                        decision.add(Event::FalseAlarm);
                        edge.metrics.suspicions.with_label_values(&["false-alarm"]).inc();
                        return Next::Events;
                    }
                    Err(broke) => {
                        broken(decision, lease, progress, &broke);
                        (resumed.await, Some(broke))
                    }
                },
                resumed = &mut resumed => (resumed, None),
            };
            match (resumed, broke) {
                (Ok(answering), _) => {
                    edge.metrics.suspicions.with_label_values(&["left"]).inc();
                    return Next::Resumed(answering);
                }
                (Err(unsaved), Some(broke)) => return Next::Unsaved(broke, unsaved),
                // No other node can continue the response, but the old stream still may.
                (Err(_), None) => stall_timeout.false_alarm(),
            }
            // The cause of the alarm persists, and a resume can fail at once, so this pause is needed.
            let left = stall_max.saturating_sub(began.elapsed());
            waited = stall_timeout.silence_max(*step, stall_max).max(RESUME_AGAIN_AFTER);
            tokio::select! {
                biased;
                advanced = &mut advanced => return came(advanced),
                () = sleep(waited.min(left)) => {}
            }
        }
        Next::Stalled
    }

    fn may_pause(&self) -> bool {
        self.attempts.admitted.shape.may_pause
            && self.answering.lease.server.is_some()
            && !self.progress.has_finished()
    }

    /// Waits beyond the model's timeout for a server that may be thinking or writing a tool call.
    async fn outwait(&mut self) -> Next<'a> {
        let Answering { lease, stream, .. } = &mut *self.answering;
        tokio::select! {
            biased;
            advanced = stream.advance() => advanced.map_or_else(Next::Broke, |()| Next::Events),
            () = self.attempts.edge.until_stuck(&lease.node) => Next::Stalled,
        }
    }

    async fn unsaved(&mut self, broke: StreamError, unsaved: Unsaved) -> Result<(), Lost> {
        if self.attempts.admitted.stream {
            self.attempts.confirm_losses_later();
        }
        if !matches!(unsaved, Unsaved::NotResumable(_)) {
            self.attempts.edge.metrics.resumes.with_label_values(&["failed"]).inc();
        }
        self.attempts.decision.add(Event::Lost { why: unsaved.to_string() });
        let request_error = self.attempts.fault_of_request().await;
        Err(request_error.map_or(Lost::Unsaved { broke, unsaved }, Lost::Rejected))
    }

    fn join(&mut self, answering: Box<Answering<'a>>, outcome_of_last: Outcome) -> Result<(), Lost> {
        std::mem::replace(&mut self.answering, answering).lease.end(outcome_of_last);
        let gap = self.waiting_since.elapsed();
        self.attempts.edge.metrics.resume_gap_seconds.observe(gap.as_secs_f64());
        self.count_gap(gap);
        self.joined();
        self.take_over()
    }

    /// Notes that the present stream continues the response.
    fn joined(&mut self) {
        let (gap, Answering { start, exactness, .. }) = (self.waiting_since.elapsed(), &*self.answering);
        self.attempts.edge.metrics.resumes.with_label_values(&[exactness.as_str()]).inc();
        self.attempts.decision.add(Event::Resumed {
            position: start.position(),
            exactness: exactness.as_str().into(),
            gap_ms: u64::try_from(gap.as_millis()).unwrap_or(u64::MAX),
        });
        self.attempts.answered();
        self.progress.joined(*start, *exactness, gap, self.attempts.expected_gap());
        if let (Some(draft), Exactness::Approximate) = (self.attempts.admitted.origin.draft(), exactness) {
            draft.lock().resumed_approximately();
        }
    }

    fn count_gap(&mut self, gap: Duration) {
        // Only the usage and `[DONE]` follow the last token.
        if !self.progress.has_finished() && !self.attempts.admitted.origin.is_edge() {
            let Attempts { edge, admitted, .. } = &*self.attempts;
            self.gaps
                .get_or_insert_with(|| edge.metrics.breakdown.token_gaps(admitted.name()))
                .observe(gap.as_secs_f64());
        }
    }

    /// Whether tool calls of this size may go on waiting. Otherwise they are released.
    #[cold]
    fn keeps_holding(&mut self, bytes: usize) -> bool {
        let edge = self.attempts.edge;
        let held = self.held_calls.get_or_insert_with(|| Box::new(HeldCalls::new(&edge.resume_buffer)));
        let may = self.progress.kept().is_ok() && held.may_grow_to(bytes);
        if !may {
            self.answering.stream.release_calls();
        }
        may
    }

    fn take_over(&mut self) -> Result<(), Lost> {
        if self.answering.stream.held_bytes().is_some_and(|bytes| self.keeps_holding(bytes)) {
            return Ok(());
        }
        self.held_calls = None;
        let draft = self.attempts.admitted.origin.draft();
        let part = draft.and_then(|_| self.answering.stream.part().cloned().map(Box::new));
        let batch = self.answering.stream.take(self.progress.transcript_mut());
        if let Some(draft) = draft {
            let is_last = batch.finish_at.is_some() || self.answering.stream.is_done();
            let (line, transcript) = (self.attempts.admitted.origin.line(), self.progress.transcript());
            let is_resumable = self.progress.kept().is_ok()
                && line
                    .zip(transcript)
                    .is_none_or(|(line, (_, transcript))| line.continuable.after(transcript));
            draft.lock().note(Step::new(&batch, part.map(|part| *part)), is_last, is_resumable);
        }
        self.answering.lease.observed.iter_mut().for_each(|observed| observed.read(&batch.events));
        let no_more = self.progress.take(batch)?;
        if let Some(reason) = no_more {
            not_resumable(self.attempts, reason);
        }
        if self.answering.stream.is_done() {
            self.progress.finish();
        }
        Ok(())
    }
}

fn new_progress(attempts: &mut Attempts<'_>, answering: &mut Answering<'_>) -> Progress {
    let admitted = attempts.admitted;
    let origin = answering.origin.take();
    let kept = if let Some(Err(reason)) = origin { Err(reason) } else { attempts.keep() };
    if let Err(reason) = &kept {
        not_resumable(attempts, *reason);
    }
    let Answering { start, prompt_tokens, .. } = *answering;
    let progress = match admitted.stream {
        true => Progress::streamed(admitted.endpoint, admitted.include_usage, start, prompt_tokens, kept),
        false if origin.is_some() => Progress::json(admitted.endpoint, start, prompt_tokens),
        false => Progress::whole(admitted.endpoint, start, prompt_tokens, kept),
    };
    if let Some(draft) = admitted.origin.draft() {
        let (model, source) = (admitted.name().clone(), Source::from_origin(origin.as_ref()));
        draft.lock().begin(Head {
            model,
            version: admitted.version,
            seed: admitted.seed,
            prompt_tokens,
            source,
        });
    }
    match origin {
        None => progress.finishing_alone(admitted.choices <= 1),
        Some(origin) => progress.finishing_alone(origin.is_ok()).on_server(origin.ok()),
    }
}

/// Records a broken stream, at once, so that the next routing decisions take it into account.
fn broken(decision: &Decision, lease: &mut Lease<'_>, progress: &Progress, broke: &StreamError) {
    let position = progress.completion_tokens();
    tracing::debug!(node = %lease.node, position, %broke, "stream broke");
    decision.add(Event::Broke { position, why: broke.to_string() });
    if broke.outcome() == Outcome::Failed {
        lease.count_failure();
    }
    broke.sign().into_iter().for_each(|sign| lease.lost(sign, true));
    broke.end().into_iter().for_each(|end| lease.judge(end));
    lease.give_back(broke.outcome());
}

/// Frees what was kept for a resume.
fn not_resumable(attempts: &mut Attempts<'_>, reason: NotResumable) {
    if !attempts.admitted.origin.is_edge() {
        attempts.edge.metrics.not_resumable[reason as usize].inc();
    }
    // A whole response may still be started over.
    if attempts.admitted.stream {
        attempts.forget_body();
    }
}

impl Lost {
    /// Whether a response may be started over if the client has received nothing of it yet.
    pub(crate) fn may_restart(&self) -> bool {
        match self {
            Self::Unsaved { unsaved, .. } => match unsaved {
                Unsaved::NotResumable(_) | Unsaved::Failed { .. } => true,
                Unsaved::TooOften | Unsaved::Fatal | Unsaved::Budget | Unsaved::NoRoute(_) => false,
            },
            Self::Unfit(_) => true,
            Self::Rejected(_) | Self::Stalled => false,
        }
    }

    /// The data of the event that ends the client's stream.
    pub(crate) fn to_client(&self) -> String {
        let mut error = cut_off();
        match self {
            Self::Rejected(rejection) => return refusal::in_band(&refusal::request_error_body(rejection)),
            Self::Unsaved { unsaved: Unsaved::Fatal, .. } => error = Refusal::CrashesEngines.to_client().1,
            Self::Unsaved { broke: StreamError::Server(said), .. } => {
                error.message.extend(said.reason().map(|reason| format!(": {reason}")));
            }
            Self::Unsaved { .. } | Self::Stalled | Self::Unfit(_) => {}
        }
        error.to_json()
    }
}

/// After the last token. The usage and `[DONE]` follow at once or not at all.
const FINISH_MAX: Duration = Duration::from_millis(250);
/// The shortest pause after a failed resume.
const RESUME_AGAIN_AFTER: Duration = Duration::from_secs(1);
/// After this silence, the health of the node is watched too.
const WATCHED_AFTER: Duration = Duration::from_millis(250);
