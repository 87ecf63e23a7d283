//! The quota allocator: token buckets of many limits, and the clients that ask it for credit. Each voter has one, whose
//! clients are edges. The leader also has the central one, whose clients are the voters.
//!
//! Invariant: for each limit, the credit here and the credit known to be unspent at clients add up to no more than this
//! allocator's fraction of the limit's capacity, except for credit that came from other allocators.

mod limit_state;
mod links;
mod small;
mod succession;
mod turns;

pub use links::{Message, Receipt};
pub use succession::Report;

use crate::Credit;
use crate::limit::{Kind, LimitId, LimitSpec};
use crate::mirror::Mirror;
use crate::quorum::LEADER_ISSUES_AFTER;
use crate::token_bucket::{Fraction, TokenBucket};
use limit_state::{LimitState, Waiting};
use links::Link;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use succession::Succession;
use types::UnixMs;

/// A client's connection, numbered by the caller. A number is never used again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClientId(pub u64);

/// What a client reports about one limit, and what it asks for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ask {
    pub limit: LimitId,
    /// Requests wait for this much, and less does not help them; 0 if none waits.
    pub need: Credit,
    /// What the client can use now, `need` included.
    pub want: Credit,
    /// What its requests need each second, whether they got it or not.
    pub demand: Credit,
    /// Unspent credit there, beyond what the client issues itself.
    pub excess: Credit,
    /// Credit that this message returns.
    pub returned: Credit,
    /// The part of it that comes from the client's guaranteed share. The client does not issue it again for
    /// [`GIVEN_FOR`].
    pub given: Credit,
    /// What the requests needed that a small limit has rejected since the last ask.
    pub rejected: Credit,
    /// Credit of a small limit that has arrived since the last ask, after its requests had given up.
    pub late: Credit,
}

impl Ask {
    /// Asks for nothing, and reports that the client has nothing.
    pub fn new(limit: LimitId) -> Self {
        Self { limit, need: 0, want: 0, demand: 0, excess: 0, returned: 0, given: 0, rejected: 0, late: 0 }
    }
}

/// An allocator's response about one limit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Grant {
    pub limit: LimitId,
    pub credit: Credit,
    /// What is left of the limit in all, as far as the allocator knows.
    pub left: Credit,
    /// There is not enough credit, and asking again before this time does not help. It is at most a second, because
    /// limits are raised and credit is returned. `left` tells how long it takes to issue more.
    pub retry_after: Option<Duration>,
    /// Other clients are short: for this time, return what is not needed, and each slot that becomes free.
    pub recall: Option<Duration>,
    /// One request needs much of the limit: with this recall, give the guaranteed share too.
    pub recalls_all: bool,
}

impl Grant {
    /// Grants credit, and says nothing else.
    pub fn new(limit: LimitId, credit: Credit) -> Self {
        Self { limit, credit, left: 0, retry_after: None, recall: None, recalls_all: false }
    }
}

/// Who issues an allocator's credit, which decides how much that is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Issuer {
    /// The leader: half of each limit, and all of a limit that is not split.
    Central,
    /// One of `of` voters, which issue the other half in equal guaranteed shares.
    Voter { of: u32 },
}

impl Issuer {
    pub fn fraction(self, spec: &LimitSpec) -> Fraction {
        match self {
            // Only the leader draws credit of days and months from the ledger.
            Self::Central if spec.is_period() => Fraction::ALL,
            Self::Voter { .. } if spec.is_period() => Fraction::NONE,
            Self::Central if spec.is_split => Fraction { numerator: 1, denominator: 2 },
            Self::Central => Fraction::ALL,
            Self::Voter { of } if spec.is_split => {
                Fraction { numerator: 1, denominator: of.max(1).saturating_mul(2) }
            }
            Self::Voter { .. } => Fraction::NONE,
        }
    }

    /// The fraction that others issue, and of which the parent reports what is left.
    fn elsewhere(self, spec: &LimitSpec) -> Fraction {
        match self {
            Self::Central => Fraction::NONE,
            Self::Voter { .. } => {
                let Fraction { numerator, denominator } = self.fraction(spec);
                Fraction { numerator: denominator - numerator, denominator }
            }
        }
    }

