//! Decides how many replicas of each model run where, and says why.
//!
//! This package is pure: the caller passes the time and all [`Facts`], and writes the changes. So voters, the simulator
//! and the tests run the same code. A round takes each model through these steps:
//!
//! | Module | Step |
//! |---|---|
//! | [`facts`] | the intent, and what agents, edges and scalers report |
//! | [`tracks`] | one for each version that runs; the following steps treat it as a model |
//! | [`prefill`] | one more for its prefill replicas |
//! | [`hardware`] | a site for each region and kind of hardware |
//! | [`census`] | the state of each replica, by its agent and by the requests of edges, and the queues at the engines |
//! | [`arrivals`] | requests per second at the edges, by residency class |
//! | [`memory`] | what is kept between rounds, such as the regions that had no capacity |
//! | [`rates`] | learns how long a request and a start take, and how many requests a replica runs |
//! | [`targets`] | learns how many it runs within the latency targets |
//! | [`demand`], [`forecast`] | the replicas that each class needs by the time a new one would serve |
//! | [`reservations`] | the capacity that tenants have reserved, and where |
//! | [`allocate`], [`sites`] | a number for each site, within the limits |
//! | [`rollouts`] | the bounds that a rollout sets for each of its versions |
//! | [`reconcile`] | the replicas to start, drain and put on standby; [`room`] finds their nodes |
//! | [`transfers`] | after all models: the GPUs that go from one model to another |
//! | [`jobs`] | after that: the nodes of the jobs that use idle GPUs |
//! | [`explain`], [`headroom`], [`capacity`], [`occupancy`], [`supply`] | what operators and rollouts see |
//! | [`spending`] | what the replicas cost, by what they do |
//! | [`briefing`] | what each edge gets of the reports of the others |
//!
//! All decisions are in the pools, and each change expects the revision that it was made from. So a round can be lost or
//! repeated, and the next leader continues it. What the planner remembers only improves its estimates: without that, it
//! removes nothing until it has watched for `scale_down_seconds`.
//!
//! **Invariant:** a missing report means unknown, never zero.

mod allocate;
mod arrivals;
mod briefing;
mod capacity;
mod census;
mod demand;
mod explain;
mod facts;
mod forecast;
mod hardware;
mod headroom;
mod jobs;
mod memory;
mod occupancy;
mod peers;
mod prefill;
mod rates;
mod reconcile;
mod reservations;
mod rollouts;
mod room;
mod sites;
mod speeds;
mod spending;
mod supply;
mod targets;
mod tracks;
mod transfers;

pub use briefing::Briefings;
pub use capacity::capacity;
pub use facts::{Facts, Intent};
pub use jobs::{Job, JobObstacle};
pub use occupancy::{Occupancy, occupancy};

use arrivals::{Meter, ModelArrivals};
use census::{Reports, Site};
use memory::Memory;
use reconcile::Reconciler;
use rollouts::{Handover, Orders};
use room::Rooms;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use tracks::Track;
use types::admin::fleet::{Headroom, ModelPlan};
use types::admin::rollouts::Supply;
use types::intent::{Change, Deployment, Expect, Operation, Resource, Scaling};
use types::jobs::JobStanding;
use types::spending::SpendingRates;
use types::{ModelName, Monotonic, NodeKey};

#[derive(Debug, Default)]
pub struct Planner {
    meter: Meter,
    models: BTreeMap<Track, Memory>,
    handovers: BTreeMap<ModelName, Handover>,
    jobs: jobs::Jobs,
    planned_at: Option<Monotonic>,
}

/// The result of one round.
#[derive(Debug, Default)]
pub struct Round {
    /// The changes of one model must be written together, because they share its budget. So must those of models that
    /// give way to each other.
    pub changes: Vec<Vec<Change>>,
    /// Hosts whose instances were terminated. Remove them first: once `changes` are written, no round names them again.
    pub gone_hosts: Vec<NodeKey>,
    pub plans: Vec<ModelPlan>,
    /// For all models, scaled or not.
    pub headroom: Vec<Headroom>,
    pub supply: Vec<Supply>,
    pub spending: SpendingRates,
    pub jobs: Vec<JobStanding>,
}

