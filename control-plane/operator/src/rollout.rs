//! Starts, steers and shows rollouts. The leader does the rest.

pub mod room;

use crate::cluster::call;
use crate::error::{Conflict, Error, Result};
use crate::resources::{Resources, all, find, require};
use crate::version::deployed;
use crate::{Cluster, Plan, version};
use schemars::JsonSchema;
use serde::Serialize;
use std::collections::BTreeSet;
use types::intent::{
    Deployment, Evaluation, Freeze, Guard, Kind, Model, Node, NodeKind, OpenAiServer, Resource, ResourceId,
    Rollout, RolloutSettings, RolloutState, Version,
};
use types::{ModelName, RegionName, UnixMs};

#[derive(Debug, Clone)]
pub struct NewRollout {
    pub model: ModelName,
    /// Its name or its digest.
    pub version: String,
    /// Empty: all in which the model runs.
    pub regions: Vec<RegionName>,
    pub settings: RolloutSettings,
    /// Its file has to be uploaded first.
    pub evaluation: Option<Evaluation>,
}

/// What an operator can do to an active rollout.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Order {
    Pause,
    Resume,
    /// Passes the current step, or all of them, without their evidence. Replicas still come first.
    Promote {
        is_full: bool,
    },
    Abort {
        reason: String,
    },
}

/// The latest rollout of a model.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(rename = "RolloutStatus")]
pub struct Row {
    /// While it is active, with the evidence of the current step.
    #[serde(flatten)]
    pub rollout: Rollout,
    pub from_name: String,
    pub to_name: String,
    /// Null once it has ended, and while no leader responds.
    pub waits_for: Option<String>,
}

impl NewRollout {
    /// Empty if the version is deployed, or this rollout is in progress.
    pub async fn plan(&self, cluster: &Cluster, now: UnixMs) -> Result<Plan> {
        self.plan_from(&cluster.read(&KINDS).await?, now)
    }

    /// The same without a cluster.
    pub fn plan_from(&self, known: &Resources, now: UnixMs) -> Result<Plan> {
        self.planned(known, STARTED, now)
    }

    /// `how` begins the timeline.
    fn planned(&self, known: &Resources, how: &str, now: UnixMs) -> Result<Plan> {
        let model = &self.model;
        require::<Model>(known, &ResourceId::Model(model.clone()))?;
        let (from, to) = (version::current(known, model), version::find(known, model, &self.version)?);
        let active = find::<Rollout>(known, &ResourceId::Rollout(model.clone())).filter(|it| it.is_active());
        if let Some(active) = active {
            // The leader may have changed the order of the regions, and drops an evaluation that has passed.
            let file = |evaluation: &Option<Evaluation>| evaluation.as_ref().map(|it| it.file);
            let is_same = (active.to, &active.settings) == (to.version, &self.settings)
                && (self.regions.is_empty()
                    || BTreeSet::from_iter(&self.regions) == BTreeSet::from_iter(&active.regions))
                && (active.evaluation.is_none() || file(&active.evaluation) == file(&self.evaluation));
            let to = version::label(known, active.to);
            return if is_same {
                Ok(Plan::default())
            } else {
                Err(Conflict::InRollout { model: model.clone(), to }.into())
            };
        }
        if to.version == from {
            return Ok(Plan::default());
        }
        let is_undo = how == Rollout::UNDOING;
        if !is_undo {
            check_freeze(known, now)?;
        }
        if deployed(known, model).and_then(|it| it.scaling).is_some_and(|scaling| scaling.paused) {
            return Err(Conflict::ScalingPaused(model.clone()).into());
        }
        let is_foreign = |stated| {
            find::<Version>(known, &ResourceId::Version(stated)).is_some_and(|it| it.model != *model)
        };
        if let Some((node, _)) =
            servers(known, model).find(|(_, server)| server.version.is_some_and(is_foreign))
        {
            return Err(Conflict::StatesOther { node: node.key.clone(), model: model.clone() }.into());
        }
        let mut rollout = Rollout {
            model: model.clone(),
            from,
            to: to.version,
            regions: self.regions(known)?,
            started_unix_ms: now,
            state: RolloutState::Running,
            stage: 0,
            percents: Default::default(),
            settings: self.settings.clone(),
            evaluation: self.evaluation.clone(),
            timeline: Vec::new(),
            evidence: Vec::new(),
        };
        // The new version is evaluated in the first region, which must be one of the export's tenant.
        if let Some(export) = self.evaluation.as_ref().and_then(|it| it.export.as_ref())
            && self.regions.is_empty()
        {
            rollout.regions.sort_by_key(|region| *region != export.id.region);
        }
        if is_undo {
            rollout.stage = rollout.stages();
        }
        rollout.note(now, format!("{how}: from {} to {}", version::label(known, from), to.label()));
        if !is_undo && let Some(text) = lack_of_evidence(known, model) {
            rollout.note(now, text);
        }
        let mut wanted = vec![version::priced_like_deployed(known, to), Resource::Rollout(Box::new(rollout))];
        // Otherwise they would count as the new version once that is promoted.
        for (node, server) in servers(known, model).filter(|(_, server)| server.version.is_none()) {
            let kind = NodeKind::OpenAi(OpenAiServer { version: Some(from), ..server.clone() });
            wanted.push(Resource::Node(Box::new(Node { kind, ..node.clone() })));
        }
        let unnamed = Resource::Version(Box::new(Version::new(from, model.clone(), String::new())));
        wanted.extend(Some(unnamed).filter(|it| !known.contains_key(&it.id())));
        Ok(Plan::put(known, wanted))
    }

