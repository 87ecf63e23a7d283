//! What an edge may spend of a day or month while no voter answers it.
//!
//! Its allowance is its share of what was [left](crate::drawn). All shares together are no more than that, however long
//! the edges are alone. A leader behind a cut [reserves](crate::reserve) it. A sixth is there at once, and the rest
//! comes over 72 hours. What an edge has spent is a debt, which it pays once a voter answers again. Until then the
//! leader reserves that instead, or other edges could spend it a second time. It is paid to the ledger, and not from
//! a bucket, which could not get credit that is reserved.

use crate::contact::Contact;
use crate::drawn::{self, Drawn, DrawnPage};
use crate::limit::{LimitId, LimitSpec, Window};
use crate::token_bucket::Fraction;
use crate::{CREDIT_MAX, Credit};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use types::UnixMs;
use types::fleet::Debts;

/// The allowances of one edge. The edge keeps `drawn` and `debts` on its disk.
#[derive(Debug, Default)]
pub struct Allowances {
    /// `None` until a voter has sent its whole list. Voters of earlier releases send none.
    pub drawn: Option<Arc<BTreeMap<LimitId, Drawn>>>,
    pub debts: BTreeMap<LimitId, Debt>,
    /// True from a start with damaged debts until a voter's next list.
    pub has_lost_debts: bool,
    /// True from a payment that a voter has rejected until one is accepted.
    is_payment_rejected: bool,
    /// The list of a new connection, which replaces `drawn` once it is complete.
    arriving: Option<BTreeMap<LimitId, Drawn>>,
}

/// What an edge has spent of its allowance, and has not paid yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Debt {
    pub window: u32,
    /// Below zero if a reservation was paid, and then not used.
    pub amount: Credit,
    /// The pace counts from here.
    pub since: UnixMs,
}

/// Why an allowance has no room for a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NoAllowance {
    /// Nothing is left of the limit, at any edge.
    UsedUp,
    RetryAfter(Duration),
}

impl Allowances {
    pub fn new(drawn: Option<BTreeMap<LimitId, Drawn>>, debts: BTreeMap<LimitId, Debt>) -> Self {
        Self { drawn: drawn.map(Arc::new), debts, ..Self::default() }
    }

    /// Whether it knows what is left of this allowance. Without its debts, it only knows that of a limit that is spent.
    pub fn knows(&self, limit: &LimitId, spec: &LimitSpec) -> bool {
        self.drawn
            .as_ref()
            .is_some_and(|drawn| !self.has_lost_debts || drawn::left(spec, drawn.get(limit)) <= 0)
    }

    pub fn report_debts(&self) -> Debts {
        if self.debts.len() > LISTED_DEBTS_MAX {
            return Debts::TooMany;
        }
        let row = |(limit, debt): (&LimitId, &Debt)| {
            Some((limit.clone(), debt.window, debt.amount.try_into().ok()?))
        };
        Debts::Listed(self.debts.iter().filter_map(row).collect())
    }

    /// The debts to pay next. They stay debts until [`Self::paid`], because the voters may be lost again.
    pub fn next_payment(&self) -> Vec<(LimitId, Drawn)> {
        let owed = self.debts.iter().filter(|(_, debt)| debt.amount > 0).take(PAID_AT_ONCE_MAX);
        owed.map(|(limit, debt)| (limit.clone(), Drawn { window: debt.window, amount: debt.amount }))
            .collect()
    }

    pub fn paid(&mut self, payment: &[(LimitId, Drawn)], wall: UnixMs) {
        self.is_payment_rejected = false;
        for (limit, Drawn { window, amount }) in payment {
            self.settle(limit, *window, (*amount, 0), wall);
        }
    }

    pub fn payment_rejected(&mut self) {
        self.is_payment_rejected = true;
    }

    /// Whether usage has to wait for a payment. It does not wait for one that voters may never accept, such as those of
    /// an earlier release.
    pub fn has_payable_debts(&self) -> bool {
        !self.is_payment_rejected && self.debts.values().any(|debt| debt.amount > 0)
    }

    pub fn receive(&mut self, DrawnPage { limits, is_first, is_last }: DrawnPage) {
        if is_first {
            self.arriving = Some(BTreeMap::new());
        }
        match (&mut self.arriving, &mut self.drawn) {
            (Some(arriving), _) => arriving.extend(limits),
            (None, Some(drawn)) => Arc::make_mut(drawn).extend(limits),
            (None, None) => {}
        }
        if is_last && let Some(whole) = self.arriving.take() {
            self.drawn = Some(Arc::new(whole));
            self.has_lost_debts = false;
        }
    }

