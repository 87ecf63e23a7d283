//! One limit at an allocator: the credit it has, what its clients hold, who waits, and what to ask its parent for.
//! The parent of a voter's allocator is the central one at the leader; the parent of that one is the ledger.

use super::turns::Turns;
use super::{Ask, ClientId, GIVEN_FOR, Issuer, RECALL, RETRY_AFTER_MAX, demand_in};
use crate::limit::{Kind, LimitId, LimitSpec};
use crate::token_bucket::{Fraction, TokenBucket, wait};
use crate::{Credit, UNIT};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

#[derive(Debug)]
pub(super) struct LimitState {
    pub(super) spec: LimitSpec,
    /// No client has slots that it has not reported. A new leader does not know which ones its predecessor lent.
    pub(super) knows_slots: bool,
    pub(super) bucket: TokenBucket,
    pub(super) clients: BTreeMap<ClientId, HeldCredit>,
    /// Each client at most once.
    pub(super) waiting: VecDeque<Waiting>,
    pub(super) turns: Turns,
    /// What the next ask reports as rejected and as late.
    pub(super) rejected: Credit,
    pub(super) late: Credit,
    /// Slots of clients that are gone, and until when they are lent to no other client.
    pub(super) lost_slots: Vec<(Duration, Credit)>,
    /// Slots that this allocator has from its parent.
    pub(super) borrowed: Credit,
    pub(super) asked_parent_at: Option<Duration>,
    /// The need and the want of the last ask, and the last need above zero.
    pub(super) asked_for: (Credit, Credit),
    pub(super) asked_need: Credit,
    /// Until when the parent has less than which need.
    pub(super) exhausted_until: Duration,
    pub(super) exhausted_need: Credit,
    pub(super) fill_after: Duration,
    /// The parent does not know yet whether its last grant arrived.
    pub(super) must_report: bool,
    /// The excess that the last ask reported.
    reported: Credit,
    /// An estimate of the credit that others have: what the parent reported, refilled since.
    pub(super) elsewhere: TokenBucket,
    pub(super) recalled_until: Duration,
    /// When the parent last recalled this allocator's guaranteed share too.
    pub(super) all_recalled_at: Option<Duration>,
    /// It has given some of that share since.
    pub(super) has_given: bool,
    pub(super) recall_sent: Option<Duration>,
    /// What clients gave of their guaranteed shares, and until when they issue nothing.
    given: Credit,
    given_until: Duration,
    /// For a day or month that is overdrawn: the capacity at which that was noticed, and what recorded usage leaves of
    /// it.
    recounted_at: Option<Credit>,
    unused: Option<Credit>,
    pub(super) used_at: Duration,
}

/// Credit at one client.
#[derive(Debug, Default)]
pub(super) struct HeldCredit {
    pub(super) excess: Credit,
    /// The numbers and amounts of the grants that the client had not received when it last reported.
    pub(super) grants: Vec<(u64, Credit)>,
    /// Granted, but not sent before another voter knows of it.
    pub(super) unwitnessed: Credit,
    pub(super) demand: Credit,
    pub(super) asked_at: Duration,
}

#[derive(Debug)]
pub(super) struct Waiting {
    pub(super) client: ClientId,
    pub(super) need: Credit,
    pub(super) want: Credit,
    /// The client was told to retry, and loses its place unless it has by then.
    pub(super) rejected_until: Option<Duration>,
}

impl HeldCredit {
    /// Credit on its way to the client.
    pub(super) fn unseen(&self) -> Credit {
        self.grants.iter().fold(self.unwitnessed, |sum, (_, credit)| sum.saturating_add(*credit))
    }

    /// The most credit that the client may hold.
    pub(super) fn unspent(&self) -> Credit {
        self.excess.saturating_add(self.unseen())
    }
}

