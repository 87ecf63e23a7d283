//! The rules for a round of attempts: everything that is tried until one node answers.
//!
//! A request starts with a round that looks for its first token. If the stream breaks later, another round looks for a
//! node that continues the response. A [`Round`] decides how many attempts there are, how long they may take together,
//! and when a second attempt starts beside a slow one. It sends nothing itself: the edge and the simulator make the
//! attempts and report their results.

use crate::budgets::Budgets;
use crate::request::{Family, Purpose};
use crate::table::Waits;
use std::time::Duration;
use types::{ModelVersion, Monotonic, NodeKey, RegionName, ReplicaId};

#[derive(Debug, Clone)]
pub struct Round {
    kind: Kind,
    waits: Waits,
    /// What a node has to prefill before it can send anything: the prompt, and for a resume also the response so far.
    tokens: u64,
    /// The nodes that the next attempt should avoid, in the order of the attempts. In a resume, the node that lost the
    /// response comes first.
    tried: Vec<NodeKey>,
    attempts: u32,
    /// Failed attempts that a node may have worked on.
    worked_on: u32,
    /// Replicas that agents should avoid.
    failed_replicas: Vec<ReplicaId>,
    deadline: Monotonic,
    family: Family,
    /// How long a server needs to generate the response so far again.
    replay: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    First,
    /// Starts a whole response over of which the client has received nothing.
    Restart,
    /// Continues a response whose stream broke or hangs.
    Resume,
    /// Continues a response that a node gave up for a request of a higher class.
    Preempted,
}

/// How far an attempt came before it failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// The node is down, and has done nothing for the request.
    NotReached,
    /// There was no response head, or only an error: the node has done hardly any work.
    NoHead,
    /// The node may have prefilled the prompt.
    Head,
}

/// Why a round ends without a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GaveUp {
    /// The attempts or the time are used up.
    Exhausted,
    /// The retry budget is spent.
    Budget,
}

/// The budget that pays for a second attempt beside a slow one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PaidBy {
    Hedges,
    Retries,
    Resumes,
}

impl Round {
    /// The round that a request starts with.
    pub fn first(prompt_tokens: u64, waits: Waits, now: Monotonic) -> Self {
        Self::new(Kind::First, prompt_tokens, waits, now)
    }

    /// Starts the response over. Attempts and nodes of the last round still count.
    pub fn restart(&mut self, prompt_tokens: u64, now: Monotonic) {
        (self.kind, self.tokens) = (Kind::Restart, prompt_tokens);
        self.attempts = self.tried.len() as u32;
        self.start_timer(now);
    }

    /// Continues a response of which prompt and output so far have `tokens`. `node` is the one that lost it, unless
    /// only its replica failed.
    pub fn resume(
        tokens: u64,
        waits: Waits,
        node: Option<&NodeKey>,
        replica: Option<&ReplicaId>,
        now: Monotonic,
    ) -> Self {
        let mut round = Self::new(Kind::Resume, tokens, waits, now);
        round.tried.extend(node.cloned());
        round.failed_replicas.extend(replica.cloned());
        round
    }

    /// Makes this the resume of a response that a server without an agent began `age` ago. Another one may have to
    /// generate all of it again.
    #[must_use]
    pub fn on_servers(self, weights: u64, age: Duration) -> Self {
        Self { family: Family::Servers(weights), replay: age.min(REPLAY_MAX), ..self }
    }

    pub fn family(&self) -> Family {
        self.family
    }

    /// Continues a response that was preempted. Its node is healthy, and may well be the best one to continue.
    pub fn preempted(tokens: u64, waits: Waits, now: Monotonic) -> Self {
        Self::new(Kind::Preempted, tokens, waits, now)
    }

