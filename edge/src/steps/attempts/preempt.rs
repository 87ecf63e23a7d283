//! Ends batch requests at servers without an agent when routing preempts them, so that the client notices only a pause.
//! A response that has not begun is started over, and a stream is resumed.

use super::Attempts;
use super::attempt::{Answering, Attempt, Failed};
use super::lease::Lease;
use crate::base::decision_log::Event;
use crate::base::held::{Lane, Rank};
use crate::base::parse;
use crate::steps::response::progress::Progress;
use routing::Yields;
use routing::round::PREEMPTIONS_MAX;
use types::Priority;

impl<'a> Attempts<'a> {
    /// Whether it may have an idle reserved slot. One that can no longer be preempted needs an unreserved slot, and would never
    /// get it while newer ones borrow.
    pub(super) fn may_borrow(&self) -> bool {
        let is_ahead = |lane: &Lane| lane.version == self.admitted.version && lane.rank == Rank::BegunBatch;
        self.admitted.priority == Priority::Batch
            && self.preemptions < PREEMPTIONS_MAX
            && (self.count > 0 || !self.edge.held.has_lane(is_ahead))
    }

    /// Makes an attempt to begin the response. Returns `None` if it is preempted.
    pub(super) async fn open_until_preempted(
        &mut self,
        mut attempt: Box<Attempt<'a>>,
    ) -> Option<Result<Box<Answering<'a>>, Failed>> {
        let preemption = attempt.lease.start_yielding(match self.admitted.stream {
            _ if self.preemptions >= PREEMPTIONS_MAX => Yields::Never,
            true => Yields::UntilBegun,
            false => Yields::ToTheEnd,
        });
        let Some(preemption) = preemption else { return Some(self.open(attempt, None).await) };
        let (before, sent) = (self.round.attempts() - 1, attempt.number);
        tokio::select! {
            biased;
            // Boxed, so that other requests do not reserve space for it.
            opened = Box::pin(self.open(attempt, None)) => return Some(opened),
            () = preemption.cancelled() => {}
        }
        self.round.withdraw(before);
        self.round.start_timer(self.edge.clock.now());
        self.preemptions += 1;
        self.edge.metrics.preempted.inc();
        self.decision.add(Event::Failed { attempt: sent, why: "preempted".to_owned() });
        None
    }

    /// Tells routing whether a stream can be preempted. If it has been, this closes it and returns true. Call it between
    /// two events, if [`Lease::may_have_to_yield`].
    pub(crate) async fn pause(&self, answering: &mut Answering<'a>, progress: &Progress) -> bool {
        let can_pause = self.can_pause(&answering.lease, progress).await;
        if !answering.lease.keep_yielding(can_pause) {
            return false;
        }
        answering.stream.close().await;
        true
    }

    /// A resume that may fail is worth trying after a failure, but not worth causing one.
    async fn can_pause(&self, lease: &Lease<'_>, progress: &Progress) -> bool {
        let Some((_, transcript)) = progress.transcript() else { return false };
        let is_due = self.preemptions_left() > 0 && !progress.has_finished() && transcript.is_plain_ids();
        let Some(engine) = lease.server.as_ref().filter(|_| is_due).and_then(|it| it.run()?.engine()) else {
            return false;
        };
        let endpoint = self.admitted.endpoint;
        parse::read(&self.admitted.tenant, &self.body, move |body| stock::can_pause(engine, endpoint, body))
            .await
    }
}