impl LimitState {
    pub(super) fn new(spec: LimitSpec, issuer: Issuer, is_new: bool, now: Duration) -> Self {
        // Until the parent reports what is left there, it is taken to be all.
        let full = if spec.kind == Kind::Rate { issuer.elsewhere(&spec).apply_to(spec.capacity) } else { 0 };
        let burst = if is_new && spec.is_rate() { issuer.fraction(&spec).apply_to(spec.capacity) } else { 0 };
        Self {
            spec,
            knows_slots: is_new,
            // The first refill issues credit from time zero on, which is when the allocator opened.
            bucket: TokenBucket::with_level(burst),
            clients: BTreeMap::new(),
            waiting: VecDeque::new(),
            turns: Turns::default(),
            rejected: 0,
            late: 0,
            lost_slots: Vec::new(),
            borrowed: 0,
            asked_parent_at: None,
            asked_for: (0, 0),
            asked_need: 0,
            exhausted_until: Duration::ZERO,
            exhausted_need: 0,
            fill_after: Duration::ZERO,
            must_report: false,
            reported: 0,
            elsewhere: TokenBucket::with_level(full),
            recalled_until: Duration::ZERO,
            all_recalled_at: None,
            has_given: false,
            recall_sent: None,
            given: 0,
            given_until: Duration::ZERO,
            recounted_at: None,
            unused: None,
            used_at: now,
        }
    }

    /// Queues a client that needs credit. One that still wants some keeps its place.
    pub(super) fn queue(&mut self, client: ClientId, ask: &Ask) {
        let asking = Waiting { client, need: ask.need, want: ask.want, rejected_until: None };
        match self.waiting.iter().position(|waiting| waiting.client == client) {
            Some(at) if ask.need > 0 => self.waiting[at] = asking,
            Some(at) if ask.want > 0 && self.waiting[at].rejected_until.is_some() => {}
            Some(at) => _ = self.waiting.remove(at),
            None if ask.need > 0 => self.waiting.push_back(asking),
            None => {}
        }
    }

    /// Whether a rejected client stays in the queue. A large need would hold up the others for too long.
    pub(super) fn keeps_place(&self, need: Credit) -> bool {
        self.spec.is_rate() && need <= self.spec.capacity / 8
    }

    /// The level at which the first client that waits for a grant gets it.
    pub(super) fn first_need(&self) -> Option<Credit> {
        let first = self.waiting.iter().position(|waiting| waiting.rejected_until.is_none())?;
        Some(self.waiting.range(..=first).fold(0, |sum: Credit, waiting| sum.saturating_add(waiting.need)))
    }

    /// A client connects that already has `slots`. They are probably those of a client that was lost.
    pub(super) fn find_lost_slots(&mut self, slots: Credit) {
        let mut found = slots.max(0);
        for (_, lost) in self.lost_slots.iter_mut().rev() {
            let back = found.min(*lost);
            (found, *lost) = (found - back, *lost - back);
        }
    }

    /// Slots that clients have from another voter belong to this allocator from now on.
    pub(super) fn adopt_slots(&mut self, issuer: Issuer) {
        let taken = self.clients.values().fold(0, |sum: Credit, held| sum.saturating_add(held.excess));
        if self.spec.is_concurrency() && issuer != Issuer::Central && taken > self.borrowed {
            (self.borrowed, self.must_report) = (taken, true);
        }
    }

    /// Takes credit that a client returns. What does not fit is lost.
    pub(super) fn take_back(&mut self, issuer: Issuer, ask: &Ask, now: Duration) {
        let room = match issuer {
            // `count_slots` computes these from what the client reports.
            _ if self.spec.is_concurrency() => return,
            // After a limit was lowered, more than all of it may come back, and the leader has subtracted that.
            _ if self.spec.is_period() => Credit::MAX,
            Issuer::Central => {
                if now < self.given_until {
                    self.given = self.given.saturating_add(ask.given.clamp(0, ask.returned.max(0)));
                }
                self.capacity(issuer, now)
            }
            Issuer::Voter { .. } => {
                // The parent may never have what was missing before standing credit came back.
                if ask.returned > 0 && self.is_all_recalled(now) {
                    self.asked_parent_at = None;
                }
                self.spec.capacity
            }
        };
        let level = self.bucket.level;
        self.bucket.level = level.saturating_add(ask.returned.max(0)).min(room.max(level));
    }

    /// The most credit that may be here and at clients. Clients issue what they gave again, so the central bucket may
    /// exceed its own part of the limit only by the rest.
    fn capacity(&self, issuer: Issuer, now: Duration) -> Credit {
        issuer.fraction(&self.spec).apply_to(self.spec.capacity).saturating_add(self.still_given(now))
    }

