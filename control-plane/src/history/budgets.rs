//! Compares the ledger with the budgets, tenant by tenant, so that neither state is locked for long.

use super::{History, Shared};
use metering::rows::Rows;
use metering::{Ledger, Series};
use quota::Window;
use raft::Raft;
use state::State;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use telemetry::budget::{Spending, Warnings};
use types::intent::{Limit, Resource, ResourceId};
use types::{LimitId, ModelName, Money, Subject, TenantName};

/// A pass over all tenants that have usage.
#[derive(Default)]
struct Pass {
    /// `None` before the first, and after the last.
    last: Option<TenantName>,
    warnings: Warnings,
    has_price: BTreeMap<ModelName, bool>,
}

impl History {
    pub(crate) async fn keep_checking_budgets(self, ledger: Raft<Ledger>) {
        let mut pass = Pass::default();
        loop {
            let began = Instant::now();
            let ledger = ledger.clone();
            pass = self.blocking(move |shared| pass.advance(shared, &ledger)).await.unwrap_or_default();
            let mut pause = (began.elapsed() * PAUSE_FACTOR).min(PAUSE_MAX);
            if pass.last.is_none() {
                *self.0.budgets.lock() = std::mem::take(&mut pass).warnings;
                pause = pause.max(PASS_EVERY);
            }
            tokio::time::sleep(pause).await;
        }
    }
}

impl Pass {
    fn advance(mut self, shared: &Shared, ledger: &Raft<Ledger>) -> Self {
        for _ in 0..TENANTS_AT_ONCE {
            let next = ledger.state().next_tenant(self.last.take().as_ref());
            let Some((tenant, rows)) = next else { break };
            self.check(&shared.raft, &tenant, &rows);
            self.last = Some(tenant);
        }
        self
    }

    fn check(&mut self, intent: &Raft<State>, tenant: &TenantName, rows: &Rows) {
        let now = raft::now();
        let month = Window::month(now);
        let hour = u32::try_from(now.0 / 3_600_000).unwrap_or(u32::MAX);
        let limit = |subject| LimitId { tenant: tenant.clone(), subject, limit: Limit::BudgetPerMonth };
        let with_budget = |(subject, spending): (Subject, _)| {
            Some((subject.clone(), (budget(&intent.state(), &limit(subject), now)?, spending)))
        };
        let mut budgets: BTreeMap<_, (_, Spending)> =
            last_day(rows, hour).into_iter().filter_map(with_budget).collect();
        if budgets.is_empty() {
            return;
        }
        for (_, _, series, sums) in rows.during(month.since_hour()..u32::MAX) {
            for subject in subjects(series) {
                if let Some((_, spending)) = budgets.get_mut(&subject) {
                    spending.this_month = spending.this_month.saturating_add(Money(sums.cost_nanos));
                }
            }
        }
        for (subject, (budget, mut spending)) in budgets {
            spending.unpriced.retain(|model| {
                !*self.has_price.entry(model.clone()).or_insert_with(|| !lacks_price(&intent.state(), model))
            });
            self.warnings.add(limit(subject), budget, spending, now, month.ends);
        }
    }
}

fn last_day(rows: &Rows, hour: u32) -> BTreeMap<Subject, Spending> {
    let mut all = BTreeMap::<_, Spending>::new();
    for (_, _, series, sums) in rows.during(hour.saturating_sub(23)..u32::MAX) {
        for subject in subjects(series) {
            let spending = all.entry(subject).or_default();
            spending.last_day = spending.last_day.saturating_add(Money(sums.cost_nanos));
            if sums.unpriced_requests > 0 {
                spending.unpriced.insert(series.model.clone());
            }
        }
    }
    all
}

/// The budgets that a row counts against.
fn subjects(series: &Series) -> [Subject; 3] {
    [Subject::Tenant, Subject::Key(series.key), Subject::Model(series.model.clone())]
}

fn budget(state: &State, limit: &LimitId, now: types::UnixMs) -> Option<Money> {
    crate::quota::configured_limits(state, limit)?.0.budget_at(now)
}

/// False once an operator has priced or removed it. An adapter without a price has that of its base.
fn lacks_price(state: &State, model: &ModelName) -> bool {
    let versions = |model: &ModelName| {
        let model = model.clone();
        state.referring_to(&ResourceId::Model(model.clone()), None).filter_map(move |stored| {
            let Resource::Version(version) = &stored.resource else { return None };
            (version.model == model).then_some(version)
        })
    };
    let of_base = versions(model).filter_map(|it| it.adapter.as_ref()).flat_map(|it| versions(&it.base));
    state.get(&ResourceId::Model(model.clone())).is_some()
        && versions(model).chain(of_base).all(|it| it.price.is_none())
}

const TENANTS_AT_ONCE: usize = 1_000;
/// So this takes 2 % of a core.
const PAUSE_FACTOR: u32 = 50;
const PAUSE_MAX: Duration = Duration::from_secs(10);
const PASS_EVERY: Duration = Duration::from_secs(2);