    /// True if no other source of credit exists for an allocator without a parent. What the leader or the ledger has
    /// can be had again once they are reached.
    fn is_only_source(self, spec: &LimitSpec) -> bool {
        match self {
            Self::Central => !spec.is_period(),
            Self::Voter { .. } => spec.kind == Kind::Rate && spec.is_split,
        }
    }

    /// Until then, edges may still rely on there being no leader.
    fn issues_after(self) -> Duration {
        if self == Self::Central { LEADER_ISSUES_AFTER } else { Duration::ZERO }
    }
}

/// Times are since the allocator opened.
#[derive(Debug)]
pub struct Allocator {
    issuer: Issuer,
    clock: IssueClock,
    limits: BTreeMap<LimitId, LimitState>,
    links: BTreeMap<ClientId, Link>,
    /// Limits of which credit may have to be asked for or returned.
    active: BTreeSet<LimitId>,
    /// Limits of which credit is to be recalled from clients.
    recalled: BTreeSet<LimitId>,
    /// True while no parent answers.
    is_orphan: bool,
    /// Until when slots that the parent lent may be lent on, and clients are served.
    lends_until: Duration,
    /// Tenants and keys that were created later are new: no earlier allocator has issued credit to them.
    new_after: UnixMs,
    /// When a parent first answered.
    serves_since: Option<Duration>,
    /// The round trip that the parent last told.
    parent_round_trip: Duration,
    /// The levels of small limits: a voter's copy, or what the leader has inherited and sent.
    mirror: Option<Mirror>,
    succession: Succession,
}

/// The time for which credit is issued here. It slows down while silent edges issue a part of it themselves. It stops
/// while the process does, because the edges may have begun to issue meanwhile.
#[derive(Debug, Clone, Copy, Default)]
struct IssueClock {
    issue_time: Duration,
    at: Duration,
    withheld_millionths: u32,
}

impl Allocator {
    pub fn new(issuer: Issuer) -> Self {
        Self {
            issuer,
            clock: IssueClock { at: issuer.issues_after(), ..IssueClock::default() },
            limits: BTreeMap::new(),
            links: BTreeMap::new(),
            active: BTreeSet::new(),
            recalled: BTreeSet::new(),
            is_orphan: issuer == Issuer::Central,
            lends_until: Duration::MAX,
            new_after: UnixMs(u64::MAX),
            serves_since: None,
            parent_round_trip: Duration::ZERO,
            mirror: None,
            succession: Succession::default(),
        }
    }

    /// Lets limits of tenants and keys that are created after `time` begin with their whole burst. All others begin
    /// empty, unless the voters know what an earlier leader has left of them.
    #[must_use]
    pub fn with_new_after(self, time: UnixMs) -> Self {
        Self { new_after: time, ..self }
    }

    /// Handles an ask of a client that has received `seen` grants so far. Returns the grants to send now. If the client
    /// needs credit and is not among them, its grant follows later.
    pub fn ask(
        &mut self,
        client: ClientId,
        seen: u64,
        ask: &Ask,
        spec: LimitSpec,
        now: Duration,
    ) -> Vec<(ClientId, Grant)> {
        let (issuer, issue_time) = (self.issuer, self.clock.at(now));
        let limit = &ask.limit;
        self.take_over(now);
        let is_unconfirmed = issuer == Issuer::Central && self.clock.withheld_millionths > 0;
        if is_unconfirmed && spec.is_rate() && self.is_new(&spec) && !self.limits.contains_key(limit) {
            // A successor may be handing out the same first burst. The client asks again.
            return Vec::new();
        }
        self.active.insert(limit.clone());
        let state = self.state_of(limit, spec, now);
        state.used_at = now;
        if !state.clients.contains_key(&client) {
            state.find_lost_slots(ask.excess);
        }
        let held = state.clients.entry(client).or_default();
        held.excess = ask.excess.max(0);
        held.grants.retain(|(number, _)| *number > seen);
        (held.demand, held.asked_at) = (ask.demand.max(0), now);
        state.adopt_slots(issuer);
        state.take_back(issuer, ask, now);
        state.refill(issuer, issue_time, now);
        let ask = if spec.is_split { ask } else { &state.note_small(client, ask, issuer, now) };
        state.queue(client, ask);
        if ask.need > 0 && spec.is_split && issuer == Issuer::Central && state.bucket.level < ask.need {
            self.recalled.insert(limit.clone());
        }
        let mut replies = self.serve(limit, now);
        if ask.want > 0 && ask.need <= 0 {
            let credit = self.fill(limit, client, ask.want, now);
            replies.push((client, self.grant(client, limit, credit, None, now)));
        }
        replies
    }

