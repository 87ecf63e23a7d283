//! Gives one reason for each number of a round.

use crate::allocate::{Cause, Limit, Shortfall};
use crate::census::{Health, Member};
use crate::demand::Class;
use crate::reconcile::{Draft, Floor, Obstacle, Reconciler};
use crate::sites::SiteSet;
use crate::transfers::REFUSALS_MAX;
use types::admin::fleet::{GpuTransfer, ModelPlan, RegionPlan, ReplicaPlan};
use types::intent::Role;
use types::{HardwareName, Money};

pub(crate) fn plan(round: &Reconciler<'_, '_>) -> ModelPlan {
    let (memory, drafts) = (&*round.memory, &round.drafts);
    let is_shown = |at: &usize| round.sites[*at].placement.is_some() || round.sites[*at].stored.is_some();
    let is_in_use = round.model.is_deployed || round.model.scaling().is_some();
    let shortfall = round.allocation.shortfall.filter(|_| is_in_use).map(|it| shortfall(round, it));
    ModelPlan {
        model: round.track.model.clone(),
        version: (!round.model.is_alone).then_some(round.model.version),
        version_name: round.model.version_name.clone(),
        role: if round.model.is_prefill {
            Some(Role::Prefill)
        } else {
            round.model.specs.values().find_map(|it| it.role)
        },
        engine: round.model.deployment().map(|deployment| deployment.engine.kind).unwrap_or_default(),
        wanted: drafts.iter().map(|draft| draft.target).sum(),
        reason: model_reason(round),
        limit: shortfall.or_else(|| drafts.iter().find_map(|draft| wait(round, draft))),
        requests_per_second: rounded(memory.classes.values().map(Class::requests_per_second).sum()),
        waiting: memory.waiting,
        request_seconds: memory.rates.request_seconds().map(rounded),
        slots: memory.sizing.slots.round() as u32,
        cost_per_hour: drafts.iter().any(|draft| draft.price > 0).then(|| Money(round.committed().cost)),
        speeds: crate::speeds::speeds(drafts.iter().map(|draft| &draft.memory.speeds)),
        targets: memory.targets.iter().map(|(kind, estimate)| estimate.plan(kind.clone())).collect(),
        reservations: round.reservation_plans(),
        schedule: round.model.deployment().map(|it| it.schedule.clone()).unwrap_or_default(),
        regions: (0..drafts.len()).filter(is_shown).map(|at| region(round, at)).collect(),
        transfers: transfers(round),
    }
}

fn transfers(round: &Reconciler<'_, '_>) -> Vec<GpuTransfer> {
    let all = round.facts.intent.transfers.iter().filter(|_| round.model.is_deployed);
    all.filter(|it| [&it.from, &it.to].contains(&&round.track.model)).take(PROBLEMS_MAX).cloned().collect()
}

fn region(round: &Reconciler<'_, '_>, at: usize) -> RegionPlan {
    let draft = &round.drafts[at];
    RegionPlan {
        region: draft.site.key.region.clone(),
        hardware: draft.site.key.hardware.clone(),
        slots: round.model.has_kinds().then(|| (draft.weight * round.memory.sizing.slots).round() as u32),
        wanted: draft.target,
        reason: region_reason(round, at),
        serving: if draft.is_opaque() { draft.site.assumed } else { draft.serving() }
            + draft.count_of(&[Health::FaultyGpu]),
        starting: draft.starting(),
        draining: draft.count_of(&[Health::Draining, Health::Gone]),
        standby: draft.count_of(&[Health::Standby, Health::Asleep]),
        unmanaged: draft.site.unmanaged,
        start_seconds: draft.memory.starts.usual().map(|start| rounded(start.as_secs_f64())),
        problems: problems(round, draft),
        replicas: draft.members.iter().map(replica).collect(),
    }
}

fn replica(member: &Member) -> ReplicaPlan {
    ReplicaPlan {
        name: member.replica.name.clone(),
        state: member.health.to_string(),
        on: match &member.replica.external {
            Some(external) => vec![external.id.clone()],
            None => member.replica.nodes.iter().map(ToString::to_string).collect(),
        },
        running: member.load.running,
        queued: member.load.queued,
        detail: member.detail.clone(),
        is_outdated: member.is_outdated,
    }
}

fn has_left_group(draft: &Draft<'_>, member: &Member) -> bool {
    let specs = draft.pool.spec(&member.replica).zip(draft.site.spec);
    specs.is_some_and(|(old, new)| old.needs.gpu_group != new.needs.gpu_group)
}

