//! Gives one reason for each number of a round.

use crate::allocate::{Cause, Limit, Shortfall};
use crate::census::Health;
use crate::demand::Class;
use crate::reconcile::{Bound, Draft, Reconciler};
use crate::regions::RegionSet;
use types::Money;
use types::admin::fleet::{ModelPlan, RegionPlan, ReplicaPlan};

pub(crate) fn plan(round: &Reconciler<'_, '_>) -> ModelPlan {
    let memory = &*round.memory;
    let rate: f64 = memory.classes.values().map(Class::requests_per_second).sum();
    let has_prices = round.drafts.iter().any(|draft| draft.price > 0);
    let is_shown = |at: &usize| round.sites[*at].placement.is_some() || round.sites[*at].stored.is_some();
    ModelPlan {
        model: round.name.clone(),
        wanted: round.allocation.targets.iter().sum(),
        reason: reason(round, round.allocation.cause, None),
        limit: round.allocation.shortfall.map(|shortfall| limit(round, shortfall)).or_else(|| wait(round)),
        requests_per_second: rounded(rate),
        waiting: memory.waiting,
        request_seconds: memory.rates.request_seconds().map(rounded),
        slots: memory.sizing.slots.round() as u32,
        cost_per_hour: has_prices.then(|| Money(round.committed().1)),
        regions: (0..round.sites.len()).filter(is_shown).map(|at| region(round, at)).collect(),
    }
}

fn region(round: &Reconciler<'_, '_>, at: usize) -> RegionPlan {
    let (site, draft) = (&round.sites[at], &round.drafts[at]);
    let memory = &round.memory.sites[site.region];
    let mut problems = draft.problems.clone();
    let troubled = draft
        .members
        .iter()
        .enumerate()
        .filter(|(_, it)| matches!(it.health, Health::Stalled | Health::Lost));
    problems.extend(troubled.take(PROBLEMS_MAX).map(|(index, _)| round.trouble(at, index)));
    problems.extend(memory.setback.iter().map(|(why, _)| why.clone()));
    let own = reason(round, round.allocation.causes[at], Some(at));
    RegionPlan {
        region: site.region.clone(),
        wanted: round.allocation.targets[at],
        reason: ceiling(round, at).filter(|_| !round.scaling.paused).unwrap_or(own),
        serving: draft.serving() + draft.count(&[Health::FaultyGpu]),
        starting: draft.starting(),
        draining: draft.count(&[Health::Draining, Health::Gone]),
        standby: draft.count(&[Health::Standby, Health::Asleep]),
        unmanaged: site.unmanaged,
        start_seconds: memory.starts.usual().map(|start| rounded(start.as_secs_f64())),
        problems,
        replicas: replicas(draft),
    }
}

fn replicas(draft: &Draft) -> Vec<ReplicaPlan> {
    let replicas = draft.iter().map(|(replica, member)| ReplicaPlan {
        name: replica.name.clone(),
        state: member.health.to_string(),
        on: match &replica.external {
            Some(external) => vec![external.id.clone()],
            None => replica.nodes.iter().map(ToString::to_string).collect(),
        },
        running: member.load.running,
        queued: member.load.queued,
        is_outdated: member.is_outdated,
    });
    replicas.collect()
}

