//! What models cost their operator, beside what tenants pay for them.

mod join;

use super::{as_fields, from_list, period, spreadsheet};
use crate::cluster::Cluster;
use crate::error::Result;
use crate::moment::{self, HOURS_A_DAY, Hour};
use crate::resources::all;
use join::{Share, Total};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::Range;
use types::intent::{Kind, Version};
use types::roll_up::Dimension;
use types::usage::Question;
use types::{ModelName, Money, RegionName, TenantName};

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct CostQuery {
    /// Only this tenant's share.
    pub tenant: Option<TenantName>,
    /// Only this model, with its adapters.
    pub model: Option<ModelName>,
    /// Only this region.
    pub region: Option<RegionName>,
    /// First day (UTC), such as `2026-11-20`; the start of the month by default.
    pub from: Option<Hour>,
    /// The day (UTC) that is no longer included; the end of the month by default.
    pub to: Option<Hour>,
    /// What to group and sort the rows by, separated by commas: model, region, kind, tenant, day.
    #[serde(deserialize_with = "from_list")]
    #[schemars(with = "Option<String>")]
    pub by: Vec<CostDimension>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum CostDimension {
    Model,
    Region,
    Kind,
    Tenant,
    Day,
}

types::text_enum! { CostDimension {
    Model: "model",
    Region: "region",
    Kind: "kind",
    Tenant: "tenant",
    Day: "day",
} or BadCostDimension }

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("costs can be grouped by model, region, kind, tenant and day")]
pub struct BadCostDimension;

#[derive(Debug, Clone, PartialEq, Serialize, JsonSchema)]
pub struct CostReport {
    #[serde(flatten)]
    pub totals: Costs,
    /// First day (UTC).
    pub from: String,
    /// The day that is no longer included.
    pub to: String,
    /// One row per group.
    pub by: Vec<CostRow>,
    /// What is unknown and why, as sentences.
    pub notes: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Serialize, JsonSchema)]
pub struct CostRow {
    /// One field for each dimension of the query. The tenant is `-` for what was spent on a day without requests.
    #[serde(flatten, serialize_with = "as_fields")]
    #[schemars(with = "BTreeMap<String, String>")]
    pub group: Vec<(CostDimension, String)>,
    #[serde(flatten)]
    pub costs: Costs,
}

/// Null means unknown.
#[derive(Debug, Clone, PartialEq, Serialize, JsonSchema)]
pub struct Costs {
    /// Prompt and output tokens.
    pub tokens: u64,
    pub replica_hours: f64,
    /// The slots that had requests, and what providers charge. Like the other parts, null if nothing has a price.
    pub serving: Option<Money>,
    pub idle: Option<Money>,
    /// Idle replicas that are kept for the loss of a region.
    pub headroom: Option<Money>,
    pub starting: Option<Money>,
    /// Replicas of which no report says what they did.
    pub unreported: Option<Money>,
    /// The sum of those parts. Null if anything lacks a price.
    pub spent: Option<Money>,
    pub spent_per_million_tokens: Option<Money>,
    /// What tenants pay. Null if a request had no price.
    pub revenue: Option<Money>,
    /// Revenue less what was spent, as a decimal with its sign.
    pub margin: Option<String>,
    /// The energy of GPUs. Null unless they have reported it for 95 % of the time.
    pub joules: Option<u64>,
}

