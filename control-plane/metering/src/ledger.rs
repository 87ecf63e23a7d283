//! The usage ledger, and how a command changes it.

use crate::Record;
use crate::command::{Changes, Command, Reply, Stamped};
use crate::detail::{Detail, HOURS_A_DAY, KEPT_DAYS};
use crate::logs::{Log, Logs, REMEMBERED_HOURS};
use crate::rows::{RowId, Rows};
use crate::series::{Interner, Series};
use crate::spending::{SpentRows, SpentUntil};
use crate::stocks::{StockId, Stocks};
use crate::usage::Snapshot;
use crate::users::Users;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use types::intent::Limit;
use types::roll_up::{Mode, RollUp, RollUpRefusal, RolledUp, Sums, UsageLine};
use types::spending::{MS_AN_HOUR, Spending};
use types::{CREDIT_PER_TOKEN, ClusterVersion, Draw, LimitId, TenantName, UnixMs};

/// The replicated state.
#[derive(Debug, Clone)]
pub struct Ledger {
    head: Head,
    logs: Logs,
    stocks: Stocks,
    /// Tenants with usage. If a snapshot shares the rows of a tenant, they are copied before they change.
    tenants: BTreeMap<TenantName, Arc<Rows>>,
    rows: usize,
    rows_max: usize,
    series: Interner,
    users: Users,
    spent: SpentRows,
}

/// Everything that is not in the tables.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Head {
    /// The cluster version.
    pub version: ClusterVersion,
    /// The index of the last command that changed something.
    pub revision: u64,
    /// The ledger's clock, in hours since 1970, which decides what is old. It never goes back. For each day on the
    /// clocks of voters and edges it advances by two days at most, so that a clock which is years ahead cannot make the
    /// ledger delete its content.
    pub now: u32,
    /// The newest hour with usage.
    pub newest: u32,
    /// The last day, since 1970, on which the clock of the leader and the reported usage agreed.
    pub agreed: u32,
    pub detail: Detail,
    /// The next tenant whose rows must be summed up, while that is going on.
    pub folding: Option<TenantName>,
    pub spent_until: SpentUntil,
}

impl Head {
    /// For how many days, including today, usage is known by hour, by day and by month.
    pub fn days_kept(&self) -> [(&'static str, u32); 3] {
        let Detail { hourly_from, daily_from, kept_from } = self.detail;
        let since = |day| (self.now / HOURS_A_DAY + 1).saturating_sub(day);
        [("hour", since(hourly_from)), ("day", since(daily_from.max(kept_from))), ("month", since(kept_from))]
    }
}

/// The interned series are only a cache, so they are not compared.
impl PartialEq for Ledger {
    fn eq(&self, other: &Self) -> bool {
        self.head == other.head
            && self.rows == other.rows
            && self.logs == other.logs
            && self.stocks == other.stocks
            && self.tenants == other.tenants
            && self.users == other.users
            && self.spent == other.spent
    }
}

impl Eq for Ledger {}

impl Default for Ledger {
    fn default() -> Self {
        Self::bounded(ROWS_MAX)
    }
}

impl Ledger {
    /// An empty ledger with room for `rows_max` rows, which must be the same on every voter.
    pub fn bounded(rows_max: usize) -> Self {
        Self {
            head: Head::default(),
            logs: Logs::default(),
            stocks: Stocks::default(),
            tenants: BTreeMap::new(),
            rows: 0,
            rows_max,
            series: Interner::default(),
            users: Users::default(),
            spent: SpentRows::default(),
        }
    }

    /// Applies the command at `index` of the log. The same commands in the same order give the same ledger on every
    /// voter.
    pub fn apply(&mut self, index: u64, stamped: &Stamped) -> (Reply, Changes) {
        let mut changes = Changes::default();
        let reply = match &stamped.command {
            Command::RollUp(roll_up) => {
                let rolled_up = self.roll_up(hour_of(stamped.at), roll_up, &mut changes);
                Reply::RolledUp(rolled_up.unwrap_or_else(|reply| reply))
            }
            Command::Erase { tenant } => Reply::Erased { rows: self.erase(tenant, &mut changes) },
            Command::Draw(draws) => Reply::Drawn { amounts: self.draw(draws, &mut changes) },
            Command::Spend(spending) => {
                Reply::Spent { is_counted: self.spend(stamped.at, spending, &mut changes) }
            }
            Command::RaiseVersion(to) => {
                self.head.version = self.head.version.max(*to);
                Reply::VersionRaised
            }
        };
        if changes != Changes::default() {
            self.head.revision = index;
        }
        (reply, changes)
    }

