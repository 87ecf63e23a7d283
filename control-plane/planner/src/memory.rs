//! What the planner remembers about one model between rounds. None of it is needed for safety.

mod site;

pub(crate) use site::{Lack, ReplicaMemory, SiteMemory};

use crate::arrivals::{ModelArrivals, Sample};
use crate::census::{Health, Site};
use crate::demand::{Class, Sizing};
use crate::facts::Model;
use crate::forecast::Mean;
use crate::headroom::allowed;
use crate::rates::{Rates, SlotEstimate};
use crate::sites::{SiteKey, SiteSet, requirements};
use crate::speeds::SpeedSamples;
use crate::targets::{Observed, TargetEstimate};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use types::attainment::Attainment;
use types::intent::{Pool, ReplicaSpec, Revision, Scaling, TargetFit};
use types::{HardwareName, Monotonic, RegionName};

#[derive(Debug)]
pub(crate) struct Memory {
    pub(crate) sites: BTreeMap<SiteKey, SiteMemory>,
    /// By the regions that they may use; `None` for all.
    pub(crate) classes: BTreeMap<Option<Vec<RegionName>>, Class>,
    pub(crate) rates: Rates,
    estimates: BTreeMap<Option<HardwareName>, SlotEstimate>,
    /// Empty unless the deployment has targets.
    pub(crate) targets: TargetEstimates,
    /// Its `slots` are those of the kind of hardware that has the fewest.
    pub(crate) sizing: Sizing,
    /// Requests at engines and in their queues, without those that only fill idle slots.
    pub(crate) occupied: Mean,
    /// Positive if they are clearly more than the edges report.
    pub(crate) unreported: Mean,
    pub(crate) waiting: u32,
    /// Time since the model had a request, or since the planner has known it.
    pub(crate) idle: Duration,
    /// Time since an edge had a request that only fills idle slots.
    filler_idle: Duration,
    /// Whether all edges and agents have reported.
    pub(crate) is_complete: bool,
    pub(crate) known_since: Monotonic,
    /// When an edge last woke a replica. Its report of the request may come later than the agent's.
    pub(crate) woken_at: Option<Monotonic>,
    /// When a rollout or a freeze last kept its replicas. The demand after that may differ.
    pub(crate) held_at: Option<Monotonic>,
    pub(crate) shrunk_at: Option<Monotonic>,
    /// When a replica last had to make room for another, and how many served before.
    pub(crate) made_room: Option<(Monotonic, u32)>,
    /// When its last replica gave way to another model.
    pub(crate) gave_way_at: Option<Monotonic>,
    /// The rounds in a row in which its clients have waited for a GPU that no other model could spare.
    pub(crate) refusals: u32,
    /// Its clients waited for a GPU in the last round.
    pub(crate) wants_gpus: bool,
    /// The number of replicas when the demand was last known.
    pub(crate) last_wanted: u32,
    observed_at: Monotonic,
    specs: BTreeMap<Option<HardwareName>, ReplicaSpec>,
    revision: Option<Revision>,
}

type TargetEstimates = BTreeMap<Option<HardwareName>, TargetEstimate>;

impl Memory {
    pub(crate) fn new(model: &Model, now: Monotonic) -> Self {
        let stored = model.pools.iter().map(|(site, (pool, _))| (site, pool.learned));
        let mut stored = stored.filter(|(_, learned)| learned.request_ms.is_some());
        let estimates =
            stored.clone().rev().map(|(site, it)| (site.hardware.clone(), SlotEstimate::new(it))).collect();
        let rates = Rates::new(stored.next().map(|(_, learned)| learned).unwrap_or_default());
        let sites = BTreeMap::new();
        let inherit = |(site, (pool, _)): (&SiteKey, &(Pool, Revision))| {
            Some((
                site.hardware.clone(),
                TargetEstimate::new(model.scaling()?.targets?, pool.learned.targets),
            ))
        };
        let targets = model.pools.iter().filter_map(inherit).collect();
        Self {
            sizing: sizing(model, &rates, (&estimates, &targets), &sites),
            estimates,
            targets,
            sites,
            classes: BTreeMap::new(),
            rates,
            occupied: Mean::default(),
            unreported: Mean::default(),
            waiting: 0,
            idle: Duration::ZERO,
            filler_idle: Duration::MAX,
            is_complete: false,
            known_since: now,
            woken_at: None,
            held_at: None,
            shrunk_at: None,
            made_room: None,
            gave_way_at: None,
            refusals: 0,
            wants_gpus: false,
            last_wanted: 0,
            observed_at: now,
            specs: model.specs.clone(),
            revision: model.deployment.as_ref().map(|(_, revision)| *revision),
        }
    }

