//! The questions that every drill asks, from the client's side, and the objectives of one.

use crate::drill::{Drill, Tenant};
use crate::fault::Fault;
use crate::observation::{Applied, Batch, Billed, End, IfObserved, Observation, Request};
use crate::report::{Check, CheckResult};
use crate::starvation;
use crate::target::{Process, Role, Victim};
use crate::time::Time;
use std::collections::BTreeSet;
use std::time::Duration;

/// How a request counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Class {
    Served,
    Limited,
    Tolerated,
    EdgeLost,
    Failed,
}

/// Whether it holds, and what was seen.
type Finding = IfObserved<(CheckResult, String)>;

pub fn all(drill: &Drill, seen: &Observation) -> Vec<Check> {
    let objectives = &drill.objectives;
    let mut findings = vec![
        ("one response per request", responses(drill, seen)),
        ("streams equal undisturbed ones", streams(seen)),
        ("ledger equals the clients' count", ledger(drill, seen)),
        ("limits held", limits(drill, seen)),
        ("no forbidden region served", residency(drill, seen)),
        ("no drained region served", violations(seen, |it| *it == Fault::Drain {}, "no region was drained")),
        ("mistakes were rejected", violations(seen, is_mistake, "no command had to be rejected")),
        ("the name resolved", lookups(seen)),
        ("no key or prompt in a log", leaks(seen)),
        ("all faults reverted", reverted(seen)),
        ("back to normal", recovery(drill, seen)),
    ];
    if seen.more_checks.iter().all(|it| it.name != HISTORY) {
        findings.push((HISTORY, Err("no history of the voters was recorded".to_owned())));
    }
    for batch in &seen.batches {
        if drill.tenants[batch.tenant].tool_responses.is_some() {
            findings.push(("background responses completed", completion(seen, batch)));
            continue;
        }
        if drill.tenants[batch.tenant].searches.is_some() {
            findings.push(("each search found its page", completion(seen, batch)));
            continue;
        }
        findings.push(("the batch completed", completion(seen, batch)));
        findings.push(("one result per line", results(drill, batch)));
    }
    let within = |limit: Time, measured: Option<Duration>| {
        let measured = measured.ok_or("no request was served then")?;
        Ok((timed(seen, measured <= limit.0), format!("{} ms, of at most {limit}", measured.as_millis())))
    };
    findings.extend(objectives.failover.map(|limit| ("failover", within(limit, failover(seen)))));
    let protected = seen.requests.iter().filter(|it| !drill.tenants[it.tenant].may_fail);
    let wait = protected.filter_map(|it| Some(it.first_token?.saturating_sub(it.sent))).max();
    findings.extend(objectives.wait.map(|limit| ("longest wait for a first token", within(limit, wait))));
    let pause = seen.requests.iter().map(|it| it.pause).max();
    findings.extend(objectives.pause.map(|limit| ("longest pause in a stream", within(limit, pause))));
    findings.extend(
        objectives.unserved.map(|limit| ("longest time without service", within(limit, unserved(seen)))),
    );
    let check = |(name, finding): (&str, Finding)| match finding {
        Ok((result, detail)) => Check::new(name, result, detail),
        Err(detail) => Check::not_applicable(name, detail),
    };
    let excuse = |it: &Check| match it.result {
        CheckResult::Failed => Check { result: timed(seen, false), ..it.clone() },
        _ => it.clone(),
    };
    let others = seen.more_checks.iter().cloned().chain(seen.timed_checks.iter().map(excuse));
    findings.into_iter().map(check).chain(others).collect()
}

/// The result of a check that a lack of CPU time can break. All other checks fail on any host.
fn timed(seen: &Observation, holds: bool) -> CheckResult {
    if !holds && starvation::find(&seen.cpu).is_some() { CheckResult::Invalid } else { holds.into() }
}

pub fn class(drill: &Drill, faults: &[Applied], request: &Request) -> Class {
    let tenant = &drill.tenants[request.tenant];
    let during = || faults.iter().filter(|it| overlaps(it, request));
    // An edge that stops finishes its streams.
    let ends_edge =
        |it: &Applied| it.fault.is_fatal() || it.fault == Fault::Terminate {} && request.id.is_none();
    match &request.end {
        End::Served => Class::Served,
        End::Limited if tenant.requests_per_minute.is_some() => Class::Limited,
        End::Lost(_) if during().any(|it| ends_edge(it) && hits_edge(it, request)) => Class::EdgeLost,
        End::Error(_) if tenant.may_fail && during().next().is_some() => Class::Tolerated,
        End::Limited | End::Error(_) | End::Lost(_) => Class::Failed,
    }
}