pub async fn report(cluster: &Cluster, query: &CostQuery) -> Result<CostReport> {
    let hours = period(query.from, query.to, Hour::now())?;
    let days = hours.start / HOURS_A_DAY..hours.end.div_ceil(HOURS_A_DAY);
    let needs_tenants = query.tenant.is_some() || query.by.contains(&CostDimension::Tenant);
    let by = [Dimension::Day, Dimension::Model, Dimension::Version, Dimension::Region];
    let question = Question {
        hours: days.start * HOURS_A_DAY..days.end.saturating_mul(HOURS_A_DAY),
        by: by.into_iter().chain(needs_tenants.then_some(Dimension::Tenant)).collect(),
        ..Question::default()
    };
    let mut usage = cluster.operator().usage(&question).await?;
    let by_day_from = (usage.daily_from / HOURS_A_DAY).max(days.start);
    let lines = cluster.operator().spending(by_day_from..days.end).await?;
    let known = cluster.read(&[Kind::Version]).await?;
    let bases = BTreeMap::from_iter(
        all::<Version>(&known).filter_map(|(it, _)| Some((it.version, &it.adapter.as_ref()?.base))),
    );
    usage.groups.retain(|(group, _)| group.day >= Some(by_day_from));
    for (group, _) in &mut usage.groups {
        group.model =
            group.version.and_then(|version| bases.get(&version).copied().cloned()).or(group.model.take());
    }
    let mut report = query.report(&join::shares(&lines, &usage.groups), by_day_from..days.end);
    if by_day_from > days.start {
        report.notes.push(format!("usage before {} is kept only by month, and is left out", report.from));
    }
    Ok(report)
}

impl CostQuery {
    fn report(&self, shares: &[Share<'_>], days: Range<u32>) -> CostReport {
        let mut rows = BTreeMap::<Vec<_>, Total>::new();
        let mut totals = Total::default();
        for share in shares.iter().filter(|share| self.selects(share)) {
            totals.add(&share.total);
            rows.entry(self.by.iter().map(|by| (*by, share.value(*by))).collect())
                .or_default()
                .add(&share.total);
        }
        CostReport {
            totals: totals.costs(),
            from: moment::day(days.start),
            to: moment::day(days.end),
            by: rows.into_iter().map(|(group, total)| CostRow { group, costs: total.costs() }).collect(),
            notes: totals.notes(),
        }
    }

    fn selects(&self, share: &Share<'_>) -> bool {
        self.model.as_ref().is_none_or(|model| model == share.model)
            && self.region.as_ref().is_none_or(|region| region == share.region)
            && self.tenant.as_ref().is_none_or(|tenant| Some(tenant) == share.tenant)
    }
}

impl CostReport {
    /// One line for each row. What is unknown is an empty cell. `by` is that of the query.
    pub fn to_csv(&self, by: &[CostDimension]) -> String {
        let head = ["from", "to"].into_iter().chain(by.iter().map(|by| by.as_str())).chain(Costs::NAMES);
        let cells = |row: &CostRow| {
            let texts = [&self.from, &self.to].into_iter().chain(row.group.iter().map(|(_, value)| value));
            // A lone minus is no formula.
            let texts = texts
                .map(|text| if text == join::NOTHING { String::new() } else { spreadsheet::as_text(text) });
            texts.chain(row.costs.cells().map(Option::unwrap_or_default)).collect()
        };
        spreadsheet::write([head.map(str::to_owned).collect()].into_iter().chain(self.by.iter().map(cells)))
    }

    /// What to save it as.
    pub fn file_name(&self) -> String {
        format!("costs-{}-{}.csv", self.from, self.to)
    }
}

impl Costs {
    const NAMES: [&str; 12] = [
        "tokens",
        "replica_hours",
        "serving",
        "idle",
        "headroom",
        "starting",
        "unreported",
        "spent",
        "spent_per_million_tokens",
        "revenue",
        "margin",
        "joules",
    ];

    /// In the order of the fields.
    pub fn cells(&self) -> [Option<String>; 12] {
        let money = |amount: Option<Money>| amount.map(|it| it.to_string());
        [
            Some(self.tokens.to_string()),
            Some(self.replica_hours.to_string()),
            money(self.serving),
            money(self.idle),
            money(self.headroom),
            money(self.starting),
            money(self.unreported),
            money(self.spent),
            money(self.spent_per_million_tokens),
            money(self.revenue),
            self.margin.clone(),
            self.joules.map(|joules| joules.to_string()),
        ]
    }
}
