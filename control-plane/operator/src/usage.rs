//! Usage and costs from the control plane's ledger.

pub mod costs;
mod spreadsheet;

use crate::cluster::{Cluster, call};
use crate::error::{Invalid, Result, Unknown};
use crate::moment::{self, HOURS_A_DAY, Hour};
use crate::resources::find;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::ops::Range;
use std::str::FromStr;
use types::intent::{Key, Kind, ResourceId, Version};
use types::roll_up::{Dimension, Sums, UNKNOWN};
use types::spending::ReservationRecord;
use types::usage::{Group, Question, Usage};
use types::{KeyId, ModelName, Money, RegionName, TenantName, UserId};

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Query {
    /// Only this tenant, which may be removed already.
    pub tenant: Option<TenantName>,
    /// Only this key.
    pub key: Option<KeyId>,
    /// Only this model.
    pub model: Option<ModelName>,
    /// Only this region.
    pub region: Option<RegionName>,
    /// Only this end user: the `user` of its requests, which needs `tenant`, or its hash from a report.
    pub user: Option<String>,
    /// First day or hour (UTC), such as `2026-11-20` or `2026-11-20T15`; the start of the month by default.
    pub from: Option<Hour>,
    /// The day or hour (UTC) that is no longer included; the end of the month by default.
    pub to: Option<Hour>,
    /// What to group and sort the rows by, separated by commas: tenant, key, model, version, region, day, hour, mode,
    /// user.
    #[serde(deserialize_with = "from_list")]
    #[schemars(with = "Option<String>")]
    pub by: Vec<Dimension>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Report {
    #[serde(flatten)]
    pub totals: Amounts,
    /// First hour (UTC), such as `2026-11-20T15`.
    pub from: String,
    /// The hour that is no longer included.
    pub to: String,
    /// Revision of the ledger.
    pub revision: u64,
    /// One row per group.
    pub by: Vec<Row>,
    /// For one tenant: how often its reservations were met, on the days that begin in the period.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reservations: Vec<ReservationRecord>,
    /// Why the report may differ from what the query expects, as sentences.
    #[serde(skip)]
    pub notes: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(rename = "UsageRow")]
pub struct Row {
    /// One field for each dimension of the query.
    #[serde(flatten, serialize_with = "as_fields")]
    #[schemars(with = "BTreeMap<String, String>")]
    pub group: Vec<(Dimension, String)>,
    /// If the rows are by version, and this one has a name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version_name: Option<String>,
    /// If the rows are by key, and this one has a name and is not revoked.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_name: Option<String>,
    #[serde(flatten)]
    pub amounts: Amounts,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Amounts {
    pub requests: u64,
    /// Includes the cached tokens.
    pub prompt_tokens: u64,
    /// Output tokens.
    pub completion_tokens: u64,
    /// Prompt tokens that were in a cache.
    pub cached_tokens: u64,
    /// At the prices that applied when the requests started.
    pub cost: Money,
    /// Requests for versions without a price, which cost nothing.
    pub unpriced_requests: u64,
    /// Tokens that the response cache has saved. They are in no other count.
    pub saved_tokens: u64,
}

pub async fn report(cluster: &Cluster, query: &Query) -> Result<Report> {
    let hours = period(query.from, query.to, Hour::now())?;
    query.check_users(&hours)?;
    let usage = cluster.operator().usage(&query.question(hours.clone())).await?;
    let mut report = query.report(&usage, hours);
    if query.by.contains(&Dimension::Version) {
        let known = cluster.read(&[Kind::Version]).await?;
        for row in &mut report.by {
            let version = row.value(Dimension::Version);
            let version = version.and_then(|version| find::<Version>(&known, &ResourceId::Version(version)));
            row.version_name = version.and_then(|version| version.name.as_ref()).map(ToString::to_string);
        }
    }
    add_key_names(cluster, &mut report.by).await?;
    let Some(tenant) = query.tenant.clone() else { return Ok(report) };
    let id = ResourceId::Tenant(tenant.clone());
    if cluster.read_ids(&[&id]).await?.is_empty() {
        // A removed tenant still has usage; a tenant without any was probably misspelled.
        if report.totals.requests == 0 {
            return Err(Unknown::Usage { tenant, from: report.from, to: report.to }.into());
        }
        report.notes.insert(0, format!("{id} was removed; this is its past usage"));
    }
    Ok(report)
}

async fn add_key_names(cluster: &Cluster, rows: &mut [Row]) -> Result<()> {
    let id = |row: &Row| row.value(Dimension::Key).map(ResourceId::Key);
    let ids = BTreeSet::from_iter(rows.iter().filter_map(id));
    let known = match ids.len() {
        0 => return Ok(()),
        1..=NAMED_MAX => cluster.read_ids(&Vec::from_iter(&ids)).await?,
        _ => cluster.read(&[Kind::Key]).await?,
    };
    for row in rows {
        row.key_name = id(row).and_then(|id| Some(find::<Key>(&known, &id)?.name.as_ref()?.to_string()));
    }
    Ok(())
}

/// All usage that the ledger has of a tenant.
pub async fn total(cluster: &Cluster, tenant: &TenantName) -> Result<Amounts> {
    Ok(call(cluster.operator().usage(&Question::everything_of(tenant))).await?.totals.into())
}

/// Removes a tenant's usage permanently, and returns the number of rows. `progress` gets that number after each part.
pub async fn erase(
    cluster: &Cluster,
    tenant: &TenantName,
    mut progress: impl FnMut(u64) + Send,
) -> Result<u64> {
    let mut rows = 0;
    while let more @ 1.. = call(cluster.operator().erase(tenant)).await? {
        rows += more;
        progress(rows);
    }
    Ok(rows)
}

/// The hours of a query; the current month by default.
pub fn period(from: Option<Hour>, to: Option<Hour>, Hour(now): Hour) -> Result<Range<u32>> {
    // With only an end, the month that ends there.
    let within = to.map_or(now, |Hour(to)| now.min(to.saturating_sub(1)));
    let from = from.map_or(moment::month_of(within).start, |from| from.0);
    let to = to.map_or(moment::month_of(now.max(from)).end, |to| to.0);
    if from >= to {
        return Err(Invalid::EmptyPeriod { from: moment::hour(from), to: moment::hour(to) }.into());
    }
    Ok(from..to)
}

impl Query {
    /// The ledger filters by tenant, key and time. For other filters it groups the rows, and they are filtered here.
    fn question(&self, hours: Range<u32>) -> Question {
        let chosen = [
            self.key.map(|_| Dimension::Key),
            self.model.as_ref().map(|_| Dimension::Model),
            self.region.as_ref().map(|_| Dimension::Region),
            self.user.as_ref().map(|_| Dimension::User),
        ];
        let by = self.by.iter().copied().chain(chosen.into_iter().flatten()).collect();
        Question { tenant: self.tenant.clone(), key: self.key, hours, by }
    }

    /// The ledger knows the usage of a user only by month, key and model.
    fn check_users(&self, hours: &Range<u32>) -> Result<()> {
        let by = self.question(hours.clone()).by;
        if !by.contains(&Dimension::User) {
            return Ok(());
        }
        let is_known = |it: &&Dimension| {
            matches!(it, Dimension::Tenant | Dimension::Key | Dimension::Model | Dimension::User)
        };
        let begins_month = |hour: u32| moment::month_of(hour).start == hour;
        let why = if let Some(other) = by.iter().find(|it| !is_known(it)) {
            format!("usage by user is kept by tenant, key and model, but not by {other}")
        } else if !begins_month(hours.start) || !begins_month(hours.end) {
            "usage by user is kept by month; the period must begin and end on the first of a month".to_owned()
        } else if self.user.is_some() && self.user_id().is_none() {
            "the name of a user needs its tenant".to_owned()
        } else {
            return Ok(());
        };
        Err(Invalid::Request(why).into())
    }

    fn user_id(&self) -> Option<UserId> {
        let user = self.user.as_ref()?;
        user.parse().ok().or_else(|| Some(UserId::from_name(self.tenant.as_ref()?, user.as_bytes())))
    }

    fn is_selected(&self, group: &Group, user: Option<UserId>) -> bool {
        fn fits<T: PartialEq>(wanted: Option<&T>, found: Option<&T>) -> bool {
            wanted.is_none() || wanted == found
        }
        fits(self.key.as_ref(), group.key.as_ref())
            && fits(self.model.as_ref(), group.model.as_ref())
            && fits(self.region.as_ref(), group.region.as_ref())
            && fits(user.as_ref(), group.user.as_ref())
    }

    fn report(&self, usage: &Usage, hours: Range<u32>) -> Report {
        let (mut rows, mut totals) = (BTreeMap::<Vec<_>, Sums>::new(), Sums::default());
        let user = self.user_id();
        for (group, sums) in usage.groups.iter().filter(|(group, _)| self.is_selected(group, user)) {
            totals.add(sums);
            rows.entry(self.by.iter().map(|by| (*by, value(*by, group))).collect()).or_default().add(sums);
        }
        Report {
            totals: totals.into(),
            from: moment::hour(hours.start),
            to: moment::hour(hours.end),
            revision: usage.revision,
            by: rows
                .into_iter()
                .map(|(group, sums)| Row { version_name: None, key_name: None, group, amounts: sums.into() })
                .collect(),
            notes: notes(&hours, &self.by, usage),
            reservations: usage
                .reservations
                .iter()
                .filter(|it| self.model.as_ref().is_none_or(|model| *model == it.model))
                .cloned()
                .collect(),
        }
    }
}

impl Row {
    fn value<T: FromStr>(&self, dimension: Dimension) -> Option<T> {
        self.group.iter().find(|(by, _)| *by == dimension)?.1.parse().ok()
    }
}

impl From<Sums> for Amounts {
    fn from(sums: Sums) -> Self {
        Self {
            requests: sums.requests,
            prompt_tokens: sums.prompt_tokens,
            completion_tokens: sums.completion_tokens,
            cached_tokens: sums.cached_tokens,
            cost: Money(sums.cost_nanos),
            unpriced_requests: sums.unpriced_requests,
            saved_tokens: sums.saved_tokens,
        }
    }
}

fn value(by: Dimension, group: &Group) -> String {
    let value = match by {
        Dimension::Tenant => group.tenant.as_ref().map(ToString::to_string),
        Dimension::Key => group.key.as_ref().map(ToString::to_string),
        Dimension::Model => group.model.as_ref().map(ToString::to_string),
        Dimension::Version => group.version.as_ref().map(ToString::to_string),
        Dimension::Region => group.region.as_ref().map(ToString::to_string),
        Dimension::Mode => group.mode.as_ref().map(ToString::to_string),
        Dimension::User => Some(group.user.map_or_else(|| UNKNOWN.to_owned(), String::from)),
        Dimension::Day => group.day.map(moment::day),
        Dimension::Hour => group.hour.map(moment::hour),
    };
    value.unwrap_or_default()
}

fn from_list<'de, D: serde::Deserializer<'de>, T: FromStr<Err: Display>>(
    list: D,
) -> Result<Vec<T>, D::Error> {
    String::deserialize(list)?
        .split_terminator(',')
        .map(|word| word.parse().map_err(serde::de::Error::custom))
        .collect()
}

fn as_fields<S: serde::Serializer>(
    group: &[(impl Serialize, String)],
    serializer: S,
) -> Result<S::Ok, S::Error> {
    serializer.collect_map(group.iter().map(|(by, value)| (by, value)))
}

/// The ledger keeps old usage by day, older usage by month, and then deletes it.
fn notes(hours: &Range<u32>, by: &[Dimension], usage: &Usage) -> Vec<String> {
    let Usage { hourly_from, daily_from, kept_from, .. } = *usage;
    let cuts_a_day = |hour: u32| hour < hourly_from && !hour.is_multiple_of(HOURS_A_DAY);
    let needs_hours = cuts_a_day(hours.start) || cuts_a_day(hours.end) || by.contains(&Dimension::Hour);
    let notes = [
        (hourly_from, needs_hours, "kept by day and counted in the first hour of the day"),
        (kept_from, true, "no longer kept"),
        (daily_from, kept_from < daily_from, "kept by month and counted on the first day of the month"),
    ];
    let notes = notes.into_iter().filter(|(before, matters, _)| *matters && hours.start < *before);
    notes.map(|(before, _, how)| format!("usage before {} is {how}", moment::hour(before))).collect()
}

/// Voters read at most this many resources by name at once.
const NAMED_MAX: usize = 1_000;

#[cfg(test)]
mod tests {
    use super::*;

    fn hour(text: &str) -> u32 {
        moment::parse_hour(text).unwrap()
    }

    fn hours(from: Option<&str>, to: Option<&str>) -> String {
        let parse = |text| Hour(hour(text));
        let hours = period(from.map(parse), to.map(parse), parse("2026-11-21T09"));
        hours.map_or_else(|error| error.to_string(), |it| [it.start, it.end].map(moment::hour).join(" "))
    }

    fn usage() -> Usage {
        let group = |model: &str, region: &str, requests, cost_nanos| {
            let group = Group {
                model: Some(model.parse().unwrap()),
                region: Some(region.parse().unwrap()),
                ..Group::default()
            };
            let sums = Sums {
                requests,
                prompt_tokens: 100 * requests,
                cached_tokens: requests,
                completion_tokens: 7,
                cost_nanos,
                unpriced_requests: u64::from(cost_nanos == 0),
                saved_tokens: 0,
            };
            (group, sums)
        };
        Usage {
            revision: 42,
            groups: vec![
                group("small", "us-east", 3, 1_500_000_000),
                group("large", "eu-west", 10, 12_000_000),
                group("large", "us-east", 1, 0),
            ],
            ..Usage::default()
        }
    }

    #[test]
    fn the_default_is_the_current_month() {
        assert_eq!(hours(None, None), "2026-11-01T00 2026-12-01T00");
        assert_eq!(hours(None, Some("2026-11-01")), "2026-10-01T00 2026-11-01T00");
        assert_eq!(hours(Some("2026-09-05T07"), None), "2026-09-05T07 2026-12-01T00");
        assert_eq!(hours(Some("2027-01-05"), None), "2027-01-05T00 2027-02-01T00");
        assert_eq!(hours(None, Some("1970-01-02")), "1970-01-01T00 1970-01-02T00");
        assert!(hours(Some("2026-11-02"), Some("2026-11-02")).contains("must be before"));
    }

    #[test]
    fn filters_apply_to_rows_and_totals() {
        let query = Query { region: "us-east".parse().ok(), by: vec![Dimension::Model], ..Query::default() };
        let question = query.question(0..1);
        assert_eq!(question.by.iter().copied().collect::<Vec<_>>(), [Dimension::Model, Dimension::Region]);
        let json =
            serde_json::to_value(query.report(&usage(), hour("2026-11-01")..hour("2026-12-01"))).unwrap();
        assert_eq!(
            json,
            serde_json::json!({
                "requests": 4, "prompt_tokens": 400, "completion_tokens": 14, "cached_tokens": 4,
                "cost": "1.5", "unpriced_requests": 1, "saved_tokens": 0,
                "from": "2026-11-01T00", "to": "2026-12-01T00", "revision": 42,
                "by": [
                    {"model": "large", "requests": 1, "prompt_tokens": 100, "completion_tokens": 7,
                     "cached_tokens": 1, "cost": "0", "unpriced_requests": 1, "saved_tokens": 0},
                    {"model": "small", "requests": 3, "prompt_tokens": 300, "completion_tokens": 7,
                     "cached_tokens": 3, "cost": "1.5", "unpriced_requests": 0, "saved_tokens": 0},
                ],
            })
        );
    }

    #[test]
    fn a_note_says_which_days_have_no_hours() {
        let usage = Usage { hourly_from: hour("2026-11-01"), ..Usage::default() };
        let note =
            |from: &str, to: &str, by: &[Dimension]| !notes(&(hour(from)..hour(to)), by, &usage).is_empty();
        assert!(note("2026-10-01T05", "2026-11-02", &[]));
        assert!(note("2026-10-01", "2026-10-02T05", &[]));
        assert!(note("2026-10-01", "2026-10-02", &[Dimension::Hour]));
        assert!(!note("2026-10-01", "2026-11-02T05", &[Dimension::Day]));
        assert!(!note("2026-11-02T05", "2026-11-03", &[Dimension::Hour]));
    }
}