    fn is_all_recalled(&self, now: Duration) -> bool {
        self.all_recalled_at.is_some_and(|at| now.saturating_sub(at) < GIVEN_FOR)
    }

    fn still_given(&self, now: Duration) -> Credit {
        // All clients together issue half of the limit.
        let issued = demand_in(self.spec.per_minute / 120 + 1, now.saturating_sub(self.given_until));
        (self.given - issued).max(0)
    }

    /// Follows a change of the limit. Credit stays as far as the new bucket has room for it.
    pub(super) fn follow(&mut self, issuer: Issuer, spec: LimitSpec) {
        if self.spec.kind != spec.kind {
            // Credit of another day, or of another kind of limit, is worth nothing here.
            let (used_at, now) = (self.used_at, self.used_at);
            *self = Self { used_at, ..Self::new(spec, issuer, false, now) };
        } else if spec.is_period() {
            self.spec = spec;
        } else if self.spec != spec {
            self.spec = spec;
            self.given = 0;
            self.bucket.level = self.bucket.level.min(issuer.fraction(&spec).apply_to(spec.capacity));
        }
    }

    /// The level is raised only once, because usage is recorded late. The next refill subtracts what clients hold.
    pub(super) fn recount(&mut self, unused: Credit) {
        if self.recounted_at.replace(self.spec.capacity) != Some(self.spec.capacity) {
            self.bucket.level = unused;
        }
        self.unused = Some(unused);
    }

    pub(super) fn refill(&mut self, issuer: Issuer, issue_time: Duration, now: Duration) {
        match self.spec.kind {
            Kind::Concurrency => return self.count_slots(issuer, now),
            Kind::Period { .. } => {
                let most = self.unused.take().map_or(Credit::MAX, |unused| unused - self.held_by_clients());
                self.bucket.level = self.bucket.level.min(most);
                return;
            }
            Kind::Rate => {}
        }
        self.waiting.retain(|waiting| waiting.rejected_until.is_none_or(|until| until > now));
        let (fraction, capacity) = (issuer.fraction(&self.spec), self.capacity(issuer, now));
        let ceiling = capacity - self.held_by_clients();
        self.bucket.refill(self.spec.per_minute, fraction, ceiling, issue_time);
        if self.given > 0 {
            self.bucket.level = self.bucket.level.min(capacity);
        }
        let others = issuer.elsewhere(&self.spec);
        self.elsewhere.refill(self.spec.per_minute, others, others.apply_to(self.spec.capacity), now);
    }

    /// The parent has `left`. It does not see the guaranteed shares of the other voters, which are taken to be as full,
    /// unless it has just recalled them.
    pub(super) fn update_elsewhere(&mut self, issuer: Issuer, left: Credit, now: Duration) {
        let (all, seen) = (issuer.elsewhere(&self.spec), Issuer::Central.fraction(&self.spec));
        let (all, seen) = (all.apply_to(self.spec.capacity), seen.apply_to(self.spec.capacity).max(1));
        if left > seen || self.all_recalled_at.is_some_and(|at| now.saturating_sub(at) < RECALL) {
            self.elsewhere.level = left.clamp(0, all);
            return;
        }
        let left = i128::from(left.clamp(0, seen)) * i128::from(all) / i128::from(seen);
        self.elsewhere.level = Credit::try_from(left).unwrap_or(all);
    }

    /// Sets the level to the slots that no client has. It is below zero where clients brought slots from another
    /// allocator.
    pub(super) fn count_slots(&mut self, issuer: Issuer, now: Duration) {
        let sum =
            |lost: &[(Duration, Credit)]| lost.iter().fold(0, |sum: Credit, lost| sum.saturating_add(lost.1));
        let before = sum(&self.lost_slots);
        self.lost_slots.retain(|(until, slots)| *until > now && *slots > 0);
        let lost = sum(&self.lost_slots);
        if issuer != Issuer::Central && lost < before {
            // Other voters may know of these slots by now, so only the parent may lend them again.
            let kept = self.held_by_clients().min(self.borrowed);
            (self.borrowed, self.must_report) = ((self.borrowed - (before - lost)).max(kept), true);
        }
        let all = match issuer {
            Issuer::Central if !self.knows_slots => 0,
            Issuer::Central => self.spec.capacity,
            Issuer::Voter { .. } => self.borrowed,
        };
        self.bucket.level = all.saturating_sub(self.held_by_clients()).saturating_sub(lost);
    }