fn overlaps(fault: &Applied, request: &Request) -> bool {
    request.sent <= fault.ended + AFTERMATH && fault.began <= request.ended + UNWRITTEN
}

fn hits_edge(fault: &Applied, request: &Request) -> bool {
    edges(fault).any(|edge| request.edge.as_ref().is_none_or(|region| *region == edge.region))
}

fn edges(fault: &Applied) -> impl Iterator<Item = &Process> {
    fault.victims.iter().filter_map(Victim::process).filter(|it| it.role == Role::Edge)
}

fn responses(drill: &Drill, seen: &Observation) -> Finding {
    let mut ids = BTreeSet::new();
    if let Some(id) = seen.requests.iter().filter_map(|it| it.id.as_ref()).find(|id| !ids.insert(*id)) {
        return Ok((CheckResult::Failed, format!("two responses have the id {id}")));
    }
    let failed =
        Vec::from_iter(seen.requests.iter().filter(|it| class(drill, &seen.faults, it) == Class::Failed));
    let mut detail = format!("{} of {} failed behind living edges", failed.len(), seen.requests.len());
    if let Some(first) = failed.iter().min_by_key(|it| it.sent) {
        let cause = first.end.cause().unwrap_or(UNLIMITED);
        detail += &format!(", first at {:.1} s with {cause}", first.sent.as_secs_f64());
    }
    Ok((timed(seen, failed.len() as u64 <= drill.objectives.failed && !seen.requests.is_empty()), detail))
}

fn streams(seen: &Observation) -> Finding {
    seen.comparison.clone()?;
    let served = seen.requests.iter().filter(|it| it.end == End::Served).count();
    let different = seen.requests.iter().filter(|it| it.differs).count();
    Ok(((different == 0).into(), format!("{different} of {served} differ")))
}

fn completion(seen: &Observation, batch: &Batch) -> Finding {
    if seen.aborted.is_some() {
        return Err("the drill was aborted".to_owned());
    }
    let when = format!("at {:.1} s", batch.ended.as_secs_f64());
    Ok(match &batch.output {
        Ok(_) => (CheckResult::Passed, when),
        Err(why) => (timed(seen, false), format!("{when}, {why}")),
    })
}

fn results(drill: &Drill, batch: &Batch) -> Finding {
    let output = batch.output.as_ref().map_err(|_| INCOMPLETE)?;
    let lines = drill.tenants[batch.tenant].batch_lines.unwrap_or(0) as usize;
    let ids = BTreeSet::from_iter(output.iter().map(|it| &it.custom_id));
    let missing = (0..lines).filter(|line| !ids.contains(&line.to_string())).count();
    Ok((
        (missing == 0 && output.len() == lines).into(),
        format!("{} results; {missing} of {lines} lines have none", output.len()),
    ))
}

/// The least and the most that the ledger may have of a tenant. They are equal if all its requests were served or
/// limited, and no edge died.
pub fn billable(tenant: usize, requests: &[Request], batches: &[Batch], faults: &[Applied]) -> [Billed; 2] {
    // No fault changes what a batch costs.
    let mut least = Billed::default();
    for line in batches.iter().filter(|it| it.tenant == tenant).flat_map(|it| &it.output).flatten() {
        least.requests += line.requests;
        least.prompt_tokens += line.prompt_tokens;
        least.tokens += line.tokens;
    }
    let mut most = least.clone();
    for request in requests.iter().filter(|it| it.tenant == tenant && it.end != End::Limited) {
        let deaths =
            faults.iter().filter(|it| it.fault.is_fatal() && hits_edge(it, request) && overlaps(it, request));
        // What `docs/tasks/usage.md` says that the death of an edge, or of its host, can cost.
        let (is_recorded, tokens) = match deaths.map(|it| it.fault == Fault::PowerLoss {}).max() {
            None => (request.first_token.is_some(), request.tokens.least),
            Some(false) => (request.first_token.is_some(), request.tokens.durable),
            Some(true) => (request.tokens.durable > 0, request.tokens.durable),
        };
        least.requests += u64::from(is_recorded);
        least.tokens += tokens;
        least.prompt_tokens += if request.end == End::Served && tokens == request.tokens.least {
            request.prompt_tokens
        } else {
            0
        };
        most.requests += 1;
        most.tokens += request.tokens.most;
        most.prompt_tokens += request.prompt_tokens;
    }
    [least, most]
}

