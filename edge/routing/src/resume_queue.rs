//! The queue of broken streams that wait to be resumed by an edge.
//!
//! When a region is lost, all of its streams reach the remaining regions at once, and none of their prompts is cached
//! there. Sent at once, they would delay all other requests. So they wait in a queue at the edge, the highest class
//! first, and leave it no faster than the remaining nodes can prefill them. This also makes the wait predictable: it is
//! the queued tokens in front of a stream, divided by that rate.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;
use types::{Monotonic, Priority};

/// The queue of one edge.
#[derive(Debug, Default)]
pub struct ResumeQueue {
    /// Tokens that may leave the queue now. Negative after a stream that was larger than the credit.
    credit: f64,
    tokens_per_s: u64,
    updated: Monotonic,
    next: u64,
    /// The tokens of each waiting stream: the highest class first, then in the order of arrival.
    waiting: BTreeMap<Position, u64>,
    /// The tokens of streams that may leave but have not asked yet.
    admitted: BTreeMap<Position, u64>,
}

/// A place in the queue. Call [`ResumeQueue::leave`] when it is no longer needed.
#[derive(Debug)]
#[must_use = "a ticket that is neither used nor given up takes the turn of another stream"]
pub struct Ticket {
    position: Position,
    pub(crate) tokens: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Position {
    class: Reverse<Priority>,
    number: u64,
}

/// Whether a stream may be resumed now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Turn {
    /// Resume it now. The ticket is used up.
    Now,
    /// Ask again after this time. It may take longer, because higher classes go first.
    In(Duration),
}

impl Ticket {
    pub(crate) fn class(&self) -> Priority {
        self.position.class.0
    }
}

impl ResumeQueue {
    /// Sets how many prompt tokens per second may leave the queue. With zero, which means that the rate is not
    /// measured, no stream waits: what is unknown never stops traffic.
    pub fn set_rate(&mut self, tokens_per_s: u64, now: Monotonic) {
        self.earn(now);
        self.tokens_per_s = tokens_per_s;
    }

    /// Adds a stream whose prompt and output so far have `tokens`. Returns `None` if the queue is full.
    pub fn enqueue(&mut self, class: Priority, tokens: u64, now: Monotonic) -> Option<Ticket> {
        self.admit(now);
        if self.waiting.len() >= WAITING_MAX {
            return None;
        }
        let position = Position { class: Reverse(class), number: self.next };
        self.next += 1;
        self.waiting.insert(position, tokens.max(1));
        Some(Ticket { position, tokens })
    }

    pub fn turn(&mut self, ticket: &Ticket, now: Monotonic) -> Turn {
        self.admit(now);
        if self.admitted.remove(&ticket.position).is_some() {
            return Turn::Now;
        }
        if self.waiting.contains_key(&ticket.position) {
            Turn::In(self.wait(ticket.position, ASK_AGAIN_MAX).clamp(ASK_AGAIN_MIN, ASK_AGAIN_MAX))
        } else {
            // The ticket was used before. Asking twice must not block a stream forever.
            Turn::Now
        }
    }

    /// Gives up a place in the queue. If it was already the stream's turn, the next one gets it.
    pub fn leave(&mut self, ticket: &Ticket) {
        self.waiting.remove(&ticket.position);
        if let Some(tokens) = self.admitted.remove(&ticket.position) {
            self.credit += tokens as f64;
        }
    }

    /// How long the stream has to wait from now on, unless streams of higher classes arrive.
    pub fn expected_wait(&mut self, ticket: &Ticket, now: Monotonic) -> Duration {
        self.admit(now);
        self.wait(ticket.position, Duration::MAX)
    }

    /// The wait of a stream, or `enough` if it is at least that long. The limit keeps the sum short: in an outage the
    /// queue is long and every stream asks.
    fn wait(&self, position: Position, enough: Duration) -> Duration {
        if self.tokens_per_s == 0 || !self.waiting.contains_key(&position) {
            return Duration::ZERO;
        }
        let rate = self.tokens_per_s as f64;
        let mut missing = -self.credit;
        for (_, tokens) in self.waiting.range(..position) {
            if missing >= rate * enough.as_secs_f64() {
                return enough;
            }
            missing += *tokens as f64;
        }
        Duration::try_from_secs_f64(missing.max(0.0) / rate).unwrap_or(Duration::MAX)
    }

    /// Admits the streams whose turn has come. Every call moves the queue, so a stream that never asks blocks no other.
    fn admit(&mut self, now: Monotonic) {
        self.earn(now);
        while self.tokens_per_s == 0 || self.credit >= 0.0 {
            let Some((position, tokens)) = self.waiting.pop_first() else { return };
            self.credit -= tokens as f64;
            self.admitted.insert(position, tokens);
        }
    }

    fn earn(&mut self, now: Monotonic) {
        let rate = self.tokens_per_s as f64;
        let earned = rate * now.since(self.updated).as_secs_f64();
        // Unused credit does not accumulate beyond a small burst.
        self.credit = (self.credit + earned).min(rate * BURST.as_secs_f64());
        if self.tokens_per_s == 0 {
            self.credit = self.credit.max(0.0);
        }
        self.updated = self.updated.max(now);
    }
}

