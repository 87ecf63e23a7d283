//! Limits how much work an edge does twice.
//!
//! A retry repeats a prompt that a node may already have prefilled. When everything is slow, retries keep it slow. So
//! repeated work is limited to a share of recent first attempts, measured in prompt tokens, because a long prompt
//! costs more than a short one. Attempts that failed before a node did any work are free; only the number of attempts
//! per request limits them.

use crate::hedge::{FirstTokens, HedgeBudget};
use crate::resume_queue::{ResumeQueue, Ticket, Turn};
use crate::window::Window;
use std::time::Duration;
use types::{ModelVersion, Monotonic, Priority, RegionName};

/// The budgets of one edge, shared by all its requests.
#[derive(Debug, Default)]
pub struct Budgets {
    retries: RetryBudget,
    hedges: HedgeBudget,
    pub(crate) first_tokens: FirstTokens,
    resumes: ResumeBudget,
    resume_queue: ResumeQueue,
    /// When the rate of the queue was set last.
    rate_set: Option<Monotonic>,
}

/// Pays for retries after an attempt that may have prefilled the prompt.
#[derive(Debug)]
struct RetryBudget {
    earned: Window,
    spent: Window,
    retries: Window,
}

/// Pays for continuing responses whose stream broke. It is separate from retries, so that neither starves the other:
/// the loss of a region breaks all of its streams at once.
#[derive(Debug)]
struct ResumeBudget {
    earned: Window,
    spent: Window,
    resumes: Window,
}

impl Budgets {
    /// Records the first attempt of a request. All budgets are a share of these.
    pub fn request_sent(&mut self, prompt_tokens: u64, now: Monotonic) {
        self.retries.earned.add(prompt_tokens, now);
        self.resumes.earned.add(prompt_tokens, now);
        self.hedges.earned(now);
    }

    /// Records how long a first token took.
    pub fn first_token(
        &mut self,
        region: &RegionName,
        version: ModelVersion,
        took: Duration,
        now: Monotonic,
    ) {
        self.first_tokens.observe(region, version, took, now);
    }

    /// Pays for a hedge. Returns false if the budget is spent.
    pub fn take_hedge(&mut self, now: Monotonic) -> bool {
        self.hedges.take(now)
    }

    /// Pays for a retry. Returns false if the budget is spent.
    pub fn take_retry(&mut self, prompt_tokens: u64, now: Monotonic) -> bool {
        self.retries.take(prompt_tokens, now)
    }

    /// Pays for a resume that does not wait in the queue. Returns false if the budget is spent.
    pub fn take_resume(&mut self, class: Priority, tokens: u64, now: Monotonic) -> bool {
        self.resumes.take(class, tokens, now)
    }

    /// Whether [`Self::set_resume_rate`] is due.
    pub fn needs_resume_rate(&self, now: Monotonic) -> bool {
        self.rate_set.is_none_or(|set| now.since(set) > RATE_AGE_MAX)
    }

    /// Sets how fast broken streams may continue, by what all nodes prefill.
    pub fn set_resume_rate(&mut self, prefill_tokens_per_s: u64, now: Monotonic) {
        self.resume_queue.set_rate(prefill_tokens_per_s / RATE_SHARE, now);
        self.rate_set = Some(now);
    }

    /// Queues a broken stream whose prompt and output so far have `tokens`. Returns `None` if the budget is spent or the
    /// queue is full. A place in the queue is free, because many streams give up before their turn if it is long.
    pub fn queue_resume(&mut self, class: Priority, tokens: u64, now: Monotonic) -> Option<Ticket> {
        let may = self.resumes.allows(class, tokens, now);
        may.then(|| self.resume_queue.enqueue(class, tokens, now)).flatten()
    }

    /// How long a queued stream has to wait, unless streams of higher classes arrive.
    pub fn expected_wait(&mut self, ticket: &Ticket, now: Monotonic) -> Duration {
        self.resume_queue.expected_wait(ticket, now)
    }

    /// Whether it is a queued stream's turn, which then pays for the resume. Returns `None` if the streams before it
    /// have spent the budget.
    pub fn turn(&mut self, ticket: &Ticket, now: Monotonic) -> Option<Turn> {
        match self.resume_queue.turn(ticket, now) {
            Turn::Now => self.resumes.take(ticket.class(), ticket.tokens, now).then_some(Turn::Now),
            wait @ Turn::In(_) => Some(wait),
        }
    }

    /// Gives up a place in the queue. Has no effect after the stream's turn.
    pub fn leave_queue(&mut self, ticket: &Ticket) {
        self.resume_queue.leave(ticket);
    }
}

impl Default for RetryBudget {
    fn default() -> Self {
        let window = || Window::new(RETRY_SLOT);
        Self { earned: window(), spent: window(), retries: window() }
    }
}

impl RetryBudget {
    fn take(&mut self, tokens: u64, now: Monotonic) -> bool {
        let spent = self.spent.sum(now).saturating_add(tokens);
        let may = self.retries.sum(now) < RETRIES_FREE || spent <= self.earned.sum(now) / RETRY_SHARE;
        if may {
            self.spent.add(tokens, now);
            self.retries.add(1, now);
        }
        may
    }
}

