//! `rhumb_region`. A region is drained before it is removed.

use super::plain::{GUARDS, guards};
use super::{Kind, fields, store};
use crate::protocol::{self, Attribute, Diagnostic, Result, Schema, Type, Value};
use crate::provider::Provider;
use async_trait::async_trait;
use operator::resources::{all, find};
use operator::{Plan, Resources};
use serde_json::{Value as Json, json};
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;
use types::intent::{self, Drain, DrainScope, Region, Resource, ResourceId};
use types::{Place, RegionName, places};

#[async_trait]
impl Kind for Region {
    const KIND: intent::Kind = intent::Kind::Region;
    const CONTEXT: &[intent::Kind] =
        &[Self::KIND, intent::Kind::Zone, intent::Kind::Node, intent::Kind::Drain];
    const SETTINGS: &[&str] = &[TIMEOUT];

    fn schema() -> Schema {
        let degrees = |name, text| Attribute::optional(name, Type::Number, text);
        let schema = fields::schema_for::<Self>()
            .replaced_by(&["name"])
            .without(&["latitude_e6", "longitude_e6"])
            .with([
                degrees(
                    "latitude",
                    "In degrees, north positive. Absent: where clouds have a region of this name.",
                ),
                degrees("longitude", "In degrees, east positive."),
                Attribute::optional(
                    TIMEOUT,
                    Type::String,
                    "How long a destroy waits for running requests; `10m` if absent.",
                ),
            ]);
        schema.adopting(&["latitude", "longitude", GUARDS, "store", GRACE])
    }

    fn changes(value: &Value, known: &Resources) -> Result<Plan> {
        fields::duration(value, TIMEOUT, DRAIN_TIMEOUT)?;
        let name = name(value)?;
        let stored = find::<Self>(known, &ResourceId::Region(name.clone()));
        let default = stored.map_or_else(|| places::locate(&name), Self::place);
        let degrees = |name, default, most: f64| match value[name].as_number().unwrap_or(default) {
            degrees if (-most..=most).contains(&degrees) => Ok(degrees),
            _ => Err(Diagnostic::invalid(name, format!("must be from -{most} to {most}"))),
        };
        let latitude = degrees("latitude", default.latitude, 90.0)?;
        let longitude = degrees("longitude", default.longitude, 180.0)?;
        let guards = guards(value, stored.map(|it| &it.guards[..]))?.into();
        let store = value["store"].as_str().map(str::to_owned).or_else(|| stored?.store.clone());
        let grace_seconds = match value[GRACE] {
            Value::Null | Value::Unknown => stored.and_then(|it| it.grace_seconds),
            ref seconds => Some(
                serde_json::from_value(seconds.to_json()).map_err(|why| Diagnostic::invalid(GRACE, why))?,
            ),
        };
        Ok(Plan::put(
            known,
            [Resource::Region(Self {
                guards,
                store,
                grace_seconds,
                ..Self::at(name, Place { latitude, longitude })
            })],
        ))
    }

    fn attributes(resource: &Resource, _: &Resources) -> Value {
        let Resource::Region(region) = resource else { return Value::Null };
        let Place { latitude, longitude } = region.place();
        json!({"name": region.name, "latitude": latitude, "longitude": longitude, GUARDS: region.guards, "store": region.store, GRACE: region.grace_seconds})
            .into()
    }

    async fn plan(provider: &Provider, plan: &mut protocol::Plan) -> Result<()> {
        let is_removed = !plan.prior.is_null() && (plan.config.is_null() || !plan.replaced_by.is_empty());
        if !is_removed || provider.settings.is_pending {
            return Ok(());
        }
        let known = store::read(provider.api()?, &[Self::KIND, intent::Kind::Drain]).await?;
        check_others(&name(&plan.prior)?, &known)
    }

    fn removal(id: &ResourceId, known: &Resources) -> Plan {
        let ResourceId::Region(name) = id else { return Plan::default() };
        let is_inside = |id: &ResourceId| match id {
            ResourceId::Region(region)
            | ResourceId::Zone(region, _)
            | ResourceId::Drain(DrainScope::Region(region)) => region == name,
            ResourceId::Node(node) | ResourceId::Drain(DrainScope::Node(node)) => node.region == *name,
            _ => false,
        };
        Plan::remove(known.iter().filter(|(id, _)| is_inside(id)).map(|(_, stored)| stored))
    }

    async fn before_removal(provider: &Provider, state: &Value) -> Result<()> {
        let (api, name) = (provider.api()?, name(state)?);
        let timeout = fields::duration(state, TIMEOUT, DRAIN_TIMEOUT)?;
        let turn = TURN.acquire().await;
        let (id, known) = (ResourceId::Region(name.clone()), store::read(api, Self::CONTEXT).await?);
        if !known.contains_key(&id) {
            return Ok(());
        }
        check_others(&name, &known)?;
        // A region that cannot be removed must not be drained either.
        store::check(api, &Self::removal(&id, &known)).await?;
        if !is_drained(&name, &known) {
            let (scope, reason) = (DrainScope::Region(name.clone()), "Terraform destroys it".to_owned());
            store::write(
                api,
                &Plan::put(
                    &known,
                    [Resource::Drain(Drain { scope, reason, until_unix_ms: None, pod: false })],
                ),
            )
            .await?;
        }
        drop(turn);
        let undo = format!("It stays drained. Destroy it again, or run `rhumb region undrain {name}`.");
        let waited = wait(provider, &name, timeout).await;
        waited.map_err(|error| Diagnostic::new(error.summary, format!("{}\n\n{undo}", error.detail)))
    }
}

async fn wait(provider: &Provider, name: &RegionName, timeout: Duration) -> Result<()> {
    let deadline = Instant::now() + timeout;
    loop {
        // The voter waits for some seconds itself.
        let progress: Json = provider.api()?.get(&format!("/drains/{name}")).await?;
        if progress["finished"] == true {
            return Ok(());
        }
        if Instant::now() >= deadline {
            let detail = match &progress["load"] {
                Json::Null => "No reports of its load have arrived.".to_owned(),
                load => format!("{} requests still run, and {} are queued.", load["running"], load["queued"]),
            };
            return Err(Diagnostic::new(format!("region {name} has not drained within `{TIMEOUT}`"), detail));
        }
    }
}

fn check_others(name: &RegionName, known: &Resources) -> Result<()> {
    if all::<Region>(known).any(|(other, _)| other.name != *name && !is_drained(&other.name, known)) {
        return Ok(());
    }
    let detail = "No request could be served without it. Add or undrain another region first. To destroy the whole \
                  cluster, take the region out of the state, with a `removed` block or `terraform state rm`.";
    Err(Diagnostic::new(format!("cannot destroy {name}: it is the last region that is not drained"), detail))
}

fn is_drained(name: &RegionName, known: &Resources) -> bool {
    known.contains_key(&ResourceId::Drain(DrainScope::Region(name.clone())))
}

fn name(value: &Value) -> Result<RegionName> {
    value["name"].as_str().unwrap_or_default().parse().map_err(|why| Diagnostic::invalid("name", why))
}

/// Terraform destroys regions concurrently, and each must see the drains of the others.
static TURN: Semaphore = Semaphore::const_new(1);
const GRACE: &str = "grace_seconds";
const TIMEOUT: &str = "drain_timeout";
/// The timeout of OpenAI's SDKs.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(600);