impl Planner {
    /// To be called every second or so.
    pub fn round(&mut self, facts: &Facts<'_>) -> Round {
        let unreachable = census::unreachable(facts);
        let reached = (!unreachable.is_empty()).then(|| census::without(facts, &unreachable));
        let facts = &Facts { nodes: reached.as_ref().unwrap_or(facts.nodes), ..*facts };
        let (mut round, mut rooms) = (Round::default(), Rooms::new(facts));
        let elapsed = facts.now.since(self.planned_at.replace(facts.now).unwrap_or(facts.now));
        let arrivals = self.meter.read(facts);
        let reports = Reports::new(facts, &unreachable, arrivals.is_complete);
        self.models.retain(|track, _| facts.intent.models.contains_key(track));
        let all = Vec::from_iter(&facts.intent.models);
        let mut handovers = std::mem::take(&mut self.handovers);
        let mut models = Vec::from_iter(all.chunk_by(|(one, _), (other, _)| one.model == other.model));
        // A GPU that has become free goes to a model that clients wait for.
        models.sort_by_key(|tracks| {
            let waiting =
                tracks.iter().filter(|(track, _)| self.models.get(track).is_some_and(|it| it.wants_gpus));
            Reverse(waiting.filter_map(|(_, model)| Some(model.scaling()?.priority)).max())
        });
        let mut planned = Vec::new();
        let mut all_changes = transfers::Changes::new();
        for tracks in models {
            // The versions of a model share its budget.
            let mut spent = tracks.iter().map(|(_, model)| model.cost).fold(0, u64::saturating_add);
            let (name, mut changes) = (&tracks[0].0.model, Vec::new());
            // What decode replicas lack of the budget, prefill replicas have to give up. Their tracks come last.
            let mut lacking = 0;
            let mut handover =
                rollouts::is_ending(tracks).then(|| handovers.remove(name).unwrap_or_default());
            let is_idle = tracks.iter().filter(|(_, model)| !model.is_prefill).all(|(track, model)| {
                self.models.get(track).is_some_and(|it| it.has_no_clients(model, facts.now))
            });
            for &(track, model) in tracks {
                let memory =
                    self.models.entry(track.clone()).or_insert_with(|| Memory::new(model, facts.now));
                if transfers::has_given_all(name, model, facts) {
                    memory.gave_way_at = Some(facts.now);
                }
                let samples = arrivals.samples(name, model);
                let sites = Site::all(track, model, &reports, memory);
                memory.observe(
                    model,
                    &sites,
                    ModelArrivals { samples: &samples, is_complete: arrivals.is_complete },
                    facts.now,
                );
                if model.is_deployed {
                    round.headroom.extend(headroom::rows(name, model, &sites, memory));
                }
                let orders = if model.is_prefill {
                    Orders::default()
                } else {
                    Orders::new(name, model, is_idle, handover.as_mut(), facts)
                };
                let (mut plan, mut cramped) = (None, supply::Cramped::default());
                let mut standing = None;
                let mut spent_now =
                    spending::of_requests((name, model), &sites, &arrivals.completed, elapsed);
                if model.scaling().is_some() || !model.pools.is_empty() {
                    let elsewhere = spent.saturating_sub(model.cost);
                    let outcome = Reconciler::new(track, model, facts, &sites, memory, &mut rooms)
                        .run(elsewhere.saturating_add(if model.is_prefill { lacking } else { 0 }), &orders);
                    lacking = outcome.lacking.saturating_add(lacking);
                    spent =
                        spent.max(elsewhere.saturating_add(outcome.plan.cost_per_hour.unwrap_or_default().0));
                    changes.extend(outcome.changes.into_iter().chain(end_of_fixed(model, facts)));
                    round.gone_hosts.extend(outcome.gone_hosts);
                    spent_now.extend(outcome.spending);
                    standing = Some((outcome.targets, outcome.wants, outcome.homeless));
                    (plan, cramped) = (Some(outcome.plan), outcome.cramped);
                }
                for (account, spent) in spent_now {
                    round.spending.entry(account).or_default().add(spent);
                }
                if model.is_prefill {
                    round.plans.extend(plan);
                    continue;
                }
                let decided = supply::Decided { plan: plan.as_ref(), cramped: &cramped, orders: &orders };
                let supply = Vec::from_iter(supply::for_model(name, model, &sites, (memory, decided), facts));
                handover.iter_mut().for_each(|handover| handover.observe(model, &sites, &supply, facts.now));
                round.supply.extend(supply);
                round.plans.extend(plan);
                planned.extend(standing.map(|(targets, wants, homeless)| transfers::Planned {
                    track,
                    model,
                    sites,
                    scaling: model.scaling_at(facts.wall),
                    targets,
                    wants,
                    homeless,
                }));
            }
            self.handovers.extend(handover.map(|handover| (name.clone(), handover)));
            if !changes.is_empty() {
                all_changes.insert(name.clone(), changes);
            }
        }
        let involved = transfers::decide(&planned, &mut self.models, &mut all_changes, &mut rooms, facts);
        let together = Vec::from_iter(involved.iter().filter_map(|name| all_changes.remove(name)).flatten());
        round.changes =
            [together].into_iter().chain(all_changes.into_values()).filter(|it| !it.is_empty()).collect();
        self.jobs.round(facts, &mut rooms, &mut round);
        round.plans.sort_by(|one, other| one.model.cmp(&other.model));
        round.headroom.sort_by(|one, other| one.model.cmp(&other.model));
        round
    }
}

/// Removes a fixed number that has expired, so that a clock which steps back does not revive it.
fn end_of_fixed(model: &facts::Model, facts: &Facts<'_>) -> Option<Change> {
    let (deployment, revision) = model.deployment.as_ref()?;
    let scaling = deployment.scaling?;
    scaling.fixed.filter(|fixed| fixed.until_unix_ms <= facts.wall)?;
    let ended = Deployment { scaling: Some(Scaling { fixed: None, ..scaling }), ..deployment.clone() };
    let operation = Operation::Put(Resource::Deployment(Box::new(ended)));
    Some(Change { expect: Expect::Revision(*revision), operation })
}
