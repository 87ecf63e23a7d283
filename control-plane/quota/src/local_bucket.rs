//! The local bucket: an edge's credit of one limit, from which it takes what requests need.

use crate::allocator::{Ask, FILL_AGAIN, Grant, RECALL, demand_in};
use crate::contact::Contact;
use crate::limit::{LimitId, LimitSpec};
use crate::shared_bucket::{Reading, SHARED_BUCKET_MAX, SharedBucket};
use crate::standing::Standing;
use crate::token_bucket::{Fraction, TokenBucket, wait};
use crate::{CREDIT_MAX, Credit, UNIT};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::time::Duration;

/// Credit of one limit at one edge. Times are since the edge started.
#[derive(Debug, Clone, Default)]
pub struct LocalBucket {
    /// Below zero after an estimate that was too low, and while the edge issues its own share.
    bucket: TokenBucket,
    /// Credit that running requests give back when they end: slots, and what they may use of a day or month.
    reserved: Credit,
    /// Needed by requests since the last measurement, whether they got it or not.
    requested: Credit,
    demand: Credit,
    /// Since the demand was last zero, without what requests have given back.
    spent_lately: Credit,
    measured_at: Duration,
    standing: Standing,
    /// The waiting requests in their order, and how many are alike.
    waiting: BTreeMap<Request, u32>,
    /// Needed by the requests that a small limit has rejected since the last ask.
    rejected: Credit,
    /// Granted since the last ask, after the requests had given up.
    late: Credit,
    /// Until then, other edges are short: no credit stands here, and slots of a small limit go back when they become free.
    recalled_until: Duration,
    asked_at: Option<Duration>,
    /// The smallest need that the last ask reported.
    asked_for: Credit,
    /// The want of the last ask.
    wanted: Credit,
    fill_after: Duration,
    /// The allocator does not know yet whether its last grant arrived.
    must_report: bool,
    /// The unspent credit that the last ask reported.
    reported: Credit,
    /// Credit left elsewhere, as the allocator last reported; `None` if it never did.
    elsewhere: Option<Credit>,
    exhausted_until: Duration,
    /// The smallest need for which the allocator had too little credit.
    exhausted_amount: Credit,
    issues_since: Option<Duration>,
    /// The bucket that the edges of a region share, if they have a store for it.
    shared: Option<Box<SharedBucket>>,
}

/// What one request needs of a limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Request {
    /// Credit of a small limit goes to requests in the order of their arrival. Otherwise later ones could take the
    /// grants of an earlier one until its time is over.
    pub arrived: Duration,
    pub need: Credit,
}

/// Why a bucket does not have the credit that a request needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shortage {
    /// Ask the allocator, and wait a short time for its response.
    Ask,
    /// The limit is used up for about this time.
    RetryAfter(Duration),
    /// The request needs more than the limit's bucket can hold.
    TooLarge,
}

impl LocalBucket {
    /// Follows a change of the limit. Credit of another day, or of another kind of limit, is worth nothing here.
    pub fn follow(&mut self, before: &LimitSpec, spec: &LimitSpec) {
        if before.kind != spec.kind {
            *self = Self { waiting: std::mem::take(&mut self.waiting), ..Self::default() };
        }
    }

    /// The limit may have changed, and standing credit may be more than all of it. That goes back with the next ask.
    pub fn mark_limit_stale(&mut self) {
        self.standing = Standing::default();
    }

    /// Takes what a request needs.
    pub fn take(
        &mut self,
        request: Request,
        spec: &LimitSpec,
        contact: &Contact,
        now: Duration,
    ) -> Result<(), Shortage> {
        let need = request.need;
        if need > spec.capacity {
            return Err(Shortage::TooLarge);
        }
        self.requested = self.requested.saturating_add(need);
        self.standing.needed(need);
        // Once this edge is cut off, its idle slots are lent to others.
        let is_there = !spec.is_concurrency() || contact.is_connected(now);
        let ahead =
            if spec.is_split { 0 } else { needs(self.waiting.range(..Request { need: 0, ..request })) };
        if self.bucket.level.saturating_sub(ahead) >= need && is_there {
            self.spend(need, spec);
            // Credit that was reported as unspent keeps the leader's bucket from refilling.
            self.must_report |= !spec.is_split && self.reported > 0;
            return Ok(());
        }
        if contact.is_connected(now) {
            return Err(self.shortage_behind(ahead, need, spec, now));
        }
        self.take_without_voters(request, spec, contact, now)
    }