fn explain_refusal(round: &Reconciler<'_, '_>, draft: &Draft<'_>) -> Option<String> {
    let is_down = round.sites.iter().all(|site| site.serving() == 0);
    let why = "no model can spare a GPU: the others have traffic, a `min`, a higher priority, a rollout, or have just started";
    (is_down && draft.is_contended && round.memory.refusals >= REFUSALS_MAX).then(|| why.to_owned())
}

fn problems(round: &Reconciler<'_, '_>, draft: &Draft<'_>) -> Vec<String> {
    let member_problems = draft.members.iter().filter_map(|member| match member.health {
        Health::Stalled | Health::Failed | Health::Failing | Health::Lost => Some(member.trouble()),
        Health::FaultyGpu => Some(format!("{}; it stays until a replacement serves", member.trouble())),
        _ if member.exceeds_share => Some(format!("{}: {}", member.replica.name, member.detail)),
        _ if member.has_neighbours && has_left_group(draft, member) => Some(format!(
            "{} still shares a GPU with its former group, until a replacement serves; `--max 0` stops it",
            member.replica.name
        )),
        _ => member.doubt.map(|doubt| format!("{} is being replaced: {doubt}", member.replica.name)),
    });
    // A region that is not needed again would show its last setback for ever.
    let is_current = draft.memory.retry_in(round.facts.now).is_some() || draft.starting() > 0;
    let setback = draft.memory.setback.as_ref().filter(|_| is_current).map(|setback| setback.why.clone());
    let mut problems: Vec<String> = draft
        .problems
        .iter()
        .cloned()
        .chain(explain_scaler(draft))
        .chain(explain_speed(draft))
        .chain(explain_refusal(round, draft))
        .chain(setback)
        .chain(member_problems)
        .take(PROBLEMS_MAX)
        .collect();
    problems.dedup();
    problems
}

fn explain_scaler(draft: &Draft<'_>) -> Option<String> {
    let (scaler, region) = (draft.site.pool()?.scaler.as_ref()?, &draft.site.key.region);
    if draft.target < draft.scaler_min {
        return Some(format!(
            "{scaler} has a MinSize of {}, which keeps replicas that are not needed; set it to 0",
            draft.scaler_min
        ));
    }
    let lacks_node =
        draft.is_opaque() && draft.model.servers.iter().all(|server| server.key.region != *region);
    lacks_node
        .then(|| "no node leads to the pods of KEDA; add their Service with `rhumb node add`".to_owned())
}

fn explain_speed(draft: &Draft<'_>) -> Option<String> {
    let slowness = draft.slowness;
    (slowness > 1.0 && draft.serving() > 0 && !draft.is_being_measured).then(|| {
        format!("a token takes {slowness} times as long as on the fastest hardware, so its price counts {slowness} times")
    })
}

fn model_reason(round: &Reconciler<'_, '_>) -> String {
    if let Some(reason) = overriding(round) {
        return reason;
    }
    if let Some(fixed) = round.scaling.fixed {
        let minutes = fixed.until_unix_ms.0.saturating_sub(round.facts.wall.0).div_ceil(60_000);
        return format!("an operator has fixed the number at {} for another {minutes} min", fixed.replicas);
    }
    match round.allocation.cause {
        None if round.allocation.shortfall.is_some() => "no replica can start".to_owned(),
        None if round.need > 0.0 => "servers that the planner does not control carry the load".to_owned(),
        None if !round.memory.is_complete => "no requests are known, but reports are missing".to_owned(),
        None => "no recent requests".to_owned(),
        Some(Cause::RegionMin) if round.model.is_prefill => FOR_DECODERS.to_owned(),
        Some(Cause::RegionMin) if !round.model.is_deployed => FOR_ROLLOUT.to_owned(),
        Some(Cause::RegionMin) => "the `min` of its placements".to_owned(),
        Some(cause) => general(round, cause),
    }
}

fn region_reason(round: &Reconciler<'_, '_>, at: usize) -> String {
    if let Some(reason) =
        overriding(round).or_else(|| ceiling(&round.drafts[at])).or_else(|| among_kinds(round, at))
    {
        return reason;
    }
    let region = round.sites[at].region;
    let share: f64 = region.sum(|at| round.allocation.shares[at]);
    match round.allocation.causes[at] {
        None if round.allocation.cause.is_some() => {
            "other regions are preferred, or have the replicas".to_owned()
        }
        None => model_reason(round),
        Some(Cause::RegionMin) if round.model.is_prefill => FOR_DECODERS.to_owned(),
        Some(Cause::RegionMin) if !round.model.is_deployed => FOR_ROLLOUT.to_owned(),
        Some(Cause::RegionMin) => "the `min` of its placement".to_owned(),
        Some(Cause::Demand(set)) if set != SiteSet::all(round.sites.len()) => {
            format!("for requests that must stay in {}", names(round, set))
        }
        Some(Cause::Demand(_)) if round.need >= NEED_SHOWN_MIN && region != round.everywhere() => {
            if share < NEED_SHOWN_MIN {
                "it serves requests from other regions, and a move is not worth a start".to_owned()
            } else {
                format!(
                    "it is the best region by distance, price and energy for {} of demand",
                    amount(round, share)
                )
            }
        }
        Some(cause) => general(round, cause),
    }
}

