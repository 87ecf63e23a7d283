//! Divides what was spent for a model in one region on one day among its tenants, and their tokens among its suppliers. Pure.

use super::{CostDimension, Costs};
use crate::moment;
use std::collections::BTreeMap;
use types::roll_up::Sums;
use types::spending::{MS_AN_HOUR, Spent, SpentLine, Supplier};
use types::usage::Group;
use types::{ModelName, Money, RegionName, TenantName};

/// What one tenant has had of one supplier.
pub(super) struct Share<'a> {
    day: u32,
    pub(super) model: &'a ModelName,
    pub(super) region: &'a RegionName,
    supplier: &'a Supplier,
    pub(super) tenant: Option<&'a TenantName>,
    pub(super) total: Total,
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Total {
    spent: Spent,
    tokens: f64,
    revenue_nanos: f64,
    unpriced_requests: f64,
    /// The tokens of added servers, and those of them that no provider has a price for.
    server_tokens: f64,
    unpriced_tokens: f64,
}

/// The lines and the usage of one day, model and region.
#[derive(Default)]
struct Place<'a> {
    lines: Vec<&'a SpentLine>,
    usage: Vec<(Option<&'a TenantName>, &'a Sums)>,
}

/// `usage` is at least by day, model and region.
pub(super) fn shares<'a>(lines: &'a [SpentLine], usage: &'a [(Group, Sums)]) -> Vec<Share<'a>> {
    let mut places = BTreeMap::<_, Place<'_>>::new();
    for line in lines {
        if let Some(region) = &line.account.region {
            places.entry((line.day, &line.account.model, region)).or_default().lines.push(line);
        }
    }
    for (group, sums) in usage.iter().filter(|(_, sums)| sums.tokens() > 0) {
        if let Group { day: Some(day), model: Some(model), region: Some(region), tenant, .. } = group {
            places.entry((*day, model, region)).or_default().usage.push((tenant.as_ref(), sums));
        }
    }
    let mut shares = Vec::new();
    for ((day, model, region), place) in places {
        let divided = place.divide().into_iter();
        shares.extend(divided.map(|(supplier, tenant, total)| Share {
            day,
            model,
            region,
            supplier,
            tenant,
            total,
        }));
    }
    shares
}

impl<'a> Place<'a> {
    fn divide(&self) -> Vec<(&'a Supplier, Option<&'a TenantName>, Total)> {
        let mut shares = Vec::new();
        let (shared, reserved): (Vec<&SpentLine>, Vec<_>) =
            self.lines.iter().partition(|it| it.account.tenant.is_none());
        let alone = |line: &'a SpentLine| {
            (
                &line.account.supplier,
                line.account.tenant.as_ref(),
                Total { spent: line.spent, ..Total::default() },
            )
        };
        shares.extend(reserved.into_iter().map(alone));
        if self.usage.is_empty() {
            shares.extend(shared.into_iter().filter(|it| it.spent.total().ms > 0).map(alone));
            return shares;
        }
        let mut suppliers = Vec::from_iter(shared.iter().map(|it| (&it.account.supplier, it.spent)));
        if suppliers.is_empty() {
            suppliers.push((&UNKNOWN_SUPPLIER, Spent::default()));
        }
        // Older edges count no requests.
        let has_requests = suppliers.iter().any(|(_, spent)| spent.millirequests > 0);
        let work =
            |spent: &Spent| if has_requests { spent.millirequests } else { spent.total().ms.max(1) } as f64;
        let all_work: f64 = suppliers.iter().map(|(_, spent)| work(spent)).sum();
        let all_weight: f64 = self.usage.iter().map(|(_, sums)| weight(sums)).sum();
        for (supplier, spent) in suppliers {
            for (tenant, sums) in &self.usage {
                let own = spent.times(weight(sums) / all_weight);
                shares.push((supplier, *tenant, Total::new(supplier, own, sums, work(&spent) / all_work)));
            }
        }
        shares
    }
}

/// The work of some tokens, by the ratios that are usual in price lists.
fn weight(sums: &Sums) -> f64 {
    let uncached = sums.prompt_tokens.saturating_sub(sums.cached_tokens);
    sums.completion_tokens as f64 + uncached as f64 / 4.0 + sums.cached_tokens as f64 / 40.0
}

