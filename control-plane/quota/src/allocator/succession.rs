//! What a new leader learns from the voters, so that small limits, days and months continue where they were left.
//!
//! The leader sends each change of a level to all voters. Invariant: before credit is spent, two voters know a level
//! that accounts for it. A grant to another voter travels with its level. A grant to the leader's own voter is held
//! back until another voter, its witness, has acknowledged the level. So the lowest level that any but one of the
//! voters report is safe, even if the former leader is dead or still grants credit behind a cut.
//!
//! The top quarter of a bucket is never inherited. Grants from it need no witness, so tenants that are far below their
//! limits do not wait for one.

use super::limit_state::LimitState;
use super::{Allocator, ClientId, Grant, Issuer};
use crate::limit::{Kind, LimitId, LimitSpec};
use crate::mirror::{Levels, Mirror, Unlisted};
use crate::token_bucket::{Fraction, TokenBucket, wait};
use crate::{Credit, UNIT};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// What a voter tells a leader first.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Report {
    /// Its copy of the former leader's levels. It has none after a restart.
    pub levels: Option<Levels>,
    /// The asks of this message list all slots that its edges have.
    pub lists_slots: bool,
}

#[derive(Debug, Default)]
pub(super) struct Succession {
    /// The number of voters and learners that are expected to report.
    pub(super) members: usize,
    /// The client that is the leader's own voter, if the leader can have a successor.
    pub(super) own: Option<ClientId>,
    /// When the levels were inherited, and the issue time then.
    inherited_at: Option<(Duration, Duration)>,
    pub(super) knows_slots: bool,
    /// Levels that the voters have not been sent yet.
    changed: BTreeMap<LimitId, Duration>,
    /// The number of the last levels that were sent.
    published: u64,
    unwitnessed: VecDeque<Unwitnessed>,
}

/// A response to the leader's own voter that waits for a witness. Refusals wait too, or they would overtake grants.
#[derive(Debug)]
struct Unwitnessed {
    /// The levels that a witness has to acknowledge.
    number: u64,
    client: ClientId,
    limit: LimitId,
    credit: Credit,
    retry_after: Option<Duration>,
}

impl Allocator {
    /// Lets a central allocator take over from its predecessor, once `members` voters and learners have reported.
    #[must_use]
    pub fn with_members(mut self, members: usize) -> Self {
        self.succession.members = members;
        self
    }

    /// `client` is in the same process as this central allocator, so it dies with it. A sole voter has no witness and
    /// needs none.
    pub fn set_own_client(&mut self, client: Option<ClientId>) {
        self.succession.own = client;
    }

    /// Takes what this voter's central allocator has drawn of days and months, for the next leader. `kind_now` says which
    /// day or month it is, since allocators cannot tell old credit from new.
    pub fn take_drawn(&mut self, central: Self, kind_now: impl Fn(&LimitId) -> Option<Kind>, now: Duration) {
        let drawn = central.limits.into_iter().filter(|(limit, drawn)| {
            drawn.spec.is_period() && drawn.bucket.level > 0 && kind_now(limit) == Some(drawn.spec.kind)
        });
        for (limit, drawn) in drawn.take(HANDED_OVER_MAX) {
            let state = self.state_of(&limit, drawn.spec, now);
            (state.bucket.level, state.used_at) =
                (state.bucket.level.saturating_add(drawn.bucket.level), now);
            self.active.insert(limit);
        }
    }

    /// Takes the levels from this voter's central allocator, which has closed. Its last message may never arrive.
    pub fn central_closed(&mut self, central: &Self, central_now: Duration, now: Duration) {
        let mirror = central.mirror.as_ref().filter(|_| central.has_inherited());
        if let Some(levels) = mirror.and_then(|mirror| mirror.levels(central_now)) {
            self.mirror = Mirror::from_levels(&levels, now);
        }
    }

    pub(super) fn has_inherited(&self) -> bool {
        self.succession.inherited_at.is_some()
    }

    /// Adds a voter's copy to those from which the levels are inherited.
    pub(super) fn merge_report(&mut self, report: &Report, now: Duration) {
        let copy = report.levels.as_ref().filter(|_| !self.has_inherited());
        let Some(copy) = copy.and_then(|levels| Mirror::from_levels(levels, now + SPENT_WITHIN)) else {
            return;
        };
        self.mirror = Some(self.mirror.take().into_iter().fold(copy, Mirror::merge));
    }