    /// The most credit that clients may hold unspent.
    pub(super) fn held_by_clients(&self) -> Credit {
        self.clients.values().fold(0, |sum: Credit, held| sum.saturating_add(held.unspent()))
    }

    pub(super) fn demand(&self, now: Duration) -> Credit {
        let fresh = |held: &&HeldCredit| now.saturating_sub(held.asked_at) <= DEMAND_FRESH;
        self.clients.values().filter(fresh).fold(0, |sum: Credit, held| sum.saturating_add(held.demand))
    }

    /// Grants at least `need`, or `None` if there is less beyond what is `set_aside` for others.
    pub(super) fn grant(
        &mut self,
        client: ClientId,
        need: Credit,
        want: Credit,
        set_aside: Credit,
        lends_until: Duration,
        now: Duration,
    ) -> Option<Credit> {
        let level = self.bucket.level.saturating_sub(set_aside);
        // Shares are rounded down, so their sum may be a little less than the limit.
        let is_rounded_off = self.given > 0 && need - level <= ROUNDED_OFF_MAX;
        let level = if is_rounded_off { level.max(need) } else { level };
        if level < need.max(1) || (self.spec.is_concurrency() && now >= lends_until) {
            return None;
        }
        // The demand of a burst is not measured yet.
        let all = i128::from(self.demand(now)) + 1;
        let own = self.clients.get(&client).map_or(0, |held| held.demand).saturating_add(1);
        // In proportion to demand, so that each client refuses the same part of its requests.
        let fair = Credit::try_from(i128::from(level) * i128::from(own) / all).unwrap_or(level);
        let credit = want.min(fair).max(need).min(level);
        self.bucket.level -= credit;
        (credit > 0).then_some(credit)
    }

    /// The central bucket is less than half full: time to recall what other clients do not need.
    pub(super) fn is_low(&self) -> bool {
        self.spec.kind == Kind::Rate && self.spec.is_split && self.bucket.level < self.spec.capacity / 4
    }

    /// A recall is due or was just sent, so other clients may still return credit.
    pub(super) fn is_recall_response_due(&self, now: Duration) -> bool {
        let recalled = |sent| now.saturating_sub(sent) < RECALL_ANSWERED_IN;
        self.spec.is_split && (self.is_recall_due(now) || self.recall_sent.is_some_and(recalled))
    }

    /// No recall was sent, or the effect of the last one is about to end.
    pub(super) fn is_recall_due(&self, now: Duration) -> bool {
        let is_over = |sent| now.saturating_sub(sent) > RECALL_AGAIN;
        // Clients keep nothing of a small limit but slots.
        let can_be_recalled = self.spec.is_split || self.spec.is_concurrency();
        can_be_recalled && (self.recall_sent.is_none_or(is_over) || self.needs_all(now))
    }

    /// Records a recall. Returns whether it includes the guaranteed shares.
    pub(super) fn recall(&mut self, now: Duration) -> bool {
        let needs_all = self.needs_all(now);
        self.recall_sent = Some(now);
        if needs_all {
            // Until the recall arrives, clients continue to issue what they gave earlier.
            let until = now + GIVEN_FOR;
            (self.given, self.given_until) = (self.still_given(until), until);
        }
        needs_all
    }

    /// The waiting request with the largest need may find enough only if everything is recalled. Smaller needs are met by
    /// what clients return anyway.
    fn needs_all(&self, now: Duration) -> bool {
        let need = self.waiting.iter().map(|waiting| waiting.need).max().unwrap_or(0);
        let is_large = need > self.spec.capacity / 8 && need > self.bucket.level;
        is_large && self.spec.is_split && self.spec.kind == Kind::Rate && now >= self.given_until
    }

    /// Whether the parent has just answered that it has less than `missing`. For a small limit, a day or a month,
    /// the leader has all that is left, so a smaller request may still fit.
    pub(super) fn is_exhausted(&self, issuer: Issuer, missing: Credit, now: Duration) -> bool {
        let is_at_leader = !self.spec.is_split || self.spec.is_period();
        let may_fit = issuer != Issuer::Central && is_at_leader && missing < self.exhausted_need;
        self.exhausted_until > now && !may_fit
    }

