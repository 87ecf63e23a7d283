//! Continues a response on another replica after its stream broke, hung or was preempted.

use super::Attempts;
use crate::Edge;
use crate::base::decision_log::Event;
use crate::base::outcome::NotResumable;
use crate::base::refusal::stop::Stop;
use crate::base::refusal::{Refusal, cut_off};
use crate::features::batches::draft::Checkpoint;
use crate::steps::attempts::attempt::{Answering, Failed};
use crate::steps::response::progress::{Delivered, Origin, Progress};
use crate::steps::response::resume_buffer::ResumeState;
use bytes::Bytes;
use routing::round::{PREEMPTIONS_MAX, RESUMES_MAX, Round, SECOND_AGAIN_AFTER};
use routing::{NoRoute, Purpose, Ticket, Turn};
use std::sync::Arc;
use std::time::Duration;
use stock::Transcript;
use types::intent::Resume;
use types::{NodeKey, Priority, ReplicaId, ResumeLine, StreamPosition};

/// A response to continue, in the form that nodes expect.
pub(crate) enum Resumed {
    OnAgent {
        body: Bytes,
        position: StreamPosition,
    },
    /// The request depends on the server that gets it.
    OnServer(Arc<Interrupted>),
}

/// The response of a server without an agent, as far as the client has it.
pub(crate) struct Interrupted {
    pub(super) origin: Origin,
    pub(super) transcript: Arc<Transcript>,
    pub(super) delivered: Delivered,
}

/// Why a response cannot continue on another node.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unsaved {
    #[error("the response cannot be resumed: {}", .0.as_str())]
    NotResumable(NotResumable),
    #[error("the response has already been resumed {RESUMES_MAX} times")]
    TooOften,
    #[error("the request crashes engines")]
    Fatal,
    #[error("too many streams are being resumed")]
    Budget,
    #[error("no node can resume the response: {0}")]
    NoRoute(NoRoute),
    #[error("resume failed after {attempts} attempts; last error: {last}")]
    Failed { attempts: u32, last: String },
}

/// A broken stream's place in the queue of its edge. Dropping it gives up the place.
pub(super) struct QueuePlace<'a> {
    edge: &'a Edge,
    ticket: Ticket,
}

impl<'a> Attempts<'a> {
    /// Reserves space for what another node would need to continue the response.
    pub(crate) fn keep(&self) -> Result<ResumeState, NotResumable> {
        if self.admitted.resume == Resume::Off {
            return Err(NotResumable::Policy);
        }
        if self.admitted.choices > 1 {
            return Err(NotResumable::SeveralChoices);
        }
        self.edge.resume_buffer.keep(self.body.len()).map_err(|_| NotResumable::Buffer)
    }

    /// Frees the request's body when no attempt can need it any more.
    pub(crate) fn forget_body(&mut self) {
        self.body = Bytes::new();
    }

    /// How often nodes may still preempt the response. Zero if it could not continue after that.
    pub(super) fn preemptions_left(&self) -> u32 {
        let admitted = self.admitted;
        let is_parsed = !admitted.is_passed_through && admitted.choices <= 1;
        let is_resumable = is_parsed && admitted.resume != Resume::Off && !self.body.is_empty();
        let may = admitted.priority == Priority::Batch && is_resumable && self.edge.resume_buffer.has_room();
        if may { PREEMPTIONS_MAX.saturating_sub(self.preemptions) } else { 0 }
    }

    /// The round that continues a response which `node` or its `replica` lost.
    pub(crate) fn resume_round(
        &self,
        progress: &Progress,
        node: Option<&NodeKey>,
        replica: Option<&ReplicaId>,
    ) -> Round {
        let round =
            Round::resume(tokens(progress), self.admitted.waits, node, replica, self.edge.clock.now());
        for_its_family(round, progress)
    }

    /// The round that continues a preempted response. It does not use the resume budget or the queue for broken
    /// streams: slots limit how many such responses there are, and they wait behind the requests of higher classes.
    pub(crate) fn preempted_round(&mut self, progress: &Progress) -> Round {
        self.preemptions += 1;
        self.edge.metrics.preempted.inc();
        let round = Round::preempted(tokens(progress), self.admitted.waits, self.edge.clock.now());
        for_its_family(round, progress)
    }

