//! What a round is decided from.

use crate::jobs::Job;
use crate::prefill::{Decoders, Partner};
use crate::rollouts::Progress;
use crate::sites::SiteKey;
use crate::tracks::{Parts, Track};
use crate::{hardware, transfers};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use types::admin::fleet::GpuTransfer;
use types::fleet::{Demand, Inventory, ScalerReport};
use types::intent::{
    Deployment, DrainScope, Kind, NodeKind, Placement, Pool, PoolKey, ReplicaSpec, Reservation, Resource,
    Revision, Scaling, ScheduledMin, Stored,
};
use types::{
    ClusterVersion, HardwareName, ModelName, ModelVersion, Monotonic, NodeKey, Place, Price, RegionName,
    TenantName, UnixMs, VersionName, ZoneName,
};

/// The maps hold only reports of the last few seconds.
#[derive(Clone, Copy)]
pub struct Facts<'a> {
    pub intent: &'a Intent,
    pub nodes: &'a BTreeMap<NodeKey, Arc<Inventory>>,
    pub edges: &'a BTreeMap<NodeKey, Arc<Demand>>,
    /// Or why a scaler cannot be reached.
    pub scalers: &'a BTreeMap<PoolKey, Result<ScalerReport, String>>,
    pub now: Monotonic,
    /// Only for schedules, and the end of a fixed number or a freeze. Everything else is measured with `now`, so clocks may step.
    pub wall: UnixMs,
}

/// The resources that the planner reads, indexed.
#[derive(Debug, Default)]
pub struct Intent {
    pub(crate) revision: Revision,
    pub(crate) places: BTreeMap<RegionName, Place>,
    pub(crate) agents: BTreeMap<NodeKey, ZoneName>,
    pub(crate) models: BTreeMap<Track, Model>,
    /// The sets of regions that policies allow.
    pub(crate) residencies: BTreeSet<Vec<RegionName>>,
    /// The replicas that have got their GPUs from other models.
    pub(crate) transfers: Vec<GpuTransfer>,
    /// Some voters could not store such a transfer.
    pub(crate) lacks_transfers: bool,
    /// Those that have not ended, the oldest first.
    pub(crate) jobs: Vec<Job>,
    drains: BTreeSet<DrainScope>,
    frozen_until: Option<UnixMs>,
}

/// All that runs one version of a model.
#[derive(Debug)]
pub(crate) struct Model {
    pub(crate) version: ModelVersion,
    /// The model's name stands for this version.
    pub(crate) is_deployed: bool,
    /// The model runs no other version.
    pub(crate) is_alone: bool,
    pub(crate) is_prefill: bool,
    /// A guard asks it for verdicts.
    pub(crate) is_guard: bool,
    /// The regions of the tenants with reservations, for those whose policy limits them.
    pub(crate) residencies: BTreeMap<TenantName, Vec<RegionName>>,
    /// Only for prefill replicas.
    pub(crate) decoders: BTreeMap<SiteKey, Decoders>,
    /// What decode replicas must leave of the budget, for a prefill replica that they depend on.
    pub(crate) reserve: u64,
    /// Only for decode replicas that serve nothing without a prefill replica in their zone.
    pub(crate) partners: BTreeMap<SiteKey, Partner>,
    pub(crate) version_name: Option<VersionName>,
    /// The model's rollout, while that is active.
    pub(crate) rollout: Option<Progress>,
    /// The cost of its stored pools, in nanos per hour.
    pub(crate) cost: u64,
    pub(crate) deployment: Option<(Deployment, Revision)>,
    /// What new replicas are started with on each kind of hardware. Each pool gives it an id.
    pub(crate) specs: BTreeMap<Option<HardwareName>, ReplicaSpec>,
    /// The slots of each kind, as a multiple of the fewest. Empty unless the model has kinds of hardware.
    pub(crate) sizes: BTreeMap<Option<HardwareName>, f64>,
    /// Only with kinds of hardware: the size that a rollout needs in each region.
    pub(crate) region_mins: BTreeMap<RegionName, u32>,
    pub(crate) pools: BTreeMap<SiteKey, (Pool, Revision)>,
    /// The nodes that operators have added for it.
    pub(crate) servers: Vec<Server>,
    /// What their provider charges in each region.
    pub(crate) provider_prices: BTreeMap<RegionName, Price>,
}

