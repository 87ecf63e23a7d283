//! Jobs on idle GPUs: their orders, what the planner knows of them, and their directories in stores.

use crate::cluster::call;
use crate::error::{Conflict, Invalid, Result};
use crate::resources::{all, require};
use crate::{Cluster, Error, Plan, Resources, cluster_version, moment, store_call, tenant, version};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use types::admin::store_call::{JobFiles, StoreCall};
use types::intent::{
    Expect, ExportName, GpuJob, JobBase, JobEnd, JobOutcome, Kind, Model, Needs, Operation, Placeholder,
    Region, Resource, ResourceId, Version,
};
use types::jobs::{JobStanding, JobState, JobTally};
use types::{ClusterVersion, JobName, ModelName, Money, ProgramName, RegionName, StoredId, TenantName};

#[derive(Debug, Clone, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewJob {
    pub name: JobName,
    /// An entry of the agents' `programs`.
    pub program: ProgramName,
    /// `{files}`, `{input}`, `{output}` and `{checkpoint}` become paths. A group has `{rank}`, `{nodes}` and `{leader}`.
    #[serde(default)]
    pub args: Vec<String>,
    /// On each of its nodes.
    pub needs: Needs,
    /// The model whose files it gets.
    pub model: Option<ModelName>,
    /// The name or digest of a version of that model. Absent: the deployed one.
    pub version: Option<String>,
    /// Absent: that of its export, or the only one that it may use.
    pub region: Option<RegionName>,
    /// It stays in this tenant's regions, and its files are erased with the tenant. Absent: that of its export.
    pub tenant: Option<TenantName>,
    /// Its input.
    pub export: Option<ExportName>,
    /// The file that its program writes last into a checkpoint. Absent: `trainer_state.json`.
    pub complete_when: Option<String>,
    /// What an hour of one GPU costs while the job has it.
    #[serde(default)]
    pub price: Money,
}

/// A job, with how far it is.
#[derive(Debug, Clone, Serialize, JsonSchema)]
#[schemars(rename = "GpuJobStatus")]
pub struct Row {
    /// Its tally is the current one.
    #[serde(flatten)]
    pub job: GpuJob,
    pub state: JobState,
    /// What it waits for, or why it has not succeeded.
    pub detail: String,
    /// Why its checkpoints do not reach the store; empty if they do.
    pub problem: String,
}

impl Row {
    pub fn new(job: &GpuJob, standings: &[JobStanding]) -> Self {
        let row = |state, detail: &str| Self {
            job: job.clone(),
            state,
            detail: detail.to_owned(),
            problem: String::new(),
        };
        match (&job.end, standings.iter().find(|it| it.id == job.id)) {
            (Some(end), _) => row(end.outcome.into(), &end.detail),
            (None, Some(JobStanding { state, detail, problem, tally, .. })) => Self {
                job: GpuJob { tally: *tally, ..job.clone() },
                problem: problem.clone(),
                ..row(*state, detail)
            },
            (None, None) if job.nodes.is_empty() => row(JobState::Waiting, "the planner has not seen it yet"),
            (None, None) => row(JobState::Unknown, "no voter tells how far it is"),
        }
    }
}

/// The newest first.
pub async fn list(cluster: &Cluster) -> Result<Vec<Row>> {
    let known = cluster.read(&[Kind::GpuJob]).await?;
    let mut rows = rows(cluster, &known).await;
    rows.sort_by_key(|row| std::cmp::Reverse(row.job.id.created()));
    Ok(rows)
}

pub async fn get(cluster: &Cluster, name: &JobName) -> Result<Row> {
    let id = ResourceId::GpuJob(name.clone());
    let known = cluster.read_ids(&[&id]).await?;
    rows(cluster, &known).await.pop().ok_or(Error::NotFound(id))
}