/// Why a region uses this kind of hardware, or does not. `None` if that needs no explanation.
fn among_kinds(round: &Reconciler<'_, '_>, at: usize) -> Option<String> {
    let draft = &round.drafts[at];
    if draft.has_trial {
        return Some("one replica is tried, and more follow when it serves".to_owned());
    }
    if draft.is_being_measured && draft.target == 1 {
        return Some("one replica runs here until its cost within the targets is measured".to_owned());
    }
    if draft.misses_targets && draft.target == 0 {
        return Some("even an idle replica here misses a target".to_owned());
    }
    let order = round.by_preference(draft.site.region, None);
    let first = order.into_iter().next()?;
    let preferred = &round.drafts[first];
    let stays = || {
        Some(match round.keeps_hardware? {
            Floor::Held => "no replica moves during a rollout or a freeze, or just after one",
            Floor::Unknown => "no replica moves while reports are missing",
            Floor::Young | Floor::Min | Floor::NotIdle => {
                "no replica moves until the demand has been watched for longer"
            }
        })
    };
    if first == at {
        let others_serve = draft.site.region.iter().any(|other| round.drafts[other].target > 0);
        let why = stays().unwrap_or("it would not suffice within `max` or the budget");
        return (draft.target == 0 && others_serve).then(|| why.to_owned());
    }
    let name = preferred.site.key.hardware.as_ref().map_or("the default hardware", HardwareName::as_str);
    let is_limited = preferred.has_trial || ceiling(preferred).is_some();
    match round.allocation.causes[at].filter(|_| draft.target > 0) {
        Some(Cause::RegionMin) => None,
        Some(_) if is_limited => Some(format!("{name} is preferred, but cannot grow")),
        Some(_) => {
            let why = stays().unwrap_or("would not suffice within `max` or the budget");
            Some(format!("{name} is preferred, but {why}"))
        }
        None if preferred.target == 0 => None,
        None if draft.capacity() > 0 => Some(format!("{name} is preferred; these go as its replicas serve")),
        None => Some(format!("{name} is preferred")),
    }
}

/// A load in words. Replicas are no measure if their kinds differ.
fn amount(round: &Reconciler<'_, '_>, load: f64) -> String {
    if round.model.has_kinds() {
        format!("{:.0} slots", (load * round.memory.sizing.slots).ceil())
    } else {
        format!("{load:.1} replicas")
    }
}

/// Why the demand does not count at all.
fn overriding(round: &Reconciler<'_, '_>) -> Option<String> {
    match round.model.scaling() {
        None if round.model.is_prefill => Some("no decode replica needs them any more".to_owned()),
        None if !round.model.is_deployed => Some("this version gets no more requests".to_owned()),
        None => Some("the model is no longer scaled".to_owned()),
        Some(scaling) => scaling.paused.then(|| "scaling is paused".to_owned()),
    }
}

/// In words that fit the model as well as one region.
fn general(round: &Reconciler<'_, '_>, cause: Cause) -> String {
    let (scaling, need, idle) = (&round.scaling, round.need, round.idle_time().as_secs());
    match (cause, round.floor) {
        (Cause::Demand(_), _) if need < NEED_SHOWN_MIN => {
            format!("the model had a request in the last {idle} s")
        }
        (Cause::Demand(_), _) => {
            let seconds = scaling.scale_down_seconds;
            format!("the peak demand of the last {seconds} s needs {}, margin included", amount(round, need))
        }
        (Cause::Reserved, _) => {
            format!(
                "tenants have reserved {} of its slots",
                round.reserved.iter().map(|it| it.requests).sum::<u32>()
            )
        }
        (Cause::Spare(lost), _) => format!("headroom for the loss of {}", round.sites[lost].key.region),
        (_, Floor::Min) if scaling.fixed.is_some() => "its part of the fixed number".to_owned(),
        (_, Floor::Min) if round.model.is_prefill => format!("`prefill.min` is {}", scaling.min),
        (_, Floor::Min) if let Some(entry) = round.model.scheduled(round.facts.wall) => {
            format!("the schedule has {} for {entry}", entry.min)
        }
        (_, Floor::Min) => format!("the deployment's `min` is {}", scaling.min),
        (_, Floor::NotIdle) => format!("the model has not been idle for {idle} s yet"),
        (_, Floor::Unknown) => "reports of edges or agents are missing, so nothing is removed".to_owned(),
        (_, Floor::Held) if round.facts.is_frozen() => {
            "the cluster is frozen, so nothing is removed".to_owned()
        }
        (_, Floor::Held) => "nothing is removed during a rollout or a freeze, or just after one".to_owned(),
        (_, Floor::Young) => "the demand has not been watched for long enough to remove a replica".to_owned(),
    }
}