    fn roll_up(&mut self, stamp: u32, roll_up: &RollUp, changes: &mut Changes) -> Result<RolledUp, RolledUp> {
        well_formed(roll_up).map_err(RolledUp::Refused)?;
        let is_known = self.logs.is_next(roll_up)?;
        let head = self.clock(stamp, roll_up);
        let now = head.now;
        self.timely(stamp, now, is_known, roll_up).map_err(RolledUp::Refused)?;
        let is_new_day = now / HOURS_A_DAY > self.head.now / HOURS_A_DAY;
        self.head = head;
        changes.put.extend(roll_up.lines.iter().map(|line| self.add(line)));
        // Voters of earlier releases do not read the users of lines.
        if self.head.version >= ClusterVersion::COUNTS_USERS {
            self.users.forget_old(now, changes);
            changes.put.extend(roll_up.lines.iter().filter_map(|line| self.users.count(line, now)));
        }
        let RollUp { log, edge, last, .. } = roll_up;
        let log = Log { id: *log, edge: edge.clone(), last: *last, hour: now };
        self.logs.remember(log.clone());
        changes.put.push(Record::Log(log));
        if is_new_day {
            changes.deleted_logs = self.logs.forget_idle(now);
        }
        changes.deleted_stocks = self.stocks.forget_over(now / HOURS_A_DAY, STOCKS_FORGOTTEN_MAX);
        self.fold(changes);
        Ok(RolledUp::Applied { last: *last })
    }

    /// The clocks after this roll-up.
    fn clock(&self, stamp: u32, roll_up: &RollUp) -> Head {
        let Head { now, newest, agreed, .. } = self.head;
        let newest = roll_up.lines.iter().map(|line| line.hour).max().unwrap_or(0).max(newest);
        let hour = stamp.min(newest.saturating_add(HOURS_A_DAY));
        let most = if now == 0 {
            // An empty ledger has nothing to compare the clock with.
            hour
        } else if hour / HOURS_A_DAY == agreed {
            (now - now % HOURS_A_DAY).saturating_add(HOURS_A_DAY - 1)
        } else {
            now.saturating_add(LEAP_HOURS_MAX)
        };
        Head { now: now.max(hour.min(most)), newest, agreed: hour / HOURS_A_DAY, ..self.head.clone() }
    }

    fn timely(&self, stamp: u32, now: u32, is_known: bool, roll_up: &RollUp) -> Result<(), RollUpRefusal> {
        let newest = stamp.max(self.head.now).saturating_add(AHEAD_HOURS_MAX);
        let kept = (now / HOURS_A_DAY).saturating_sub(KEPT_DAYS).saturating_mul(HOURS_A_DAY);
        let oldest = if is_known {
            kept
        } else {
            // This log may have been forgotten after it was counted. Everything in it would then be older than this.
            kept.max(now.saturating_add(1).saturating_sub(REMEMBERED_HOURS - AHEAD_HOURS_MAX))
        };
        for line in &roll_up.lines {
            if line.hour > newest {
                return Err(RollUpRefusal::Ahead { newest });
            }
            if line.hour < oldest {
                return Err(RollUpRefusal::TooOld { oldest });
            }
        }
        Ok(())
    }