    /// Why `need` is not available while a voter answers.
    pub fn shortage(&self, need: Credit, spec: &LimitSpec, now: Duration) -> Shortage {
        self.shortage_behind(0, need, spec, now)
    }

    /// The same for a request before which others wait for `ahead`.
    fn shortage_behind(&self, ahead: Credit, need: Credit, spec: &LimitSpec, now: Duration) -> Shortage {
        // A flood must not pile up. One bucket may be granted now, and another may come back meanwhile.
        let is_hopeless = ahead.saturating_add(need) > 2 * spec.capacity && !spec.is_period();
        let missing = need - self.available() + ahead.min(self.available().max(0));
        if !is_hopeless && !self.is_exhausted(missing, now) {
            return Shortage::Ask;
        }
        // Allocators say to retry after a second at most, because credit may be returned. Issuing more can take longer.
        let until_issued = match spec.is_rate() {
            true => {
                let missing = ahead.saturating_add(need) - self.available_anywhere();
                wait(missing, spec.per_minute, Fraction::ALL).unwrap_or_default()
            }
            false if is_hopeless => RETRY_AFTER_SLOT,
            false => Duration::ZERO,
        };
        Shortage::RetryAfter(until_issued.max(self.exhausted_until.saturating_sub(now)))
    }

    /// A request is about to take `need` from the shared bucket.
    pub fn request_shared(&mut self, need: Credit, spec: &LimitSpec) -> Result<(), Shortage> {
        if need > spec.capacity.min(SHARED_BUCKET_MAX) {
            return Err(Shortage::TooLarge);
        }
        self.requested = self.requested.saturating_add(need);
        self.shared.get_or_insert_default().request(need);
        Ok(())
    }

    /// Begins a transfer to the shared bucket and returns its amount. Credit leaves here before it is sent, so that it
    /// is lost if the response is. A debt (below zero) leaves once it is known to be paid.
    pub fn begin_transfer(&mut self) -> Credit {
        let transferred = self.bucket.level.clamp(-SHARED_BUCKET_MAX, SHARED_BUCKET_MAX);
        self.bucket.level -= transferred.max(0);
        transferred
    }

    /// Ends a transfer. The shared bucket did not pay `unpaid` of a debt, or of credit that was asked back.
    pub fn end_transfer(&mut self, transferred: Credit, unpaid: Credit, reading: Reading, now: Duration) {
        if transferred < 0 {
            let paid = (-transferred).saturating_sub(unpaid).clamp(0, -transferred);
            self.bucket.level = self.bucket.level.saturating_add(paid);
        }
        self.shared.get_or_insert_default().update(reading, now);
    }

    /// What to transfer to the shared bucket in the background; below zero to get credit back and return it to the
    /// allocator; `None` if there is no need to contact the store.
    pub fn transfer_to_shared(&mut self, spec: &LimitSpec, now: Duration) -> Option<Credit> {
        let spare = if self.waiting.is_empty() { self.spare(spec) } else { 0 };
        let missing = spare - self.bucket.level.max(0);
        if spare > 0 && missing > 0 && self.shared(SharedBucket::own_part) > 0 {
            return Some(-missing.min(self.shared(SharedBucket::own_part)));
        }
        if spare == 0 && self.bucket.level != 0 {
            return Some(self.begin_transfer());
        }
        (!self.shared(|shared| shared.is_fresh(now))).then_some(0)
    }

    /// The shared bucket cannot be reached.
    pub fn leave_shared(&mut self) {
        self.must_report |= self.shared(SharedBucket::is_used);
        self.shared = None;
    }