    pub(crate) fn observe(
        &mut self,
        model: &Model,
        sites: &[Site<'_>],
        arrivals: ModelArrivals<'_>,
        now: Monotonic,
    ) {
        self.follow(model);
        self.sites.retain(|key, _| sites.iter().any(|site| site.key == *key));
        self.estimates
            .retain(|kind, _| kind.is_none() || sites.iter().any(|site| site.key.hardware == *kind));
        let elapsed = now.since(std::mem::replace(&mut self.observed_at, now)).clamp(ROUND_MIN, ROUND_MAX);
        let mut members = sites.iter().flat_map(|site| &site.members);
        self.is_complete = arrivals.is_complete && members.all(|member| member.health != Health::Unknown);
        self.learn_targets(model, sites, elapsed, now);
        let running: u32 = sites.iter().map(|site| site.load.running).sum();
        if self.is_complete {
            let served = arrivals.samples.iter().map(|sample| sample.served_per_second).sum();
            let has_fillers = arrivals.samples.iter().any(|it| is_filler(it) && at_engines(it) > 0.0);
            self.rates.learn(running, served, has_fillers, elapsed);
            for kind in BTreeSet::from_iter(sites.iter().map(|site| &site.key.hardware)) {
                let engines =
                    sites.iter().filter(|site| site.key.hardware == *kind).flat_map(|site| &site.engines);
                self.estimates.entry(kind.clone()).or_default().learn(engines, elapsed);
            }
        }
        let stretch = self.stretch(sites);
        let sizing = sizing(model, &self.rates, (&self.estimates, &self.targets), &self.sites);
        // The peaks until now were measured on far fuller replicas.
        if sizing.slots < self.sizing.slots * 0.75 && self.targets.values().any(|it| it.fit.slots.is_some()) {
            self.classes.values_mut().for_each(Class::forget_peaks);
        }
        self.sizing = Sizing { stretch, ..sizing };
        let queued: u32 = sites.iter().map(|site| site.load.queued).sum();
        let occupied = queued + running;
        let (fillers, demand): (Vec<_>, Vec<_>) =
            arrivals.samples.iter().partition(|sample| is_filler(sample));
        let filled: f64 = fillers.iter().copied().map(at_engines).sum();
        self.filler_idle =
            fillers.iter().map(|it| Duration::from_millis(it.flow.idle_ms)).min().unwrap_or(Duration::MAX);
        self.occupied.add((f64::from(occupied) - filled).max(0.0), elapsed, self.sizing.scale_down / 5);
        let sent: f64 = arrivals.samples.iter().map(at_engines).sum();
        self.unreported.add(
            f64::from(occupied) - REPORTS_DIFFER_BY * sent,
            elapsed,
            self.sizing.scale_down / 5,
        );
        self.waiting = demand.iter().map(|sample| sample.flow.held).fold(queued, u32::saturating_add);
        self.observe_classes(sites, arrivals.samples, queued, elapsed, now);
        let own = if occupied > 0 { Duration::ZERO } else { self.idle + elapsed };
        self.idle =
            self.classes.values().map(|class| class.idle).fold(own.min(self.filler_idle), Duration::min);
    }

    fn learn_targets(&mut self, model: &Model, sites: &[Site<'_>], elapsed: Duration, now: Monotonic) {
        let Some(targets) = model.scaling().and_then(|scaling| scaling.targets) else {
            return self.targets.clear();
        };
        let kinds = BTreeSet::from_iter(sites.iter().map(|site| &site.key.hardware));
        self.targets.retain(|kind, estimate| kinds.contains(kind) && estimate.targets() == targets);
        let measured = self.targets.iter().filter(|(_, it)| it.fit.is_measured);
        let shares = measured
            .filter_map(|(kind, it)| Some(f64::from(it.fit.slots?) / f64::from(model.slots(kind.as_ref()))));
        let share = shares.reduce(f64::min);
        for kind in kinds {
            let slots = f64::from(model.slots(kind.as_ref()));
            let own = || sites.iter().filter(|site| site.key.hardware == *kind);
            let mut recent = Attainment::new(targets);
            own().flat_map(|site| &site.attainments).for_each(|replica| recent.merge(replica, 1.0));
            let observed = Observed {
                recent,
                has_backlog: self.waiting > 2 + sites.iter().map(|site| site.load.running).sum::<u32>() / 2,
                slots,
                guess: share.map(|share| (share * slots).max(1.0) as u32),
            };
            let new = || TargetEstimate::new(targets, TargetFit::default());
            self.targets.entry(kind.clone()).or_insert_with(new).learn(observed, elapsed, now);
        }
    }

    /// What the busy slots are multiplied by, so that they are those at the load that the planner aims at.
    ///
    /// Fuller replicas keep each request for longer. Without this, the demand would grow with an overload, and shrink with
    /// each replica that is added, so the fleet would swing.
    fn stretch(&self, sites: &[Site<'_>]) -> f64 {
        if self.targets.is_empty() {
            return 1.0;
        }
        let need: f64 = self.classes.values().map(|class| class.present_need(self.sizing)).sum();
        let load: f64 = self.classes.values().map(|class| class.present_load(self.sizing)).sum();
        let fill = if need > 0.0 { (load / need).min(1.0) } else { 1.0 };
        let mut busy = 0.0;
        let mut stretched = 0.0;
        for site in sites {
            let Some(estimate) = self.targets.get(&site.key.hardware) else { continue };
            let Some(slots) = estimate.fit.slots else { continue };
            for running in site.engines.iter().map(|engine| f64::from(engine.running)) {
                busy += running;
                stretched += running * estimate.stretch(running, fill * f64::from(slots)).unwrap_or(1.0);
            }
        }
        if busy > 0.0 { stretched / busy } else { 1.0 }
    }

    /// What is known of a kind of hardware and the targets.
    pub(crate) fn target_fit(&self, site: &SiteKey) -> TargetFit {
        self.targets.get(&site.hardware).map(|estimate| estimate.fit).unwrap_or_default()
    }

    fn observe_classes(
        &mut self,
        sites: &[Site<'_>],
        samples: &[Sample<'_>],
        queued: u32,
        elapsed: Duration,
        now: Monotonic,
    ) {
        let mut by_class: BTreeMap<_, Vec<&Sample<'_>>> = BTreeMap::new();
        samples
            .iter()
            .filter(|sample| !is_filler(sample))
            .for_each(|sample| by_class.entry(&sample.flow.regions).or_default().push(sample));
        let is_new = now.since(self.known_since) > FIRST_REPORTS;
        for regions in by_class.keys() {
            if !self.classes.contains_key(*regions) && self.classes.len() < CLASSES_MAX {
                self.classes.insert((*regions).clone(), Class::new(is_new));
            }
        }

        let all = samples.iter().map(at_engines).sum::<f64>().max(1.0);
        self.classes.retain(|regions, class| {
            let samples = by_class.get(regions).map_or(&[][..], Vec::as_slice);
            let share = samples.iter().copied().map(at_engines).sum::<f64>() / all;
            let idle = class.idle;
            class.observe(samples, f64::from(queued) * share, self.sizing, elapsed, now);
            // Its clients were told to come back when the start is over.
            let set = allowed(sites, regions.as_deref());
            if set.sum(|at| sites[at].serving()) == 0 && set.iter().any(|at| sites[at].is_starting()) {
                class.idle = class.idle.min(idle);
            }
            class.idle < FORGOTTEN_AFTER
        });
    }

    /// The requests that a replica on this hardware runs.
    pub(crate) fn slots(&self, model: &Model, hardware: Option<&HardwareName>) -> f64 {
        if model.has_kinds() {
            slots(model, (&self.estimates, &self.targets), hardware)
        } else {
            self.sizing.slots
        }
    }

    /// `None` until a replica of the site's kind was seen to be full.
    pub(crate) fn learned_slots(&self, site: &SiteKey) -> Option<f64> {
        self.estimates.get(&site.hardware)?.slots
    }

    /// The load that a replica of a site carries, in the replicas of `sizing`.
    pub(crate) fn weight(&self, model: &Model, site: &SiteKey) -> f64 {
        self.slots(model, site.hardware.as_ref()) / self.sizing.slots
    }

    /// The time without requests after which the last replica goes.
    pub(crate) fn idle_time(&self, scaling: &Scaling) -> Duration {
        let configured = scaling.idle_seconds.map(|seconds| Duration::from_secs(seconds.into()));
        let usual = configured.unwrap_or(IDLE_MIN.max(IDLE_STARTS * self.sizing.start));
        // Otherwise a model that has given up its idle replica would take the next free GPU for the same old requests.
        self.gave_way_at.map_or(usual, |at| usual.min(self.observed_at.since(at) + CLIENTS_LEFT_AFTER))
    }

    /// The loads of the classes that have clients now, by the sets of sites that must carry them.
    pub(crate) fn present_loads(&self, sites: &[Site<'_>]) -> Vec<(SiteSet, f64)> {
        let present = self.classes.iter().filter(|(_, class)| class.idle < CLIENTS_LEFT_AFTER);
        let loads = present.map(|(regions, class)| {
            (allowed(sites, regions.as_deref()), class.present_load(self.sizing).max(f64::MIN_POSITIVE))
        });
        requirements(&Vec::from_iter(loads))
    }

    /// Whether the edges have had no request for that long. Their own requests, such as golden prompts, do not count.
    pub(crate) fn has_no_clients(&self, model: &Model, now: Monotonic) -> bool {
        let idle =
            self.classes.values().map(|class| class.idle).fold(now.since(self.known_since), Duration::min);
        match model.scaling() {
            Some(scaling) => self.is_complete && idle.min(self.filler_idle) >= self.idle_time(&scaling),
            None => !model.is_deployed,
        }
    }

    /// An operator who changes a deployment may have fixed what failed, and expects another try.
    fn follow(&mut self, model: &Model) {
        let revision = model.deployment.as_ref().map(|(_, revision)| *revision);
        if std::mem::replace(&mut self.revision, revision) == revision {
            return;
        }
        self.sites.values_mut().for_each(SiteMemory::retry_now);
        let before = std::mem::replace(&mut self.specs, model.specs.clone());
        let has_changed = |kind: &Option<HardwareName>| before.get(kind) != model.specs.get(kind);
        for (_, site) in self.sites.iter_mut().filter(|(key, _)| has_changed(&key.hardware)) {
            site.setback = None;
            site.speeds = SpeedSamples::default();
        }
        // Other flags may give a replica more slots or fewer.
        for (_, estimate) in self.estimates.iter_mut().filter(|(kind, _)| has_changed(kind)) {
            estimate.slots = None;
        }
        self.targets.retain(|kind, _| !has_changed(kind));
    }
}

/// The lines of a batch need a replica in no region. Edges report them only so that the load of engines is explained.
fn is_filler(sample: &Sample<'_>) -> bool {
    sample.flow.regions.as_ref().is_some_and(Vec::is_empty)
}

fn at_engines(sample: &Sample<'_>) -> f64 {
    sample.flow.open.saturating_sub(sample.flow.held).into()
}

fn slots(
    model: &Model,
    (estimates, targets): (&BTreeMap<Option<HardwareName>, SlotEstimate>, &TargetEstimates),
    hardware: Option<&HardwareName>,
) -> f64 {
    let within_targets = targets.get(&hardware.cloned()).and_then(|it| it.fit.slots);
    let most = f64::from(model.slots(hardware).min(within_targets.unwrap_or(u32::MAX)));
    estimates.get(&hardware.cloned()).and_then(|it| it.slots).unwrap_or(most).min(most).max(1.0)
}

fn sizing(
    model: &Model,
    rates: &Rates,
    estimates: (&BTreeMap<Option<HardwareName>, SlotEstimate>, &TargetEstimates),
    sites: &BTreeMap<SiteKey, SiteMemory>,
) -> Sizing {
    let scaling = model.scaling().unwrap_or(Scaling::up_to(0));
    let fewest = model.sizes.keys().map(|kind| slots(model, estimates, kind.as_ref())).reduce(f64::min);
    Sizing {
        request_seconds: rates.request_seconds().unwrap_or(0.0),
        slots: fewest.unwrap_or_else(|| slots(model, estimates, None)),
        utilization: f64::from(scaling.utilization_percent.max(1)) / 100.0,
        stretch: 1.0,
        start: sites.values().filter_map(|site| site.starts.usual()).max().unwrap_or_default(),
        scale_down: Duration::from_secs(scaling.scale_down_seconds.max(1).into()),
    }
}

/// A model without a request for this long has no traffic.
pub(crate) const CLIENTS_LEFT_AFTER: Duration = Duration::from_secs(30);
const IDLE_MIN: Duration = Duration::from_secs(900);
/// So at most a tenth of the time is spent on starts.
const IDLE_STARTS: u32 = 10;
/// Edges and agents do not count at the same moment.
const REPORTS_DIFFER_BY: f64 = 1.2;
const ROUND_MIN: Duration = Duration::from_millis(10);
/// After a longer pause, one sample must not stand for all of it.
const ROUND_MAX: Duration = Duration::from_secs(60);
/// By then a new planner has heard every edge.
const FIRST_REPORTS: Duration = Duration::from_secs(15);
/// Requests of further classes still count through the queues of engines.
const CLASSES_MAX: usize = 64;
/// A class that is only used by day keeps its history.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(25 * 3600);