    /// To be called before each ask for a day or month of which more was drawn than its limit allows now. What was drawn
    /// says nothing then, so the leader has what recorded usage leaves `unused`.
    pub fn overdrawn(&mut self, limit: &LimitId, spec: LimitSpec, unused: Credit, now: Duration) {
        self.state_of(limit, spec, now).recount(unused);
    }

    /// Answers a client that asks about an unknown limit. Clients count this grant too, so it has to be counted here.
    pub fn unknown_limit(&mut self, client: ClientId, limit: &LimitId, now: Duration) -> (ClientId, Grant) {
        self.limit_deleted(limit);
        (client, self.grant(client, limit, 0, Some(UNKNOWN_AGAIN), now))
    }

    /// The limit was deleted: no client has credit of it or waits for it any more.
    pub fn limit_deleted(&mut self, limit: &LimitId) {
        if let Some(state) = self.limits.get_mut(limit) {
            state.clients.clear();
            state.waiting.clear();
        }
    }

    /// To be called many times a second. Returns what to ask the parent for or return to it, and grants to send to
    /// clients.
    pub fn tick(&mut self, now: Duration) -> (Vec<Ask>, Vec<(ClientId, Grant)>) {
        self.clock.advance(now);
        self.take_over(now);
        let (issuer, issue_time) = (self.issuer, self.clock.at(now));
        let (mut asks, mut idle, mut waited) = (Vec::new(), Vec::new(), Vec::new());
        for limit in &self.active {
            let Some(state) = self.limits.get_mut(limit) else {
                idle.push(limit.clone());
                continue;
            };
            state.refill(issuer, issue_time, now);
            let first = state.first_need();
            let is_only_source = self.is_orphan && issuer.is_only_source(&state.spec);
            if first.is_some_and(|need| is_only_source || need <= state.bucket.level) {
                waited.push(limit.clone());
                continue;
            }
            // The central allocator draws credit of days and months from the ledger.
            let has_parent = !self.is_orphan || (issuer == Issuer::Central && state.spec.is_period());
            let ask = if has_parent { state.ask_parent(issuer, limit, now) } else { None };
            if let Some(ask) = ask {
                if ask.given > 0 {
                    state.bucket.start_at(issue_time + GIVEN_FOR);
                }
                asks.push(ask);
            } else if state.is_idle(now) {
                idle.push(limit.clone());
            }
        }
        for limit in idle {
            self.active.remove(&limit);
        }
        let replies = waited.iter().flat_map(|limit| self.serve(limit, now)).collect();
        (asks, replies)
    }

    /// Handles a grant from the parent. Returns grants to send to clients.
    pub fn granted(&mut self, grant: &Grant, spec: LimitSpec, now: Duration) -> Vec<(ClientId, Grant)> {
        let (issuer, issue_time) = (self.issuer, self.clock.at(now));
        let limit = &grant.limit;
        self.active.insert(limit.clone());
        let state = self.state_of(limit, spec, now);
        state.refill(issuer, issue_time, now);
        state.used_at = now;
        state.note_late(issuer, grant.credit);
        if spec.is_concurrency() {
            state.borrowed = state.borrowed.saturating_add(grant.credit.max(0));
            state.count_slots(issuer, now);
        } else {
            let level = state.bucket.level;
            let room = if spec.is_period() { spec.capacity.max(level) } else { spec.capacity };
            state.bucket.level = level.saturating_add(grant.credit.max(0)).min(room);
        }
        state.update_elsewhere(issuer, grant.left, now);
        if let Some(recall) = grant.recall {
            state.recalled_until = now + recall.min(RECALL);
            if grant.recalls_all {
                (state.all_recalled_at, state.has_given) = (Some(now), false);
            }
            if state.held_by_clients() > 0 || spec.is_concurrency() && !spec.is_split {
                self.recalled.insert(limit.clone());
            }
        } else {
            state.must_report = true;
            state.asked_parent_at = None;
            state.exhausted_until =
                grant.retry_after.map_or(Duration::ZERO, |wait| now + wait.min(RETRY_AFTER_MAX));
            state.exhausted_need = state.asked_need;
            if grant.credit <= 0 {
                state.fill_after = now + FILL_AGAIN;
            }
            // The ledger has no more, so only what stands at edges is left.
            if issuer == Issuer::Central && spec.is_split && grant.retry_after.is_some() {
                self.recalled.insert(limit.clone());
            }
        }
        self.serve(&limit.clone(), now)
    }