    /// Makes the attempts of a round until a node continues the response.
    pub(crate) async fn resume(
        &mut self,
        round: Round,
        progress: &Progress,
    ) -> Result<Box<Answering<'a>>, Unsaved> {
        (self.round, self.missed) = (round, None);
        let kept = progress.kept().map_err(Unsaved::NotResumable)?;
        if progress.delivered().joins.count >= RESUMES_MAX {
            return Err(Unsaved::TooOften);
        }
        let resumed = match progress.transcript() {
            None => self.for_agents(kept, progress).await?,
            Some(_) if !self.round.is_preempted() && !self.pay_for_resume_on_server() => {
                return Err(Unsaved::Budget);
            }
            Some((origin, transcript)) => Resumed::OnServer(Arc::new(Interrupted {
                origin: origin.clone(),
                transcript: Arc::new(transcript.clone()),
                delivered: progress.delivered(),
            })),
        };
        self.round.start_timer(self.edge.clock.now());
        self.last = None;
        loop {
            match self.check_crashes().await {
                Ok(()) => {}
                Err(Refusal::AttemptsFailed { .. }) => return Err(self.unsaved()),
                Err(_) => return Err(Unsaved::Fatal),
            }
            let tried = self.round.tried().to_vec();
            let attempt = match self.choose_in_turn(&tried, Purpose::Resume, Some(&resumed)).await {
                Ok(attempt) => attempt,
                // An agent would queue the request. For servers, the edge has to.
                Err(Refusal::NoRoute(NoRoute::Full)) if self.round.is_in_time(self.edge.clock.now()) => {
                    tokio::time::sleep(SECOND_AGAIN_AFTER).await;
                    continue;
                }
                Err(Refusal::NoRoute(refused)) if self.last.is_none() => {
                    return Err(Unsaved::NoRoute(refused));
                }
                Err(_) => return Err(self.unsaved()),
            };
            match self.open(attempt, Some(&resumed)).await {
                Ok(answering) => return Ok(answering),
                Err(Failed::Node(failed)) => self.failed(*failed).map_err(|_| self.unsaved())?,
                // The request was valid when it began, so this says nothing about it.
                Err(Failed::Request { .. } | Failed::NoRoom(_)) => return Err(self.unsaved()),
            }
        }
    }

    /// Continues a background response from its store, as if its stream had just broken.
    pub(super) async fn continue_from(&mut self, stored: &Checkpoint) -> Result<Box<Answering<'a>>, Stop> {
        let progress = self.keep().ok().and_then(|kept| stored.restore(kept));
        let progress =
            progress.ok_or_else(|| Stop::Engine { status: 500, body: cut_off().to_json().into() })?;
        // It may well have been preempted, and no client is waiting.
        let round = match self.admitted.priority {
            Priority::Batch => for_its_family(
                Round::preempted(tokens(&progress), self.admitted.waits, self.edge.clock.now()),
                &progress,
            ),
            _ => self.resume_round(&progress, None, None),
        };
        let mut answering = self.resume(round, &progress).await.map_err(|unsaved| match unsaved {
            Unsaved::Fatal => Refusal::CrashesEngines,
            Unsaved::NoRoute(refused) => refused.into(),
            Unsaved::Budget => NoRoute::Busy.into(),
            _ => Refusal::AttemptsFailed { attempts: self.count, retry_after: None, said: None },
        })?;
        (answering.prompt_tokens, answering.restored) =
            (progress.delivered().prompt_tokens, Some(Box::new(progress)));
        Ok(answering)
    }

    async fn for_agents(&mut self, kept: &ResumeState, progress: &Progress) -> Result<Resumed, Unsaved> {
        // Before the body is copied, because the queue may be long.
        if !self.round.is_preempted() {
            self.wait_in_queue().await?;
        }
        let position = progress.position();
        let line = ResumeLine {
            path: self.admitted.endpoint.path().to_owned(),
            token_ids: kept.token_ids(),
            hash: position.hash(),
            seed: self.admitted.seed,
            cached_tokens: progress.delivered().cached_tokens,
        };
        let body = Bytes::from([&line.to_line()[..], &self.body].concat());
        Ok(Resumed::OnAgent { body, position })
    }

    /// Such a resume skips the queue, whose pace is that of the agents.
    pub(super) fn pay_for_resume_on_server(&self) -> bool {
        let edge = self.edge;
        let is_paid =
            edge.budgets().take_resume(self.admitted.priority, self.round.tokens(), edge.clock.now());
        if !is_paid {
            edge.metrics.budget_refused.with_label_values(&["resume"]).inc();
        }
        is_paid
    }

    /// Waits until the remaining nodes can prefill one more prompt of this size.
    async fn wait_in_queue(&mut self) -> Result<(), Unsaved> {
        let edge = self.edge;
        let place =
            QueuePlace::enter(edge, self.admitted.priority, self.round.tokens()).ok_or(Unsaved::Budget)?;
        let expected = edge.budgets().expected_wait(&place.ticket, edge.clock.now());
        self.expected_gap = self.expected_gap.max(expected);
        edge.metrics.resume_expected_seconds.observe(expected.as_secs_f64());
        // The client gives up before that, so it gets the error at once.
        if expected > self.admitted.waits.stall {
            return Err(Unsaved::Budget);
        }
        if !expected.is_zero() {
            let wait_ms = u64::try_from(expected.as_millis()).unwrap_or(u64::MAX);
            self.decision.add(Event::Paced { wait_ms });
        }
        while let Turn::In(wait) = place.turn().ok_or(Unsaved::Budget)? {
            tokio::time::sleep(wait).await;
        }
        Ok(())
    }

    /// The longest time that a resume of this request was expected to wait in the queue.
    pub(crate) fn expected_gap(&self) -> Duration {
        self.expected_gap
    }

    fn unsaved(&self) -> Unsaved {
        let last = self.last.as_ref().map_or_else(String::new, |failed| failed.reason.clone());
        Unsaved::Failed { attempts: self.round.attempts(), last }
    }
}

