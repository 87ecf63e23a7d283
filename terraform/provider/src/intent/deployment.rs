//! `rhumb_deployment`, with the rollouts that its `version` starts.
//!
//! `version` is the one that the model is on, or on its way to. So an active rollout is no drift, and its rollback is.

use super::{Kind, fields, store};
use crate::protocol::{self, Attribute, Diagnostic, Result, Schema, Type, Value};
use crate::provider::{Provider, tell};
use async_trait::async_trait;
use operator::deployment::Planned;
use operator::resources::find;
use operator::rollout::{NewRollout, Order};
use operator::{Plan, Resources, moment, version};
use serde_json::{Value as Json, json};
use state::admission::check_alone;
use std::time::{Duration, Instant};
use types::intent::Kind::{Freeze, Model, Node};
use types::intent::{self, Deployment, Fault, Resource, ResourceId, Rollout, RolloutSettings, Version};
use types::{ModelName, ModelVersion, RegionName};

#[async_trait]
impl Kind for Deployment {
    const KIND: intent::Kind = intent::Kind::Deployment;
    const CONTEXT: &[intent::Kind] = &[Model, intent::Kind::Version, Node, intent::Kind::Rollout, Freeze];
    const NAMED_BY: &[&str] = &["model"];
    const SETTINGS: &[&str] = &[ROLLOUT];

    fn schema() -> Schema {
        let mut schema = fields::schema_for::<Self>().replaced_by(&["model"]);
        schema.attribute("version").description += " Its name or its digest.";
        if let Type::Object(scaling) = &mut schema.attribute("scaling").kind {
            scaling.retain(|attribute| !OVERRIDES.contains(&attribute.name.as_str()));
        }
        if let Type::Object(engine) = &mut schema.attribute("engine").kind {
            engine.retain(|attribute| attribute.name != RESTARTS);
        }
        let policy = fields::schema_for::<RolloutSettings>().with([
            Attribute::optional(
                "regions",
                Type::list(Type::String),
                "In this order. Absent: that of the placements.",
            ),
            Attribute::optional("wait", Type::Bool, "The apply waits for the promotion; true if absent."),
            Attribute::optional(
                "timeout",
                Type::String,
                "How long it waits; `4h` if absent. The rollout goes on after that.",
            ),
        ]);
        let rollout =
            "How a new `version` is rolled out. Absent: everywhere, replica by replica, without a judge.";
        schema.with([
            Attribute::optional(ROLLOUT, Type::Object(policy.attributes), rollout),
            Attribute::computed(DEPLOYED, Type::String, "The digest of the version that is deployed now."),
            Attribute::computed(
                STATE,
                Type::String,
                "Of the latest rollout: `running`, `paused`, `promoted`, `rolled-back` or `aborted`.",
            ),
        ])
    }

    fn changes(value: &Value, known: &Resources) -> Result<Plan> {
        let model = parse(value, None, known)?.model;
        let target = value["version"].as_str().map(|text| version::find(known, &model, text)).transpose();
        let target = target.map_err(|error| Diagnostic::invalid("version", error))?;
        target.map_or(Ok(()), |target| check_engine(value, target))?;
        let wanted = parse(value, target, known)?;
        let current = find::<Self>(known, &ResourceId::Deployment(model.clone()));
        let moves = |it: &(&Self, &Version)| it.0.served_version() != it.1.version;
        let Some((current, target)) = current.zip(target).filter(moves) else {
            return Ok(joined(abort(&model, known), Planned::new(known, wanted).plan));
        };
        let is_active = active(&model, known).is_some_and(|rollout| rollout.to == target.version);
        if !is_active && value[ROLLOUT].is_null() {
            return Ok(Planned::new(known, wanted).plan);
        }
        let plan = Planned::new(known, before_promotion(value, current, target, known)?).plan;
        if is_active {
            return Ok(plan);
        }
        let after = plan.applied_to(known.clone(), Default::default(), moment::now());
        let (regions, settings) = policy(value)?;
        let start =
            NewRollout { model, version: target.version.to_string(), regions, settings, evaluation: None };
        Ok(joined(plan, start.plan_from(&after, moment::now())?))
    }

    fn attributes(resource: &Resource, known: &Resources) -> Value {
        let Resource::Deployment(current) = resource else { return Value::Null };
        let target = active(&current.model, known).and_then(|it| find(known, &ResourceId::Version(it.to)));
        let mut value =
            Value::from(json!(target.map_or(*current.clone(), |target| current.with_version(target))));
        value.set("scaling", current.scaling.map(|_| fields::without(&value["scaling"], &OVERRIDES)));
        value.set("engine", fields::without(&value["engine"], &[RESTARTS]));
        value.set(DEPLOYED, current.version.map(|version| version.to_string()));
        value.set(STATE, latest(&current.model, known).map(|rollout| rollout.state.as_str()));
        value
    }

