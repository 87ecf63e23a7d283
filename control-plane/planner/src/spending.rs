//! What the replicas of a model cost now, for each hour: by what they do, and for whom.

use crate::census::{Health, Member, Site};
use crate::facts::{Facts, Model, Server};
use crate::reconcile::{Draft, Reconciler};
use crate::sites::SiteSet;
use std::collections::BTreeMap;
use std::time::Duration;
use types::admin::fleet::ReservationPlan;
use types::gpus::GpuReport;
use types::spending::{Account, MS_AN_HOUR, Part, Spent, Supplier};
use types::{ModelName, Money, NodeKey, RegionName, TenantName};

/// Replicas of one site, and parts of them.
#[derive(Debug, Clone, Copy, Default)]
struct Replicas {
    serving: f64,
    idle: f64,
    headroom: f64,
    starting: f64,
    unreported: f64,
}

/// What an average replica of a site takes.
#[derive(Debug, Clone, Copy)]
struct Rate {
    price: Option<Money>,
    watts: f64,
    /// The share of the replicas whose power is unknown.
    unmetered: f64,
}

pub(crate) fn of_replicas(round: &Reconciler<'_, '_>, plans: &[ReservationPlan]) -> Vec<(Account, Spent)> {
    let account = |draft: &Draft<'_>, tenant: Option<&TenantName>| Account {
        model: round.track.model.clone(),
        region: Some(draft.site.key.region.clone()),
        supplier: Supplier::Replicas(draft.site.key.hardware.clone()),
        tenant: tenant.cloned(),
    };
    let slots = round.memory.sizing.slots;
    let mut replicas =
        Vec::from_iter(round.drafts.iter().map(|draft| Replicas::count(draft, draft.weight * slots)));
    let rates = Vec::from_iter(round.drafts.iter().map(|draft| Rate::new(draft, round.facts)));
    let mut lines = Vec::new();
    for reserved in &round.reserved {
        let unused = f64::from(reserved.requests.saturating_sub(reserved.in_use)) / slots;
        for (at, idle) in take_idle(&mut replicas, round, reserved.sites, unused) {
            lines.push((
                account(&round.drafts[at], Some(reserved.tenant)),
                Replicas { idle, ..Replicas::default() }.spent(rates[at]),
            ));
        }
    }
    for (at, headroom) in take_idle(&mut replicas, round, round.everywhere(), round.allocation.spare) {
        replicas[at].headroom = headroom;
    }
    for ((draft, replicas), rate) in round.drafts.iter().zip(replicas).zip(rates) {
        // Edges do not count the requests of the built-in engine by replica.
        let is_built_in = draft.site.spec.is_some_and(|spec| spec.engine.kind.stock().is_none());
        let seconds = round.memory.rates.request_seconds().filter(|seconds| is_built_in && *seconds > 0.0);
        let millirequests =
            seconds.map_or(0, |seconds| ms(replicas.serving * draft.weight * slots / seconds));
        lines.push((account(draft, None), Spent { millirequests, ..replicas.spent(rate) }));
    }
    for plan in plans.iter().filter(|_| round.model.is_deployed) {
        let tenant = Some(plan.tenant.clone());
        let account = Account {
            model: round.track.model.clone(),
            region: None,
            supplier: Supplier::Replicas(None),
            tenant,
        };
        lines.push((
            account,
            Spent { reserved_ms: MS_AN_HOUR, met_ms: ms(u8::from(plan.is_met).into()), ..Spent::default() },
        ));
    }
    lines.retain(|(_, spent)| *spent != Spent::default());
    lines
}

