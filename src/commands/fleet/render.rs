//! The text of capacity, headroom and plans. Reasons may quote engines and clouds, so they are made printable.

use crate::commands::status::render::{cell, paragraphs, section};
use std::collections::BTreeSet;
use terminal::table::printable;
use types::RegionName;
use types::admin::fleet::{Capacity, Headroom, ModelPlan, ReservationPlan, TargetPlan};

pub fn capacity(Capacity { rows, faults, silent_nodes }: &Capacity) -> String {
    let head = ["REGION", "GPU", "NODES", "REPLICAS", "GPUS", "USED", "FREE", "FAULTY", "UNAVAILABLE"];
    let shared = rows.iter().filter(|row| row.shared > 0).map(|row| {
        let gpu_type = printable(row.gpu_type.as_deref().unwrap_or_default());
        [row.region.to_string(), gpu_type, row.shared.to_string(), row.unshared_mib.to_string()]
    });
    let rows = rows.iter().map(|row| {
        let counts = [row.nodes, row.replicas, row.gpus, row.used, row.free, row.faulty, row.unavailable];
        let [nodes, replicas, gpus, used, free, faulty, unavailable] = counts.map(|count| count.to_string());
        let gpu_type = printable(row.gpu_type.as_deref().unwrap_or("none"));
        [row.region.to_string(), gpu_type, nodes, replicas, gpus, used, free, faulty, unavailable]
    });
    let faults = faults.iter().map(|fault| {
        [
            fault.node.to_string(),
            fault.gpu.map_or("all".to_owned(), |gpu| gpu.to_string()),
            printable(&fault.problem),
        ]
    });
    let silent = Vec::from_iter(silent_nodes.iter().map(ToString::to_string)).join(", ");
    paragraphs([
        section(head, rows).or(Some("No region agent reports.\n".to_owned())),
        section(["REGION", "GPU", "SHARED", "MIB LEFT TO SHARE"], shared),
        section(["NODE", "GPU", "FAULT"], faults),
        (!silent.is_empty()).then(|| format!("These nodes do not report, and are not counted: {silent}.\n")),
    ])
}

pub fn headroom(rows: &[Headroom]) -> String {
    let cells = rows.iter().map(|row| {
        let verdict = match row.is_enough {
            Some(true) => "yes",
            Some(false) if row.regions == [row.without.clone()] => {
                "no: these requests may use no other region"
            }
            Some(false) => "no",
            None => "unknown: reports are missing, or no request has been measured",
        };
        [
            row.model.to_string(),
            Vec::from_iter(row.regions.iter().map(RegionName::as_str)).join(","),
            row.without.to_string(),
            cell(row.load.map(|load| format!("{load:.2}")), ""),
            row.replicas.to_string(),
            verdict.to_owned(),
        ]
    });
    section(["MODEL", "REQUESTS FOR", "WITHOUT", "REPLICAS NEEDED", "LEFT", "ENOUGH"], cells)
        .unwrap_or_else(|| "There is nothing to judge: no model has had requests there lately.\n".to_owned())
}

pub fn plans(plans: &[ModelPlan], with_replicas: bool) -> String {
    if plans.is_empty() {
        return "No model is scaled yet; `--max` of `rhumb deployment set` turns autoscaling on.\n"
            .to_owned();
    }
    Vec::from_iter(plans.iter().map(|it| plan(it, with_replicas))).join("\n")
}