/// Why the model, or one region of it, got its last replica.
fn reason(round: &Reconciler<'_, '_>, cause: Option<Cause>, at: Option<usize>) -> String {
    let (scaling, need) = (&round.scaling, round.allocation.shares.iter().sum::<f64>());
    let idle = round.idle_time().as_secs();
    match (cause, at) {
        _ if round.model.scaling().is_none() => "the model is no longer scaled".to_owned(),
        _ if scaling.paused => "scaling is paused".to_owned(),
        (_, None) if scaling.fixed.is_some() => {
            let left =
                scaling.fixed.map_or(0, |fixed| fixed.until_unix_ms.0.saturating_sub(round.facts.wall.0));
            format!(
                "an operator has fixed the number at {} for {} more minutes",
                scaling.max,
                left.div_ceil(60_000)
            )
        }
        (None, None) if round.allocation.shortfall.is_some() => "no replica can start".to_owned(),
        (None, None) if need > 0.0 => "replicas that operators have added carry the load".to_owned(),
        (None, None) => "no recent requests".to_owned(),
        (None, Some(_)) if round.allocation.cause.is_none() => "the model needs none".to_owned(),
        (None, Some(_)) => "other regions carry the load".to_owned(),
        (Some(Cause::RegionMin), None) => "the `min` of its placements".to_owned(),
        (Some(Cause::RegionMin), Some(_)) => "the `min` of its placement".to_owned(),
        (Some(Cause::Demand(_)), None) if need < NEED_SHOWN_MIN => {
            format!("it has had requests in the last {idle} s")
        }
        (Some(Cause::Demand(_)), None) => {
            format!(
                "demand has needed {need:.1} replicas in the last {} s, with its margin",
                scaling.scale_down_seconds
            )
        }
        (Some(Cause::Demand(set)), Some(_)) if set != RegionSet::all(round.sites.len()) => {
            format!("for requests that must stay in {}", names(round, set))
        }
        (Some(Cause::Demand(_)), Some(at)) if round.allocation.shares[at] < NEED_SHOWN_MIN => {
            "it serves requests from elsewhere, and a move is not worth a start".to_owned()
        }
        (Some(Cause::Demand(_)), Some(at)) => {
            format!(
                "demand for {:.1} replicas prefers it, by distance, price and energy",
                round.allocation.shares[at]
            )
        }
        (Some(Cause::Spare(lost)), _) => format!("headroom for the loss of {}", round.sites[lost].region),
        (Some(Cause::Min), _) => match round.bound {
            Bound::Min if scaling.fixed.is_some() => "its part of the fixed number".to_owned(),
            Bound::Min => format!("the deployment's `min` is {}", scaling.min),
            Bound::NotIdle => format!("the model has not been idle for {idle} s yet"),
            Bound::Unknown => "reports of edges or agents are missing, so nothing is removed".to_owned(),
            Bound::Young => "the demand has not been watched for long enough to remove any".to_owned(),
        },
    }
}

/// Why a region has no more replicas, if it should.
fn ceiling(round: &Reconciler<'_, '_>, at: usize) -> Option<String> {
    let max = round.sites[at].placement.and_then(|placement| placement.max);
    let target = round.allocation.targets[at];
    match (&round.drafts[at].barrier, max) {
        (_, Some(max)) if target >= max => Some(format!("the `max` of its placement is {max}")),
        (Some(barrier), _) => Some(barrier.clone()),
        _ if target >= round.drafts[at].scaler_max => {
            Some(format!("its scaler allows no more than {target}"))
        }
        _ => None,
    }
}

fn limit(round: &Reconciler<'_, '_>, Shortfall { cause, regions, missing, limit }: Shortfall) -> String {
    let purpose = match cause {
        Cause::Demand(_) => "demand",
        Cause::Min | Cause::RegionMin => "the minimum",
        Cause::Spare(_) => "headroom",
    };
    let ceilings =
        regions.iter().filter_map(|at| Some(format!("{}: {}", round.sites[at].region, ceiling(round, at)?)));
    let why = match limit {
        Limit::Regions => ceilings.collect::<Vec<_>>().join("; "),
        Limit::Max | Limit::Budget => named(round, limit),
    };
    format!("{missing} short of {purpose}: {why}")
}

fn wait(round: &Reconciler<'_, '_>) -> Option<String> {
    Some(format!("a replica can start only when another has gone: {}", named(round, round.waits_for?)))
}

fn named(round: &Reconciler<'_, '_>, limit: Limit) -> String {
    let lost: u32 = round.drafts.iter().map(|draft| draft.count(&[Health::Lost])).sum();
    let budget = round.scaling.budget_per_hour.unwrap_or_default();
    match limit {
        Limit::Max if round.scaling.fixed.is_some() => "the number is fixed".to_owned(),
        Limit::Max => format!("`max` is {}", round.scaling.max),
        Limit::Budget if lost > 0 => {
            format!(
                "the budget is {budget} an hour, and {lost} lost replicas may still run; drain their nodes to write them off"
            )
        }
        Limit::Budget => format!("the budget is {budget} an hour"),
        Limit::Regions => "the nodes are full".to_owned(),
    }
}

fn names(round: &Reconciler<'_, '_>, set: RegionSet) -> String {
    set.iter().map(|at| round.sites[at].region.as_str()).collect::<Vec<_>>().join(", ")
}

fn rounded(value: f64) -> f64 {
    // An empty sum is a negative zero.
    (value * 100.0).round() / 100.0 + 0.0
}

const NEED_SHOWN_MIN: f64 = 0.05;
const PROBLEMS_MAX: usize = 10;
