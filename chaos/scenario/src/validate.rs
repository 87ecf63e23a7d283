//! Finds everything in a drill that is well formed and still makes no sense.

use crate::drill::{Command, Drill, Tenant};
use crate::fault::{Fault, Flood, Hits, Step};
use crate::target::{NoMatch, Regions, Target};
use crate::time::Time;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::Duration;

pub fn problems(drill: &Drill) -> Vec<String> {
    let mut found = Vec::new();
    let mut at = |place: &str, problems: Vec<String>| {
        found.extend(problems.into_iter().map(|problem| format!("{place}: {problem}")));
    };
    at("regions", within("their number", drill.regions.len(), 1..=REGIONS_MAX));
    at("regions", twice(drill.regions.iter().map(ToString::to_string)));
    for region in &drill.regions {
        let is_name = matches!(region.as_str().parse(), Ok(Regions::Named(_)));
        at("regions", unless(is_name, &format!("in targets, `{region}` has another meaning")));
    }
    at("voters", drill.voters.map(|voters| check_voters(voters, drill)).unwrap_or_default());
    at("round_trip", within("it", drill.round_trip.unwrap_or_default(), Time::default()..=Time::seconds(1)));
    let life = drill.certificate_life.map(|life| within("it", life, Time::seconds(10)..=LASTS_MAX));
    at("certificate_life", life.unwrap_or_default());
    at("load", within("rate", drill.load.rate, 1..=RATE_MAX));
    at("load", within("tokens", drill.load.tokens, 8..=TOKENS_MAX));
    at("load", within("then", drill.load.then, Time::seconds(1)..=LASTS_MAX));
    at("objectives", within("recovery", drill.objectives.recovery, Time::seconds(1)..=LASTS_MAX));
    at("tenant", within("their number", drill.tenants.len(), 1..=TENANTS_MAX));
    at("tenant", twice(drill.tenants.iter().map(|it| it.name.clone())));
    at("tenant", unless(drill.tenants.iter().any(|it| it.weight > 0), "one must have a weight above 0"));
    for (tenant, number) in drill.tenants.iter().zip(1..) {
        at(&format!("tenant {number}"), check_tenant(tenant, drill));
    }
    at("fault", within("their number", drill.steps.len(), 1..=STEPS_MAX));
    for (step, number) in drill.steps.iter().zip(1..) {
        at(
            &format!("fault {number}"),
            [check_times(step, drill), check_targets(step, drill), check_settings(step, drill)].concat(),
        );
    }
    for (it, number) in drill.expectations.iter().zip(1..) {
        let place = format!("expect {number}");
        at(&place, unless(it.from <= it.until, "`from` is after `until`"));
        at(&place, within("until", it.until, Time::default()..=LASTS_MAX));
    }
    for command in drill.commands() {
        at(&format!("`{command}`"), check_command(command, drill));
    }
    if let Some(incident) = &drill.incident {
        at("incident", unless(incident.source.starts_with("https://"), "source must begin with https://"));
        let is_date = incident.date.parse().is_ok_and(|it: toml::value::Datetime| it.time.is_none());
        at("incident", unless(is_date, "date must be YYYY-MM-DD"));
    }
    if found.is_empty() && !drill.shuffle { overlaps(drill) } else { found }
}

fn check_voters(voters: u8, drill: &Drill) -> Vec<String> {
    let fits = [1, 3, 5].contains(&voters) && usize::from(voters) <= drill.regions.len();
    unless(fits, "their number must be 1, 3 or 5, and at most that of the regions")
}

fn check_tenant(tenant: &Tenant, drill: &Drill) -> Vec<String> {
    let is_plain = (1..=NAME_BYTES_MAX).contains(&tenant.name.len())
        && tenant.name.bytes().all(|it| it.is_ascii_lowercase() || it.is_ascii_digit());
    let mut problems = unless(is_plain, "its name must be 1 to 16 lower-case letters and digits");
    let is_free = placeholders(drill).all(|it| it != tenant.name);
    problems.extend(unless(is_free, &format!("in commands, {{{}}} has another meaning", tenant.name)));
    problems.extend(within("weight", tenant.weight, 0..=RATE_MAX));
    problems.extend(within("requests_per_minute", tenant.requests_per_minute.unwrap_or(12), 12..=u32::MAX));
    problems.extend(within("batch_lines", tenant.batch_lines.unwrap_or(1), 1..=BATCH_LINES_MAX));
    problems.extend(within("tool_responses", tenant.tool_responses.unwrap_or(1), 1..=TOOL_RESPONSES_MAX));
    problems.extend(within("searches", tenant.searches.unwrap_or(1), 1..=BATCH_LINES_MAX));
    let jobs = [tenant.batch_lines, tenant.tool_responses, tenant.searches].into_iter().flatten().count();
    problems.extend(unless(
        jobs <= 1,
        "`batch_lines`, `tool_responses` and `searches` each need a tenant of their own",
    ));
    problems.extend(tenant.regions.iter().flat_map(|region| known(region, drill)));
    problems
}