    fn regions(&self, known: &Resources) -> Result<Vec<RegionName>> {
        let placed = deployed(known, &self.model).into_iter().flat_map(Deployment::regions);
        let mut regions: Vec<RegionName> = Vec::new();
        for region in placed.chain(servers(known, &self.model).map(|(node, _)| &node.key.region)) {
            regions.extend(Some(region.clone()).filter(|region| !regions.contains(region)));
        }
        let region = self.regions.iter().find(|region| !regions.contains(region)).cloned();
        if region.is_some() || regions.is_empty() {
            return Err(Conflict::NotRunning { model: self.model.clone(), region }.into());
        }
        Ok(if self.regions.is_empty() { regions } else { self.regions.clone() })
    }
}

/// What to tell the operator if guards use the model, since their calls keep to its deployed version.
pub fn lack_of_evidence(known: &Resources, model: &ModelName) -> Option<String> {
    let (guard, _) = all::<Guard>(known).find(|(guard, _)| guard.model.as_ref() == Some(model))?;
    Some(format!(
        "guard {} asks only the deployed version, so its calls are no evidence; without other clients, this waits for `rhumb rollout promote`",
        guard.name
    ))
}

impl Order {
    /// Empty if it has been carried out already. The write fails if the leader takes a step in between.
    pub async fn plan(&self, cluster: &Cluster, model: &ModelName, now: UnixMs) -> Result<Plan> {
        self.plan_from(&cluster.read(&[Kind::Rollout, Kind::Freeze]).await?, model, now)
    }

    /// The same without a cluster.
    pub fn plan_from(&self, known: &Resources, model: &ModelName, now: UnixMs) -> Result<Plan> {
        use RolloutState::{Aborted, Paused, Promoted, RolledBack, Running};
        let mut rollout = require::<Rollout>(known, &ResourceId::Rollout(model.clone()))?.0.clone();
        let step = rollout.step().map(|(region, percent)| format!("{region} at {percent} %"));
        let (state, text) = match (self, rollout.state) {
            (Self::Pause, Paused)
            | (Self::Resume, Running)
            | (Self::Promote { .. }, Promoted)
            | (Self::Abort { .. }, Aborted | RolledBack) => return Ok(Plan::default()),
            (_, state @ (Promoted | RolledBack | Aborted)) => {
                return Err(Conflict::RolloutEnded { model: model.clone(), state }.into());
            }
            (Self::Pause, _) => (Paused, "paused by an operator".to_owned()),
            (Self::Resume, _) => (Running, "resumed by an operator".to_owned()),
            (Self::Abort { reason }, _) if reason.is_empty() => {
                (Aborted, "aborted by an operator".to_owned())
            }
            (Self::Abort { reason }, _) => (Aborted, format!("aborted by an operator: {reason}")),
            (Self::Promote { .. }, Running) if step.is_none() => return Ok(Plan::default()),
            (Self::Promote { is_full }, _) => {
                check_freeze(known, now)?;
                rollout.stage =
                    if *is_full { rollout.stages() } else { rollout.stages().min(rollout.stage + 1) };
                let what = step.filter(|_| !is_full).unwrap_or_else(|| "all steps".to_owned());
                let has_skipped = rollout.evaluation.is_some() && rollout.step().is_none();
                let skipped = if has_skipped { ", without the evaluation" } else { "" };
                (Running, format!("{what}: passed by an operator{skipped}"))
            }
        };
        rollout.state = state;
        rollout.note(now, text);
        Ok(Plan::put(known, [Resource::Rollout(Box::new(rollout))]))
    }
}

