//! Reserves credit for one request, and settles what it used.

use super::Quotas;
use super::allowance::Spent;
use super::charge::{Charge, ExpectedUse, Needs, Used, charges};
use super::headers::RateLimits;
use super::over_limit::OverLimit;
use super::store::{Claim, Conditions, QuotaStore};
use super::subject::Taken;
use super::waiting::Waiting;
use crate::base::clock::Clock;
use crate::base::metrics::Metrics;
use crate::base::tenant_table::buckets::Bucket;
use crate::base::tenant_table::{Caller, TenantEntry};
use ::quota::wait::RETRY_AFTER_UNANSWERED;
use ::quota::{Contact, LocalBucket, Shortage, Wait, Window};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;
use types::Money;
use types::intent::{Limit, OnStale};

/// Credit reserved for a request, which may use less or more. It is settled once, or given back when dropped.
#[derive(Debug, Default)]
#[must_use = "an unsettled reservation gives everything back"]
pub(crate) struct Reservation {
    entry: Option<Arc<TenantEntry>>,
    charges: Vec<Charge>,
    of_subject: Option<Box<Taken>>,
    /// What an edge that is alone has taken for days and months, in place of their charges.
    of_allowances: Option<Box<Spent>>,
}

/// Reserves what a request is expected to use, or says which limit has no room for it. It waits only for the
/// allocator's response. `limits` are the kinds that count; `None` = all.
pub(crate) async fn reserve(
    quotas: &Quotas,
    clock: &Clock,
    metrics: &Metrics,
    caller: &Caller,
    expected: ExpectedUse<'_>,
    limits: Option<&[Limit]>,
) -> Result<Reservation, Box<OverLimit>> {
    let mut needs = Needs::new(expected);
    if let Some(limits) = limits {
        needs.keep_only(limits);
    }
    let of_subject = match &caller.subject {
        Some(subject) => Taken::take(subject, &needs, clock.uptime(), clock.wall())?,
        None => None,
    };
    let charges = charges(caller, expected.model, &needs, clock.wall());
    if charges.is_empty() || daemon::sabotage::is_off("limits") {
        return Ok(Reservation { entry: None, charges: Vec::new(), of_subject, of_allowances: None });
    }
    let quota = caller.entry.quota();
    let fails_open = caller.on_stale() == OnStale::Open;
    let arrived = clock.uptime();
    let claim = Claim { tenant: &caller.tenant, quota, charges, fails_open, arrived };
    let mut pending = Pending { quotas, clock, metrics, caller, claim, of_allowances: None };
    let mut waiting = None;
    loop {
        let mut answered = std::pin::pin!(quota.answered.notified());
        answered.as_mut().enable();
        let conditions = pending.conditions();
        if !conditions.contact.is_connected(conditions.now) {
            pending.use_allowances(conditions)?;
            if pending.claim.charges.is_empty() {
                return Ok(pending.reservation(of_subject));
            }
        }
        let Some((at, shortage)) = quotas.store().take(&mut pending.claim, conditions).await else {
            return Ok(pending.reservation(of_subject));
        };
        match shortage {
            Shortage::TooLarge => return Err(pending.over_limit(at, None)),
            Shortage::RetryAfter(wait) => return Err(pending.over_limit(at, pending.retry_after(at, wait))),
            Shortage::Ask => {}
        }
        let waiting = waiting.get_or_insert_with(|| Waiting::new(caller.entry.clone(), arrived));
        if waiting.register(&pending.claim.charges, at) {
            continue;
        }
        quotas.ask_soon(&caller.tenant);
        let wait = loop {
            match pending.wait(&quotas.contact(), clock.uptime()) {
                Wait::For(time) if timeout(time, answered.as_mut()).await.is_err() => {}
                wait => break wait,
            }
        };
        match wait {
            Wait::For(_) => continue,
            Wait::Unanswered => return Err(pending.over_limit(at, Some(RETRY_AFTER_UNANSWERED))),
            Wait::Alone => {}
        }
        let conditions = pending.conditions();
        pending.use_allowances(conditions)?;
        return match pending.claim.take_locally(LocalBucket::take_without_voters, conditions) {
            None => Ok(pending.reservation(of_subject)),
            Some((at, Shortage::RetryAfter(wait))) => Err(pending.over_limit(at, Some(wait))),
            Some((at, _)) => Err(pending.over_limit(at, Some(RETRY_AFTER_UNANSWERED))),
        };
    }
}

/// A reservation that has not succeeded yet.
struct Pending<'a> {
    quotas: &'a Quotas,
    clock: &'a Clock,
    metrics: &'a Metrics,
    caller: &'a Caller,
    claim: Claim<'a>,
    of_allowances: Option<Box<Spent>>,
}