    pub(super) fn parent_retry_after(&self, now: Duration) -> Option<Duration> {
        (self.exhausted_until > now).then(|| self.exhausted_until - now)
    }

    /// How long to wait before asking for `need` again can help.
    pub(super) fn retry_after(&self, need: Credit, issuer: Issuer, now: Duration) -> Duration {
        let missing = need - self.bucket.level;
        let own = wait(missing, self.spec.per_minute, issuer.fraction(&self.spec)).unwrap_or(RETRY_AFTER_MAX);
        let retry_after = match (issuer, self.parent_retry_after(now)) {
            // Voters return what they issue while credit is recalled, so the whole rate counts.
            (Issuer::Central, Some(above)) if self.spec.is_period() => above,
            (Issuer::Central, _) => {
                wait(missing, self.spec.per_minute, Fraction::ALL).unwrap_or(RETRY_AFTER_MAX)
            }
            (Issuer::Voter { .. }, Some(above)) => own.min(above),
            (Issuer::Voter { .. }, None) => own,
        };
        retry_after.clamp(RETRY_AFTER_MIN, RETRY_AFTER_MAX)
    }

    pub(super) fn ask_parent(&mut self, issuer: Issuer, limit: &LimitId, now: Duration) -> Option<Ask> {
        let (demand, level) = (self.demand(now), self.bucket.level);
        let in_time = |time: Duration| demand_in(demand, time);
        let need = self.waiting.front().map_or(0, |waiting| (waiting.need - level).max(1));
        let waited = self.waiting.iter().fold(0, |sum: Credit, waiting| sum.saturating_add(waiting.want));
        // A burst has no time for a second round trip. So it waits for no response about far less, or about a mere
        // fill.
        let has_grown = need > 0 && (self.asked_for.0 == 0 || waited - level > self.asked_for.1 * 3 / 2);
        let may_ask = (has_grown
            || self.asked_parent_at.is_none_or(|asked| now.saturating_sub(asked) > UNANSWERED))
            && !self.is_exhausted(issuer, if need > 0 { need } else { Credit::MAX }, now);
        let own_capacity = issuer.fraction(&self.spec).apply_to(self.spec.capacity);
        let least = if issuer == Issuer::Central { self.spec.capacity / DRAW_PARTS } else { 0 };
        let mut ask = Ask { demand, ..Ask::new(limit.clone()) };
        let asks_each_time = issuer != Issuer::Central && !self.spec.is_split;
        if asks_each_time {
            // The leader keeps the last ask until another one replaces it, and issues nothing in place of an excess.
            let is_outdated = (need == 0 && self.asked_for.0 > 0) || self.excess(issuer) != self.reported;
            self.must_report |= is_outdated || self.rejected > 0;
        }
        if need > 0 && asks_each_time {
            (ask.need, ask.want) = self.small_ask(now)?;
        } else if need > 0 {
            if !may_ask {
                return None;
            }
            (ask.need, ask.want) = (need, (waited - level).max(need).max(least));
        } else if self.spec.is_concurrency() {
            // Enough slots are kept ready for the requests that arrive when another region is lost.
            let kept = if self.spec.is_split && demand > 0 { own_capacity / 2 } else { 0 };
            if level < kept / 2 && may_ask && self.fill_after <= now {
                ask.want = kept - level;
            } else if level >= kept + (kept / 2).max(UNIT) {
                ask.returned = level - kept;
                self.borrowed -= ask.returned;
                self.bucket.level = kept;
            } else if !self.must_report {
                return None;
            }
        } else if self.spec.is_period() {
            // Some credit is drawn ahead, so that requests do not wait for a write.
            let (ahead, kept) = match issuer {
                Issuer::Central => (DRAWN_AHEAD, Credit::MAX / 4),
                Issuer::Voter { .. } if self.spec.is_split => (FILL_TO, in_time(KEPT)),
                Issuer::Voter { .. } => (Duration::ZERO, 0),
            };
            if demand > 0 && level < in_time(ahead) / 2 && may_ask && self.fill_after <= now {
                ask.want = in_time(ahead).max(least).min(self.spec.capacity) - level;
            } else if level > kept + if self.spec.is_split { UNIT } else { 0 } {
                ask.returned = level - kept;
                self.bucket.level -= ask.returned;
            } else if !self.must_report || issuer == Issuer::Central {
                // The ledger takes no reports.
                return None;
            }
        } else if self.is_all_recalled(now) {
            let least = demand_in(self.spec.per_minute / 60, GIVEN_MIN).min(self.spec.capacity / 2);
            // Standing credit comes back from edges just after the rest has left.
            if level > issuer.fraction(&self.spec).apply_to(least) || self.has_given && level > 0 {
                self.has_given = true;
                ask.returned = level;
                ask.given = level.min(own_capacity - self.held_by_clients()).max(0);
                self.bucket.level = 0;
            } else if !self.must_report {
                return None;
            }
        } else if demand > 0 && self.spec.is_split && level < in_time(FILL_BELOW).max(own_capacity / 2) {
            if !may_ask || self.fill_after > now {
                return None;
            }
            ask.want = in_time(FILL_TO).min(self.spec.capacity / 2).max(own_capacity * 3 / 4) - level;
        } else {
            let spare = if !self.spec.is_split {
                level
            } else if self.recalled_until > now {
                // Half of the guaranteed share stays for the requests that arrive when another region is lost.
                level - in_time(KEPT_WHILE_RECALLED).max(own_capacity / 2)
            } else {
                (level + self.held_by_clients() - own_capacity).min(level - in_time(KEPT))
            };
            if spare >= RETURNED_MIN.min(self.spec.capacity / 8) {
                ask.returned = spare;
                self.bucket.level -= spare;
            } else if !self.must_report {
                return None;
            }
        }
        (self.must_report, self.asked_for) = (false, (ask.need, ask.want));
        (ask.rejected, ask.late) = (std::mem::take(&mut self.rejected), std::mem::take(&mut self.late));
        if ask.need > 0 {
            self.asked_need = ask.need;
        }
        if ask.want > 0 {
            self.asked_parent_at = Some(now);
        }
        ask.excess = self.excess(issuer);
        self.reported = ask.excess;
        Some(ask)
    }