impl Default for ResumeBudget {
    fn default() -> Self {
        let window = || Window::new(RESUME_SLOT);
        Self { earned: window(), spent: window(), resumes: window() }
    }
}

impl ResumeBudget {
    /// Allows about one resume for each request, with a response as long as the prompt; the loss of a region needs no
    /// more. Lower classes reach the end of the budget earlier, so that the rest is left for higher ones.
    fn allows(&self, class: Priority, tokens: u64, now: Monotonic) -> bool {
        let percent = match class {
            Priority::Interactive => 200,
            Priority::Standard => 150,
            Priority::Batch => 100,
        };
        let budget = self.earned.sum(now) / 100 * percent;
        let free = RESUMES_FREE * percent / 200;
        self.resumes.sum(now) < free || self.spent.sum(now).saturating_add(tokens) <= budget
    }

    fn take(&mut self, class: Priority, tokens: u64, now: Monotonic) -> bool {
        let may = self.allows(class, tokens, now);
        if may {
            self.spent.add(tokens, now);
            self.resumes.add(1, now);
        }
        may
    }
}

/// Ten slots look back 10 s: long enough to smooth arrivals, short enough to notice an outage.
const RETRY_SLOT: Duration = Duration::from_secs(1);
/// A tenth of the work. With three attempts per request, a full outage then causes 1.1 times the load instead of 3
/// times.
const RETRY_SHARE: u64 = 10;
/// Retries per window that are always allowed: a quiet edge earns no budget, and so few cause no harm.
const RETRIES_FREE: u64 = 64;
/// Ten slots look back 5 min, which is longer than most streams, so a stream earned its share when it began.
const RESUME_SLOT: Duration = Duration::from_secs(30);
/// Resumes that are always allowed, for an edge that has just started: a few hundred streams.
const RESUMES_FREE: u64 = 1_024;
/// The nodes also prefill new prompts, and those of other edges. Half of their rate is left for broken streams.
const RATE_SHARE: u64 = 2;
/// As often as load reports arrive.
const RATE_AGE_MAX: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::at_ms;

    #[test]
    fn retries_do_not_triple_the_load_of_an_outage() {
        let mut budgets = Budgets::default();
        let mut attempts = 0;
        // Every request fails after its head, for a minute, at 100 requests per second with up to three attempts each.
        for request in 0..6_000 {
            let now = at_ms(request * 10);
            budgets.request_sent(1_000, now);
            attempts += 1 + (0..2).filter(|_| budgets.take_retry(1_000, now)).count();
        }
        assert!((6_600..=6_700).contains(&attempts), "{attempts}, and 18000 without a budget");
    }

    #[test]
    fn a_quiet_edge_may_always_retry_a_little() {
        let mut budgets = Budgets::default();
        for _ in 0..RETRIES_FREE {
            assert!(budgets.take_retry(50_000, at_ms(0)));
        }
        assert!(!budgets.take_retry(1, at_ms(0)));
        assert!(!budgets.take_retry(1, at_ms(9_999)));
        assert!(budgets.take_retry(1, at_ms(10_000)), "a window later");
    }

    #[test]
    fn the_end_of_the_resume_budget_is_left_for_the_highest_class() {
        let mut budgets = Budgets::default();
        budgets.request_sent(1_000_000, at_ms(0));
        let mut resume = |class| {
            let ticket = budgets.queue_resume(class, 1_000, at_ms(1));
            ticket.is_some_and(|ticket| budgets.turn(&ticket, at_ms(1)) == Some(Turn::Now))
        };
        let classes = [Priority::Batch, Priority::Standard, Priority::Interactive];
        let resumed = classes.map(|class| (0..10_000).take_while(|_| resume(class)).count());
        assert_eq!(resumed, [1_000, 500, 500]);
    }

    #[test]
    fn an_edge_that_has_just_started_resumes_all_of_its_streams() {
        let mut budgets = Budgets::default();
        (0..500).for_each(|_| budgets.request_sent(50, at_ms(0)));
        for _ in 0..500 {
            let ticket = budgets.queue_resume(Priority::Batch, 150, at_ms(3_000)).unwrap();
            assert_eq!(budgets.turn(&ticket, at_ms(3_000)), Some(Turn::Now));
        }
    }

    #[test]
    fn a_queued_stream_fails_if_others_spend_the_budget_first() {
        let mut budgets = Budgets::default();
        let mut queue = || budgets.queue_resume(Priority::Batch, 1_000, at_ms(0)).unwrap();
        let tickets: Vec<Ticket> = (0..1_000).map(|_| queue()).collect();
        let resumed = tickets.iter().filter(|ticket| budgets.turn(ticket, at_ms(0)).is_some()).count();
        assert_eq!(resumed as u64, RESUMES_FREE / 2);
        assert!(budgets.queue_resume(Priority::Batch, 1_000, at_ms(0)).is_none());
        assert!(budgets.queue_resume(Priority::Interactive, 1_000, at_ms(0)).is_some());
    }
}