/// A few streams that break on a quiet day should not wait for each other.
const BURST: Duration = Duration::from_millis(250);
/// More streams than one edge carries. A stream that does not fit fails at once.
const WAITING_MAX: usize = 100_000;
const ASK_AGAIN_MIN: Duration = Duration::from_millis(1);
/// Streams further in front may give up, so none sleeps for the whole of its expected wait.
const ASK_AGAIN_MAX: Duration = Duration::from_millis(100);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::at_ms;
    use Priority::{Batch, Interactive, Standard};
    use proptest::prelude::*;

    fn queue_at(tokens_per_s: u64) -> ResumeQueue {
        let mut queue = ResumeQueue::default();
        queue.set_rate(tokens_per_s, at_ms(0));
        queue
    }

    /// When each stream got its turn, asking every millisecond for a hundred seconds.
    fn called_at(queue: &mut ResumeQueue, tickets: Vec<Ticket>, from_ms: u64) -> Vec<u64> {
        let mut called = vec![u64::MAX; tickets.len()];
        for ms in from_ms..from_ms + 100_000 {
            for (ticket, at) in tickets.iter().zip(&mut called) {
                if *at == u64::MAX && queue.turn(ticket, at_ms(ms)) == Turn::Now {
                    *at = ms;
                }
            }
            if !called.contains(&u64::MAX) {
                break;
            }
        }
        called
    }

    #[test]
    fn streams_leave_by_class_and_no_faster_than_the_rate() {
        let mut queue = queue_at(10_000);
        let classes = [Batch, Batch, Standard, Standard, Interactive, Interactive];
        // The first stream finds the queue empty and may leave at once.
        let first = queue.enqueue(Batch, 10_000, at_ms(0)).unwrap();
        assert_eq!(queue.turn(&first, at_ms(0)), Turn::Now);
        let tickets: Vec<_> =
            classes.iter().map(|class| queue.enqueue(*class, 10_000, at_ms(0)).unwrap()).collect();
        let waits: Vec<_> =
            tickets.iter().map(|ticket| queue.expected_wait(ticket, at_ms(0)).as_millis()).collect();
        assert_eq!(waits, [5_000, 6_000, 3_000, 4_000, 1_000, 2_000], "queued tokens ÷ rate");
        let called = called_at(&mut queue, tickets, 0);
        assert_eq!(called, [5_000, 6_000, 3_000, 4_000, 1_000, 2_000], "as predicted");
    }

    #[test]
    fn a_few_streams_and_streams_without_a_rate_do_not_wait() {
        let mut quiet = queue_at(10_000);
        let tickets: Vec<_> = (0..3).map(|_| quiet.enqueue(Standard, 1_000, at_ms(1_000)).unwrap()).collect();
        assert_eq!(called_at(&mut quiet, tickets, 1_000), [1_000; 3]);
        let mut unmeasured = queue_at(0);
        let tickets: Vec<_> =
            (0..1_000).map(|_| unmeasured.enqueue(Batch, 1_000_000, at_ms(0)).unwrap()).collect();
        assert!(tickets.iter().all(|ticket| unmeasured.turn(ticket, at_ms(0)) == Turn::Now));
    }

    #[test]
    fn a_stream_that_gives_up_makes_room() {
        let mut queue = queue_at(1_000);
        let mut ticket = || queue.enqueue(Standard, 1_000, at_ms(0)).unwrap();
        let (first, second, third) = (ticket(), ticket(), ticket());
        assert_eq!(queue.turn(&first, at_ms(0)), Turn::Now);
        assert_eq!(queue.expected_wait(&third, at_ms(0)), Duration::from_secs(2));
        queue.leave(&second);
        assert_eq!(queue.expected_wait(&third, at_ms(0)), Duration::from_secs(1));
        // The same if it was already its turn.
        let mut queue = queue_at(1_000);
        let mut ticket = || queue.enqueue(Standard, 1_000, at_ms(0)).unwrap();
        let (first, second) = (ticket(), ticket());
        assert_eq!(queue.expected_wait(&second, at_ms(0)), Duration::from_secs(1));
        queue.leave(&first);
        assert_eq!(queue.turn(&second, at_ms(0)), Turn::Now);
    }

    #[test]
    fn credit_does_not_accumulate_in_quiet_times() {
        let mut queue = queue_at(1_000);
        let after_a_while = at_ms(10_000);
        let tickets: Vec<_> = (0..20).map(|_| queue.enqueue(Standard, 100, after_a_while).unwrap()).collect();
        let at_once = tickets.iter().filter(|ticket| queue.turn(ticket, after_a_while) == Turn::Now).count();
        assert_eq!(at_once, 3, "a quarter of a second, and the one that overdraws the credit");
    }

    #[test]
    fn the_length_of_the_queue_is_limited() {
        let mut queue = queue_at(1);
        let tickets: Vec<_> = (0..=WAITING_MAX).map(|_| queue.enqueue(Batch, 1_000, at_ms(0))).collect();
        assert!(tickets.iter().all(Option::is_some), "one of them left at once");
        assert!(queue.enqueue(Batch, 1, at_ms(0)).is_none());
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]
        #[test]
        fn streams_never_leave_faster_than_the_rate(
            costs in prop::collection::vec(1_u64..5_000, 1..60),
            rate in 4_000_u64..50_000,
        ) {
            let mut queue = queue_at(rate);
            let tickets: Vec<_> =
                costs.iter().map(|cost| queue.enqueue(Standard, *cost, at_ms(0)).unwrap()).collect();
            let called = called_at(&mut queue, tickets, 0);
            let largest = costs.iter().max().unwrap();
            for end in &called {
                let gone: u64 = costs.iter().zip(&called).filter(|(_, at)| *at <= end).map(|(cost, _)| cost).sum();
                prop_assert!(gone <= rate * end / 1000 + largest + 1, "{gone} tokens by {end} ms");
            }
        }
    }
}