/// The requests that replicas and added servers have completed in this round, which has taken `elapsed`.
///
/// Servers have a line where a provider has a price, or they share a region with replicas. Other usage has none, and so an
/// unknown cost.
pub(crate) fn of_requests(
    (name, model): (&ModelName, &Model),
    sites: &[Site<'_>],
    completed: &BTreeMap<NodeKey, u64>,
    elapsed: Duration,
) -> Vec<(Account, Spent)> {
    let mut lines = Vec::new();
    let mut add = |region: &RegionName, supplier, node: &NodeKey| {
        let Some(requests) = completed.get(node).filter(|_| !model.is_prefill && !elapsed.is_zero()) else {
            return;
        };
        let account = Account { model: name.clone(), region: Some(region.clone()), supplier, tenant: None };
        lines.push((
            account,
            Spent { millirequests: ms(*requests as f64 / elapsed.as_secs_f64()), ..Spent::default() },
        ));
    };
    for Server { key, .. } in &model.servers {
        let price = model.provider_prices.get(&key.region).copied();
        if price.is_some() || model.pools_in(&key.region).next().is_some() {
            add(&key.region, Supplier::Servers(price), key);
        }
    }
    for pool in sites.iter().filter_map(Site::pool).filter(|_| !completed.is_empty()) {
        for replica in &pool.replicas {
            add(&pool.key.region, Supplier::Replicas(pool.hardware.clone()), &pool.node(&replica.name));
        }
    }
    lines
}

/// Takes the same share of the idle replicas at each of these sites, as far as they can carry `load`. Returns what each gives.
fn take_idle(
    replicas: &mut [Replicas],
    round: &Reconciler<'_, '_>,
    sites: SiteSet,
    load: f64,
) -> Vec<(usize, f64)> {
    let idle: f64 = sites.sum(|at| replicas[at].idle * round.drafts[at].weight);
    let share = if idle > 0.0 { (load / idle).min(1.0) } else { 0.0 };
    let take = |at: usize| {
        let taken = replicas[at].idle * share;
        replicas[at].idle -= taken;
        (at, taken)
    };
    sites.iter().map(take).collect()
}

impl Replicas {
    fn count(draft: &Draft<'_>, slots: f64) -> Self {
        let mut replicas = Self::default();
        let mut add_running = |count: u32, running: u32| {
            let serving = (f64::from(running) / slots).min(count.into());
            replicas.serving += serving;
            replicas.idle += f64::from(count) - serving;
        };
        if draft.site.assumed > 0 {
            add_running(draft.site.assumed, draft.site.load.running);
        }
        let (mut starting, mut unreported) = (0.0, 0.0);
        for member in &draft.site.members {
            match member.health {
                Health::Serving | Health::FaultyGpu | Health::Displaced | Health::Draining => {
                    add_running(1, member.load.running);
                }
                Health::Standby | Health::Asleep | Health::Failing => add_running(1, 0),
                Health::Starting | Health::Stalled | Health::Failed => starting += 1.0,
                Health::Unknown | Health::Lost => unreported += 1.0,
                Health::Gone => {}
            }
        }
        Self { starting, unreported, ..replicas }
    }

    fn spent(self, rate: Rate) -> Spent {
        let part = |replicas: f64| Part {
            ms: ms(replicas),
            nanos: (replicas * rate.price.unwrap_or_default().0 as f64).round() as u64,
        };
        let Self { serving, idle, headroom, starting, unreported } = self;
        let all = serving + idle + headroom + starting + unreported;
        Spent {
            serving: part(serving),
            idle: part(idle),
            headroom: part(headroom),
            starting: part(starting),
            unreported: part(unreported),
            unpriced_ms: if rate.price.is_some() { 0 } else { ms(all) },
            millijoules: ms(all * rate.watts),
            unmetered_ms: ms(all * rate.unmetered),
            ..Spent::default()
        }
    }
}

impl Rate {
    fn new(draft: &Draft<'_>, facts: &Facts<'_>) -> Self {
        let members = draft.site.members.iter().filter(|it| it.health != Health::Gone);
        let all = (members.clone().count() as f64 + f64::from(draft.site.assumed)).max(1.0);
        let metered = Vec::from_iter(members.filter_map(|member| watts(draft, member, facts)));
        Self {
            price: draft.memory.price,
            watts: metered.iter().sum::<f64>() / all,
            unmetered: 1.0 - metered.len() as f64 / all,
        }
    }
}

/// What the GPUs of a replica draw. A shared GPU is divided by memory.
fn watts(draft: &Draft<'_>, member: &Member, facts: &Facts<'_>) -> Option<f64> {
    let name = &member.replica.name;
    let share = |gpu: &GpuReport| match gpu.shares.iter().find(|share| share.user == *name) {
        Some(own) => {
            Some(f64::from(own.mib) / gpu.shares.iter().map(|it| f64::from(it.mib)).sum::<f64>().max(1.0))
        }
        None => (gpu.user.as_ref() == Some(name)).then_some(1.0),
    };
    let mut sum = None;
    for node in &member.replica.nodes {
        for (gpu, share) in
            facts.nodes.get(&draft.pool.node(node))?.gpus.iter().filter_map(|gpu| Some((gpu, share(gpu)?)))
        {
            // A slice of MIG reports the power of its whole GPU.
            *sum.get_or_insert(0.0) += share * f64::from(gpu.watts.filter(|_| !gpu.is_slice)?);
        }
    }
    sum
}

fn ms(hours: f64) -> u64 {
    (hours * MS_AN_HOUR as f64).round() as u64
}