fn ledger(drill: &Drill, seen: &Observation) -> Finding {
    let (ledger, mut short) = (seen.ledger.as_ref()?, None);
    if seen.batches.iter().any(|it| it.output.is_err()) {
        return Err(INCOMPLETE.to_owned());
    }
    // An edge that waits for a core writes its records late, and so loses more of them when it dies. It loses
    // none of a batch.
    let is_edge_lost = seen.faults.iter().any(|it| it.fault.is_fatal() && edges(it).next().is_some());
    for (at, tenant) in drill.tenants.iter().enumerate() {
        let billed = ledger.get(at).cloned().unwrap_or_default();
        let [least, most] = billable(at, &seen.requests, &seen.batches, &seen.faults);
        for (what, billed, least, most) in [
            ("requests", billed.requests, least.requests, most.requests),
            ("output tokens", billed.tokens, least.tokens, most.tokens),
            ("prompt tokens", billed.prompt_tokens, least.prompt_tokens, most.prompt_tokens),
        ] {
            if !(least..=most).contains(&billed) {
                let counted = if least == most { least.to_string() } else { format!("{least} to {most}") };
                let detail =
                    format!("it has {billed} {what} of {}, whose clients count {counted}", tenant.name);
                if billed > most || !is_edge_lost || seen.requests.iter().all(|it| it.tenant != at) {
                    return Ok((CheckResult::Failed, detail));
                }
                short.get_or_insert(detail);
            }
        }
    }
    if let Some(detail) = short {
        return Ok((timed(seen, false), detail));
    }
    let (requests, tokens) = ledger.iter().fold((0, 0), |sum, it| (sum.0 + it.requests, sum.1 + it.tokens));
    Ok((CheckResult::Passed, format!("{requests} requests and {tokens} output tokens")))
}

/// In every span of time, a tenant gets at most a burst and its rate. `docs/concepts/limits.md` allows each edge that is cut
/// off a burst of its share in addition, which together is one more.
fn limits(drill: &Drill, seen: &Observation) -> Finding {
    let mut details = Vec::new();
    for (at, tenant) in drill.tenants.iter().enumerate() {
        let Some(per_minute) = tenant.requests_per_minute else { continue };
        let rate = f64::from(per_minute) / 60.0;
        let bursts = 2.0 * rate * f64::from(Tenant::BURST_SECONDS);
        let mut admitted =
            Vec::from_iter(seen.requests.iter().filter(|it| it.tenant == at).filter_map(|it| {
                // It was admitted at some time between these.
                Some((it.sent.as_secs_f64(), it.first_token?.as_secs_f64()))
            }));
        admitted.sort_by(|a, b| a.1.total_cmp(&b.1));
        let last = admitted.last().map_or(0.0, |it| it.1);
        for from in (0..=last as u64).map(|second| second as f64) {
            let since = admitted.iter().filter(|(sent, _)| *sent >= from).zip(1_u32..);
            if let Some(((_, to), count)) =
                since.into_iter().find(|((_, to), count)| f64::from(*count) > bursts + rate * (to - from))
            {
                let name = &tenant.name;
                return Ok((
                    CheckResult::Failed,
                    format!(
                        "{name} got {count} requests from {from} to {to:.1} s, with {per_minute} a minute"
                    ),
                ));
            }
        }
        details.push(format!(
            "{} got {} requests in {last:.0} s, with {per_minute} a minute",
            tenant.name,
            admitted.len()
        ));
    }
    if details.is_empty() {
        Err("no tenant has a limit".to_owned())
    } else {
        Ok((CheckResult::Passed, details.join("; ")))
    }
}

fn residency(drill: &Drill, seen: &Observation) -> Finding {
    if drill.tenants.iter().all(|it| it.regions.is_empty()) {
        return Err("no tenant is bound to regions".to_owned());
    }
    let bound = drill.tenants.iter().zip(seen.ledger.as_ref()?).filter(|(it, _)| !it.regions.is_empty());
    let mut requests = 0;
    for (tenant, billed) in bound {
        if let Some(region) = billed.regions.iter().find(|it| !tenant.regions.contains(it)) {
            return Ok((CheckResult::Failed, format!("{region} served {}", tenant.name)));
        }
        requests += billed.requests;
    }
    Ok((CheckResult::Passed, format!("{requests} requests stayed in their regions")))
}