fn check_times(step: &Step, drill: &Drill) -> Vec<String> {
    let mut problems = match drill.shuffle {
        true => unless(step.at == Time::default(), "with `shuffle`, the seed draws `at`"),
        false if step.at == Time::default() => vec![format!("it needs an `at` of at least {QUIET_MIN}")],
        false => within("at", step.at, QUIET_MIN..=LASTS_MAX),
    };
    problems.extend(within("for", step.lasts, Time::millis(1)..=FAULT_MAX));
    if let Some(repeat) = step.repeat {
        problems.extend(within("repeat.times", repeat.times, 1..=REPEATS_MAX));
        problems.extend(unless(repeat.every > step.lasts, "it is repeated before it has ended"));
        problems.extend(within("the end of its last repetition", Time(step.end()), QUIET_MIN..=LASTS_MAX));
    }
    problems
}

fn check_targets(step: &Step, drill: &Drill) -> Vec<String> {
    let (hits, kind) = (step.fault.hits(), step.fault.kind());
    if step.targets.is_empty() {
        return unless(hits == Hits::Nothing, &format!("{kind} needs `targets`"));
    }
    let mut problems = Vec::new();
    for target in &step.targets {
        let needs = match (hits, target) {
            (Hits::Links, Target::Links { .. }) => None,
            (Hits::Processes(roles), Target::Processes { role, .. })
                if role.map_or(roles.len() > 1, |role| roles.contains(&role)) =>
            {
                None
            }
            (Hits::Processes(roles), _) => {
                Some(roles.iter().map(|it| format!("{it}/REGION")).collect::<Vec<_>>().join(" or "))
            }
            (Hits::Links, _) => Some("links, such as `us-east <-> *`".to_owned()),
            (Hits::Nothing, _) => Some("no targets".to_owned()),
        };
        problems.extend(needs.map(|needs| format!("{kind} takes {needs}, not `{target}`")));
        problems.extend(unless(target.may_meet(target), &NoMatch(target.clone()).to_string()));
        for regions in target.regions() {
            if let Regions::Named(region) = regions {
                problems.extend(known(region, drill));
            }
        }
    }
    problems
}

fn check_settings(step: &Step, drill: &Drill) -> Vec<String> {
    match &step.fault {
        Fault::Kill { engines: Some(engines), .. } => within("engines", *engines, 1..=u32::MAX),
        Fault::CpuLimit { percent } | Fault::Loss { percent } => within("percent", *percent, 1..=99),
        Fault::Engine { percent, .. } => within("percent", *percent, 1..=100),
        Fault::MemoryLimit { mib } => within("mib", *mib, 1..=u32::MAX),
        Fault::Delay { by } | Fault::DiskSlow { by } => {
            within("by", *by, Time::millis(1)..=Time::seconds(60))
        }
        Fault::Clock { by, .. } => within("by", *by, Time::seconds(5)..=Time::seconds(3_650 * 86_400)),
        Fault::IssuerOutage {} | Fault::IssuerRotation {} => {
            unless(drill.has_issuer(), "it needs a tenant with `jwt = true`")
        }
        Fault::ToolHangs {} => unless(drill.has_tool(), "it needs a tenant with `tool_responses`"),
        Fault::FileStoreOutage {} => unless(drill.has_batches(), "it needs a tenant with `batch_lines`"),
        Fault::Flood { of, rate, tenant } => {
            let is_known = |name: &String| drill.tenants.iter().any(|it| it.name == *name);
            let mut problems = within("rate", *rate, 1..=FLOOD_MAX);
            problems.extend(match of {
                Flood::Requests => {
                    unless(tenant.as_ref().is_some_and(is_known), "`tenant` must name one of this file")
                }
                _ => unless(tenant.is_none(), "only a flood of requests has a `tenant`"),
            });
            problems
        }
        _ => Vec::new(),
    }
}