fn for_its_family(round: Round, progress: &Progress) -> Round {
    match progress.transcript() {
        Some((origin, _)) => round.on_servers(origin.weights, origin.began.elapsed()),
        None => round,
    }
}

/// The prompt and the response so far, as the node counted them. An estimate from the length of the body would let
/// padded requests spend the budget of all others.
fn tokens(progress: &Progress) -> u64 {
    let Delivered { prompt_tokens, completion_tokens, .. } = progress.delivered();
    prompt_tokens.saturating_add(completion_tokens)
}

impl<'a> QueuePlace<'a> {
    /// Returns `None` if the budget is spent or the queue is full.
    pub(super) fn enter(edge: &'a Edge, class: Priority, tokens: u64) -> Option<Self> {
        let now = edge.clock.now();
        // Never under both locks, because every request needs the one of `health`.
        if edge.budgets().needs_resume_rate(now) {
            let rate = edge.health().prefill_tokens_per_s(now);
            edge.budgets().set_resume_rate(rate, now);
        }
        let ticket = edge.budgets().queue_resume(class, tokens, now);
        if ticket.is_none() {
            edge.metrics.budget_refused.with_label_values(&["resume"]).inc();
        }
        Some(Self { edge, ticket: ticket? })
    }

    /// Whether it is this stream's turn. Returns `None` if the budget was spent in the meantime.
    pub(super) fn turn(&self) -> Option<Turn> {
        let turn = self.edge.budgets().turn(&self.ticket, self.edge.clock.now());
        if turn.is_none() {
            self.edge.metrics.budget_refused.with_label_values(&["resume"]).inc();
        }
        turn
    }
}

impl Drop for QueuePlace<'_> {
    fn drop(&mut self) {
        self.edge.budgets().leave_queue(&self.ticket);
    }
}