fn is_mistake(fault: &Fault) -> bool {
    matches!(fault, Fault::Command { rejected: Some(_), .. })
}

fn violations(seen: &Observation, is_meant: impl Fn(&Fault) -> bool, without: &str) -> Finding {
    let meant = Vec::from_iter(seen.faults.iter().filter(|it| is_meant(&it.fault)));
    match meant.iter().find_map(|it| it.outcome.violation.clone()) {
        Some(violation) => Ok((CheckResult::Failed, violation)),
        None if meant.is_empty() => Err(without.to_owned()),
        None => Ok((CheckResult::Passed, format!("{0} of {0}", meant.len()))),
    }
}

fn lookups(seen: &Observation) -> Finding {
    let it = seen.lookups.clone()?;
    Ok((
        if it.empty > 0 { CheckResult::Failed } else { timed(seen, it.lost == 0) },
        format!("{} answers, {} without an address; {} lost", it.answered, it.empty, it.lost),
    ))
}

fn leaks(seen: &Observation) -> Finding {
    let logs = seen.leaks.as_ref()?;
    Ok((
        logs.is_empty().into(),
        if logs.is_empty() { "none found".to_owned() } else { format!("found in {}", logs.join(", ")) },
    ))
}

fn reverted(seen: &Observation) -> Finding {
    let left = Vec::from_iter(seen.faults.iter().filter_map(|it| it.outcome.not_reverted.as_deref()));
    Ok((
        left.is_empty().into(),
        if left.is_empty() { format!("{0} of {0}", seen.faults.len()) } else { left.join("; ") },
    ))
}

/// All is healthy, and no request fails any more.
fn recovery(drill: &Drill, seen: &Observation) -> Finding {
    if seen.aborted.is_some() {
        return Err("the drill was aborted".to_owned());
    }
    let (limit, end) =
        (drill.objectives.recovery, seen.faults.iter().map(|it| it.ended).max().unwrap_or_default());
    let Some(healthy) = seen.healthy_at else {
        return Ok((timed(seen, false), format!("still not healthy {limit} after the last fault")));
    };
    let failures = seen.requests.iter().filter(|it| it.end.cause().is_some());
    let took = failures.map(|it| it.sent).fold(healthy, Ord::max).saturating_sub(end);
    Ok((
        timed(seen, took <= limit.0),
        format!("{:.1} s after the last fault, of at most {limit}", took.as_secs_f64()),
    ))
}

fn failover(seen: &Observation) -> Option<Duration> {
    let waits = |is_meant: &dyn Fn(&Request) -> bool| -> Vec<Duration> {
        let meant = seen.requests.iter().filter(|it| is_meant(it));
        meant.filter_map(|it| Some(it.first_token?.saturating_sub(it.sent))).collect()
    };
    let first = seen.faults.iter().map(|it| it.began).min()?;
    let usual = percentile(&mut waits(&|it| it.first_token.is_some_and(|at| at < first)), 50)?;
    let is_early =
        |it: &Request| seen.faults.iter().any(|fault| (fault.began..fault.began + ONSET).contains(&it.sent));
    Some(percentile(&mut waits(&is_early), 99)?.saturating_sub(usual))
}

fn unserved(seen: &Observation) -> Option<Duration> {
    let mut times = Vec::from_iter(seen.requests.iter().filter_map(|it| it.first_token));
    times.extend(seen.requests.iter().map(|it| it.sent).max());
    times.sort_unstable();
    times.windows(2).map(|pair| pair[1] - pair[0]).max()
}

pub(crate) fn percentile(values: &mut [Duration], percent: usize) -> Option<Duration> {
    values.sort_unstable();
    values.get((values.len() * percent).div_ceil(100).saturating_sub(1)).copied()
}

/// The check that the runner makes of the load `history`.
pub const HISTORY: &str = "no write lost, no read stale";
/// The cause of a request that was limited although its tenant has no limit.
pub(crate) const UNLIMITED: &str = "429 without a limit";
const INCOMPLETE: &str = "a batch, a background response or a search has not completed";
/// Edges notice within two rounds of probes that a fault has ended.
const AFTERMATH: Duration = Duration::from_secs(2);
/// An edge has tokens on disk after 250 ms. The rest is for their way to the client, and for a busy host.
pub const UNWRITTEN: Duration = Duration::from_millis(500);
const ONSET: Duration = Duration::from_secs(2);