    /// Takes what a request is likely to need of a day or month, and returns that. An estimate alone takes at most a quarter
    /// of the allowance, or no request might ever fit. `now` is since the edge started.
    pub fn take(
        &mut self,
        (limit, spec): (&LimitId, &LimitSpec),
        (likely, least): (Credit, Credit),
        contact: &Contact,
        now: Duration,
        wall: UnixMs,
    ) -> Result<Credit, NoAllowance> {
        let window = Window::for_limit(limit.limit, wall).ok_or(NoAllowance::UsedUp)?;
        let left = drawn::left(spec, self.drawn.as_ref().and_then(|drawn| drawn.get(limit)));
        let debt = self.debts.get(limit).filter(|debt| debt.window == window.number);
        let mut debt = debt.copied().unwrap_or(Debt { window: window.number, amount: 0, since: wall });
        if left <= debt.amount.max(0) {
            return Err(NoAllowance::UsedUp);
        }
        let allowance = contact.fraction_now(now).apply_to(left);
        let need = likely.min(least.max(allowance / 4));
        if debt.amount.saturating_add(need) > allowance {
            return Err(NoAllowance::RetryAfter(RETRY_AFTER_MAX));
        }
        let due = due_at(debt, allowance, window);
        if wall < due {
            return Err(NoAllowance::RetryAfter(Duration::from_millis(due.0 - wall.0).min(RETRY_AFTER_MAX)));
        }
        debt.amount += need;
        self.debts.insert(limit.clone(), debt);
        Ok(need)
    }

    /// Corrects what a request has taken in this window by what it has used.
    pub fn settle(&mut self, limit: &LimitId, window: u32, (taken, used): (Credit, Credit), wall: UnixMs) {
        let debt = self.debts.entry(limit.clone()).or_insert(Debt { window, amount: 0, since: wall });
        if debt.window == window {
            debt.amount = debt.amount.saturating_add(used - taken).clamp(-CREDIT_MAX, CREDIT_MAX);
        }
    }
}

/// When the pace has caught up with a debt.
fn due_at(debt: Debt, allowance: Credit, window: Window) -> UnixMs {
    let at_once = AT_ONCE.apply_to(allowance);
    let spread_ms = SPREAD_MS.min(window.ends.0.saturating_sub(debt.since.0));
    let beyond = i128::from((debt.amount - at_once).max(0));
    let wait_ms = beyond * i128::from(spread_ms) / i128::from((allowance - at_once).max(1));
    // Nothing waits for a clock that was set back.
    if wait_ms == 0 {
        UnixMs(0)
    } else {
        UnixMs(debt.since.0.saturating_add(wait_ms.try_into().unwrap_or(u64::MAX)))
    }
}