/// Why a region can have no more replicas.
fn ceiling(draft: &Draft<'_>) -> Option<String> {
    let target = draft.target;
    if draft.site.placement.is_some_and(|placement| placement.max.is_some_and(|max| target >= max)) {
        return Some(format!("the `max` of its placement is {target}"));
    }
    let by_scaler =
        (target >= draft.scaler_max).then(|| format!("the MaxSize of its Auto Scaling group is {target}"));
    let by_nodes = draft.no_room.clone().filter(|_| draft.obstacle != Some(Obstacle::Nodes));
    draft.barrier.clone().or(by_nodes).or(by_scaler)
}

fn shortfall(round: &Reconciler<'_, '_>, Shortfall { cause, regions, missing, limit }: Shortfall) -> String {
    let purpose = match (cause, round.floor) {
        (Cause::Demand(_), _) => "demand",
        (Cause::Spare(_), _) => "headroom",
        (Cause::Reserved, _) => "the reserved capacity",
        (Cause::Min, Floor::Min) if round.scaling.fixed.is_some() => "the fixed number",
        (Cause::RegionMin, _) | (Cause::Min, Floor::Min) => "the minimum",
        (Cause::Min, _) => "its earlier size",
    };
    let ceilings = regions.iter().map(|at| &round.drafts[at]).map(|draft| {
        let why = ceiling(draft).or(draft.no_room.clone()).unwrap_or_default();
        format!("{}: {why}", draft.site.key)
    });
    let why = named(round, limit).unwrap_or_else(|| ceilings.collect::<Vec<_>>().join("; "));
    format!("{missing} short of {purpose}: {why}")
}

/// Why replicas of the allocation have not started.
fn wait(round: &Reconciler<'_, '_>, draft: &Draft<'_>) -> Option<String> {
    let why = match draft.obstacle? {
        Obstacle::Model(limit) => format!("{}, so another has to go first", named(round, limit)?),
        Obstacle::RegionMax => "the region is at its `max`, so another has to go first".to_owned(),
        Obstacle::Nodes => draft.no_room.clone()?,
        Obstacle::Barrier => draft.barrier.clone()?,
    };
    Some(format!("{} waiting to start in {}: {why}", draft.missing(), draft.site.key))
}

/// `None` unless it is a limit of the whole model.
fn named(round: &Reconciler<'_, '_>, limit: Limit) -> Option<String> {
    let lost: u32 = round.drafts.iter().map(|draft| draft.count_of(&[Health::Lost])).sum();
    let budget = round.model.scaling().and_then(|it| it.budget_per_hour).unwrap_or_default();
    Some(match limit {
        Limit::Max if round.scaling.fixed.is_some() => "the number is fixed".to_owned(),
        Limit::Max if round.model.is_prefill => format!("`prefill.max` is {}", round.scaling.max),
        Limit::Max => format!("`max` is {}", round.scaling.max),
        Limit::Budget if lost > 0 => format!(
            "the budget is {budget} an hour, and counts lost replicas ({lost}) until their nodes are drained"
        ),
        Limit::Budget if round.model.is_prefill => {
            format!("the budget is {budget} an hour, and decode replicas come first")
        }
        Limit::Budget if !round.model.is_alone => {
            format!("the budget is {budget} an hour for all versions together")
        }
        Limit::Budget => format!("the budget is {budget} an hour"),
        Limit::Regions => return None,
    })
}

fn names(round: &Reconciler<'_, '_>, set: SiteSet) -> String {
    let mut names = Vec::from_iter(set.iter().map(|at| round.sites[at].key.region.as_str()));
    names.dedup();
    names.join(", ")
}

fn rounded(value: f64) -> f64 {
    // An empty sum is a negative zero.
    (value * 100.0).round() / 100.0 + 0.0
}

const FOR_ROLLOUT: &str = "the rollout needs them for its share of the traffic";
const FOR_DECODERS: &str = "they keep pace with the decode replicas, in each of their zones";
const NEED_SHOWN_MIN: f64 = 0.05;
const PROBLEMS_MAX: usize = 10;