impl Pending<'_> {
    fn conditions(&self) -> Conditions {
        let Self { quotas, clock, caller, .. } = self;
        quotas.begin_use(&caller.tenant, &caller.entry);
        let (contact, now) = (quotas.contact().with_policy(caller.on_stale()), clock.uptime());
        let left = match self.wait(&contact, now) {
            Wait::For(left) => left,
            Wait::Unanswered | Wait::Alone => Duration::ZERO,
        };
        Conditions { contact, now, left }
    }

    /// Takes the days and months for which this edge has too little credit from its allowances instead.
    fn use_allowances(&mut self, conditions: Conditions) -> Result<(), Box<OverLimit>> {
        let Self { quotas, clock, claim, of_allowances, .. } = self;
        if claim.fails_open {
            return Ok(());
        }
        let Claim { quota, tenant, .. } = *claim;
        let lacks_credit = |charge: &mut Charge| {
            let has_credit =
                |bucket: &Bucket| bucket.spec.kind == charge.spec.kind && bucket.local.level() >= charge.need;
            let can_fit = charge.spec.is_period() && charge.need <= charge.spec.capacity;
            can_fit
                && quotas.allowances.knows(tenant, charge)
                && !quota.buckets().get(&charge.scope).is_some_and(|bucket| has_credit(bucket))
        };
        for charge in claim.charges.extract_if(.., lacks_credit) {
            let new = || Box::new(Spent::none(quotas.allowances.clone(), claim.tenant.clone(), clock.wall()));
            of_allowances.get_or_insert_with(new).take(charge, conditions)?;
        }
        Ok(())
    }

    fn wait(&self, contact: &Contact, now: Duration) -> Wait {
        Wait::decide(self.claim.charges.iter().map(|charge| &charge.spec), contact, self.claim.arrived, now)
    }

    fn reservation(self, of_subject: Option<Box<Taken>>) -> Reservation {
        if !self.quotas.contact().is_connected(self.clock.uptime()) {
            self.metrics.paid_alone.inc();
        }
        let Self { caller, claim, of_allowances, .. } = self;
        Reservation { entry: Some(caller.entry.clone()), charges: claim.charges, of_subject, of_allowances }
    }

    /// When a limit that is used up has room again; `None` if clients should not wait that long.
    fn retry_after(&self, at: usize, wait: Duration) -> Option<Duration> {
        let now = self.clock.wall();
        let scope = &self.claim.charges[at].scope;
        let quota = self.caller.entry.quota();
        let has_reservations =
            quota.buckets().get(scope).is_some_and(|bucket| bucket.local.has_reservations());
        match scope.1 {
            // Running requests may give much back. And an edge that is alone spends its share of a day evenly.
            _ if has_reservations || !self.quotas.contact().is_connected(self.clock.uptime()) => Some(wait),
            Limit::TokensPerDay => Some(Duration::from_millis(Window::day(now).ends.0.saturating_sub(now.0))),
            Limit::BudgetPerMonth => None,
            _ => Some(wait),
        }
    }

    /// Rejects the request because of the charge at `at`.
    fn over_limit(&self, at: usize, wait: Option<Duration>) -> Box<OverLimit> {
        let charge = &self.claim.charges[at];
        if let Some(bucket) = self.claim.quota.buckets().get_mut(&charge.scope) {
            bucket.local.reject(charge.need, &charge.spec);
        }
        Box::new(OverLimit::new(charge, wait, left(&self.caller.entry, &self.claim.charges)))
    }
}

impl Reservation {
    /// Keeps what the request used, and gives back the rest.
    pub(crate) fn settle(mut self, used: Used) {
        self.settle_charges(used);
        self.charges.clear();
        if let Some(taken) = &mut self.of_subject {
            taken.settle(used);
        }
        if let Some(spent) = &mut self.of_allowances {
            spent.settle(used);
        }
    }

    /// What is left of the tightest limits, to tell the client.
    pub(crate) fn left(&self) -> RateLimits {
        let mut limits =
            self.entry.as_ref().map_or_else(RateLimits::default, |entry| left(entry, &self.charges));
        if let Some(taken) = &self.of_subject {
            taken.add_left(&mut limits);
        }
        limits
    }