async fn rows(cluster: &Cluster, known: &Resources) -> Vec<Row> {
    let mut standings = Vec::new();
    if all::<GpuJob>(known).any(|(job, _)| job.end.is_none()) {
        standings = call(cluster.operator().gpu_jobs()).await.unwrap_or_default();
    }
    all::<GpuJob>(known).map(|(job, _)| Row::new(job, &standings)).collect()
}

/// Checks a job, and has an edge make its directory. It runs once [`plan_run`] is written; otherwise [`erase`] it.
pub async fn prepare(cluster: &Cluster, new: NewJob, uploads_input: bool) -> Result<GpuJob> {
    if cluster_version::current(cluster).await? < ClusterVersion::RUNS_JOBS {
        let needed = ClusterVersion::RUNS_JOBS;
        return Err(Error::NeedsUpgrade(format!("jobs need cluster version {needed}; upgrade all voters")));
    }
    let id = ResourceId::GpuJob(new.name.clone());
    let known = cluster
        .read_ids_and_kinds(&[&id], &[Kind::Region, Kind::Model, Kind::Version, Kind::Deployment])
        .await?;
    if known.contains_key(&id) {
        return Err(Conflict::State(format!("{id} exists; remove it, or choose another name")).into());
    }
    let tenant = match (&new.tenant, &new.export) {
        (Some(tenant), Some(export)) if *tenant != export.owner.tenant => {
            return Err(invalid(format!("{export} is not of tenant {tenant}")));
        }
        (tenant, export) => tenant.clone().or(export.as_ref().map(|it| it.owner.tenant.clone())),
    };
    let region = region_of(cluster, &known, &new, tenant.as_ref()).await?;
    let mut job = GpuJob {
        base: base_of(&known, &new)?,
        name: new.name,
        id: StoredId::new(region.clone(), moment::now(), [0; 10]),
        program: new.program,
        args: new.args,
        needs: new.needs,
        owner: None,
        store: String::new(),
        export: new.export,
        complete_when: new.complete_when.unwrap_or_else(|| GpuJob::COMPLETE_WHEN.to_owned()),
        price: new.price,
        attempt: 0,
        nodes: Vec::new(),
        tally: JobTally::default(),
        end: None,
    };
    if job.uses(Placeholder::Input) && job.export.is_none() && !uploads_input {
        return Err(invalid("its arguments have {input}, but it has no input".to_owned()));
    }
    let edge = store_call::edge_near(cluster, &region).await?;
    let begin = StoreCall::BeginJob { name: job.name.clone(), region, tenant, export: job.export.clone() };
    JobFiles { id: job.id, owner: job.owner, store: job.store, .. } = store_call::json(&edge, &begin).await?;
    if let Err(rejected) = cluster.check(&plan_run(&job)).await {
        return erase(cluster, &job).await.and(Err(rejected));
    }
    Ok(job)
}

async fn region_of(
    cluster: &Cluster,
    known: &Resources,
    new: &NewJob,
    tenant: Option<&TenantName>,
) -> Result<RegionName> {
    let mut allowed = Vec::from_iter(all::<Region>(known).map(|(region, _)| region.name.clone()));
    if let Some(tenant) = tenant {
        allowed = tenant::get(cluster, tenant).await?.regions.unwrap_or(allowed);
    }
    match (&new.region, &new.export, &allowed[..]) {
        (Some(region), Some(export), _) if *region != export.id.region => Err(invalid(format!(
            "a job runs in the region of its export; export again with --region {region}"
        ))),
        (_, Some(export), _) => Ok(export.id.region.clone()),
        (Some(region), None, _) => {
            require::<Region>(known, &ResourceId::Region(region.clone())).map(|_| region.clone())
        }
        (None, None, [only]) => Ok(only.clone()),
        (None, None, _) => {
            Err(invalid(format!("name its region, one of {}", crate::names::listed(&allowed))))
        }
    }
}