    fn validate(config: &Value) -> Result<()> {
        parse(config, None, &Resources::new())?;
        fields::duration(&config[ROLLOUT], "timeout", TIMEOUT).map_err(|error| error.at(ROLLOUT))?;
        policy(config).map(drop)
    }

    fn faults(prior: &Value, config: &Value) -> Result<Vec<Fault>> {
        let with =
            |version| parse(config, version, &Resources::new()).map(|it| Resource::Deployment(it.into()));
        let mut faults = check_alone(&with(None)?);
        if config["version"].is_null() {
            return Ok(faults);
        }
        // Its version may not exist yet, and may bring an engine. So a fault counts only if it has it with one too.
        let model: ModelName = fields::parse(config["model"].to_json())?;
        let mut version = Version::new(ModelVersion::from_digest([1; 32]), model.clone(), String::new());
        version.engine =
            fields::parse(json!({"kind": "vllm", "args": ["weights"], "gpus": 1, "target": "own"}))?;
        let with_engine = check_alone(&with(Some(&version))?);
        faults.retain(|fault| with_engine.contains(fault));
        if !prior.is_null() && prior["version"] != config["version"] && !config[ROLLOUT].is_null() {
            faults.extend(rollout_faults(config, model, version.version)?);
        }
        Ok(faults)
    }

    /// An apply that was interrupted leaves a change to plan, so that the next one waits again.
    async fn plan(_: &Provider, plan: &mut protocol::Plan) -> Result<()> {
        let protocol::Plan { prior, config, planned, .. } = plan;
        let is_active = matches!(prior[STATE].as_str(), Some("running" | "paused"));
        if !config.is_null() && (prior["version"] != config["version"] || is_active && waits(config)) {
            planned.set(DEPLOYED, Value::Unknown);
            planned.set(STATE, Value::Unknown);
        }
        Ok(())
    }

    async fn settle(provider: &Provider, value: &Value, known: &mut Resources) -> Result<()> {
        let model = parse(value, None, known)?.model;
        let Some(rollout) = active(&model, known).filter(|_| waits(value)).cloned() else { return Ok(()) };
        follow(provider, &rollout, fields::duration(&value[ROLLOUT], "timeout", TIMEOUT)?, known).await?;
        if version::current(known, &model) != rollout.to {
            let last = latest(&model, known).and_then(|it| it.timeline.last()).map_or("", |it| &it.text);
            let (from, to) = (version::label(known, rollout.from), version::label(known, rollout.to));
            let detail =
                format!("{last}\n\n{from} stays deployed. `rhumb rollout show {model}` has the evidence.");
            return Err(Diagnostic::new(format!("{to} of {model} was not promoted"), detail).at("version"));
        }
        // The promotion keeps what only the previous version has set, such as its number of GPUs.
        store::write(provider.api()?, &Self::changes(value, known)?).await?;
        Ok(())
    }

    fn removal(id: &ResourceId, known: &Resources) -> Plan {
        let (ResourceId::Deployment(model), Some(stored)) = (id, known.get(id)) else {
            return Plan::default();
        };
        joined(Plan::remove([stored]), abort(model, known))
    }
}

/// The deployment that the attributes describe, with this version.
fn parse(value: &Value, version: Option<&Version>, known: &Resources) -> Result<Deployment> {
    let mut json = fields::without(value, &["version", ROLLOUT, DEPLOYED, STATE]);
    // `with_version` would drop the settings of an engine of another kind.
    if let Some(engine) = version.and_then(|it| it.engine.as_ref()).filter(|_| !value["scaling"].is_null()) {
        json["engine"]["kind"] = json!(intent::EngineKind::from(engine.kind));
    }
    let mut parsed: Deployment = fields::parse(json)?;
    let current = find::<Deployment>(known, &ResourceId::Deployment(parsed.model.clone()));
    if let Some((scaling, current)) = parsed.scaling.as_mut().zip(current.and_then(|it| it.scaling)) {
        (scaling.paused, scaling.fixed) = (current.paused, current.fixed);
    }
    parsed.engine.restarts = current.map_or(0, |current| current.engine.restarts);
    Ok(version.map_or(parsed.clone(), |version| parsed.with_version(version)))
}

/// All other changes apply immediately, so that a higher `max` can make room for the rollout.
fn before_promotion(
    value: &Value,
    current: &Deployment,
    target: &Version,
    known: &Resources,
) -> Result<Deployment> {
    if current.with_version(target) == parse(value, Some(target), known)? {
        return Ok(current.clone());
    }
    let from = find::<Version>(known, &ResourceId::Version(current.served_version()));
    let mut before = parse(value, from, known)?;
    if target.engine.is_some() && from.is_none_or(|from| from.engine.is_none()) {
        before.engine = current.engine.clone();
    }
    Ok(before)
}