    /// Takes credit that this edge issues itself, while no voter responds.
    pub fn take_without_voters(
        &mut self,
        Request { need, .. }: Request,
        spec: &LimitSpec,
        contact: &Contact,
        now: Duration,
    ) -> Result<(), Shortage> {
        self.refill_alone(spec, contact, now);
        let burst = contact.burst(spec, now);
        // One request may always go below zero. Otherwise a small limit would admit none at an edge that is alone.
        let may = if spec.is_concurrency() {
            self.reserved == 0 || self.reserved + need <= burst
        } else {
            self.bucket.level >= 0 || self.bucket.level + burst >= need
        };
        if may {
            self.spend(need, spec);
            return Ok(());
        }
        let missing = (-self.bucket.level).min(need - burst - self.bucket.level);
        Err(Shortage::RetryAfter(
            wait(missing, spec.per_minute, contact.fraction_now(now)).unwrap_or(RETRY_AFTER_SLOT),
        ))
    }

    /// Gives back what an estimate was too high by, or takes what it was too low by, which may leave a debt.
    pub fn settle(&mut self, reserved: Credit, used: Credit, spec: &LimitSpec) {
        if !spec.is_rate() {
            self.reserved = self.reserved.saturating_sub(reserved).max(0);
        }
        self.spent_lately = self.spent_lately.saturating_sub(reserved).saturating_add(used);
        let level = self.bucket.level;
        self.bucket.level = level.saturating_add(reserved).saturating_sub(used).min(spec.capacity.max(level));
    }

    /// Settles a request that has ended.
    pub fn end(&mut self, reserved: Credit, used: Credit, spec: &LimitSpec) {
        self.settle(reserved, used, spec);
        if !spec.is_split && used < reserved {
            self.exhausted_until = Duration::ZERO;
        }
        // The last measurement is a tenth of a second old at most, so it serves as the clock.
        if !spec.is_split && self.recalled_until > self.measured_at {
            self.bucket.level -= reserved.min(self.bucket.level.max(0));
            self.must_report = true;
        }
    }

    /// Takes what the edge has paid too much for its allowance.
    pub fn refund(&mut self, amount: Credit) {
        self.bucket.level = self.bucket.level.saturating_add(amount);
    }

    /// This limit has rejected a request.
    pub fn reject(&mut self, need: Credit, spec: &LimitSpec) {
        if !spec.is_split && need <= spec.capacity {
            self.rejected = self.rejected.saturating_add(need).min(CREDIT_MAX);
        }
    }

    /// A request begins to wait. Returns what to pass to [`Self::remove_waiting`].
    pub fn add_waiting(&mut self, request: Request, spec: &LimitSpec) -> Request {
        // For a split limit, the smallest need is served first.
        let request = if spec.is_split { Request { arrived: Duration::ZERO, ..request } } else { request };
        *self.waiting.entry(request).or_default() += 1;
        self.standing.needed(request.need);
        request
    }

    /// A request no longer waits, whether it was served or not.
    pub fn remove_waiting(&mut self, request: Request) {
        if let Entry::Occupied(mut waiting) = self.waiting.entry(request) {
            *waiting.get_mut() -= 1;
            if *waiting.get() == 0 {
                waiting.remove();
            }
        }
    }

    /// Whether there is enough for the first of the waiting requests.
    pub fn can_serve_waiting(&self) -> bool {
        self.first_need().is_some_and(|need| need <= self.available())
    }

    pub fn granted(&mut self, grant: &Grant, spec: &LimitSpec, now: Duration) {
        if let Some(recall) = grant.recall {
            self.recalled_until = now + recall.min(RECALL);
            return;
        }
        let level = self.bucket.level;
        self.bucket.level = level.saturating_add(grant.credit.max(0)).min(spec.capacity.max(level));
        if !spec.is_split {
            self.late += self.bucket.level.saturating_sub(needs(&self.waiting)).clamp(0, grant.credit.max(0));
        }
        self.asked_at = None;
        self.must_report |= grant.credit > 0;
        self.elsewhere = Some(grant.left.max(0));
        self.exhausted_until = grant.retry_after.map_or(Duration::ZERO, |wait| now + wait);
        if grant.retry_after.is_some() {
            self.exhausted_amount = self.asked_for;
        } else if grant.credit <= 0 {
            self.fill_after = now + FILL_AGAIN;
        }
    }

    /// The voter that answered is gone, or another answers.
    pub fn connection_changed(&mut self) {
        (self.asked_at, self.exhausted_until) = (None, Duration::ZERO);
        // The new one does not know what is here, and would grant it again.
        self.must_report = true;
    }