    fn new(kind: Kind, tokens: u64, waits: Waits, now: Monotonic) -> Self {
        let (tried, failed_replicas) = (Vec::new(), Vec::new());
        let mut round = Self {
            kind,
            waits,
            tokens,
            tried,
            attempts: 0,
            worked_on: 0,
            failed_replicas,
            deadline: now,
            family: Family::Agents,
            replay: Duration::ZERO,
        };
        round.start_timer(now);
        round
    }

    /// Gives the next attempts the whole time of a round, for example after a wait in a queue.
    pub fn start_timer(&mut self, now: Monotonic) {
        let times = if self.is_preempted() { PREEMPTED_TIMES } else { 1 };
        self.deadline = now + times * self.wait() + LATE_TIMES * self.replay;
    }

    /// Gives the round more time, for a wait that does not count against it.
    pub fn postpone(&mut self, by: Duration) {
        self.deadline = self.deadline + by;
    }

    /// Records that the attempts since there were `attempts` have been preempted. They say nothing about their nodes.
    pub fn withdraw(&mut self, attempts: u32) {
        let withdrawn = self.attempts.saturating_sub(attempts);
        self.tried.truncate(self.tried.len().saturating_sub(withdrawn as usize));
        self.attempts -= withdrawn;
    }

    /// Does not count the last attempt. Its node is still avoided.
    pub fn forgive(&mut self) {
        self.attempts = self.attempts.saturating_sub(1);
    }

    /// Allows more attempts, because those so far have failed for another tenant's request.
    pub fn excuse(&mut self) {
        self.worked_on = 0;
    }

    /// Replaces the time of the round, for responses that take longer than others to begin.
    #[must_use]
    pub fn within(self, time: Duration, now: Monotonic) -> Self {
        Self { deadline: now + time, ..self }
    }

    fn wait(&self) -> Duration {
        if self.is_resume() { self.waits.stall } else { self.waits.first_token }
    }

    pub fn deadline(&self) -> Monotonic {
        self.deadline
    }

    pub fn tokens(&self) -> u64 {
        self.tokens
    }

    pub fn attempts(&self) -> u32 {
        self.attempts
    }

    pub fn tried(&self) -> &[NodeKey] {
        &self.tried
    }

    pub fn failed_replicas(&self) -> &[ReplicaId] {
        &self.failed_replicas
    }

    pub fn is_preempted(&self) -> bool {
        self.kind == Kind::Preempted
    }

    fn is_resume(&self) -> bool {
        matches!(self.kind, Kind::Resume | Kind::Preempted)
    }

    /// What the next attempt is for.
    pub fn purpose(&self) -> Purpose {
        match self.kind {
            Kind::Resume | Kind::Preempted => Purpose::Resume,
            Kind::First | Kind::Restart if self.tried.is_empty() => Purpose::First,
            Kind::First | Kind::Restart => Purpose::Retry,
        }
    }

    /// Records that an attempt was sent to a node.
    pub fn sent(&mut self, node: NodeKey) {
        self.tried.push(node);
        self.attempts += 1;
    }

    /// Records a failed attempt, and decides whether there may be another one.
    pub fn failed(
        &mut self,
        stage: Stage,
        replica: Option<&ReplicaId>,
        budgets: &mut Budgets,
        now: Monotonic,
    ) -> Result<(), GaveUp> {
        self.record_failure(stage, replica);
        // A replay that differs costs a whole prompt, and will probably differ again.
        let is_costly = !self.is_resume() || self.family != Family::Agents;
        let is_exhausted =
            self.attempts >= ATTEMPTS_WITH_DEAD_NODES_MAX || is_costly && self.worked_on >= ATTEMPTS_MAX;
        if is_exhausted || !self.is_in_time(now) {
            return Err(GaveUp::Exhausted);
        }
        // The prompt was prefilled for nothing. A wave of such failures must not become twice as many prompts.
        if !self.is_resume() && stage == Stage::Head && !budgets.take_retry(self.tokens, now) {
            return Err(GaveUp::Budget);
        }
        Ok(())
    }

