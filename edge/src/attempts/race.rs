//! Runs a second attempt beside one that is late. The first response wins, and the other attempt is dropped.

use super::resume::{QueuePlace, Resumed};
use super::{Answering, Attempt, Attempts, Failed};
use crate::alarm;
use routing::round::{PaidBy, SECOND_AGAIN_AFTER};
use routing::{Family, NodeHealth, Turn};
use std::pin::pin;
use std::time::{Duration, Instant};
use types::{NodeKey, Priority};

impl<'a> Attempts<'a> {
    /// Makes an attempt, and a second one if the first is late. `resumed` is the response to continue, if there is one.
    pub(super) async fn open(
        &mut self,
        attempt: Box<Attempt<'a>>,
        resumed: Option<&Resumed>,
    ) -> Result<Box<Answering<'a>>, Failed> {
        let (edge, version) = (self.edge, self.admitted.version);
        if attempt.is_silent_to_the_end() {
            // It sends nothing before the response is complete. That says nothing about first tokens, and a second
            // attempt would take as long, unless the server hangs.
            let opened = self.race(attempt, None, resumed).await;
            // It may have used up the whole time for a first token.
            self.round.start_timer(edge.clock.now());
            return opened;
        }
        let (began, region) = (Instant::now(), attempt.lease.node.region.clone());
        let second =
            self.round.second_after(attempt.predicted, &region, version, &edge.budgets(), edge.clock.now());
        // A hedge would take a slot that is kept for the higher classes.
        let is_yielding = self.admitted.priority == Priority::Batch && attempt.lease.server.is_some();
        let second = second.filter(|(_, paid_by)| !is_yielding || *paid_by != PaidBy::Hedges);
        let opened = self.race(attempt, second, resumed).await;
        if opened.is_ok() && resumed.is_none() {
            // This also counts an attempt that lost to its hedge. Otherwise slow ones would vanish from the statistics.
            edge.budgets().first_token(&region, version, began.elapsed(), edge.clock.now());
        }
        opened
    }

    async fn race(
        &mut self,
        attempt: Box<Attempt<'a>>,
        late: Option<(Duration, PaidBy)>,
        resumed: Option<&Resumed>,
    ) -> Result<Box<Answering<'a>>, Failed> {
        let server = attempt.lease.server.is_some().then(|| attempt.lease.node.clone());
        let is_whole = attempt.is_silent_to_the_end();
        let mut first = pin!(attempt.open(self.is_elsewhere()));
        let second = tokio::select! {
            biased;
            opened = &mut first => return opened,
            second = self.second(late, server.as_ref(), is_whole, resumed) => second,
        };
        let Some(second) = second else { return first.await };
        let hedges = &self.edge.metrics.hedges;
        let is_silent = second.is_silent_to_the_end();
        let mut second = Box::pin(second.open(self.is_elsewhere()));
        let (opened, winner) = tokio::select! {
            biased;
            opened = &mut first => (opened, "first"),
            opened = &mut second => (opened, "second"),
        };
        let (failed, is_first) = match opened {
            Ok(answering) => {
                hedges.with_label_values(&[winner]).inc();
                return Ok(answering);
            }
            Err(Failed::Node(failed)) => (*failed, winner == "first"),
            Err(refused) => return Err(refused),
        };
        self.round.record_failure(failed.stage, failed.replica.as_ref());
        self.remember(failed);
        let (opened, winner) = if is_first { (second.await, "second") } else { (first.await, "first") };
        hedges.with_label_values(&[if opened.is_ok() { winner } else { "none" }]).inc();
        if is_silent {
            self.round.start_timer(self.edge.clock.now());
        }
        opened
    }

    /// Waits until the first attempt is `late` or its `server` hangs, and another node is available. Returns `None` if
    /// there is no budget or no time left.
    async fn second(
        &mut self,
        mut late: Option<(Duration, PaidBy)>,
        server: Option<&NodeKey>,
        is_whole: bool,
        resumed: Option<&Resumed>,
    ) -> Option<Box<Attempt<'a>>> {
        let (edge, began) = (self.edge, Instant::now());
        while late.is_some() || server.is_some() {
            let until_late = late.and_then(|(after, _)| after.checked_sub(began.elapsed()));
            let pause = until_late.filter(|left| server.is_none() || *left < SECOND_AGAIN_AFTER);
            alarm::sleep(pause.unwrap_or(SECOND_AGAIN_AFTER)).await;
            let trial_time =
                server.and_then(|node| edge.health().node(node).and_then(NodeHealth::trial_time));
            let hung = trial_time.map(|after| (after, self.round.rescue_paid_by()));
            let Some((_, paid_by)) =
                hung.into_iter().chain(late).find(|(after, _)| began.elapsed() >= *after)
            else {
                continue;
            };
            if is_whole {
                // The time for a first token does not apply to it, and may be over.
                self.round.start_timer(edge.clock.now());
            }
            if !self.round.is_in_time(edge.clock.now()) {
                break;
            }
            // At the same node, a second attempt would only wait in the same queue.
            let tried = self.round.avoid_in_second_attempt();
            if self.is_elsewhere_than(tried.clone(), self.round.purpose(), self.round.family())() {
                if self.pay_for_second(paid_by) {
                    return self.choose(&tried, paid_by.purpose(), resumed).ok();
                }
                late = None;
            }
        }
        None
    }

    fn pay_for_second(&self, paid_by: PaidBy) -> bool {
        let edge = self.edge;
        match paid_by {
            PaidBy::Hedges => {
                let is_paid = edge.budgets().take_hedge(edge.clock.now());
                if !is_paid {
                    edge.metrics.budget_refused.with_label_values(&["hedge"]).inc();
                }
                is_paid
            }
            PaidBy::Retries => self.pay_for_retry(),
            PaidBy::Resumes if self.round.family() != Family::Agents => self.pay_for_resume_on_server(),
            // If there is a queue, streams that have not been resumed at all go first.
            PaidBy::Resumes => QueuePlace::enter(edge, self.admitted.priority, self.round.tokens())
                .is_some_and(|place| place.turn() == Some(Turn::Now)),
        }
    }
}