    fn settle_charges(&self, used: Used) {
        let Some(entry) = &self.entry else { return };
        let quota = entry.quota();
        let mut buckets = quota.buckets();
        let mut can_serve_waiting = false;
        for charge in &self.charges {
            let used = charge.used(used);
            // If the bucket was dropped meanwhile, it was empty and had no debt.
            if (used != charge.need || !charge.spec.is_rate()) && !charge.is_waived {
                let bucket = buckets.entry(charge.scope.clone()).or_insert_with(|| charge.new_bucket());
                // Credit of another day is worth nothing now.
                if bucket.spec.kind == charge.spec.kind {
                    bucket.local.end(charge.need, used, &charge.spec);
                    can_serve_waiting |= bucket.local.can_serve_waiting();
                }
            }
        }
        drop(buckets);
        if can_serve_waiting {
            quota.answered.notify_waiters();
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.settle_charges(Used { requests: 0, tokens: 0, cost: Money(0) });
    }
}

fn left(entry: &TenantEntry, charges: &[Charge]) -> RateLimits {
    let mut limits = RateLimits::default();
    let buckets = entry.quota().buckets();
    for charge in charges {
        if let Some(bucket) = buckets.get(&charge.scope) {
            limits.add(charge.scope.1, &charge.spec, bucket.local.left(&charge.spec));
        }
    }
    limits
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::quota::store::{Embedded, Store};
    use ::quota::{Credit, Grant, LimitId, LimitSpec, Share, Subject, units};
    use std::path::Path;
    use types::intent::Limits;
    use types::{TenantName, UnixMs};

    const SECOND: Duration = Duration::from_secs(1);
    const DAY: UnixMs = UnixMs(24 * 60 * 60 * 1_000);

    fn quotas() -> (Quotas, TenantName) {
        (Quotas::open(Path::new("none"), Store::Embedded(Embedded)), "acme".parse().unwrap())
    }

    /// Reserves 60,000 tokens of today, which a voter has just granted.
    fn reserved(entry: &Arc<TenantEntry>, tenant: &TenantName, today: UnixMs) -> Reservation {
        let (limit, need) = (Limit::TokensPerDay, units(60_000));
        let limits = Limits { tokens_per_day: Some(90_000), ..Limits::NONE };
        let spec = LimitSpec::from_limits(&limits, limit, today).unwrap();
        let charge = Charge { scope: (Subject::Tenant, limit), spec, need, least: need, is_waived: false };
        let quota = entry.quota();
        let id = LimitId { tenant: tenant.clone(), subject: Subject::Tenant, limit };
        let grant = Grant::new(id, need);
        let mut bucket = charge.new_bucket();
        bucket.local.granted(&grant, &spec, SECOND);
        quota.buckets().insert(charge.scope.clone(), bucket);
        let mut contact = Contact::new(Share::default());
        contact.received(None, SECOND);
        let mut claim = Claim { tenant, quota, charges: vec![charge], fails_open: false, arrived: SECOND };
        assert_eq!(
            claim.take_locally(LocalBucket::take, Conditions { contact, now: SECOND, left: SECOND }),
            None
        );
        Reservation {
            entry: Some(entry.clone()),
            charges: claim.charges,
            of_subject: None,
            of_allowances: None,
        }
    }

    /// What buckets return to the allocator in the next ten seconds.
    fn returned(quotas: &Quotas, from: Duration, wall: UnixMs) -> Credit {
        let asks = (0..100).flat_map(|tenth| quotas.asks(from + SECOND / 10 * tenth, wall));
        asks.map(|ask| ask.returned).sum()
    }

    #[test]
    fn credit_that_a_long_request_did_not_use_comes_back() {
        let ((quotas, tenant), entry) = (quotas(), Arc::default());
        quotas.begin_use(&tenant, &entry);
        let reservation = reserved(&entry, &tenant, DAY);
        assert_eq!(returned(&quotas, SECOND, DAY), 0);
        reservation.settle(Used { requests: 1, tokens: 1_000, cost: Money(0) });
        assert_eq!(returned(&quotas, SECOND * 20, DAY), units(59_000));
        assert!(quotas.tenants().is_empty(), "no bucket is in use");
    }

    #[test]
    fn credit_that_comes_back_after_midnight_does_not_count_for_the_next_day() {
        let ((quotas, tenant), entry) = (quotas(), Arc::default());
        quotas.begin_use(&tenant, &entry);
        drop(reserved(&entry, &tenant, DAY));
        assert_eq!(returned(&quotas, SECOND, UnixMs(2 * DAY.0)), 0);
    }

    #[test]
    fn a_resting_tenant_is_not_visited_and_returns_its_credit_in_the_end_or_when_its_limits_change() {
        for has_changed in [false, true] {
            let ((quotas, tenant), entry) = (quotas(), Arc::default());
            quotas.contact.lock().received(Some(Share { millionths: 500_000, voters: 1 }), SECOND);
            quotas.begin_use(&tenant, &entry);
            let mut reservation = reserved(&entry, &tenant, DAY);
            // Only a limit that is split has standing credit.
            reservation.charges[0].spec.is_split = true;
            entry.quota().buckets().values_mut().for_each(|bucket| bucket.spec.is_split = true);
            drop(reservation);
            let at_first = returned(&quotas, SECOND, DAY) + returned(&quotas, SECOND * 11, DAY);
            assert!(at_first < units(60_000) && quotas.tenants().is_empty(), "{at_first}");
            if has_changed {
                quotas.follow(client::Changed::Whole);
            }
            let later = SECOND * if has_changed { 21 } else { 310 };
            assert_eq!(at_first + returned(&quotas, later, DAY), units(60_000));
            assert!(entry.quota().buckets().is_empty());
        }
    }

    #[test]
    fn a_tenant_that_was_created_again_has_new_buckets() {
        let ((quotas, tenant), [old, new]) = (quotas(), [Arc::default(), Arc::default()]);
        quotas.begin_use(&tenant, &old);
        quotas.begin_use(&tenant, &new);
        assert!(Arc::ptr_eq(&quotas.tenants()[0].1, &new));
    }
}