#[derive(Debug, Clone)]
pub(crate) struct Server {
    pub(crate) key: NodeKey,
    pub(crate) agent: Option<NodeKey>,
    pub(crate) slots: u32,
}

impl Intent {
    pub const KINDS: [Kind; 13] = [
        Kind::Region,
        Kind::Node,
        Kind::Policy,
        Kind::Tenant,
        Kind::Model,
        Kind::Version,
        Kind::Deployment,
        Kind::Drain,
        Kind::Pool,
        Kind::Split,
        Kind::Rollout,
        Kind::Freeze,
        Kind::Guard,
    ];

    pub fn new<'a>(revision: Revision, resources: impl IntoIterator<Item = &'a Stored>) -> Self {
        let mut intent = Self { revision, ..Self::default() };
        let (mut versions, mut parts) = (BTreeMap::new(), BTreeMap::<&ModelName, Parts<'_>>::new());
        let mut private = BTreeSet::new();
        let mut guarding = BTreeSet::new();
        let mut provider_prices = BTreeMap::new();
        let mut policies = BTreeMap::new();
        let mut policy_names = BTreeMap::new();
        let mut audiences = BTreeMap::<_, Vec<_>>::new();
        for Stored { resource, revision, .. } in resources {
            match resource {
                Resource::Region(region) => drop(intent.places.insert(region.name.clone(), region.place())),
                Resource::Node(node) => match &node.kind {
                    NodeKind::Agent(_) => drop(intent.agents.insert(node.key.clone(), node.zone.clone())),
                    NodeKind::OpenAi(server) => {
                        for model in &server.models {
                            let own =
                                Server { key: node.key.clone(), agent: node.host(), slots: server.slots };
                            let parts = parts.entry(model).or_default();
                            let servers = if server.is_prefill() {
                                &mut parts.prefill.servers
                            } else {
                                &mut parts.servers
                            };
                            servers.push((own, server.version));
                        }
                    }
                },
                Resource::Policy(policy) => {
                    intent.residencies.extend(Option::clone(&policy.regions));
                    policies.insert(&policy.name, &*policy.regions);
                }
                Resource::Version(version) => drop(versions.insert(version.version, &**version)),
                Resource::Deployment(it) => {
                    parts.entry(&it.model).or_default().deployment = Some((it, *revision));
                }
                Resource::Rollout(it) => parts.entry(&it.model).or_default().rollout = Some((it, *revision)),
                Resource::Split(it) => parts.entry(&it.model).or_default().split = Some(it),
                Resource::Pool(pool) => {
                    let parts = parts.entry(&pool.key.model).or_default();
                    let pools =
                        if pool.key.is_prefill() { &mut parts.prefill.pools } else { &mut parts.pools };
                    pools.entry(pool.track()).or_default().push((pool, *revision));
                }
                Resource::Drain(drain) => drop(intent.drains.insert(drain.scope.clone())),
                Resource::Freeze(freeze) => intent.frozen_until = Some(freeze.until_unix_ms),
                Resource::Model(model) => {
                    private.extend(model.private.then_some(&model.name));
                    provider_prices.insert(&model.name, &model.provider_prices);
                }
                Resource::Tenant(tenant) => {
                    policy_names.extend(tenant.policy.iter().map(|policy| (&tenant.name, policy)));
                    tenant
                        .private_models
                        .iter()
                        .for_each(|model| audiences.entry(model).or_default().push(&tenant.name));
                }
                Resource::Guard(guard) => guarding.extend(&guard.model),
                Resource::Zone(_) | Resource::Key(_) => {}
                Resource::Domain(_)
                | Resource::Frontend(_)
                | Resource::DnsKey(_)
                | Resource::Certificate(_)
                | Resource::Acme(_)
                | Resource::Issuer(_)
                | Resource::Tool(_)
                | Resource::FormerStore(_)
                | Resource::Erasure(_)
                | Resource::GpuJob(_)
                | Resource::Adoption(_) => {}
            }
        }
        intent.models = parts
            .into_iter()
            .flat_map(|(name, parts)| parts.divide(name, &versions, &intent.agents))
            .collect();
        for (track, model) in intent.models.iter_mut().filter(|(track, _)| private.contains(&track.model)) {
            let tenants = audiences.get(&track.model).map_or(&[][..], Vec::as_slice);
            hardware::keep_private(model, &track.model, tenants);
        }
        for (track, model) in &mut intent.models {
            model.is_guard = guarding.contains(&track.model);
            model.provider_prices =
                provider_prices.get(&track.model).map(|it| BTreeMap::clone(it)).unwrap_or_default();
            let residency = |tenant: &TenantName| {
                Some((tenant.clone(), (*policies.get(policy_names.get(tenant)?)?).clone()?))
            };
            model.residencies = model.reservations().iter().filter_map(|it| residency(&it.tenant)).collect();
        }
        intent.transfers = transfers::stored(&intent.models);
        intent
    }

    /// Without this, the newest version applies.
    #[must_use]
    pub fn with_cluster_version(self, version: ClusterVersion) -> Self {
        Self { lacks_transfers: version < ClusterVersion::SHARES_GPUS, ..self }
    }

    /// Jobs come apart from other resources, because each depends on a tenant, of which there may be a million.
    #[must_use]
    pub fn with_jobs(self, mut jobs: Vec<Job>) -> Self {
        jobs.sort_by_key(|it| (it.job.id.created(), it.job.name.clone()));
        Self { jobs, ..self }
    }

    /// Whether it was made for this version.
    pub fn suits(&self, version: ClusterVersion) -> bool {
        self.lacks_transfers == (version < ClusterVersion::SHARES_GPUS)
    }

    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// With the revision of each.
    pub fn pools(&self) -> impl Iterator<Item = &(Pool, Revision)> {
        self.models.values().flat_map(|model| model.pools.values())
    }

    pub(crate) fn is_region_drained(&self, region: &RegionName) -> bool {
        !self.drains.is_empty() && self.drains.contains(&DrainScope::Region(region.clone()))
    }

    pub(crate) fn is_drained(&self, node: &NodeKey) -> bool {
        !self.drains.is_empty()
            && (self.drains.contains(&DrainScope::Node(node.clone())) || self.is_region_drained(&node.region))
    }
}