    fn add(&mut self, line: &UsageLine) -> Record {
        let (place, mut series, mut sums) = (
            self.head.detail.row_for(line.hour),
            Series { user: None, ..Series::from_line(line) },
            line.sums,
        );
        if self.head.version < ClusterVersion::COUNTS_MODES {
            // Voters of earlier releases do not read these fields.
            (series.mode, sums.saved_tokens) = (Mode::default(), 0);
        }
        let has = |rows: &Arc<Rows>| rows.has(place.0, place.1, &series);
        let has_room = self.rows < self.rows_max || self.tenants.get(&line.tenant).is_some_and(has);
        let ((grain, at), series) = if has_room {
            (place, series)
        } else {
            // The total of a tenant for a month is always kept, even if that takes one row more.
            (Detail::month_of(line.hour), Series::unknown())
        };
        let id = RowId { tenant: line.tenant.clone(), grain, at, of: self.series.get(series) };
        let sums = self.add_row(&id, &sums);
        Record::Row(id, sums)
    }

    fn add_row(&mut self, id: &RowId, sums: &Sums) -> Sums {
        let rows = Arc::make_mut(self.tenants.entry(id.tenant.clone()).or_default());
        let (sums, is_new) = rows.add(id.grain, id.at, &id.of, sums);
        self.rows += usize::from(is_new);
        sums
    }

    /// Sums up old rows, and more of them if the ledger is nearly full. A large ledger does this over many commands,
    /// tenant by tenant, because every command has to wait for the one before it.
    fn fold(&mut self, changes: &mut Changes) {
        self.series.forget_some();
        let mut left = WORK_MAX;
        while left > 0 {
            let Some(from) = self.head.folding.take().or_else(|| self.reduce_detail()) else { return };
            self.fold_from(from, &mut left, changes);
        }
    }

    /// Reduces the detail by one step if necessary, and returns the first tenant whose rows must be summed up.
    fn reduce_detail(&mut self) -> Option<TenantName> {
        let today = self.head.now / HOURS_A_DAY;
        let is_full = self.rows >= self.rows_max - self.rows_max / SPARE_PART;
        let aged = self.head.detail.aged(today);
        let next = if is_full { aged.reduced(today) } else { aged };
        let is_news = std::mem::replace(&mut self.head.detail, next) != next;
        self.tenants.keys().next().filter(|_| is_news).cloned()
    }

    fn fold_from(&mut self, from: TenantName, left: &mut usize, changes: &mut Changes) {
        let (detail, mut empty) = (self.head.detail, Vec::new());
        let Changes { put, deleted_rows, .. } = changes;
        for (tenant, rows) in self.tenants.range_mut(from..) {
            *left = left.saturating_sub(1);
            if rows.has_older(&detail) {
                let rows = Arc::make_mut(rows);
                let id = |grain, at, of| RowId { tenant: tenant.clone(), grain, at, of };
                self.rows -= rows.len();
                let folded = rows.fold(
                    &detail,
                    left.div_ceil(ROW_WORK),
                    |grain, at, of| deleted_rows.push(id(grain, at, of)),
                    |grain, at, of, sums| put.push(Record::Row(id(grain, at, of), sums)),
                );
                self.rows += rows.len();
                *left = left.saturating_sub(folded * ROW_WORK);
                if rows.is_empty() {
                    empty.push(tenant.clone());
                }
            }
            if *left == 0 {
                // This tenant may have more rows to sum up.
                self.head.folding = Some(tenant.clone());
                break;
            }
        }
        for tenant in empty {
            self.tenants.remove(&tenant);
        }
    }

    fn spend(&mut self, stamp: UnixMs, spending: &Spending, changes: &mut Changes) -> bool {
        let is_next = spending.from >= self.head.spent_until.seen_at(stamp).at;
        if is_next {
            self.head.spent_until =
                SpentUntil { at: spending.until, is_spending: !spending.lines.is_empty() };
            self.spent.count(spending, self.head.detail.kept_from, changes);
        }
        is_next
    }

    pub fn spent(&self) -> &SpentRows {
        &self.spent
    }