    /// What to ask the allocator for, or to return to it. Called several times a second, and when a request begins to
    /// wait.
    pub fn ask(
        &mut self,
        limit: &LimitId,
        spec: &LimitSpec,
        contact: &Contact,
        now: Duration,
    ) -> Option<Ask> {
        // A shared bucket already has the credit of a whole region.
        if self.recalled_until > now || self.shared.is_some() {
            self.standing = Standing::default();
        }
        self.standing.update(self.requested > 0 || !self.waiting.is_empty(), spec, contact, now);
        self.measure(now);
        let (level, standing) = (self.available(), self.standing.credit);
        // Only after a request. Otherwise a limit that is used up would be asked for it for minutes.
        let refill = if self.demand > 0 { standing } else { 0 };
        let demand = if spec.is_period() { self.proven_demand() } else { self.demand };
        let in_time = |time| demand_in(demand, time);
        let may_ask = self.asked_at.is_none_or(|asked| now.saturating_sub(asked) > UNANSWERED);
        let excess =
            if spec.is_concurrency() { level.saturating_add(self.reserved).max(0) } else { level.max(0) };
        let mut ask = Ask { demand, excess, ..Ask::new(limit.clone()) };
        // The allocator keeps the last ask of a small limit until another one replaces it.
        self.must_report |=
            self.rejected > 0 || (!spec.is_split && self.waiting.is_empty() && self.wanted > 0);
        if !spec.is_split && !self.waiting.is_empty() {
            let missing = needs(&self.waiting).saturating_sub(level);
            ask.need = self.first_missing(level).map_or(0, |first| least_useful(first, level, spec));
            (ask.want, ask.returned) = (missing.max(0), (-missing).max(0));
            let is_due = ask.want > 0 && may_ask && !self.is_exhausted(ask.need, now);
            if ask.want == self.wanted && ask.returned == 0 && !is_due && !self.must_report {
                return None;
            }
            ask.excess -= ask.returned;
            self.bucket.level -= ask.returned;
        } else if let Some(least) = self.first_need() {
            // Credit that has just come is for the waiting requests. They take it in a moment, and the rest is reported
            // then.
            let missing = least - level;
            // A burst has no time for a second round trip.
            let has_grown = needs(&self.waiting).saturating_sub(level) > self.wanted;
            if missing <= 0 || !(may_ask || has_grown) || self.is_exhausted(missing, now) {
                return None;
            }
            ask.need = least_useful(missing, level, spec);
            // For a daily or monthly limit, no more than that is taken from others ahead of its use.
            let ahead = standing.max(if spec.is_rate() { in_time(AHEAD_WHEN_SHORT) } else { 0 });
            ask.want = needs(&self.waiting).saturating_add(ahead).saturating_sub(level).max(missing);
        } else if spec.is_concurrency() {
            // A few slots are kept ready for the next requests.
            let kept = if spec.is_split { standing.max(self.reserved / 4) } else { 0 };
            if level < 0 && may_ask && self.fill_after <= now {
                ask.want = -level;
            } else if level > kept && (level > kept + kept / 4 || !spec.is_split) {
                ask.returned = level - kept;
                ask.excess -= ask.returned;
                self.bucket.level = kept;
            } else if !self.must_report {
                return None;
            }
        } else if level < refill / 2 || (spec.is_split && level < in_time(FILL_BELOW).min(spec.capacity / 16))
        {
            if !may_ask || self.exhausted_until > now || self.fill_after > now {
                return None;
            }
            ask.want = in_time(FILL_TO).min(spec.capacity / 8).max(refill).saturating_sub(level);
            if ask.want <= 0 {
                return None;
            }
        } else {
            // Credit in a shared bucket has to be transferred back first.
            let spare = self.spare(spec).min(self.bucket.level);
            if spare > 0 {
                ask.returned = spare;
                ask.excess -= spare;
                self.bucket.level -= spare;
            } else if !self.must_report && !self.is_used_by_others() {
                return None;
            }
        }
        (self.must_report, self.reported, self.wanted) = (false, ask.excess, ask.want);
        (ask.rejected, ask.late) = (std::mem::take(&mut self.rejected), std::mem::take(&mut self.late));
        if ask.want > 0 {
            (self.asked_at, self.asked_for) = (Some(now), ask.need);
        }
        Some(ask)
    }