/// A version's engine wins, and the configuration must not suggest otherwise.
fn check_engine(value: &Value, version: &Version) -> Result<()> {
    let Some(engine) = version.engine.as_ref().filter(|_| !value["scaling"].is_null()) else { return Ok(()) };
    let own = json!({"kind": intent::EngineKind::from(engine.kind), "release": engine.release, "args": engine.args, "env": engine.env});
    let given = value["engine"].to_json();
    match ["kind", "release", "args", "env"]
        .into_iter()
        .find(|it| !given[it].is_null() && given[it] != own[it])
    {
        Some(field) => {
            let detail =
                format!("`{field}` differs from that of the version {}. Leave it out here.", version.label());
            Err(Diagnostic::invalid("engine", detail))
        }
        None => Ok(()),
    }
}

fn policy(value: &Value) -> Result<(Vec<RegionName>, RolloutSettings)> {
    let regions = fields::parse::<Option<_>>(value[ROLLOUT]["regions"].to_json());
    let settings = fields::parse(fields::without(&value[ROLLOUT], &["regions", "wait", "timeout"]));
    regions
        .and_then(|regions| Ok((regions.unwrap_or_default(), settings?)))
        .map_err(|error| error.at(ROLLOUT))
}

/// The faults of the rollout that a new version would start.
fn rollout_faults(value: &Value, model: ModelName, to: ModelVersion) -> Result<Vec<Fault>> {
    let (regions, settings) = policy(value)?;
    let rollout = Rollout {
        from: ModelVersion::for_servers(&model),
        to,
        model,
        // Without any, it takes those of the cluster.
        regions: if regions.is_empty() { fields::parse(json!(["any"]))? } else { regions },
        started_unix_ms: moment::now(),
        state: intent::RolloutState::Running,
        stage: 0,
        percents: Default::default(),
        settings,
        evaluation: None,
        timeline: Vec::new(),
        evidence: Vec::new(),
    };
    let faults = check_alone(&Resource::Rollout(rollout.into())).into_iter();
    Ok(faults.map(|fault| Fault { field: format!("{ROLLOUT}.{}", fault.field), ..fault }).collect())
}

fn waits(value: &Value) -> bool {
    !value[ROLLOUT].is_null() && value[ROLLOUT]["wait"].as_bool() != Some(false)
}

/// Returns once this rollout has ended.
async fn follow(
    provider: &Provider,
    rollout: &Rollout,
    timeout: Duration,
    known: &mut Resources,
) -> Result<()> {
    let (api, model, deadline) = (provider.api()?, &rollout.model, Instant::now() + timeout);
    let mut told = rollout.timeline.len();
    loop {
        provider.pause(INTERVAL).await?;
        // In this order, because a promotion changes both in one write.
        for id in [ResourceId::Rollout(model.clone()), ResourceId::Deployment(model.clone())] {
            match store::find(api, &id).await? {
                Some(stored) => known.insert(id, stored),
                None => known.remove(&id),
            };
        }
        let Some(now) = active(model, known).filter(|it| it.started_unix_ms == rollout.started_unix_ms)
        else {
            return Ok(());
        };
        now.timeline.iter().skip(told).for_each(|milestone| tell(&format!("{model}: {}", milestone.text)));
        told = now.timeline.len();
        if Instant::now() >= deadline {
            let all: Json = api.get("/rollouts").await?;
            let row = all.as_array().into_iter().flatten().find(|row| row["model"] == model.as_str());
            let cause =
                row.and_then(|row| row["waits_for"].as_str()).map(|it| format!("It waits for {it}.\n\n"));
            let advice =
                "It goes on. Apply again to wait for it, or with the previous `version` to abort it.";
            let summary = format!("the rollout of {model} has not ended within its `timeout`");
            return Err(Diagnostic::new(summary, cause.unwrap_or_default() + advice).at(ROLLOUT));
        }
    }
}

/// Empty if no rollout is active.
fn abort(model: &ModelName, known: &Resources) -> Plan {
    let order = Order::Abort { reason: "Terraform's configuration does not have this version".to_owned() };
    order.plan_from(known, model, moment::now()).unwrap_or_default()
}

fn latest<'a>(model: &ModelName, known: &'a Resources) -> Option<&'a Rollout> {
    find(known, &ResourceId::Rollout(model.clone()))
}

fn active<'a>(model: &ModelName, known: &'a Resources) -> Option<&'a Rollout> {
    latest(model, known).filter(|rollout| rollout.is_active())
}

fn joined(mut plan: Plan, more: Plan) -> Plan {
    plan.differences.extend(more.differences);
    plan
}

/// Only `rhumb deployment restart` writes it.
const RESTARTS: &str = "restarts";
const ROLLOUT: &str = "rollout";
const DEPLOYED: &str = "deployed_version";
const STATE: &str = "rollout_state";
/// Operators set these fields of `scaling` during an incident, and an apply must not undo that.
const OVERRIDES: [&str; 2] = ["paused", "fixed"];
/// Three regions take an hour with the default steps, if the evidence keeps up.
const TIMEOUT: Duration = Duration::from_secs(4 * 3600);
const INTERVAL: Duration = Duration::from_secs(1);
