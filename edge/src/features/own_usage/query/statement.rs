//! The body of `GET /v1/usage`. Pure.

use serde::Serialize;
use std::collections::BTreeMap;
use std::ops::Range;
use time::{Duration, OffsetDateTime};
use types::intent::{Expiry, Key, Limits, Tenant, Transcripts};
use types::roll_up::Sums;
use types::spending::MS_AN_HOUR;
use types::spending::ReservationRecord;
use types::usage::Group;
use types::{KeyId, KeyName, ModelName, Money, Month, TenantName, UnixMs};

/// The current month in UTC, as days since 1970.
#[derive(Debug, Clone, Copy)]
pub(super) struct Period {
    first: u32,
    today: u32,
    end: u32,
}

#[derive(Serialize)]
pub(super) struct Statement<'a> {
    object: &'static str,
    from: String,
    /// The day that is no longer included.
    to: String,
    key: KeyPart<'a>,
    /// Null unless the tenant shares its usage with its keys.
    tenant: Option<TenantPart<'a>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    reservations: Vec<ReservationPart>,
    /// Set if chats of the tenant are kept.
    #[serde(skip_serializing_if = "Option::is_none")]
    transcripts: Option<Transcripts>,
}

#[derive(Serialize)]
pub(super) struct ReservationPart {
    pub(super) requests: u32,
    #[serde(flatten)]
    pub(super) record: ReservationRecord,
}

#[derive(Serialize)]
pub(super) struct KeyPart<'a> {
    id: KeyId,
    name: Option<&'a KeyName>,
    expires_unix_ms: Expiry,
    limits: &'a Limits,
    #[serde(flatten)]
    used: Used,
}

#[derive(Serialize)]
pub(super) struct TenantPart<'a> {
    name: &'a TenantName,
    limits: &'a Limits,
    model_limits: BTreeMap<&'a ModelName, &'a Limits>,
    #[serde(flatten)]
    used: Used,
}

#[derive(Serialize, Default)]
pub(super) struct Used {
    month: Amounts,
    today: Amounts,
    by_model: BTreeMap<ModelName, Amounts>,
    by_day: BTreeMap<String, Amounts>,
}

/// The fields have the names that they have in the admin API.
#[derive(Serialize, Default)]
struct Amounts {
    requests: u64,
    prompt_tokens: u64,
    cached_tokens: u64,
    completion_tokens: u64,
    cost: Money,
}

impl Period {
    pub(super) fn containing(now: UnixMs) -> Self {
        let today = now.0 / (u64::from(HOURS_A_DAY) * MS_AN_HOUR);
        let month = Month::containing(today);
        let [first, today, end] = [month.first_day(), today, month.next().first_day()].map(narrow);
        Self { first, today, end }
    }

    pub(super) fn hours(self) -> Range<u32> {
        self.first.saturating_mul(HOURS_A_DAY)..self.end.saturating_mul(HOURS_A_DAY)
    }

    /// The hour of `at` if it is in this period, and the hours of the period after that.
    pub(super) fn split_at(self, at: UnixMs) -> (Option<Range<u32>>, Range<u32>) {
        let (hours, hour) = (self.hours(), narrow(at.0 / MS_AN_HOUR));
        let next = hour.saturating_add(1);
        (hours.contains(&hour).then_some(hour..next), next.clamp(hours.start, hours.end)..hours.end)
    }
}

impl<'a> Statement<'a> {
    pub(super) fn new(period: Period, key: KeyPart<'a>, tenant: Option<TenantPart<'a>>) -> Self {
        Self {
            object: "usage",
            from: date(period.first),
            to: date(period.end),
            key,
            tenant,
            reservations: Vec::new(),
            transcripts: None,
        }
    }

    pub(super) fn with_reservations(self, reservations: Vec<ReservationPart>) -> Self {
        Self { reservations, ..self }
    }

    pub(super) fn with_transcripts(self, transcripts: Option<Transcripts>) -> Self {
        Self { transcripts, ..self }
    }
}

impl<'a> KeyPart<'a> {
    pub(super) fn new(key: &'a Key, used: Used) -> Self {
        Self {
            id: key.id,
            name: key.name.as_ref(),
            expires_unix_ms: key.expires_unix_ms,
            limits: &key.limits,
            used,
        }
    }
}

impl<'a> TenantPart<'a> {
    pub(super) fn new(tenant: &'a Tenant, used: Used, may_know: impl Fn(&str) -> bool) -> Self {
        let model_limits = tenant.model_limits.iter().filter(|(model, _)| may_know(model.as_str())).collect();
        Self { name: &tenant.name, limits: &tenant.limits, model_limits, used }
    }
}

impl Used {
    /// `groups` are by day and model.
    pub(super) fn new(period: Period, groups: &[(Group, Sums)]) -> Self {
        let mut used = Self::default();
        for (group, sums) in groups {
            let (Some(day), Some(model)) = (group.day, &group.model) else { continue };
            used.month.add(sums);
            used.by_model.entry(model.clone()).or_default().add(sums);
            used.by_day.entry(date(day)).or_default().add(sums);
            if day == period.today {
                used.today.add(sums);
            }
        }
        used
    }
}

impl Amounts {
    fn add(&mut self, sums: &Sums) {
        for (total, more) in [
            (&mut self.requests, sums.requests),
            (&mut self.prompt_tokens, sums.prompt_tokens),
            (&mut self.cached_tokens, sums.cached_tokens),
            (&mut self.completion_tokens, sums.completion_tokens),
            (&mut self.cost.0, sums.cost_nanos),
        ] {
            *total = total.saturating_add(more);
        }
    }
}

fn date(day: u32) -> String {
    let at = OffsetDateTime::UNIX_EPOCH.saturating_add(Duration::days(day.into()));
    at.date().to_string()
}

fn narrow(number: u64) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}

const HOURS_A_DAY: u32 = 24;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tenant_sees_no_hour_from_before_its_creation() {
        let at = |hour: u64| UnixMs(hour * MS_AN_HOUR + 5);
        let february = Period::containing(at(800));
        assert_eq!((date(february.first), date(february.end)), ("1970-02-01".into(), "1970-03-01".into()));
        assert_eq!(february.split_at(at(743)), (None, 744..1_416));
        assert_eq!(february.split_at(at(790)), (Some(790..791), 791..1_416));
        assert_eq!(february.split_at(at(9_000)), (None, 1_416..1_416), "the clock of this edge is behind");
    }
}