    pub fn level(&self) -> Credit {
        self.bucket.level
    }

    /// What is left of the limit in all, as far as this edge knows.
    pub fn left(&self, spec: &LimitSpec) -> Credit {
        match self.elsewhere {
            // Only the shared bucket was used, which other edges fill.
            None if self.available() >= 0 => spec.capacity,
            _ => self.available_anywhere().clamp(0, spec.capacity),
        }
    }

    /// Whether running requests hold credit that they may not need.
    pub fn has_reservations(&self) -> bool {
        self.reserved > 0
    }

    /// Whether it has had no credit so far, so that a request will have to wait for it.
    pub fn is_new(&self) -> bool {
        self.elsewhere.is_none() && self.shared.is_none() && self.bucket.level == 0
    }

    /// Whether the bucket is empty, without debts, and no request needs it.
    pub fn is_idle(&self) -> bool {
        let is_empty =
            self.bucket.level == 0 && self.shared(SharedBucket::own_part) < UNIT && !self.is_used_by_others();
        is_empty && self.is_unused()
    }

    /// Whether it only keeps standing credit. Until the next request or recall, it is enough to ask every few seconds.
    pub fn is_resting(&self) -> bool {
        self.standing.credit > 0 && self.bucket.level >= 0 && !self.must_report && self.is_unused()
    }

    /// One large reservation looks like many of them a second, and what is drawn for those would be lost in a crash.
    fn proven_demand(&self) -> Credit {
        let needed = self.spent_lately.max(0).saturating_add(needs(&self.waiting));
        // Standing credit is filled up from what voters hold for their demand.
        self.demand.min(needed / PROVEN_IN_SECONDS + self.standing.credit / 2 + 1)
    }

    fn is_unused(&self) -> bool {
        self.reserved == 0 && self.demand == 0 && self.requested == 0 && self.waiting.is_empty()
    }

    fn first_need(&self) -> Option<Credit> {
        self.waiting.keys().next().map(|request| request.need)
    }

    /// What is missing for the first waiting request that `level` is not enough for.
    fn first_missing(&self, level: Credit) -> Option<Credit> {
        let mut missing = -level;
        let mut requests = self.waiting.iter().flat_map(|(request, count)| (0..*count).map(|_| request.need));
        requests.find_map(|need| {
            missing = missing.saturating_add(need);
            (missing > 0).then_some(missing)
        })
    }

    /// Whether the allocator has just answered that there is not so much.
    fn is_exhausted(&self, missing: Credit, now: Duration) -> bool {
        self.exhausted_until > now && missing >= self.exhausted_amount
    }

    /// Below zero if it is owed.
    fn available_anywhere(&self) -> Credit {
        self.bucket
            .level
            .saturating_add(self.shared(SharedBucket::level))
            .saturating_add(self.elsewhere.unwrap_or(0))
    }

    /// Reads from the shared bucket. Without one, the value is zero or false.
    fn shared<T: Default>(&self, read: impl FnOnce(&SharedBucket) -> T) -> T {
        self.shared.as_deref().map(read).unwrap_or_default()
    }

    /// Credit here, and this edge's part of the shared bucket.
    fn available(&self) -> Credit {
        self.bucket.level.saturating_add(self.shared(SharedBucket::own_part))
    }

    /// Whether other edges have used much of what this one reported as unspent.
    fn is_used_by_others(&self) -> bool {
        self.shared(SharedBucket::is_used) && self.reported > 0 && self.available() <= self.reported / 2
    }

    /// Credit that is not needed here soon, if it is worth a message.
    fn spare(&self, spec: &LimitSpec) -> Credit {
        let kept = if spec.is_split { demand_in(self.demand, KEPT).min(spec.capacity / 8) } else { 0 };
        let kept = kept.max(self.standing.credit);
        let spare = self.available() - kept;
        let is_worth_a_message = spare >= kept / 4 && (spare >= UNIT || kept == 0);
        if is_worth_a_message { spare.max(0) } else { 0 }
    }

    fn spend(&mut self, need: Credit, spec: &LimitSpec) {
        self.bucket.level -= need;
        self.spent_lately = self.spent_lately.saturating_add(need);
        if !spec.is_rate() {
            self.reserved = self.reserved.saturating_add(need);
        }
    }