    /// Records a failed attempt while another one is still running.
    pub fn record_failure(&mut self, stage: Stage, replica: Option<&ReplicaId>) {
        self.worked_on += u32::from(stage != Stage::NotReached);
        let Some(replica) = replica.filter(|replica| !self.failed_replicas.contains(replica)) else { return };
        if self.failed_replicas.len() >= REPLICAS_MAX {
            self.failed_replicas.remove(0);
        }
        self.failed_replicas.push(replica.clone());
    }

    /// Whether there is enough time left for another attempt to succeed.
    pub fn is_in_time(&self, now: Monotonic) -> bool {
        now + ATTEMPT_TIME_MIN.min(self.wait() / 4) < self.deadline
    }

    /// When a second attempt starts beside one that was just sent, and which budget pays for it. `predicted` is the
    /// expected time to the first token.
    pub fn second_after(
        &self,
        predicted: Duration,
        region: &RegionName,
        version: ModelVersion,
        budgets: &Budgets,
        now: Monotonic,
    ) -> Option<(Duration, PaidBy)> {
        let is_only_one = self.kind == Kind::First && self.attempts == 1;
        let hedge = is_only_one
            .then(|| budgets.first_tokens.hedge_after(region, version, self.tokens, now))
            .flatten();
        if let Some(after) = hedge {
            return Some((after, PaidBy::Hedges));
        }
        match self.kind {
            // It waits at the node on purpose. A second attempt would only wait twice.
            Kind::Preempted => None,
            // Servers report no rates, so the prediction is only a guess by the length of the prompt.
            Kind::Resume if self.family != Family::Agents => {
                let late = (LATE_TIMES * predicted).min(RESUME_LATE_MAX) + LATE_TIMES * self.replay;
                Some((late.max(SERVER_RESUME_LATE_MIN), PaidBy::Resumes))
            }
            // The client already sees the response stand still, and this node may hang like the last one.
            Kind::Resume => {
                let late = (LATE_TIMES * predicted).clamp(RESUME_LATE_MIN, RESUME_LATE_MAX);
                Some((late, PaidBy::Resumes))
            }
            // An attempt that hangs must not use up the time of all others. A node that was predicted to be slow gets
            // longer, but the second attempt must still be able to finish.
            Kind::First | Kind::Restart => {
                let late = (self.waits.first_token / LATE_SHARE).max(LATE_TIMES * predicted);
                Some((late.min(self.deadline.since(now) / 2), PaidBy::Retries))
            }
        }
    }

    /// The budget that pays for a second attempt beside one at a server that hangs.
    pub fn rescue_paid_by(&self) -> PaidBy {
        if self.is_resume() { PaidBy::Resumes } else { PaidBy::Retries }
    }

    /// The nodes to avoid in a second attempt. The slow node is listed twice, so that any other one is preferred even if
    /// all of them have been tried.
    pub fn avoid_in_second_attempt(&self) -> Vec<NodeKey> {
        self.tried.iter().chain(self.tried.last()).cloned().collect()
    }
}

impl PaidBy {
    /// The purpose of the second attempt.
    pub fn purpose(self) -> Purpose {
        match self {
            Self::Hedges | Self::Retries => Purpose::Hedge,
            Self::Resumes => Purpose::Resume,
        }
    }
}