    /// The parent no longer answers, until [`Self::found_parent`]. Returns the responses to clients that wait for
    /// credit that is issued here alone.
    pub fn lost_parent(&mut self, now: Duration) -> Vec<(ClientId, Grant)> {
        self.is_orphan = true;
        self.lends_until = self.lends_until.min(now + SLOTS_LOST_FOR);
        self.serve_all(now)
    }

    fn serve_all(&mut self, now: Duration) -> Vec<(ClientId, Grant)> {
        let waiting =
            |(limit, state): (&LimitId, &LimitState)| (!state.waiting.is_empty()).then(|| limit.clone());
        let limits: Vec<LimitId> = self.limits.iter().filter_map(waiting).collect();
        limits.iter().flat_map(|limit| self.serve(limit, now)).collect()
    }

    /// Whether ticks have nothing to do until the next ask or grant.
    pub fn is_idle(&self) -> bool {
        self.active.is_empty()
    }

    /// True while no parent answers.
    pub fn is_orphan(&self) -> bool {
        self.is_orphan
    }

    /// False once clients are better off alone: the parent has been lost for longer than an election takes.
    pub fn serves_clients(&self, now: Duration) -> bool {
        now < self.lends_until
    }

    /// A parent answers, and does not know yet what this allocator has.
    pub fn found_parent(&mut self, now: Duration) {
        self.is_orphan = self.issuer == Issuer::Central;
        self.lends_until = Duration::MAX;
        self.serves_since.get_or_insert(now);
        for (limit, state) in &mut self.limits {
            (state.asked_parent_at, state.exhausted_until, state.recalled_until) = Default::default();
            state.lost_slots.iter_mut().for_each(|(until, _)| *until = (*until).min(now + SLOTS_LOST_FOR));
            // The first message may have listed slots that are free by now.
            if state.excess(self.issuer) > 0 || state.spec.is_concurrency() {
                state.must_report = true;
                self.active.insert(limit.clone());
            }
        }
    }

    /// Recalls to send to all clients.
    pub fn recalls(&mut self, now: Duration) -> Vec<Grant> {
        let recalled = std::mem::take(&mut self.recalled);
        let recall = |limit: LimitId| {
            let state = self.limits.get_mut(&limit).filter(|state| state.is_recall_due(now))?;
            let (left, recalls_all) = (state.bucket.level.max(0), state.recall(now));
            Some(Grant { left, recall: Some(RECALL), recalls_all, ..Grant::new(limit, 0) })
        };
        recalled.into_iter().filter_map(recall).collect()
    }

    /// A client has disconnected. What it has is lost, or comes back with it.
    pub fn client_gone(&mut self, client: ClientId, now: Duration) {
        self.links.remove(&client);
        // A client that was sent away because there is no leader comes back when there is one.
        let is_sent_away = self.is_orphan && self.issuer != Issuer::Central;
        let until = if is_sent_away { Duration::MAX } else { now + SLOTS_LOST_FOR };
        for (limit, state) in &mut self.limits {
            let held = state.clients.remove(&client);
            if let Some(held) = held.filter(|_| state.spec.is_concurrency()) {
                // It may be cut off, and starts nothing new in these slots after a while.
                let slots = held.unspent();
                state.lost_slots.push((until, slots));
                self.active.insert(limit.clone());
            }
            state.waiting.retain(|waiting| waiting.client != client);
            state.turns.retain(|other| other != client);
        }
    }

    /// From now on, silent edges issue `millionths` of this allocator's fraction themselves.
    pub fn withhold(&mut self, millionths: u32, now: Duration) {
        self.clock.advance(now);
        self.clock.withheld_millionths = millionths.min(1_000_000);
    }