    fn measure(&mut self, now: Duration) {
        let elapsed = now.saturating_sub(self.measured_at);
        if elapsed < MEASURED_EACH {
            return;
        }
        let micros = i128::try_from(elapsed.as_micros()).unwrap_or(i128::MAX).max(1);
        let rate =
            Credit::try_from(i128::from(self.requested) * 1_000_000 / micros).unwrap_or(Credit::MAX / 16);
        // Follows a rise within some tenths of a second, and a fall within a second.
        self.demand = self.demand - self.demand / 4 + rate / 4;
        if self.demand < 4 {
            (self.demand, self.spent_lately) = (0, 0);
        }
        (self.requested, self.measured_at) = (0, now);
    }

    fn refill_alone(&mut self, spec: &LimitSpec, contact: &Contact, now: Duration) {
        let Some(since) = contact.issues_since(now) else { return };
        if self.issues_since != Some(since) {
            self.issues_since = Some(since);
            // This edge issued nothing before that time.
            self.bucket.start_at(since);
        }
        // For a day or month, the rate is what would use it up evenly.
        self.bucket.refill(spec.per_minute, contact.fraction(), 0, contact.issue_time(now));
    }
}

/// What waiting requests need together.
fn needs<'a>(waiting: impl IntoIterator<Item = (&'a Request, &'a u32)>) -> Credit {
    let all = |(request, count): (&Request, &u32)| request.need.saturating_mul(Credit::from(*count));
    waiting.into_iter().map(all).fold(0, Credit::saturating_add)
}

/// A debt may exceed the bucket, so it is paid in parts: what is issued in a fiftieth of a second.
fn least_useful(missing: Credit, level: Credit, spec: &LimitSpec) -> Credit {
    let is_owing = level < 0 && !spec.is_concurrency();
    if is_owing { missing.min((spec.per_minute / 3000).max(UNIT)) } else { missing }
}