/// Attempts that nodes worked on, for one first token. More would only multiply the load of an outage.
pub const ATTEMPTS_MAX: u32 = 3;
/// Attempts in all. Dead nodes get no load from them, and it takes this many to get past two regions that have just
/// died, before probes have noticed.
const ATTEMPTS_WITH_DEAD_NODES_MAX: u32 = 6;
/// How often a whole response may be started over.
pub const RESTARTS_MAX: u32 = ATTEMPTS_MAX - 1;
/// How often a response may be resumed. One that breaks more often probably breaks its engines.
pub const RESUMES_MAX: u32 = 8;
/// How many of these may be preemptions.
pub const PREEMPTIONS_MAX: u32 = 3;
/// A preempted response waits behind all other requests, so it may stand still for this many times as long.
const PREEMPTED_TIMES: u32 = 4;
/// Agents reject a list of more than 32.
const REPLICAS_MAX: usize = 12;
/// With less time left than this, another attempt would only fail too.
pub const ATTEMPT_TIME_MIN: Duration = Duration::from_secs(1);
/// An attempt is late after this many times its predicted time. Predictions are estimates of a mean.
const LATE_TIMES: u32 = 2;
/// The first token is also late after this share of the time of all attempts.
const LATE_SHARE: u32 = 3;
/// Long enough for a new connection and the engine's next step. Together with the silence before it and the time of the
/// second attempt, the client waits for about a second.
const RESUME_LATE_MIN: Duration = Duration::from_millis(300);
/// A server may need a moment to find a slot, or to evict a prompt from its cache.
const SERVER_RESUME_LATE_MIN: Duration = Duration::from_secs(3);
/// A sixth of the time that a response may usually stand still, however long the queue at the node is.
const RESUME_LATE_MAX: Duration = Duration::from_secs(5);
/// Twice this is the timeout of OpenAI's SDKs.
const REPLAY_MAX: Duration = Duration::from_secs(300);