    /// Drops limits that were unused for so long that their buckets are full again.
    pub fn forget(&mut self, now: Duration) {
        self.mirror.iter_mut().for_each(|mirror| mirror.forget(now));
        self.limits.retain(|_, state| {
            let is_concurrency = state.spec.is_concurrency();
            state.clients.retain(|_, held| {
                now.saturating_sub(held.asked_at) < FORGOTTEN_AFTER || (is_concurrency && held.excess > 0)
            });
            state.turns.retain(|client| state.clients.contains_key(&client));
            // The ledger does not issue credit again.
            let is_drawn = state.spec.is_period() && state.bucket.level > 0;
            let kept_for = if is_drawn { DRAWN_KEPT_FOR } else { FORGOTTEN_AFTER };
            let is_old = now.saturating_sub(state.used_at) > kept_for;
            !is_old || !state.clients.is_empty() || !state.waiting.is_empty()
        });
    }

    /// Credit of a limit that is here.
    pub fn level(&mut self, limit: &LimitId, spec: LimitSpec, now: Duration) -> Credit {
        let (issuer, issue_time) = (self.issuer, self.clock.at(now));
        match self.limits.get_mut(limit) {
            Some(state) => {
                state.refill(issuer, issue_time, now);
                state.bucket.level
            }
            None => {
                let part = issuer.fraction(&spec);
                TokenBucket::refilled(spec.per_minute, part, part.apply_to(spec.capacity), issue_time).level
            }
        }
    }

    pub fn limit_count(&self) -> usize {
        self.limits.len()
    }

    /// The state of a limit, which follows `spec` from now on.
    fn state_of(&mut self, limit: &LimitId, spec: LimitSpec, now: Duration) -> &mut LimitState {
        let is_new = self.is_new(&spec);
        let inherited = if self.limits.contains_key(limit) { None } else { self.inherited(limit, &spec) };
        let state = self.limits.entry(limit.clone()).or_insert_with(|| {
            let mut state = LimitState::new(spec, self.issuer, is_new, now);
            state.knows_slots |= self.succession.knows_slots;
            state.bucket = inherited.unwrap_or(state.bucket);
            state
        });
        state.follow(self.issuer, spec);
        state
    }

    fn is_new(&self, spec: &LimitSpec) -> bool {
        spec.created.is_some_and(|created| created > self.new_after)
    }

    /// Grants credit to waiting clients in their order, or tells them that there is none.
    ///
    /// A client that was told so keeps its place for a while, and credit is set aside for it. Otherwise the nearest one
    /// would be back first each time, and under a flood the distant ones would get nothing.
    fn serve(&mut self, limit: &LimitId, now: Duration) -> Vec<(ClientId, Grant)> {
        let (issuer, lends_until) = (self.issuer, self.lends_until);
        let mut replies = Vec::new();
        let Some(state) = self.limits.get_mut(limit) else { return Vec::new() };
        if !state.spec.is_split {
            return self.serve_small(limit, now);
        }
        let is_only_source = self.is_orphan && issuer.is_only_source(&state.spec);
        let (mut at, mut set_aside) = (0, 0);
        while let Some(&Waiting { client, need, want, rejected_until }) = state.waiting.get(at) {
            if rejected_until.is_some() {
                (at, set_aside) = (at + 1, need.saturating_add(set_aside));
                continue;
            }
            let (credit, retry_after) = match state.grant(client, need, want, set_aside, lends_until, now) {
                Some(credit) => (credit, None),
                None if issuer == Issuer::Central
                    && !state.spec.is_period()
                    && state.is_recall_response_due(now) =>
                {
                    self.recalled.insert(limit.clone());
                    break;
                }
                // A refusal would stand for a second, and the voters' reports come sooner.
                None if issuer == Issuer::Central && state.spec.is_concurrency() && !state.knows_slots => {
                    break;
                }
                None if is_only_source || state.is_exhausted(issuer, need - state.bucket.level, now) => {
                    (0, Some(state.retry_after(need.saturating_add(set_aside), issuer, now)))
                }
                None => break,
            };
            match retry_after.filter(|_| state.keeps_place(need)) {
                Some(wait) => state.waiting[at].rejected_until = Some(now + wait + PLACE_KEPT_FOR),
                None => _ = state.waiting.remove(at),
            }
            if issuer == Issuer::Central && state.is_low() {
                self.recalled.insert(limit.clone());
            }
            replies.push((client, credit, retry_after));
        }
        let grant =
            |(client, credit, retry_after)| (client, self.grant(client, limit, credit, retry_after, now));
        replies.into_iter().map(grant).collect()
    }