impl Facts<'_> {
    pub fn is_frozen(&self) -> bool {
        self.intent.frozen_until.is_some_and(|until| self.wall < until)
    }
}

impl Model {
    pub(crate) fn new(version: ModelVersion) -> Self {
        let (is_deployed, is_alone, version_name, rollout, cost, deployment, specs, pools, servers) =
            Default::default();
        let (is_prefill, decoders, reserve) = Default::default();
        Self {
            version,
            is_deployed,
            is_alone,
            is_prefill,
            is_guard: false,
            residencies: BTreeMap::new(),
            provider_prices: BTreeMap::new(),
            decoders,
            partners: BTreeMap::new(),
            reserve,
            version_name,
            rollout,
            cost,
            deployment,
            specs,
            sizes: BTreeMap::new(),
            region_mins: BTreeMap::new(),
            pools,
            servers,
        }
    }

    /// Whether a report is about this track. Only the deployed version may go unnamed.
    pub(crate) fn has(&self, version: Option<ModelVersion>) -> bool {
        match version {
            Some(version) if self.is_prefill => version == self.version.for_prefill() && !self.is_left_over(),
            Some(version) => version == self.version && (self.is_deployed || !self.is_left_over()),
            None => self.is_deployed,
        }
    }

    /// It only has to drain its pools.
    fn is_left_over(&self) -> bool {
        self.deployment.is_none() && self.servers.is_empty()
    }

