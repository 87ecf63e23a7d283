//! What the planner remembers about one model between rounds. None of it is needed for safety.

mod site;

pub(crate) use site::{Lack, ReplicaMemory, SiteMemory};

use crate::arrivals::{ModelArrivals, Sample};
use crate::census::{Health, Site};
use crate::demand::{Class, Sizing};
use crate::facts::Model;
use crate::forecast::Mean;
use crate::headroom::allowed;
use crate::rates::Rates;
use crate::speeds::SpeedSamples;
use std::collections::BTreeMap;
use std::time::Duration;
use types::intent::{ReplicaSpec, Revision, Scaling};
use types::{Monotonic, RegionName};

#[derive(Debug)]
pub(crate) struct Memory {
    pub(crate) sites: BTreeMap<RegionName, SiteMemory>,
    /// By the regions that they may use; `None` for all.
    pub(crate) classes: BTreeMap<Option<Vec<RegionName>>, Class>,
    pub(crate) rates: Rates,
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
    /// The number of replicas when the demand was last known.
    pub(crate) last_wanted: u32,
    observed_at: Monotonic,
    spec: Option<ReplicaSpec>,
    revision: Option<Revision>,
}

impl Memory {
    pub(crate) fn new(model: &Model, now: Monotonic) -> Self {
        let mut stored = model.pools.values().map(|(pool, _)| pool.learned);
        let rates = Rates::new(stored.find(|learned| learned.request_ms.is_some()).unwrap_or_default());
        let sites = BTreeMap::new();
        Self {
            sizing: sizing(model, &rates, &sites),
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
            last_wanted: 0,
            observed_at: now,
            spec: model.spec.clone(),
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
        self.sites.retain(|region, _| sites.iter().any(|site| site.region == region));
        let elapsed = now.since(std::mem::replace(&mut self.observed_at, now)).clamp(ROUND_MIN, ROUND_MAX);
        let mut members = sites.iter().flat_map(|site| &site.members);
        self.is_complete = arrivals.is_complete && members.all(|member| member.health != Health::Unknown);
        if self.is_complete {
            let served = arrivals.samples.iter().map(|sample| sample.served_per_second).sum();
            let has_fillers = arrivals.samples.iter().any(|it| is_filler(it) && at_engines(it) > 0.0);
            self.rates.learn(sites, served, has_fillers, elapsed);
        }
        self.sizing = sizing(model, &self.rates, &self.sites);
        let queued: u32 = sites.iter().map(|site| site.load.queued).sum();
        let occupied = queued + sites.iter().map(|site| site.load.running).sum::<u32>();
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

    /// The time without requests after which the last replica goes.
    pub(crate) fn idle_time(&self, scaling: &Scaling) -> Duration {
        let configured = scaling.idle_seconds.map(|seconds| Duration::from_secs(seconds.into()));
        configured.unwrap_or(IDLE_MIN.max(IDLE_STARTS * self.sizing.start))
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
        if std::mem::replace(&mut self.spec, model.spec.clone()) != model.spec {
            for site in self.sites.values_mut() {
                site.setback = None;
                site.speeds = SpeedSamples::default();
            }
            self.rates.forget_slots();
        }
    }
}

/// The lines of a batch need a replica in no region. Edges report them only so that the load of engines is explained.
fn is_filler(sample: &Sample<'_>) -> bool {
    sample.flow.regions.as_ref().is_some_and(Vec::is_empty)
}

fn at_engines(sample: &Sample<'_>) -> f64 {
    sample.flow.open.saturating_sub(sample.flow.held).into()
}

fn sizing(model: &Model, rates: &Rates, sites: &BTreeMap<RegionName, SiteMemory>) -> Sizing {
    let (scaling, most) = (model.scaling().unwrap_or(Scaling::up_to(0)), f64::from(model.slots()));
    Sizing {
        request_seconds: rates.request_seconds().unwrap_or(0.0),
        slots: rates.slots().unwrap_or(most).min(most).max(1.0),
        utilization: f64::from(scaling.utilization_percent.max(1)) / 100.0,
        start: sites.values().filter_map(|site| site.starts.usual()).max().unwrap_or_default(),
        scale_down: Duration::from_secs(scaling.scale_down_seconds.max(1).into()),
    }
}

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