    /// Takes over the slots and the levels, as soon as enough voters have reported or it is too late for that.
    pub(super) fn take_over(&mut self, now: Duration) {
        if self.issuer != Issuer::Central || (self.succession.knows_slots && self.has_inherited()) {
            return;
        }
        let members = self.succession.members;
        let reports = || self.links.values().filter_map(|link| link.reported);
        let listing = reports().filter(|reported| reported.lists_slots).count();
        let copies = reports().filter(|reported| reported.has_levels).count();
        let (blanks, is_late) = (reports().count() - copies, now >= REPORTED_WITHIN);
        if !self.succession.knows_slots && (is_late || (members > 0 && listing >= members)) {
            self.succession.knows_slots = true;
            for state in self.limits.values_mut().filter(|state| state.spec.is_concurrency()) {
                state.knows_slots = true;
                state.count_slots(Issuer::Central, now);
            }
        }
        // Edges that proved the lack of a leader have used the limit meanwhile. Half of the voters have restarted then.
        let needed = members.saturating_sub(1).max(members / 2 + 1);
        if self.has_inherited() || !(copies >= needed || blanks + needed > members || is_late) {
            return;
        }
        let issue_time = self.clock.at(now);
        if copies < needed {
            self.mirror =
                Some(Mirror::new(Unlisted { refilled: issue_time, new_after: self.new_after }, now));
        }
        self.succession.inherited_at = Some((now, issue_time));
        let small = self.limits.iter().filter(|(_, state)| state.spec.is_small_rate());
        let buckets: Vec<_> = small
            .filter_map(|(limit, state)| Some((limit.clone(), self.inherited(limit, &state.spec)?)))
            .collect();
        for (limit, bucket) in buckets {
            self.limits.entry(limit).and_modify(|state| state.bucket = bucket);
        }
    }

    /// The bucket with which a small limit per minute begins here; `None` for other limits, or if it is not known yet.
    pub(super) fn inherited(&self, limit: &LimitId, spec: &LimitSpec) -> Option<TokenBucket> {
        let (at, issue_time) = self.succession.inherited_at.filter(|_| spec.is_small_rate())?;
        let refilled = self.mirror.as_ref()?.refilled(limit, spec, at);
        let level = if self.is_new(spec) {
            spec.capacity
        } else {
            TokenBucket::refilled(spec.per_minute, Fraction::ALL, inherited_max(spec), refilled).level
        };
        let mut bucket = TokenBucket::with_level(level);
        bucket.start_at(issue_time);
        Some(bucket)
    }

    /// Notes the level of a small limit per minute for the voters, and returns those of the responses that need no
    /// witness.
    pub(super) fn publish(
        &mut self,
        limit: &LimitId,
        mut responses: Vec<(ClientId, Credit, Option<Duration>)>,
        now: Duration,
    ) -> Vec<(ClientId, Credit, Option<Duration>)> {
        let (Issuer::Central, Some(state), Some(mirror)) =
            (self.issuer, self.limits.get_mut(limit), &mut self.mirror)
        else {
            return responses;
        };
        let LimitState { spec, bucket, clients, .. } = state;
        let refilled = wait(bucket.level, spec.per_minute, Fraction::ALL).unwrap_or_default();
        mirror.update(&[(limit.clone(), refilled)], now);
        let Succession { own, changed, published, unwitnessed, .. } = &mut self.succession;
        changed.insert(limit.clone(), refilled);
        let own = own.filter(|_| bucket.level < inherited_max(spec));
        for (client, credit, retry_after) in responses.extract_if(.., |(client, ..)| Some(*client) == own) {
            clients.entry(client).or_default().unwitnessed += credit;
            let (number, limit) = (*published + 1, limit.clone());
            unwitnessed.push_back(Unwitnessed { number, client, limit, credit, retry_after });
        }
        responses
    }

    /// The levels that have changed since the last call.
    pub(super) fn changed_levels(&mut self) -> Levels {
        let Succession { changed, published, .. } = &mut self.succession;
        *published += u64::from(!changed.is_empty());
        Levels { number: *published, limits: std::mem::take(changed).into_iter().collect(), unlisted: None }
    }

    /// Another voter has received the levels up to `number`. Returns the grants that waited for that.
    pub(super) fn witnessed(&mut self, number: u64, now: Duration) -> Vec<(ClientId, Grant)> {
        let unwitnessed = &mut self.succession.unwitnessed;
        let count = unwitnessed.partition_point(|response| response.number <= number);
        let responses: Vec<Unwitnessed> = unwitnessed.drain(..count).collect();
        let grant = |Unwitnessed { client, limit, credit, retry_after, .. }| {
            let held = self.limits.get_mut(&limit)?.clients.get_mut(&client)?;
            held.unwitnessed = (held.unwitnessed - credit).max(0);
            Some((client, self.grant(client, &limit, credit, retry_after, now)))
        };
        responses.into_iter().filter_map(grant).collect()
    }
}

/// The bucket without the whole requests or tokens of its top quarter.
fn inherited_max(spec: &LimitSpec) -> Credit {
    spec.capacity - spec.capacity / 4 / UNIT * UNIT
}

/// By then, all clients of the former leader have reported to this one, or are cut off.
pub(super) const REPORTED_WITHIN: Duration = Duration::from_secs(3);
/// A bucket gains nothing for credit that is on its way to a request. Copies do, so they are taken to be this late.
const SPENT_WITHIN: Duration = Duration::from_millis(500);
/// They are returned in one message, which this keeps at some megabytes.
const HANDED_OVER_MAX: usize = 50_000;