/// How long to wait before looking again for a node for a second attempt. By then, another probe may have found one.
pub const SECOND_AGAIN_AFTER: Duration = Duration::from_millis(500);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::at_ms;

    fn node(number: usize) -> NodeKey {
        format!("us-east/n{number}").parse().unwrap()
    }

    fn first() -> Round {
        Round::first(100, Waits::default(), at_ms(0))
    }

    fn resume() -> Round {
        Round::resume(100, Waits::default(), Some(&node(9)), None, at_ms(0))
    }

    /// Makes attempts that all fail, and returns how many there were.
    fn attempts(mut round: Round, stages: &[Stage]) -> (u32, GaveUp) {
        let mut budgets = Budgets::default();
        for (number, stage) in stages.iter().cycle().enumerate() {
            round.sent(node(number));
            if let Err(gave_up) = round.failed(*stage, None, &mut budgets, at_ms(number as u64)) {
                return (round.attempts(), gave_up);
            }
        }
        unreachable!("the stages repeat")
    }

    #[test]
    fn the_number_of_attempts_depends_on_the_work_that_nodes_have_done() {
        use Stage::{Head, NoHead, NotReached};
        let restarted = || {
            let mut round = first();
            round.sent(node(7));
            round.restart(100, at_ms(0));
            round
        };
        for (round, stages, expected) in [
            (first(), &[Head][..], 3),
            (first(), &[NoHead], 3),
            (first(), &[NotReached], 6),
            (first(), &[NotReached, NotReached, Head], 6),
            (first(), &[NotReached, Head], 6),
            (first(), &[Head, Head, NotReached], 4),
            (restarted(), &[NotReached], 6),
            (resume(), &[Head], 6),
            (resume(), &[NotReached], 6),
            (Round::preempted(100, Waits::default(), at_ms(0)), &[NoHead], 6),
        ] {
            assert_eq!(
                attempts(round.clone(), stages),
                (expected, GaveUp::Exhausted),
                "{round:?}, {stages:?}"
            );
        }
    }

    #[test]
    fn a_retry_after_a_head_needs_budget() {
        let mut budgets = Budgets::default();
        while budgets.take_retry(1_000, at_ms(0)) {}
        let mut fail = |mut round: Round, stage| {
            round.sent(node(1));
            round.failed(stage, None, &mut budgets, at_ms(0))
        };
        assert_eq!(fail(first(), Stage::Head), Err(GaveUp::Budget));
        assert_eq!(fail(first(), Stage::NoHead), Ok(()));
        assert_eq!(fail(resume(), Stage::Head), Ok(()), "resumes have their own budget");
    }

    #[test]
    fn no_attempt_starts_shortly_before_the_deadline() {
        let impatient = Waits { first_token: Duration::from_secs(2), stall: Duration::from_secs(1) };
        for (round, last_ms) in [
            (first(), 59_000),
            (resume(), 29_000),
            (Round::preempted(1, Waits::default(), at_ms(0)), 119_000),
            (Round::first(1, impatient, at_ms(0)), 1_500),
            (Round::resume(1, impatient, None, None, at_ms(0)), 750),
            (first().within(Duration::from_secs(300), at_ms(0)), 299_000),
        ] {
            assert!(round.is_in_time(at_ms(last_ms - 1)) && !round.is_in_time(at_ms(last_ms)), "{round:?}");
        }
    }

    #[test]
    fn a_second_attempt_starts_when_the_first_is_late() {
        let (region, version) = ("us-east".parse().unwrap(), ModelVersion::from_digest([1; 32]));
        let mut measured = Budgets::default();
        (0..20).for_each(|_| measured.first_token(&region, version, Duration::from_millis(90), at_ms(0)));
        let after = |round: &Round, predicted_ms, budgets: &Budgets| {
            let predicted = Duration::from_millis(predicted_ms);
            let second = round.second_after(predicted, &region, version, budgets, at_ms(0));
            second.map(|(after, paid_by)| (after.as_millis(), paid_by))
        };
        let unmeasured = Budgets::default();
        let mut round = first();
        round.sent(node(1));
        assert!(matches!(after(&round, 50, &measured), Some((90..=110, PaidBy::Hedges))));
        assert_eq!(after(&round, 50, &unmeasured), Some((20_000, PaidBy::Retries)));
        assert_eq!(after(&round, 15_000, &unmeasured), Some((30_000, PaidBy::Retries)), "slow by prediction");
        assert_eq!(after(&round, 90_000, &unmeasured), Some((30_000, PaidBy::Retries)), "half of the time");
        round.sent(node(2));
        assert_eq!(after(&round, 50, &measured), Some((20_000, PaidBy::Retries)), "only the first is hedged");
        for (predicted_ms, expected) in [(50, 300), (400, 800), (60_000, 5_000)] {
            assert_eq!(after(&resume(), predicted_ms, &measured), Some((expected, PaidBy::Resumes)));
        }
        let on_servers = resume().on_servers(7, Duration::from_millis(400));
        for (predicted_ms, expected) in [(50, 3_000), (60_000, 5_800)] {
            assert_eq!(after(&on_servers, predicted_ms, &measured), Some((expected, PaidBy::Resumes)));
        }
        let preempted = Round::preempted(100, Waits::default(), at_ms(0));
        assert_eq!(after(&preempted, 50, &measured), None);
    }

    #[test]
    fn a_resume_avoids_what_failed_and_a_restart_keeps_avoiding_it() {
        let mut round = resume();
        assert_eq!((round.purpose(), round.tried(), round.attempts()), (Purpose::Resume, &[node(9)][..], 0));
        round.sent(node(1));
        assert_eq!(round.avoid_in_second_attempt(), [node(9), node(1), node(1)]);
        round.restart(50, at_ms(0));
        assert_eq!(
            (round.purpose(), round.tried(), round.tokens()),
            (Purpose::Retry, &[node(9), node(1)][..], 50)
        );
        assert_eq!(first().purpose(), Purpose::First);
    }

    #[test]
    fn the_list_of_failed_replicas_is_bounded() {
        let mut round = first();
        let replicas: Vec<ReplicaId> =
            (0..20).map(|number| format!("us-east/n1/{number}-0").parse().unwrap()).collect();
        replicas.iter().for_each(|replica| round.record_failure(Stage::Head, Some(replica)));
        round.record_failure(Stage::Head, replicas.last());
        assert_eq!(round.failed_replicas(), &replicas[20 - REPLICAS_MAX..]);
    }
}