    /// Credit here and at clients beyond what this allocator issues.
    pub(super) fn excess(&self, issuer: Issuer) -> Credit {
        if self.spec.is_concurrency() {
            return self.borrowed.max(0);
        }
        (self.bucket.level + self.held_by_clients()
            - issuer.fraction(&self.spec).apply_to(self.spec.capacity))
        .max(0)
    }

    pub(super) fn is_idle(&self, now: Duration) -> bool {
        let is_wanted = !self.waiting.is_empty() || self.recalled_until > now || self.demand(now) > 0;
        // Lost slots are returned to the parent once they are free.
        !is_wanted && self.lost_slots.is_empty()
    }
}

/// In millionths of a token, for more voters than there can be.
const ROUNDED_OFF_MAX: Credit = 100;
/// What is issued in this time stays where it is, because to give it would cost much of it again: nothing is issued for a
/// while after that.
const GIVEN_MIN: Duration = Duration::from_secs(5);
/// A client reports several times a second while its limit is in use.
const DEMAND_FRESH: Duration = Duration::from_secs(3);
/// A round trip and a write to the ledger. After that, the ask is repeated.
pub(super) const UNANSWERED: Duration = Duration::from_millis(600);
/// A write to the ledger takes a tenth of a second, so credit is drawn for many requests at once.
const DRAWN_AHEAD: Duration = Duration::from_secs(5);
/// The least that is drawn is the limit divided by this, so that a small limit does not cost one write for each
/// request.
const DRAW_PARTS: Credit = 256;
const FILL_BELOW: Duration = Duration::from_secs(1);
const FILL_TO: Duration = Duration::from_secs(2);
const KEPT: Duration = Duration::from_secs(4);
const KEPT_WHILE_RECALLED: Duration = Duration::from_secs(1);
/// Less is not worth a message, unless it is much of the limit.
const RETURNED_MIN: Credit = UNIT;
/// Asking sooner costs more than it brings.
const RETRY_AFTER_MIN: Duration = Duration::from_millis(20);
/// How soon a recall is repeated while credit is short.
const RECALL_AGAIN: Duration = Duration::from_secs(2);
/// A round trip around the world.
const RECALL_ANSWERED_IN: Duration = Duration::from_millis(250);
