//! Keeps this edge's [`Allowances`] on its disk, lets requests spend them while no voter answers, and closes the
//! debts once they are paid.

use super::Quotas;
use super::charge::{Charge, Used};
use super::headers::RateLimits;
use super::over_limit::OverLimit;
use super::store::Conditions;
use crate::base::clock::Clock;
use crate::base::tenant_table::TenantTable;
use crate::base::tenant_table::buckets::Bucket;
use ::quota::allowance::{Allowances, Debt, NoAllowance};
use ::quota::drawn::{Drawn, DrawnPage};
use ::quota::{Credit, Kind, LimitId, LocalBucket, Window};
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;
use types::fleet::Debts;
use types::intent::Limit;
use types::{TenantName, UnixMs};

pub(crate) struct SavedAllowances {
    state: Mutex<Allowances>,
    drawn: SavedFile,
    debts: SavedFile,
}

struct SavedFile {
    path: PathBuf,
    is_outdated: AtomicBool,
    is_failing: AtomicBool,
}

/// What one request has taken. Dropping it gives back what is not settled.
pub(super) struct Spent {
    allowances: Arc<SavedAllowances>,
    tenant: TenantName,
    arrived: UnixMs,
    charges: Vec<Charge>,
}

/// The stored forms: a limit, its window and an amount. A debt also has its beginning.
type DrawnRow = (LimitId, u32, Credit);
type DebtRow = (LimitId, u32, Credit, UnixMs);

impl SavedAllowances {
    pub(super) fn open(directory: &Path) -> Self {
        let [drawn, debts] = [DRAWN, DEBTS].map(|name| SavedFile::new(directory.join(name)));
        let to_drawn = |(limit, window, amount): DrawnRow| (limit, Drawn { window, amount });
        let to_debt = |(limit, window, amount, since): DebtRow| (limit, Debt { window, amount, since });
        let owed = debts.load();
        let is_damaged = owed.is_none() && debts.path.exists();
        let mut state = Allowances::new(
            drawn.load().map(|rows| rows.into_iter().map(to_drawn).collect()),
            owed.into_iter().flatten().map(to_debt).collect(),
        );
        state.has_lost_debts = is_damaged;
        Self { state: Mutex::new(state), drawn, debts }
    }

    pub(super) fn knows(&self, tenant: &TenantName, charge: &Charge) -> bool {
        self.state.lock().knows(&limit_of(tenant, charge), &charge.spec)
    }

    pub(super) fn receive(&self, page: DrawnPage) {
        let DrawnPage { is_first, is_last, .. } = page;
        self.state.lock().receive(page);
        self.drawn.is_outdated.fetch_or(is_last, Relaxed);
        // This replaces a file of debts that is damaged.
        self.debts.is_outdated.fetch_or(is_first, Relaxed);
    }

    pub(super) fn next_payment(&self) -> Vec<(LimitId, Drawn)> {
        self.state.lock().next_payment()
    }

    pub(super) fn paid(&self, payment: &[(LimitId, Drawn)], now: UnixMs) {
        self.state.lock().paid(payment, now);
        self.debts.is_outdated.store(true, Relaxed);
    }

    pub(super) fn payment_rejected(&self) {
        self.state.lock().payment_rejected();
    }

    /// Blocks.
    fn save(&self, now: UnixMs) {
        self.debts.save(|| {
            let row =
                |(limit, debt): (&LimitId, &Debt)| (limit.clone(), debt.window, debt.amount, debt.since);
            Vec::<DebtRow>::from_iter(self.state.lock().debts.iter().map(row))
        });
        self.drawn.save(|| {
            let drawn = self.state.lock().drawn.clone().unwrap_or_default();
            let is_over =
                |limit: Limit, window| Window::for_limit(limit, now).is_none_or(|it| it.number > window);
            let current = drawn.iter().filter(|(limit, drawn)| !is_over(limit.limit, drawn.window));
            Vec::<DrawnRow>::from_iter(
                current.map(|(limit, drawn)| (limit.clone(), drawn.window, drawn.amount)),
            )
        });
    }
}

impl Quotas {
    /// Saves changes and closes paid debts, until `stop`.
    pub(crate) async fn keep_allowances(&self, tenants: &TenantTable, clock: Clock, stop: CancellationToken) {
        let mut pause = PAUSE_MIN;
        while !stop.is_cancelled() {
            stop.run_until_cancelled(tokio::time::sleep(pause)).await;
            if tenants.is_loaded() && self.contact().is_connected(clock.uptime()) {
                self.close_paid_debts(tenants, clock.wall());
            }
            let began = Instant::now();
            let allowances = self.allowances.clone();
            if [&allowances.debts, &allowances.drawn].iter().any(|file| file.is_outdated.load(Relaxed)) {
                let _ = tokio::task::spawn_blocking(move || allowances.save(clock.wall())).await;
            }
            // A list of a million limits is saved less often.
            pause = PAUSE_MIN.max(began.elapsed() * 4);
        }
    }