fn base_of(known: &Resources, new: &NewJob) -> Result<Option<JobBase>> {
    let Some(model) = &new.model else {
        return new.version.as_ref().map_or(Ok(None), |_| Err(invalid("a version needs a model".to_owned())));
    };
    require::<Model>(known, &ResourceId::Model(model.clone()))?;
    let mut versions = version::versions(known, model).map(|(version, _)| version);
    let only = versions.next().filter(|_| versions.next().is_none());
    let found = match &new.version {
        Some(text) => Some(version::find(known, model, text)?),
        None => {
            crate::resources::find::<Version>(known, &ResourceId::Version(version::current(known, model)))
                .or(only)
        }
    };
    let has_files =
        |it: &&Version| it.origin.is_some() || !it.files.is_empty() || it.source.starts_with("file://");
    let found = found.filter(has_files).ok_or_else(|| {
        invalid(format!(
            "{model} has no deployed version with files; name a version, or add one with `rhumb model add`"
        ))
    })?;
    Ok(Some(JobBase { model: model.clone(), version: found.version }))
}

pub fn plan_run(job: &GpuJob) -> Plan {
    Plan::single(Expect::Absent, Operation::Put(Resource::GpuJob(job.clone().into())))
}

/// Empty if it is cancelled already. The planner may change the job before this is written.
pub async fn plan_cancel(cluster: &Cluster, name: &JobName) -> Result<Plan> {
    let id = ResourceId::GpuJob(name.clone());
    let known = cluster.read_ids(&[&id]).await?;
    let Row { job, state, .. } = rows(cluster, &known).await.pop().ok_or(Error::NotFound(id))?;
    if job.end.is_some() {
        let has_ended = Conflict::State(format!("job/{name} has {state} already"));
        return if state == JobState::Cancelled { Ok(Plan::default()) } else { Err(has_ended.into()) };
    }
    let mut tally = job.tally;
    tally.lose_work();
    let end = JobEnd { outcome: JobOutcome::Cancelled, unix_ms: moment::now(), detail: String::new() };
    Ok(Plan::put(&known, [Resource::GpuJob(job.ended(tally, end).into())]))
}

/// [`erase`] its files first, since only the job says where they are.
pub async fn plan_remove(cluster: &Cluster, name: &JobName) -> Result<(GpuJob, Plan)> {
    let id = ResourceId::GpuJob(name.clone());
    let known = cluster.read_ids(&[&id]).await?;
    let (job, stored) = require::<GpuJob>(&known, &id)?;
    if job.end.is_none() {
        return Err(Conflict::State(format!("{id} has not ended; `rhumb job cancel {name}` ends it")).into());
    }
    Ok((job.clone(), Plan::remove([stored])))
}

pub async fn erase(cluster: &Cluster, job: &GpuJob) -> Result<()> {
    ask(cluster, job, StoreCall::EraseJob(job.into())).await.map(drop)
}

/// Fails unless its files may be read. The audit log says who has asked.
pub async fn open(cluster: &Cluster, job: &GpuJob) -> Result<()> {
    ask(cluster, job, StoreCall::OpenJob(job.into())).await.map(drop)
}

/// The end of what an attempt has printed, of the latest by default.
pub async fn log(cluster: &Cluster, job: &GpuJob, attempt: Option<u32>) -> Result<String> {
    if attempt.is_some_and(|attempt| !(1..=job.attempt).contains(&attempt)) {
        return Err(invalid(format!("job/{} has had {} attempts", job.name, job.attempt)));
    }
    let log = ask(cluster, job, StoreCall::ReadJobLog { files: job.into(), attempt }).await?;
    Ok(String::from_utf8_lossy(&log).into_owned())
}

async fn ask(cluster: &Cluster, job: &GpuJob, call: StoreCall) -> Result<Vec<u8>> {
    store_call::bytes(&store_call::edge_near(cluster, job.region()).await?, &call).await
}

fn invalid(text: String) -> Error {
    Invalid::Request(text).into()
}