    fn draw(&mut self, draws: &[Draw], changes: &mut Changes) -> Vec<u64> {
        let Self { stocks, tenants, .. } = self;
        let mut draw = |draw: &Draw| {
            let drawn = stocks.draw(draw, || used(tenants, draw));
            let record = |drawn| Record::Stock((draw.limit.clone(), draw.window), drawn);
            changes.put.extend(drawn.changed.map(record));
            changes.deleted_stocks.extend(drawn.gone);
            drawn.amount
        };
        let amounts = draws.iter().map(&mut draw).collect();
        // A stock that was deleted to make room may have been drawn from again.
        changes.deleted_stocks.retain(|id| self.stocks.drawn(id).is_none());
        amounts
    }

    /// What was drawn from some stocks: the first ones, or those that follow `after`.
    pub fn drawn(&self, after: Option<&StockId>, count: usize) -> Vec<(StockId, u64)> {
        match after {
            Some(after) => self.stocks.after(after).take(count).collect(),
            None => self.stocks.iter().take(count).collect(),
        }
    }

    /// What a draw would find to be drawn already.
    pub fn drawn_before(&self, draw: &Draw) -> u64 {
        self.stocks.drawn(&(draw.limit.clone(), draw.window)).unwrap_or_else(|| used(&self.tenants, draw))
    }

    /// The reported usage of a stock before this hour.
    pub fn used_before(&self, draw: &Draw, hour: u32) -> u64 {
        let later = Draw { since_hour: hour.max(draw.since_hour), ..draw.clone() };
        used(&self.tenants, draw).saturating_sub(used(&self.tenants, &later))
    }

    /// What reported usage leaves of a stock whose limit was lowered below what had been drawn.
    pub fn unused_if_overdrawn(&self, draw: &Draw) -> Option<u64> {
        let drawn = self.stocks.drawn(&(draw.limit.clone(), draw.window))?;
        (drawn > draw.most).then(|| draw.most.saturating_sub(used(&self.tenants, draw)))
    }

    fn erase(&mut self, tenant: &TenantName, changes: &mut Changes) -> u64 {
        if let rows @ 1.. = self.spent.erase(tenant, changes) {
            return rows;
        }
        // Users first, so that they never have more usage than their tenant.
        changes.deleted_rows = self.users.erase(tenant, ERASED_MAX);
        if !changes.deleted_rows.is_empty() {
            return changes.deleted_rows.len() as u64;
        }
        // What was drawn from the tenant's limits stays until their day or month is over, because it is spent.
        let Some(rows) = self.tenants.get_mut(tenant) else { return 0 };
        let gone = Arc::make_mut(rows).remove(ERASED_MAX);
        if rows.is_empty() {
            self.tenants.remove(tenant);
        }
        self.rows -= gone.len();
        let id = |(grain, at, of)| RowId { tenant: tenant.clone(), grain, at, of };
        changes.deleted_rows = gone.into_iter().map(id).collect();
        changes.deleted_rows.len() as u64
    }

    /// A ledger with this head and empty tables.
    pub fn restore(head: Head) -> Self {
        Self { head, ..Self::default() }
    }

    /// Adds one record while the ledger is restored.
    pub fn restore_record(&mut self, record: Record) {
        match record {
            Record::Log(log) => self.logs.remember(log),
            Record::Stock(id, drawn) => self.stocks.take(id, drawn),
            Record::Spent(line) => drop(self.spent.add(*line)),
            Record::Row(id, sums) if id.of.user.is_some() => {
                self.users.add_row(&id, &sums);
            }
            Record::Row(id, sums) => {
                let of = self.series.get(Series::clone(&id.of));
                self.add_row(&RowId { of, ..id }, &sums);
            }
        }
    }

    /// All records as they are now. They are made while the iterator advances.
    pub fn records(&self) -> impl Iterator<Item = Record> + Send + use<> {
        let logs: Vec<Log> = self.logs.iter().cloned().collect();
        let rows = self.snapshot(None).into_rows().map(|(id, sums)| Record::Row(id, sums));
        let stocks: Vec<_> = self.stocks.iter().collect();
        let stocks = stocks.into_iter().map(|(id, drawn)| Record::Stock(id, drawn));
        let spent = self.spent.lines(0..u32::MAX).map(|line| Record::Spent(Box::new(line)));
        logs.into_iter().map(Record::Log).chain(stocks).chain(spent).chain(rows)
    }

