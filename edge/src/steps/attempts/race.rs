//! Runs a second attempt beside one that is late. The first response wins, and the other attempt is dropped.
//!
//! An attempt that only waits in the queue of an engine has cost nothing yet, so it moves to a replica with a free slot.

use super::resume::{QueuePlace, Resumed};
use super::{Answering, Attempt, Attempts, Failed};
use crate::base::alarm;
use crate::base::decision_log::Event;
use routing::round::{PaidBy, SECOND_AGAIN_AFTER};
use routing::{Family, NodeHealth, Place, Purpose, Turn};
use std::pin::{Pin, pin};
use std::time::Duration;
use tokio::time::Instant;
use types::{NodeKey, Priority};

/// An attempt that begins while another has not.
enum Second<'a> {
    Beside(Box<Attempt<'a>>),
    Instead(Box<Attempt<'a>>),
}

/// The first attempt, if it is at a server.
struct AtServer {
    node: NodeKey,
    /// `None` unless it may move.
    place: Option<Place>,
}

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
        mut attempt: Box<Attempt<'a>>,
        late: Option<(Duration, PaidBy)>,
        resumed: Option<&Resumed>,
    ) -> Result<Box<Answering<'a>>, Failed> {
        let mut moves = 0;
        loop {
            let (place, number) = (attempt.lease.place().filter(|_| moves < MOVES_MAX), attempt.number);
            let server =
                attempt.lease.server.is_some().then(|| AtServer { node: attempt.lease.node.clone(), place });
            let is_whole = attempt.is_silent_to_the_end();
            let mut first = pin!(attempt.open(self.is_elsewhere()));
            let second = tokio::select! {
                biased;
                opened = &mut first => return opened,
                second = self.second(late, server.as_ref(), is_whole, resumed) => second,
            };
            attempt = match second {
                None => return first.await,
                Some(Second::Beside(second)) => return self.first_of(first, second, resumed).await,
                Some(Second::Instead(moved)) => moved,
            };
            moves += 1;
            self.round.forgive();
            let why = "it waited in the engine's queue, and another replica has a free slot".to_owned();
            self.decision.add(Event::Failed { attempt: number, why });
        }
    }

    async fn first_of(
        &mut self,
        mut first: Pin<&mut impl Future<Output = Result<Box<Answering<'a>>, Failed>>>,
        second: Box<Attempt<'a>>,
        resumed: Option<&Resumed>,
    ) -> Result<Box<Answering<'a>>, Failed> {
        let hedges = &self.edge.metrics.hedges;
        let is_silent = second.is_silent_to_the_end();
        let mut server = second.lease.server.is_some().then(|| second.lease.node.clone());
        let mut second = Box::pin(second.open(self.is_elsewhere()));
        let (opened, winner) = loop {
            let third = tokio::select! {
                biased;
                opened = &mut first => break (opened, "first"),
                opened = &mut second => break (opened, "second"),
                third = Box::pin(self.instead_of_frozen(server.take(), is_silent, resumed)) => third,
            };
            if let Some(Second::Beside(third) | Second::Instead(third)) = third {
                second = Box::pin(third.open(self.is_elsewhere()));
            }
        };
        let (failed, is_first) = match opened {
            Ok(answering) => {
                hedges.with_label_values(&[winner]).inc();
                return Ok(answering);
            }
            Err(Failed::Node(failed)) => (*failed, winner == "first"),
            Err(Failed::NoRoom(_)) if winner == "second" => return first.await,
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

    /// Waits until the server of the second attempt is frozen, and returns an attempt in its place. A server that only
    /// hangs is not enough, because the request may be what makes engines hang.
    async fn instead_of_frozen(
        &mut self,
        server: Option<NodeKey>,
        is_whole: bool,
        resumed: Option<&Resumed>,
    ) -> Option<Second<'a>> {
        let Some(node) = server else { return std::future::pending().await };
        while !self.edge.health().node(&node).is_some_and(NodeHealth::is_frozen) {
            alarm::sleep(SECOND_AGAIN_AFTER).await;
        }
        self.second(None, Some(&AtServer { node, place: None }), is_whole, resumed).await
    }

    /// Waits until the first attempt is `late` or its `server` hangs, and another node is available. Returns `None` if
    /// there is no budget or no time left.
    async fn second(
        &mut self,
        mut late: Option<(Duration, PaidBy)>,
        server: Option<&AtServer>,
        is_whole: bool,
        resumed: Option<&Resumed>,
    ) -> Option<Second<'a>> {
        let (edge, began) = (self.edge, Instant::now());
        while late.is_some() || server.is_some() {
            let until_late = late.and_then(|(after, _)| after.checked_sub(began.elapsed()));
            let pause = until_late.filter(|left| server.is_none() || *left < SECOND_AGAIN_AFTER);
            alarm::sleep(pause.unwrap_or(SECOND_AGAIN_AFTER)).await;
            if let Some(moved) = server.and_then(|server| self.leave_queue(server, resumed)) {
                return Some(Second::Instead(moved));
            }
            late.take_if(|_| self.admitted.losses.forbid_second());
            let trial_time =
                server.and_then(|it| edge.health().node(&it.node).and_then(NodeHealth::trial_time));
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
                    // Only a retry takes a doubtful node, which is better than one that hangs.
                    let retry =
                        Some(self.round.purpose()).filter(|it| hung.is_some() && *it != paid_by.purpose());
                    let mut purposes = [paid_by.purpose()].into_iter().chain(retry);
                    return purposes.find_map(|it| self.choose(&tried, it, resumed).ok()).map(Second::Beside);
                }
                late = None;
            }
        }
        None
    }

    /// An attempt at a replica with a free slot, if the first one still waits in its engine's queue.
    fn leave_queue(
        &mut self,
        AtServer { node, place }: &AtServer,
        resumed: Option<&Resumed>,
    ) -> Option<Box<Attempt<'a>>> {
        place.filter(|place| self.edge.health().node(node).is_some_and(|node| node.has_queued(*place)))?;
        let purpose = if resumed.is_some() { Purpose::Resume } else { Purpose::Hedge };
        self.choose_instead_of(Some(node), std::slice::from_ref(node), purpose, resumed).ok()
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

/// Several edges may see the same free slot.
const MOVES_MAX: u32 = 3;