impl Share<'_> {
    pub(super) fn value(&self, by: CostDimension) -> String {
        match (by, self.supplier) {
            (CostDimension::Model, _) => self.model.to_string(),
            (CostDimension::Region, _) => self.region.to_string(),
            (CostDimension::Tenant, _) => self.tenant.map_or(NOTHING, TenantName::as_str).to_owned(),
            (CostDimension::Day, _) => moment::day(self.day),
            (CostDimension::Kind, Supplier::Replicas(Some(hardware))) => hardware.to_string(),
            (CostDimension::Kind, Supplier::Replicas(None)) => "(replicas)".to_owned(),
            (CostDimension::Kind, Supplier::Servers(Some(_))) => "(provider)".to_owned(),
            (CostDimension::Kind, Supplier::Servers(None)) => "(servers)".to_owned(),
        }
    }
}

impl Total {
    /// The supplier has served `part` of this usage.
    fn new(supplier: &Supplier, spent: Spent, sums: &Sums, part: f64) -> Self {
        let mut total = Self {
            spent,
            tokens: sums.tokens() as f64 * part,
            revenue_nanos: sums.cost_nanos as f64 * part,
            unpriced_requests: sums.unpriced_requests as f64 * part,
            ..Self::default()
        };
        if let Supplier::Servers(price) = supplier {
            total.server_tokens = total.tokens;
            match price
                .map(|price| price.cost(sums.prompt_tokens, sums.cached_tokens, sums.completion_tokens))
            {
                Some(Money(nanos)) => total.spent.serving.nanos = (nanos as f64 * part).round() as u64,
                None => total.unpriced_tokens = total.tokens,
            }
        }
        total
    }

    pub(super) fn add(&mut self, other: &Self) {
        self.spent.add(other.spent);
        self.tokens += other.tokens;
        self.revenue_nanos += other.revenue_nanos;
        self.unpriced_requests += other.unpriced_requests;
        self.server_tokens += other.server_tokens;
        self.unpriced_tokens += other.unpriced_tokens;
    }

    pub(super) fn costs(&self) -> Costs {
        let all = self.spent.total();
        let is_priced = self.spent.unpriced_ms == 0 && self.unpriced_tokens == 0.0;
        let [serving, idle, headroom, starting, unreported] =
            self.spent.parts().map(|part| (is_priced || all.nanos > 0).then_some(Money(part.nanos)));
        let spent = is_priced.then_some(Money(all.nanos));
        let revenue = (self.unpriced_requests == 0.0).then(|| Money(self.revenue_nanos.round() as u64));
        let margin = |(revenue, spent): (Money, Money)| {
            format!("{}{}", if revenue < spent { "-" } else { "" }, Money(revenue.0.abs_diff(spent.0)))
        };
        let metered = 1.0 - self.spent.unmetered_ms as f64 / all.ms.max(1) as f64;
        let has_joules = all.ms > 0 && metered >= METERED_MIN && self.server_tokens == 0.0;
        Costs {
            tokens: self.tokens.round() as u64,
            replica_hours: (all.ms as f64 / MS_AN_HOUR as f64 * 1e6).round() / 1e6,
            serving,
            idle,
            headroom,
            starting,
            unreported,
            spent,
            spent_per_million_tokens: spent
                .filter(|_| self.tokens >= 1.0)
                .map(|it| Money((it.0 as f64 * 1e6 / self.tokens).round() as u64)),
            revenue,
            margin: revenue.zip(spent).map(margin),
            joules: has_joules.then(|| (self.spent.millijoules as f64 / 1e3 / metered).round() as u64),
        }
    }

    pub(super) fn notes(&self) -> Vec<String> {
        let hours = self.spent.unpriced_ms as f64 / MS_AN_HOUR as f64;
        let notes = [
            (
                hours,
                format!(
                    "{hours:.2} hours of replicas had no price; set one with `rhumb deployment set MODEL --price AMOUNT`"
                ),
            ),
            (
                self.unpriced_tokens,
                format!(
                    "{:.0} tokens came from servers without a price; set that of a provider with `rhumb model set MODEL --provider-price …`",
                    self.unpriced_tokens
                ),
            ),
            (
                self.unpriced_requests,
                format!(
                    "{:.0} requests had no price; set one with `rhumb model price MODEL --input … --output …`",
                    self.unpriced_requests
                ),
            ),
        ];
        notes.into_iter().filter(|(amount, _)| *amount > 0.0).map(|(_, note)| note).collect()
    }
}

/// Stands for the tenant of what nobody has used.
pub(super) const NOTHING: &str = "-";
static UNKNOWN_SUPPLIER: Supplier = Supplier::Servers(None);
/// A replica reports no power in the seconds before it has its GPUs. That time counts like the rest.
const METERED_MIN: f64 = 0.95;

