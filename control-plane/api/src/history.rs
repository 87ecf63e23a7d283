//! What clients got, what was wrong and what was changed, in a period.

use super::caller::{Caller, Diagnose};
use super::error::Result;
use super::input::Query;
use axum::Json;
use operator::error::Invalid;
use operator::history::{self, Events, Series, Split};
use operator::moment;
use schemars::JsonSchema;
use serde::Deserialize;
use types::{ModelName, RegionName, UnixMs};

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Period {
    /// Absent: an hour before the end.
    from_unix_ms: Option<u64>,
    /// Absent: now.
    until_unix_ms: Option<u64>,
    /// Only what concerns this tenant, key, guard, issuer, tool, model, node or store, as `KIND/NAME`.
    #[schemars(pattern("^(tenant|key|policy|guard|issuer|tool|model|node|store|region)/.+$"))]
    about: Option<String>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Selection {
    /// Absent: an hour before the end. A period has at most 62 days.
    from_unix_ms: Option<u64>,
    /// Absent: now.
    until_unix_ms: Option<u64>,
    /// About the most points that the series should have; 360 if absent.
    #[schemars(range(min = 1, max = 8_640))]
    points: Option<u16>,
    /// Absent: all.
    model: Option<ModelName>,
    /// The region that requests went to. Absent: all.
    region: Option<RegionName>,
    /// Absent: one group.
    by: Option<Split>,
}

pub(super) async fn series(
    caller: Caller<Diagnose>,
    Query(selection): Query<Selection>,
) -> Result<Json<Series>> {
    let Selection { from_unix_ms, until_unix_ms, points, model, region, by } = selection;
    let (from, until) = Period { from_unix_ms, until_unix_ms, about: None }.bounds();
    let query = history::Query { from, until, points: points.unwrap_or(360), model, region, by };
    Ok(Json(history::series(&caller.cluster(), &query).await?))
}

pub(super) async fn events(caller: Caller<Diagnose>, Query(period): Query<Period>) -> Result<Json<Events>> {
    let (from, until) = period.bounds();
    let about = period.about.map(|text| text.parse()).transpose();
    let about = about.map_err(|bad| operator::Error::from(Invalid::Request(format!("about: {bad}"))))?;
    Ok(Json(history::events(&caller.cluster(), from, until, about).await?))
}

impl Period {
    fn bounds(&self) -> (UnixMs, UnixMs) {
        let until = self.until_unix_ms.unwrap_or(moment::now().0);
        (UnixMs(self.from_unix_ms.unwrap_or(until.saturating_sub(3_600_000))), UnixMs(until))
    }
}