    pub(crate) fn deployment(&self) -> Option<&Deployment> {
        self.deployment.as_ref().map(|(deployment, _)| deployment)
    }

    pub(crate) fn scaling(&self) -> Option<Scaling> {
        self.deployment()?.scaling
    }

    /// The same, with the `min` that applies now.
    pub(crate) fn scaling_at(&self, now: UnixMs) -> Option<Scaling> {
        let scaling = self.scaling()?;
        Some(Scaling { min: self.scheduled(now).map_or(scaling.min, |entry| entry.min), ..scaling })
    }

    /// The entry of its schedule that raises `min` now. It applies early enough for the slowest start.
    pub(crate) fn scheduled(&self, now: UnixMs) -> Option<&ScheduledMin> {
        let deployment = self.deployment().filter(|it| !it.schedule.is_empty())?;
        let usual = deployment.scaling?.min;
        let start_ms = self.pools.values().filter_map(|(pool, _)| pool.learned.start_ms).max();
        // Starts vary, and the stored time may be a quarter off.
        let lead = start_ms.map_or(UNKNOWN_START, |ms| Duration::from_millis(ms.into()) * 3 / 2 + PLAN_TAKES);
        let due = deployment.schedule.iter().filter(|entry| entry.min > usual && entry.applies(now, lead));
        due.max_by_key(|entry| entry.min)
    }

    pub(crate) fn reservations(&self) -> &[Reservation] {
        self.deployment().filter(|it| it.scaling.is_some()).map_or(&[], |it| &it.reservations)
    }

    pub(crate) fn has_kinds(&self) -> bool {
        !self.sizes.is_empty()
    }

    pub(crate) fn placement(&self, site: &SiteKey) -> Option<&Placement> {
        self.deployment()?.placement_on(&site.region, site.hardware.as_ref())
    }

    /// What new replicas are started with there.
    pub(crate) fn spec(&self, site: &SiteKey) -> Option<&ReplicaSpec> {
        self.specs.get(&site.hardware)
    }

    /// The size of a replica there.
    pub(crate) fn size(&self, site: &SiteKey) -> f64 {
        self.sizes.get(&site.hardware).copied().unwrap_or(1.0)
    }

    /// The most requests that a replica on this hardware is configured to run.
    pub(crate) fn slots(&self, hardware: Option<&HardwareName>) -> u32 {
        let of_removed_kind = || {
            let mut pools = self
                .pools
                .values()
                .filter(|(pool, _)| hardware.is_some() && pool.hardware.as_ref() == hardware);
            pools.find_map(|(pool, _)| pool.specs.last())
        };
        let spec = self.specs.get(&hardware.cloned()).or_else(of_removed_kind);
        let server_slots = || self.servers.iter().map(|server| server.slots).max();
        spec.map(|spec| spec.engine.slots).or_else(server_slots).unwrap_or(1)
    }

    /// The pools in one region.
    pub(crate) fn pools_in<'a>(&'a self, region: &'a RegionName) -> impl Iterator<Item = &'a Pool> {
        let pools = self.pools.range(SiteKey { region: region.clone(), hardware: None }..);
        pools.take_while(move |(site, _)| site.region == *region).map(|(_, (pool, _))| pool)
    }
}

/// The entries of a map that belong to one region.
pub(crate) fn in_region<T>(
    all: &BTreeMap<NodeKey, T>,
    region: RegionName,
) -> impl Iterator<Item = (&NodeKey, &T)> + Clone {
    let first = NodeKey { region: region.clone(), node: "a".parse().expect("no name sorts before it") };
    all.range(first..).take_while(move |(key, _)| key.region == region)
}

/// How long before its hours a schedule applies, until a start was measured.
const UNKNOWN_START: Duration = Duration::from_secs(300);
/// Until a write has reached agents, and edges have tested the new replica.
const PLAN_TAKES: Duration = Duration::from_secs(10);