/// One write to the ledger.
pub const PAID_AT_ONCE_MAX: usize = 1_000;
/// Some 25 KB in each report of an edge.
const LISTED_DEBTS_MAX: usize = 200;
const AT_ONCE: Fraction = Fraction { numerator: 1, denominator: 6 };
/// As long as edges promise to serve without the control plane.
pub(crate) const ALONE_MAX: Duration = Duration::from_hours(72);
const SPREAD_MS: u64 = ALONE_MAX.as_secs() * 1000;
/// A voter may be back by then.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::drawn::{DrawnCursor, DrawnList};
    use crate::{Share, Subject};
    use types::Money;
    use types::intent::{Limit, Limits};

    const BUDGET: Credit = 250_000_000_000;
    const CENT: Credit = 10_000_000;
    const HOUR_MS: u64 = 3_600_000;

    fn limit(tenant: u32) -> LimitId {
        LimitId {
            tenant: format!("t{tenant}").parse().unwrap(),
            subject: Subject::Tenant,
            limit: Limit::BudgetPerMonth,
        }
    }

    fn spec(wall: UnixMs) -> LimitSpec {
        let limits = Limits { budget_per_month: Some(Money(BUDGET.unsigned_abs())), ..Limits::NONE };
        LimitSpec::from_limits(&limits, Limit::BudgetPerMonth, wall).unwrap()
    }

    fn note(list: &mut DrawnList, tenant: u32, amount: Credit) {
        list.note(limit(tenant), &spec(UnixMs(0)), Drawn { window: Window::month(UnixMs(0)).number, amount });
    }

    /// An edge that has been told that the first tenant has drawn this much.
    fn told(drawn: Credit) -> Allowances {
        let mut list = DrawnList::default();
        note(&mut list, 0, drawn);
        list.complete();
        let mut allowances = Allowances::default();
        allowances.receive(list.page(&mut DrawnCursor::default()).unwrap());
        allowances
    }

    /// What a flood of requests gets at that time, with this share.
    fn flood(allowances: &mut Allowances, millionths: u32, hour: u64) -> Credit {
        let contact = Contact::new(Share { millionths, voters: 3 });
        let wall = UnixMs(hour * HOUR_MS);
        let take = || allowances.take((&limit(0), &spec(wall)), (CENT, CENT), &contact, Duration::ZERO, wall);
        std::iter::repeat_with(take).map_while(Result::ok).sum()
    }

    #[test]
    fn all_edges_get_most_of_their_shares_within_72_hours_and_never_more_than_was_left() {
        for percent in 0..=110 {
            let left = (BUDGET - BUDGET / 100 * percent).max(0);
            let mut edge = told(BUDGET / 100 * percent);
            // One of two edges, while it is certain that there is no leader.
            let [at_once, later, after] = [0, 72, 200].map(|hour| flood(&mut edge, 500_000, hour));
            assert!(2 * (at_once + later) <= left && after == 0, "{percent}");
            assert!(2 * (at_once + later + CENT) >= left / 4 * 3, "{percent}");
            assert!(at_once <= left / 12 + CENT && at_once >= left / 16, "{percent}");
        }
    }

    #[test]
    fn a_leader_behind_a_cut_and_the_edges_beyond_it_keep_to_the_budget_together() {
        for (percent, millionths) in (0..=100).flat_map(|percent| [(percent, 166_666), (percent, 500_000)]) {
            let drawn = BUDGET / 100 * percent;
            let mut edge = told(drawn);
            let alone: Credit = [0, 72, 200].map(|hour| flood(&mut edge, millionths, hour)).iter().sum();
            let mut reserves = crate::reserve::Reserves::default();
            reserves.set_silent(millionths);
            // A new leader draws before it hears when the silence began.
            reserves.most((limit(0), 0), BUDGET, BUDGET);
            let most = reserves.most((limit(0), 0), BUDGET, drawn);
            assert_eq!(reserves.most((limit(0), 0), BUDGET, most), most, "later draws shrink no reserve");
            assert!(most + alone <= BUDGET && most - drawn >= (BUDGET - drawn) / 2, "{percent}");
            reserves.set_silent(0);
            assert_eq!(reserves.most((limit(0), 0), BUDGET, most), BUDGET);
        }
    }

    #[test]
    fn a_spent_budget_is_used_up_until_the_next_month() {
        let mut edge = told(BUDGET);
        let contact = Contact::new(Share { millionths: 500_000, voters: 1 });
        let taken = edge.take((&limit(0), &spec(UnixMs(0))), (1, 1), &contact, Duration::ZERO, UnixMs(0));
        assert_eq!(taken, Err(NoAllowance::UsedUp));
        assert!(flood(&mut edge, 500_000, 31 * 24) > 0);
    }

    #[test]
    fn an_estimate_that_is_larger_than_the_allowance_is_admitted() {
        let contact = Contact::new(Share { millionths: 50_000, voters: 1 });
        let needs = (BUDGET / 4, CENT);
        let taken = told(0).take((&limit(0), &spec(UnixMs(0))), needs, &contact, Duration::ZERO, UnixMs(0));
        assert!(taken.is_ok_and(|taken| (CENT..BUDGET / 20).contains(&taken)), "{taken:?}");
    }

    #[test]
    fn a_long_list_counts_only_once_it_is_whole_and_then_only_changes_are_sent() {
        let mut list = DrawnList::default();
        let mut cursor = DrawnCursor::default();
        (0..1_200).for_each(|tenant| note(&mut list, tenant, BUDGET / 2));
        assert_eq!(list.page(&mut cursor), None);
        list.complete();
        let mut edge = Allowances::default();
        while let Some(page) = list.page(&mut cursor) {
            assert_eq!(edge.drawn, None);
            edge.receive(page);
        }
        assert_eq!(edge.drawn.as_ref().unwrap().len(), 1_200);
        note(&mut list, 1, BUDGET / 2 + CENT);
        note(&mut list, 2_000, BUDGET / 5);
        assert_eq!(list.page(&mut cursor), None);
        note(&mut list, 0, BUDGET);
        edge.receive(list.page(&mut cursor).unwrap());
        assert_eq!(flood(&mut edge, 500_000, 0), 0);
    }

    #[test]
    fn usage_waits_for_a_payment_unless_that_was_rejected() {
        let mut edge = told(0);
        assert!(!edge.has_payable_debts());
        flood(&mut edge, 500_000, 0);
        assert!(edge.has_payable_debts());
        edge.payment_rejected();
        assert!(!edge.has_payable_debts());
        edge.paid(&edge.next_payment(), UnixMs(0));
        assert!(!edge.has_payable_debts());
        flood(&mut edge, 500_000, 0);
        assert!(edge.has_payable_debts(), "the next outage starts afresh");
    }

    #[test]
    fn a_debt_is_reported_until_it_is_paid_also_if_it_grows_meanwhile() {
        let mut edge = told(0);
        let spent = flood(&mut edge, 500_000, 0);
        let window = edge.debts[&limit(0)].window;
        let of_two_edges = |edge: &Allowances| {
            let mut unpaid = crate::reserve::Unpaid::default();
            unpaid.add(&edge.report_debts());
            unpaid.add(&edge.report_debts());
            unpaid.amount(&(limit(0), window))
        };
        let payment = edge.next_payment();
        assert_eq!(of_two_edges(&edge), 2 * spent.unsigned_abs());
        edge.settle(&limit(0), window, (0, 7), UnixMs(0));
        edge.paid(&payment, UnixMs(0));
        assert_eq!(of_two_edges(&edge), 14);
        (1..=200).for_each(|tenant| edge.settle(&limit(tenant), window, (0, 1), UnixMs(0)));
        assert_eq!(edge.report_debts(), Debts::TooMany);
    }
}