    /// Fills the bucket of a client without waiting requests, unless other clients have some.
    fn fill(&mut self, limit: &LimitId, client: ClientId, want: Credit, now: Duration) -> Credit {
        let Some(state) = self.limits.get_mut(limit) else { return 0 };
        if state.first_need().is_some() || state.spec.is_small_rate() {
            return 0;
        }
        // Clients that only keep their place must not stop the others, or half of the limit would go unused.
        let others = state.waiting.iter().filter(|waiting| waiting.client != client);
        let set_aside = others.fold(0, |sum: Credit, waiting| sum.saturating_add(waiting.need));
        // The last credit of a day or month stays here, where all clients can ask for it.
        let most = if state.spec.is_period() { state.bucket.level / 8 } else { want };
        let credit = state.grant(client, 0, want.min(most), set_aside, self.lends_until, now).unwrap_or(0);
        state.waiting.retain(|waiting| waiting.client != client || credit < waiting.need);
        if self.issuer == Issuer::Central && state.is_low() {
            self.recalled.insert(limit.clone());
        }
        credit
    }

    fn grant(
        &mut self,
        client: ClientId,
        limit: &LimitId,
        credit: Credit,
        retry_after: Option<Duration>,
        now: Duration,
    ) -> Grant {
        let sent = &mut self.links.entry(client).or_default().sent;
        *sent += 1;
        let mut left = 0;
        if let Some(state) = self.limits.get_mut(limit) {
            left = state.bucket.level.max(0).saturating_add(state.elsewhere.level);
            left = left.saturating_sub(state.set_aside(client, self.issuer, now)).max(0);
            if let Some(held) = state.clients.get_mut(&client).filter(|_| credit > 0) {
                held.grants.push((*sent, credit));
            }
        }
        Grant { left, retry_after, ..Grant::new(limit.clone(), credit) }
    }
}

impl IssueClock {
    fn at(&self, now: Duration) -> Duration {
        let kept = u128::from(1_000_000 - self.withheld_millionths);
        let micros = now.saturating_sub(self.at).min(ADVANCE_MAX).as_micros() * kept / 1_000_000;
        self.issue_time + Duration::from_micros(u64::try_from(micros).unwrap_or(u64::MAX))
    }

    fn advance(&mut self, now: Duration) {
        (self.issue_time, self.at) = (self.at(now), now.max(self.at));
    }
}

/// What a demand per second amounts to in `time`.
pub(crate) fn demand_in(demand: Credit, time: Duration) -> Credit {
    let micros = i128::from(demand) * i128::try_from(time.as_micros()).unwrap_or(i128::MAX) / 1_000_000;
    Credit::try_from(micros).unwrap_or(Credit::MAX / 4)
}

/// By then, an edge that is cut off starts nothing new in its slots. This is longer than an election takes.
const SLOTS_LOST_FOR: Duration = Duration::from_secs(3);
/// Allocators tick many times a second. This is less than edges wait before they issue credit themselves, and than an
/// election takes.
const ADVANCE_MAX: Duration = Duration::from_secs(1);
/// How long a client issues nothing after it gave its guaranteed share: as long as a request waits for credit at an edge,
/// and the way there.
pub const GIVEN_FOR: Duration = Duration::from_millis(500);
/// How long a recall lasts.
pub const RECALL: Duration = Duration::from_secs(5);
/// Limits are raised and credit is returned meanwhile.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(1);
/// After the time to retry: a round trip around the world, and the wait for the next request.
const PLACE_KEPT_FOR: Duration = Duration::from_millis(600);
/// All voters know a new limit by then.
const UNKNOWN_AGAIN: Duration = Duration::from_millis(500);
pub(crate) const FILL_AGAIN: Duration = Duration::from_millis(200);
/// A bucket of the longest burst is full again by then.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(600);
/// Every month is over by then.
const DRAWN_KEPT_FOR: Duration = Duration::from_hours(31 * 24);