/// A file from elsewhere must not reach hosts, credentials or other clusters.
fn check_command(command: &Command, drill: &Drill) -> Vec<String> {
    let is_allowed = command.words().next().is_some_and(|first| COMMANDS.split(' ').any(|it| it == first));
    let mut problems = unless(is_allowed, &format!("a drill can only run these commands: {COMMANDS}"));
    let start = Vec::from_iter(command.words().take(2)).join(" ");
    // The command line also takes plurals.
    let is_excluded = EXCLUDED.iter().any(|excluded| start.starts_with(excluded));
    problems.extend(unless(!is_excluded, &format!("a drill cannot run `{start}`")));
    let leaves = |word: &str| {
        let flag = word.split('=').next().unwrap_or_default();
        // With a region named `data`, `--{data}` becomes `--data`.
        ["--data", "--context"].contains(&flag) || flag.starts_with('-') && flag.contains('{')
    };
    problems.extend(unless(!command.words().any(leaves), "a drill cannot choose the cluster"));
    let has = |flags: [&str; 2]| command.words().any(|it| flags.contains(&it));
    let follows = match command.words().next() {
        Some("logs") => has(["-f", "--follow"]),
        Some("status") => has(["-w", "--watch"]),
        _ => false,
    };
    problems.extend(unless(!follows, "it would never end"));
    let tenants = drill.tenants.iter().map(|it| it.name.as_str());
    let known = Vec::from_iter(placeholders(drill).chain(tenants));
    let named = command.0.split('{').skip(1).filter_map(|rest| Some(rest.split_once('}')?.0));
    let unknown = named.filter(|name| !known.contains(name));
    problems.extend(unknown.map(|name| format!("{{{name}}} is none of {}", known.join(", "))));
    problems
}

/// What commands can name in braces, besides tenants.
fn placeholders(drill: &Drill) -> impl Iterator<Item = &str> {
    drill.regions.iter().map(types::RegionName::as_str).chain(["model", "cloud", "other_weights"])
}

/// Pairs of faults that could have the same victim at the same time.
fn overlaps(drill: &Drill) -> Vec<String> {
    let spans = |step: &Step| -> Vec<(Duration, Duration)> {
        step.begins().map(|at| (at, at + step.lasts.0)).collect()
    };
    let steps: Vec<_> = drill.steps.iter().map(|it| (it.fault.group(), spans(it), it)).collect();
    let mut problems = Vec::new();
    for (later, (group, spans, step)) in steps.iter().enumerate() {
        for (earlier, (their_group, their_spans, other)) in steps[..later].iter().enumerate() {
            let is_theirs = |target: &Target| other.targets.iter().any(|it| it.may_meet(target));
            let is_shared = step.targets.is_empty() || step.targets.iter().any(is_theirs);
            let meets = |(begin, end): &(Duration, Duration)| {
                their_spans.iter().any(|it| it.0 < *end && *begin < it.1)
            };
            if group.is_some() && group == their_group && is_shared && spans.iter().any(meets) {
                let (later, earlier) = (later + 1, earlier + 1);
                problems.push(format!(
                    "fault {later}: it can hit the same target as fault {earlier} at the same time"
                ));
            }
        }
    }
    problems
}

fn known(region: &types::RegionName, drill: &Drill) -> Vec<String> {
    unless(drill.regions.contains(region), &format!("{region} is not among the `regions` of this file"))
}

fn twice(names: impl Iterator<Item = String>) -> Vec<String> {
    let mut seen = BTreeSet::new();
    names.filter(|name| !seen.insert(name.clone())).map(|name| format!("{name} is given twice")).collect()
}

fn within<T: PartialOrd + std::fmt::Display>(name: &str, value: T, range: RangeInclusive<T>) -> Vec<String> {
    unless(
        range.contains(&value),
        &format!("{name} must be {} to {}, not {value}", range.start(), range.end()),
    )
}

fn unless(is_fine: bool, problem: &str) -> Vec<String> {
    Vec::from_iter((!is_fine).then(|| problem.to_owned()))
}

/// The longest that one fault can last, also at the hosts of a cluster.
pub const FAULT_MAX: Time = Time::seconds(3_600);
pub const LASTS_MAX: Time = Time::seconds(4 * 3_600);
/// The load before the first fault shows what is usual.
const QUIET_MIN: Time = Time::seconds(1);
const COMMANDS: &str = "apply batch capacity deployment domain freeze get guard headroom job key logs model node plan region request rollout route split status tenant unfreeze usage";
/// Commands below those that handle private keys or tenants' files.
const EXCLUDED: [&str; 4] = ["domain tls", "domain dnssec", "job fetch", "model adapter"];
/// The runner keeps each request in memory.
const RATE_MAX: u32 = 1_000;
const FLOOD_MAX: u32 = 20_000;
const TOKENS_MAX: u32 = 4_096;
/// The most that edges accept.
const BATCH_LINES_MAX: u32 = 50_000;
/// An edge has at most 128 calls of a tenant in flight.
const TOOL_RESPONSES_MAX: u32 = 100;
const REGIONS_MAX: usize = 64;
const TENANTS_MAX: usize = 16;
const NAME_BYTES_MAX: usize = 16;
const STEPS_MAX: usize = 100;
const REPEATS_MAX: u32 = 100;