fn plan(plan: &ModelPlan, with_replicas: bool) -> String {
    let ModelPlan { model, wanted, reason, requests_per_second, waiting, slots, .. } = plan;
    let version = plan.label().map(|label| format!(", version {label}")).unwrap_or_default();
    let role = plan.role.map(|role| format!(", {role}")).unwrap_or_default();
    let mut summary = format!("{model}{version}{role}: {wanted} wanted: {}\n", printable(reason));
    summary.extend(plan.limit.iter().map(|limit| format!("  limit:  {}\n", printable(limit))));
    summary += &format!("  demand: {requests_per_second} requests/s, {waiting} waiting");
    let kinds = plan.regions.iter().filter_map(|it| Some((it.slots?, it.hardware.as_ref())));
    let on =
        |(slots, kind): (u32, Option<_>)| kind.map_or(slots.to_string(), |kind| format!("{slots} on {kind}"));
    let kinds = Vec::from_iter(BTreeSet::from_iter(kinds).into_iter().map(on));
    let slots = if kinds.is_empty() { slots.to_string() } else { kinds.join(" or ") };
    summary.extend(
        plan.request_seconds.map(|time| format!("; a request takes {time} s, and a replica runs {slots}")),
    );
    for transfer in &plan.transfers {
        summary += &format!("\n  GPUs:   {transfer}");
    }
    summary.extend(plan.cost_per_hour.map(|cost| format!("\n  cost:   {cost} an hour")));
    summary.extend(plan.targets.first().map(|first| format!("\n  target: {}", first.targets)));
    for kind in &plan.targets {
        summary += &format!("\n          {kind}");
    }
    for ReservationPlan { tenant, requests, in_use, problem, .. } in &plan.reservations {
        summary += &format!("\n  reserved: {requests} for {tenant}, {in_use} in use");
        summary.extend(problem.iter().map(|problem| format!("; {problem}")));
    }
    for speed in &plan.speeds {
        for (time, curve) in [("the first token", speed.first_token), ("each token", speed.each_token)] {
            let Some(curve) = curve else { continue };
            let [alone, more] = [curve.alone_us, curve.per_request_us].map(|us| us as f64 / 1_000.0);
            let kind = printable(&speed.node_kind);
            summary += &format!(
                "\n  speed:  on {kind}, {time} takes {alone:.1} ms, plus {more:.2} ms for each other request"
            );
        }
    }
    let head =
        ["REGION", "WANTED", "SERVING", "STARTING", "DRAINING", "STANDBY", "OTHERS", "START", "REASON"];
    let regions = plan.regions.iter().map(|it| {
        let counts = [it.wanted, it.serving, it.starting, it.draining, it.standby, it.unmanaged];
        let [wanted, serving, starting, draining, standby, others] = counts.map(|count| count.to_string());
        let is_below = it.problems.iter().any(|problem| it.reason.starts_with(problem));
        let (start, reason) =
            (cell(it.start_seconds, " s"), printable(if is_below { "see below" } else { &it.reason }));
        [it.place(), wanted, serving, starting, draining, standby, others, start, reason]
    });
    let replicas = plan.regions.iter().filter(|_| with_replicas).flat_map(|region| {
        region.replicas.iter().map(|it| {
            let state = if it.is_outdated { format!("{}, outdated", it.state) } else { it.state.clone() };
            let (name, on) = (format!("{}/{}", region.region, it.name), printable(&it.on.join(",")));
            [name, state, on, it.queued.to_string(), it.running.to_string(), printable(&it.detail)]
        })
    });
    let problems =
        plan.regions.iter().flat_map(|it| it.problems.iter().map(move |problem| (it.place(), problem)));
    let mut problems: String =
        problems.map(|(region, problem)| format!("{region}: {}\n", printable(problem))).collect();
    for kind in &plan.targets {
        let name = kind.hardware.as_ref().map(|name| format!("on {name}: ")).unwrap_or_default();
        problems.extend(kind.problems.iter().map(|problem| format!("{name}{problem}\n")));
    }
    paragraphs([
        Some(summary + "\n"),
        section(head, regions),
        section(["REPLICA", "STATE", "ON", "QUEUED", "RUNNING", "DETAIL"], replicas),
        section(
            ["HARDWARE", "REQUESTS AT A REPLICA", "FIRST TOKEN MET", "EACH TOKEN MET"],
            plan.targets.iter().flat_map(curve),
        ),
        Some(problems).filter(|problems| !problems.is_empty()),
    ])
}

/// How often the targets are met at each load, from the last at which all requests meet them to the first at which none does.
fn curve(kind: &TargetPlan) -> Vec<[String; 4]> {
    let curves = [&kind.first_token_by_load, &kind.each_token_by_load];
    let loads = BTreeSet::from_iter(curves.into_iter().flatten().map(|point| point.requests));
    let at = |load: u32| curves.map(|curve| Some(curve.iter().find(|it| it.requests == load)?.met_percent));
    let rows = Vec::from_iter(loads.into_iter().map(|load| (load, at(load))));
    let first =
        rows.iter().take_while(|(_, met)| met.iter().flatten().all(|percent| *percent == 100)).count();
    let last = rows.iter().position(|(_, met)| met.contains(&Some(0))).unwrap_or(rows.len());
    let shown = rows.into_iter().take(last + 1).skip(first.saturating_sub(1));
    let name = kind.hardware.as_ref().map_or("-", |name| name.as_str());
    shown
        .map(|(load, [first, each])| [name.to_owned(), load.to_string(), cell(first, " %"), cell(each, " %")])
        .collect()
}