/// A round trip and a write to the ledger. After that, the ask is repeated.
const UNANSWERED: Duration = Duration::from_millis(600);
const MEASURED_EACH: Duration = Duration::from_millis(100);
/// Longer than it takes to notice that no voter answers.
const FILL_BELOW: Duration = Duration::from_secs(2);
const FILL_TO: Duration = Duration::from_secs(3);
const KEPT: Duration = Duration::from_secs(5);
/// The leader draws for five seconds, so at most half as much again as requests have needed.
const PROVEN_IN_SECONDS: Credit = 10;
const AHEAD_WHEN_SHORT: Duration = Duration::from_millis(200);
/// Waiting issues no more slots. They come back when a request ends or a voter answers.
const RETRY_AFTER_SLOT: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Share, Subject, units};
    use types::intent::{Limit, Limits};
    use types::{Money, UnixMs};

    const SECOND: Duration = Duration::from_secs(1);

    fn id(limit: Limit) -> LimitId {
        LimitId { tenant: "acme".parse().unwrap(), subject: Subject::Tenant, limit }
    }

    /// A bucket that was granted `credit`, with a voter that answers.
    fn filled(credit: Credit, limit: Limit, spec: &LimitSpec) -> (LocalBucket, Contact, Duration) {
        let (mut bucket, mut contact) = (LocalBucket::default(), Contact::new(Share::default()));
        contact.received(None, SECOND);
        let grant = Grant::new(id(limit), credit);
        bucket.granted(&grant, spec, SECOND);
        (bucket, contact, SECOND)
    }

    fn request(need: Credit) -> Request {
        Request { arrived: Duration::ZERO, need }
    }

    fn alone() -> Contact {
        Contact::new(Share { millionths: 100_000, voters: 0 })
    }

    #[test]
    fn an_unused_bucket_returns_all_its_credit_and_is_idle() {
        let limit = Limit::RequestsPerMinute;
        let spec = LimitSpec::new(limit, 600, 60);
        let (mut bucket, contact, now) = filled(UNIT * 3 / 2, limit, &spec);
        bucket.take(request(UNIT), &spec, &contact, now).unwrap();
        let later =
            (1..200).filter_map(|tenth| bucket.ask(&id(limit), &spec, &contact, now + SECOND / 10 * tenth));
        assert_eq!(later.map(|ask| ask.returned).sum::<Credit>(), UNIT / 2);
        assert!(bucket.is_idle());
    }

    #[test]
    fn credit_granted_for_a_waiting_request_stays_until_it_is_taken() {
        for (limit, spec) in [
            (Limit::ConcurrentRequests, LimitSpec::concurrency(10)),
            (Limit::RequestsPerMinute, LimitSpec::new(Limit::RequestsPerMinute, 10, 60)),
            (Limit::TokensPerMinute, LimitSpec::new(Limit::TokensPerMinute, 600_000, 60)),
        ] {
            let (mut bucket, contact, now) = filled(0, limit, &spec);
            let need = units(10);
            assert_eq!(bucket.take(request(need), &spec, &contact, now), Err(Shortage::Ask));
            let waiting = bucket.add_waiting(request(need), &spec);
            let grant = Grant::new(id(limit), need);
            bucket.granted(&grant, &spec, now);
            assert!(
                bucket.ask(&id(limit), &spec, &contact, now).is_none_or(|ask| ask.returned == 0),
                "{limit}"
            );
            assert_eq!(bucket.take(request(need), &spec, &contact, now), Ok(()), "{limit}");
            bucket.remove_waiting(waiting);
            let next = bucket.ask(&id(limit), &spec, &contact, now + SECOND);
            assert_eq!(next.map(|ask| ask.returned), Some(0), "{limit}: what is left is reported");
        }
    }

    #[test]
    fn slots_in_use_are_reported_to_the_next_voter() {
        let (limit, spec) = (Limit::ConcurrentRequests, LimitSpec::concurrency(10));
        let (mut bucket, contact, now) = filled(units(10), limit, &spec);
        (0..10).for_each(|_| bucket.take(request(UNIT), &spec, &contact, now).unwrap());
        assert_eq!(bucket.ask(&id(limit), &spec, &contact, now).unwrap().excess, units(10));
        assert_eq!(bucket.ask(&id(limit), &spec, &contact, now), None, "nothing has changed");
        bucket.connection_changed();
        assert_eq!(bucket.ask(&id(limit), &spec, &contact, now).unwrap().excess, units(10));
    }

    #[test]
    fn a_refusal_says_when_there_will_be_enough() {
        let limit = Limit::RequestsPerMinute;
        let spec = LimitSpec::new(limit, 1, 60);
        let (mut bucket, contact, now) = filled(0, limit, &spec);
        // Allocators say to retry after a second at most.
        let half = Grant { left: UNIT / 2, retry_after: Some(SECOND), ..Grant::new(id(limit), 0) };
        bucket.granted(&half, &spec, now);
        let Err(Shortage::RetryAfter(wait)) = bucket.take(request(UNIT), &spec, &contact, now) else {
            panic!("it is used up")
        };
        assert_eq!(wait.as_secs(), 30);
    }

    #[test]
    fn an_edge_alone_spends_a_small_budget_evenly() {
        let limits = Limits { budget_per_month: Some(Money(10_000_000_000)), ..Limits::NONE };
        let spec = LimitSpec::from_limits(&limits, Limit::BudgetPerMonth, UnixMs(0)).unwrap();
        let (mut bucket, contact, cost) = (LocalBucket::default(), alone(), 1_000_000);
        let mut now = SECOND * 10;
        for _ in 0..10 {
            bucket.take(request(cost), &spec, &contact, now).unwrap();
            let Err(Shortage::RetryAfter(wait)) = bucket.take(request(cost), &spec, &contact, now) else {
                panic!("it is used up")
            };
            now += wait;
        }
        // The edge's share is a tenth. Ten requests use a thousandth of the budget, so they take a hundredth of
        // January.
        assert_eq!((now - SECOND * 10).as_secs(), 31 * 24 * 60 * 60 / 100);
    }

    #[test]
    fn an_edge_alone_and_out_of_slots_says_to_retry_soon() {
        let (spec, contact) = (LimitSpec::concurrency(10), alone());
        let mut bucket = LocalBucket::default();
        bucket.take(request(UNIT), &spec, &contact, SECOND * 10).unwrap();
        assert_eq!(
            bucket.take(request(UNIT), &spec, &contact, SECOND * 10),
            Err(Shortage::RetryAfter(SECOND))
        );
    }
}