/// Goes back to the version before the latest rollout. One that is active is aborted. After a promotion, the way back
/// is a rollout without steps, since that version has been in use. Empty if the model is on its way back, or there.
pub async fn plan_undo(cluster: &Cluster, model: &ModelName, now: UnixMs) -> Result<Plan> {
    let known = cluster.read(&KINDS).await?;
    let (latest, _) = require::<Rollout>(&known, &ResourceId::Rollout(model.clone()))?;
    let version = match (latest.is_undo(), latest.is_active()) {
        (true, true) => return Ok(Plan::default()),
        (false, true) => return Order::Abort { reason: "undo".to_owned() }.plan_from(&known, model, now),
        (true, false) => latest.to,
        (false, false) => latest.from,
    };
    if ![latest.from, latest.to].contains(&version::current(&known, model)) {
        return Err(Conflict::DeployedSince(model.clone()).into());
    }
    let settings = RolloutSettings { golden: Vec::new(), ..latest.settings.clone() };
    let back = NewRollout {
        model: model.clone(),
        version: version.to_string(),
        regions: Vec::new(),
        settings,
        evaluation: None,
    };
    back.planned(&known, Rollout::UNDOING, now)
}

/// The latest of each model.
pub async fn list(cluster: &Cluster) -> Result<Vec<Row>> {
    let known = cluster.read(&[Kind::Rollout, Kind::Version]).await?;
    let is_any_active = all::<Rollout>(&known).any(|(rollout, _)| rollout.is_active());
    let standings = if is_any_active { call(cluster.operator().standings()).await.ok() } else { None };
    let row = |(rollout, _): (&Rollout, _)| {
        let standing = standings.iter().flatten().find(|it| it.model == rollout.model && rollout.is_active());
        let evidence = standing.map_or(&rollout.evidence, |standing| &standing.evidence).clone();
        Row {
            rollout: Rollout { evidence, ..rollout.clone() },
            from_name: version::label(&known, rollout.from),
            to_name: version::label(&known, rollout.to),
            waits_for: standing.map(|standing| standing.waits_for.clone()),
        }
    };
    Ok(all(&known).map(row).collect())
}

pub async fn get(cluster: &Cluster, model: &ModelName) -> Result<Row> {
    let row = list(cluster).await?.into_iter().find(|row| row.rollout.model == *model);
    row.ok_or_else(|| Error::NotFound(ResourceId::Rollout(model.clone())))
}

pub(crate) fn servers<'a>(
    known: &'a Resources,
    model: &ModelName,
) -> impl Iterator<Item = (&'a Node, &'a OpenAiServer)> {
    let servers = all::<Node>(known).filter_map(|(node, _)| Some((node, node.server()?)));
    servers.filter(move |(_, server)| server.models.contains(model))
}

fn check_freeze(known: &Resources, now: UnixMs) -> Result<()> {
    match find::<Freeze>(known, &ResourceId::Freeze).filter(|freeze| now < freeze.until_unix_ms) {
        Some(freeze) => Err(Conflict::Frozen(freeze.clone()).into()),
        None => Ok(()),
    }
}

const KINDS: [Kind; 7] =
    [Kind::Guard, Kind::Model, Kind::Version, Kind::Deployment, Kind::Node, Kind::Rollout, Kind::Freeze];
const STARTED: &str = "started";