    /// The usage of one tenant or of all, as it is now. Queries on it do not block the ledger.
    pub fn snapshot(&self, tenant: Option<&TenantName>) -> Snapshot {
        let tenants = match tenant {
            Some(tenant) => self.tenants.get_key_value(tenant).into_iter().map(share).collect(),
            None => self.tenants.iter().map(share).collect(),
        };
        Snapshot {
            revision: self.head.revision,
            detail: self.head.detail,
            tenants,
            users: self.users.share(tenant),
            spent: self.spent.clone(),
        }
    }

    /// The usage of the first tenant, or of the one after this. Queries on it do not block the ledger.
    pub fn next_tenant(&self, after: Option<&TenantName>) -> Option<(TenantName, Arc<Rows>)> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.tenants.range::<TenantName, _>((start, Bound::Unbounded)).next().map(share)
    }

    pub fn head(&self) -> Head {
        self.head.clone()
    }

    /// The number of rows, including those of users.
    pub fn rows(&self) -> usize {
        self.rows + self.users.rows()
    }

    pub fn logs(&self) -> &Logs {
        &self.logs
    }
}

fn share((tenant, rows): (&TenantName, &Arc<Rows>)) -> (TenantName, Arc<Rows>) {
    (tenant.clone(), rows.clone())
}

/// What edges have reported as used from a stock, in the unit of its credit.
fn used(tenants: &BTreeMap<TenantName, Arc<Rows>>, draw: &Draw) -> u64 {
    let Draw { limit: LimitId { tenant, subject, limit }, since_hour, .. } = draw;
    if *since_hour == 0 {
        // Commands of an earlier release leave this out, and it counted usage only from the first draw.
        return 0;
    }
    let sums = tenants.get(tenant).map_or_else(Sums::default, |rows| rows.sums(subject, *since_hour));
    match limit {
        Limit::BudgetPerMonth => sums.cost_nanos,
        _ => sums.tokens().saturating_mul(CREDIT_PER_TOKEN),
    }
}

fn well_formed(roll_up: &RollUp) -> Result<(), RollUpRefusal> {
    let RollUp { first, last, lines, .. } = roll_up;
    let malformed = |text: &str| Err(RollUpRefusal::Malformed(text.to_owned()));
    if *first == 0 || last < first || *last == u64::MAX {
        return malformed("first and last are not a range of records, which are numbered from 1");
    }
    if lines.len() > LINES_MAX {
        return Err(RollUpRefusal::TooManyLines { most: LINES_MAX as u64 });
    }
    if lines.iter().any(|line| line.sums.largest() > SUM_MAX) {
        return malformed("a sum is too large");
    }
    Ok(())
}

fn hour_of(at: UnixMs) -> u32 {
    u32::try_from(at.0 / MS_AN_HOUR).unwrap_or(u32::MAX)
}

/// Allows for wrong clocks and time zones.
const AHEAD_HOURS_MAX: u32 = 24;
/// Per day. This is enough to catch up after a cluster was off, and limits the damage of a wrong clock.
const LEAP_HOURS_MAX: u32 = 48;
/// One message of a few hundred kilobytes. An edge with more lines sends several.
pub const LINES_MAX: usize = 1_000;
/// Each takes 72 bytes, plus its series: about half a gigabyte in total.
pub const ROWS_MAX: usize = 4_000_000;
/// An eighth of the rows stays free, so that new usage never waits until old rows are summed up.
const SPARE_PART: usize = 8;
/// The work that one command may do to free rows: look at this many tenants, or sum up a tenth as many rows. That takes
/// a few milliseconds, and frees rows twice as fast as a command can add them.
const WORK_MAX: usize = 20_000;
const ROW_WORK: usize = 10;
/// This takes a tenth of a second, during which no usage is counted.
const ERASED_MAX: usize = 10_000;
/// At midnight, a million stocks may expire at once.
const STOCKS_FORGOTTEN_MAX: usize = 1_000;
/// Far above the usage of an edge in an hour, and low enough that sums cannot overflow.
const SUM_MAX: u64 = 1 << 53;