    pub(crate) fn has_payable_debts(&self) -> bool {
        self.allowances.state.lock().has_payable_debts()
    }

    pub(crate) fn report_debts(&self) -> Debts {
        self.allowances.state.lock().report_debts()
    }

    /// A request may end after its reservation was paid. What it has not used goes to the bucket.
    fn close_paid_debts(&self, tenants: &TenantTable, now: UnixMs) {
        for (id, debt) in self.allowances.state.lock().debts.extract_if(.., |_, debt| debt.amount <= 0) {
            self.allowances.debts.is_outdated.store(true, Relaxed);
            let spec = tenants.limit_spec(&id, now).filter(|_| debt.amount < 0);
            let Some(spec) = spec.filter(|spec| spec.kind == Kind::Period { window: debt.window }) else {
                continue;
            };
            let entry = tenants.entry(&id.tenant);
            self.begin_use(&id.tenant, &entry);
            let mut buckets = entry.quota().buckets();
            let new = || Box::new(Bucket { local: LocalBucket::default(), spec });
            let bucket = buckets.entry((id.subject.clone(), id.limit)).or_insert_with(new);
            bucket.local.follow(&bucket.spec, &spec);
            bucket.spec = spec;
            bucket.local.refund(-debt.amount);
        }
    }
}

impl Spent {
    pub(super) fn none(allowances: Arc<SavedAllowances>, tenant: TenantName, arrived: UnixMs) -> Self {
        Self { allowances, tenant, arrived, charges: Vec::new() }
    }

    pub(super) fn take(&mut self, charge: Charge, at: Conditions) -> Result<(), Box<OverLimit>> {
        let limit = (&limit_of(&self.tenant, &charge), &charge.spec);
        let taken = self.allowances.state.lock().take(
            limit,
            (charge.need, charge.least),
            &at.contact,
            at.now,
            self.arrived,
        );
        let wait = match taken {
            Ok(need) => {
                self.allowances.debts.is_outdated.store(true, Relaxed);
                self.charges.push(Charge { need, ..charge });
                return Ok(());
            }
            Err(NoAllowance::RetryAfter(wait)) => Some(wait),
            Err(NoAllowance::UsedUp) if charge.scope.1 == Limit::BudgetPerMonth => None,
            Err(NoAllowance::UsedUp) => {
                Some(Duration::from_millis(Window::day(self.arrived).ends.0 - self.arrived.0))
            }
        };
        Err(Box::new(OverLimit::new(&charge, wait, RateLimits::default())))
    }

    pub(super) fn settle(&mut self, used: Used) {
        for charge in std::mem::take(&mut self.charges) {
            let Kind::Period { window } = charge.spec.kind else { continue };
            let amounts = (charge.need, charge.used(used));
            self.allowances.state.lock().settle(
                &limit_of(&self.tenant, &charge),
                window,
                amounts,
                self.arrived,
            );
            self.allowances.debts.is_outdated.store(true, Relaxed);
        }
    }
}

fn limit_of(tenant: &TenantName, Charge { scope: (subject, limit), .. }: &Charge) -> LimitId {
    LimitId { tenant: tenant.clone(), subject: subject.clone(), limit: *limit }
}

impl Drop for Spent {
    fn drop(&mut self) {
        self.settle(Used::default());
    }
}

impl std::fmt::Debug for Spent {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.charges.fmt(f)
    }
}

impl SavedFile {
    fn new(path: PathBuf) -> Self {
        Self { path, is_outdated: false.into(), is_failing: false.into() }
    }

    fn load<T: DeserializeOwned>(&self) -> Option<Vec<T>> {
        match std::fs::read(&self.path).and_then(|json| Ok(serde_json::from_slice(&json)?)) {
            Ok(rows) => Some(rows),
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) => {
                tracing::warn!(path = %self.path.display(), %error, "cannot read what was spent of budgets and daily limits");
                None
            }
        }
    }

    fn save<T: Serialize>(&self, rows: impl FnOnce() -> Vec<T>) {
        if !self.is_outdated.swap(false, Relaxed) {
            return;
        }
        let json = serde_json::to_vec(&rows()).expect("it has no maps");
        let written = disk::write_atomically(&self.path, json, disk::Readers::Owner);
        let was_failing = self.is_failing.swap(written.is_err(), Relaxed);
        if let Err(error) = written {
            self.is_outdated.store(true, Relaxed);
            if !was_failing {
                tracing::warn!(path = %self.path.display(), %error, "cannot save what was spent of budgets and daily limits");
            }
        }
    }
}

/// The files in the edge's data directory.
const DRAWN: &str = "quota-drawn";
const DEBTS: &str = "quota-debts";
/// An edge that is killed forgets what it has spent in this time.
const PAUSE_MIN: Duration = Duration::from_millis(250);