#[cfg(test)]
mod tests {
    use super::super::{CostQuery, CostReport};
    use super::*;
    use types::spending::{Account, Part};
    use types::{PerMillion, Price};

    fn line(supplier: Supplier, tenant: Option<&str>, spent: Spent) -> SpentLine {
        let (model, region) = ("m".parse().unwrap(), Some("us".parse().unwrap()));
        SpentLine {
            day: 1,
            account: Account { model, region, supplier, tenant: tenant.map(|it| it.parse().unwrap()) },
            spent,
        }
    }

    fn hours(hours: u64, price: u64) -> Part {
        Part { ms: hours * MS_AN_HOUR, nanos: hours * price * Money::UNIT.0 }
    }

    /// `a` has had three million output tokens, and `b` four million in prompts. Each has paid 10.
    fn report(lines: &[SpentLine], by: CostDimension) -> CostReport {
        let used = |tenant: &str, prompt_tokens, completion_tokens| {
            let (tenant, model, region) = (tenant.parse().ok(), "m".parse().ok(), "us".parse().ok());
            let sums =
                Sums { prompt_tokens, completion_tokens, cost_nanos: 10 * Money::UNIT.0, ..Sums::default() };
            (Group { day: Some(1), tenant, model, region, ..Group::default() }, sums)
        };
        let usage = [used("a", 0, 3_000_000), used("b", 4_000_000, 0)];
        CostQuery { by: vec![by], ..CostQuery::default() }.report(&shares(lines, &usage), 1..3)
    }

    fn column(report: &CostReport, name: &str) -> Vec<String> {
        let at = Costs::NAMES.iter().position(|it| *it == name).unwrap();
        let cell = |costs: &Costs| costs.cells()[at].clone().unwrap_or("?".to_owned());
        report.by.iter().map(|row| format!("{} {}", row.group[0].1, cell(&row.costs))).collect()
    }

    #[test]
    fn tenants_share_by_their_work_and_pay_for_their_own_idle_reservation() {
        let shared = Spent { serving: hours(2, 2), idle: hours(2, 2), millirequests: 1, ..Spent::default() };
        let lines = [
            line(Supplier::Replicas(None), None, shared),
            line(Supplier::Replicas(None), Some("b"), Spent { idle: hours(5, 2), ..Spent::default() }),
            SpentLine { day: 2, ..line(Supplier::Replicas(None), None, shared) },
        ];
        let report = report(&lines, CostDimension::Tenant);
        assert_eq!(column(&report, "spent"), ["- 8", "a 6", "b 12"]);
        assert_eq!(column(&report, "margin"), ["- -8", "a 4", "b -2"]);
        assert_eq!(column(&report, "spent_per_million_tokens"), ["- ?", "a 2", "b 3"]);
        assert_eq!(report.totals.spent, Some(Money(26 * Money::UNIT.0)));
    }

    #[test]
    fn a_price_that_changes_applies_to_the_work_of_its_time() {
        let provider = |nanos, millirequests| {
            let price = Price { output: PerMillion::from_nanos(nanos), ..Price::default() };
            line(Supplier::Servers(Some(price)), None, Spent { millirequests, ..Spent::default() })
        };
        let report = report(&[provider(1_000, 2_000), provider(4_000, 1_000)], CostDimension::Kind);
        assert_eq!(column(&report, "spent"), ["(provider) 6"]);
    }

    #[test]
    fn what_has_no_price_or_no_power_is_unknown_and_not_zero() {
        let spot = Supplier::Replicas(Some("spot".parse().unwrap()));
        let unpriced =
            Spent { idle: hours(1, 0), unpriced_ms: MS_AN_HOUR, millijoules: 7_000, ..Spent::default() };
        let unmetered = Spent { idle: hours(1, 3), unmetered_ms: MS_AN_HOUR, ..Spent::default() };
        let mixed = report(
            &[line(spot, None, unpriced), line(Supplier::Replicas(None), None, unmetered)],
            CostDimension::Kind,
        );
        assert_eq!(column(&mixed, "idle"), ["(replicas) 3", "spot ?"]);
        assert_eq!(column(&mixed, "joules"), ["(replicas) ?", "spot 7"]);
        assert_eq!((mixed.totals.spent, mixed.totals.margin, mixed.notes.len()), (None, None, 1));
        assert_eq!(column(&report(&[], CostDimension::Kind), "spent"), ["(servers) ?"]);
    }
}
