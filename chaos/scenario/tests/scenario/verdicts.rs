//! Every check can fail, and every verdict is reached.

use crate::world::{World, ms, region};
use scenario::Verdict;
use scenario::checks::HISTORY;
use scenario::fault::Repeat;
use scenario::observation::{Batch, BatchLine, End, Lookups, Request};
use scenario::report::{Check, CheckResult, Run, Stage};
use scenario::starvation::{self, CpuSample};
use std::collections::BTreeSet;

type Change = fn(&mut World);

const RESPONSES: &str = "one response per request";
const LEDGER: &str = "ledger equals the clients' count";

/// All checks apply to it.
fn world() -> World {
    let mut world = World::new(&[
        "kind='kill', targets=['engine/us-east']",
        "kind='drain', targets=['region-agent/ap-south']",
        "kind='command', run='apply', rejected='no'",
        "kind='kill', targets=['edge/eu-west']",
    ]);
    world.seen.timed_checks.push(Check::new("expected", true, String::new()));
    world
}

fn sample(lasted_ms: u64, ran_ms: u64, waited_ms: u64, others_ms: u64) -> CpuSample {
    let [ran, waited, others] = [ran_ms, waited_ms, others_ms].map(ms);
    CpuSample { began: ms(3_000), ended: ms(3_000 + lasted_ms), ran, waited, others }
}

fn starved(mut world: World) -> World {
    world.seen.cpu.push(sample(1_000, 100, 50_000, 1_900));
    world
}

fn failed(world: &World) -> Vec<String> {
    let checks = world.report().checks.into_iter();
    checks.filter(|it| it.result == CheckResult::Failed).map(|it| it.name).collect()
}

fn text() -> Option<String> {
    Some("why".to_owned())
}

/// What a starved host can cause. An edge dies in this world, so that includes a ledger that is short.
const TIMED: &[(&str, Change)] = &[
    (RESPONSES, |it| it.seen.requests[11].end = End::Error("503".into())),
    (LEDGER, |it| it.billed().requests -= 1),
    (LEDGER, |it| it.billed().tokens -= 1),
    (LEDGER, |it| it.billed().prompt_tokens -= 1),
    (LEDGER, |it| it.seen.ledger = Ok(Vec::new())),
    ("the name resolved", |it| it.seen.lookups = Ok(Lookups { answered: 9, empty: 0, lost: 1 })),
    ("back to normal", |it| it.seen.healthy_at = None),
    ("back to normal", |it| it.seen.healthy_at = Some(ms(20_001))),
    ("back to normal", |it| {
        it.drill.objectives.failed = 1;
        it.seen.requests[21].end = End::Error("503".into());
    }),
    ("failover", |it| it.seen.requests[11].first_token = Some(ms(12_101))),
    ("longest pause in a stream", |it| it.seen.requests[11].pause = ms(1_001)),
    ("longest time without service", |it| {
        it.seen.requests[12..15].iter_mut().for_each(|it| it.first_token = None);
    }),
    ("expected", |it| it.seen.timed_checks[0].result = CheckResult::Failed),
];

/// What nothing excuses.
const STRICT: &[(&str, Change)] = &[
    (RESPONSES, |it| it.seen.requests[1].id = it.seen.requests[2].id.clone()),
    ("streams equal undisturbed ones", |it| it.seen.requests[11].differs = true),
    (LEDGER, |it| it.billed().requests += 1),
    (LEDGER, |it| it.billed().tokens += 1),
    (LEDGER, |it| it.billed().prompt_tokens += 1),
    ("limits held", |it| it.drill.tenants[0].requests_per_minute = Some(40)),
    ("no forbidden region served", |it| it.billed().regions.push(region("eu-west"))),
    ("no drained region served", |it| it.seen.faults[1].outcome.violation = text()),
    ("mistakes were rejected", |it| it.seen.faults[2].outcome.violation = text()),
    ("the name resolved", |it| it.seen.lookups = Ok(Lookups { answered: 9, empty: 1, lost: 0 })),
    ("no key or prompt in a log", |it| it.seen.leaks = Ok(vec!["edge.log".into()])),
    ("all faults reverted", |it| it.seen.faults[0].outcome.not_reverted = text()),
    (HISTORY, |it| it.seen.more_checks = vec![Check::new(HISTORY, false, String::new())]),
];

#[test]
fn each_check_fails_alone() {
    let spoilers = [TIMED, STRICT].concat();
    for (row, (check, spoil)) in spoilers.iter().enumerate() {
        let mut world = world();
        spoil(&mut world);
        assert_eq!(failed(&world), [*check], "row {row}");
    }
    let checks = world().report().checks;
    assert!(checks.iter().all(|it| it.result == CheckResult::Passed), "{checks:#?}");
    let names = BTreeSet::from_iter(checks.iter().map(|it| it.name.as_str()));
    assert_eq!(names, spoilers.iter().map(|(name, _)| *name).collect(), "each check needs a row");
}

#[test]
fn a_host_starves_a_drill_that_waits_while_others_take_its_cores() {
    for (case, sample, is_starved) in [
        ("a quiet host", sample(1_000, 600, 500, 50), false),
        ("all processes are paused", sample(1_000, 0, 0, 2_000), false),
        ("a busy host", sample(1_000, 600, 7_999, 1_400), false),
        ("a starved host", sample(1_000, 600, 8_000, 1_400), true),
        ("a long sample of a busy host", sample(3_000, 1_800, 21_000, 4_200), false),
        ("a long sample of a starved host", sample(3_000, 1_800, 27_000, 4_200), true),
        ("roles spin on the only core", sample(1_000, 950, 30_000, 50), false),
        ("roles spin for a moment", sample(1_000, 800, 25_000, 100), false),
        ("roles spin on a large, busy host", sample(1_000, 4_000, 30_000, 12_000), false),
    ] {
        assert_eq!(starvation::find(&[sample]).is_some(), is_starved, "{case}");
    }
    for (waited_ms, is_starved) in [(30_000, false), (40_000, true)] {
        let mut samples = [sample(1_000, 600, 2_000, 1_400); 30];
        samples[10].waited = ms(waited_ms);
        assert_eq!(starvation::find(&samples).is_some(), is_starved, "one second with {waited_ms} ms");
    }
}

#[test]
fn starvation_makes_a_missed_deadline_invalid_and_excuses_nothing_else() {
    let report = starved(world()).report();
    assert_eq!((report.verdict, report.starvation.is_some()), (Verdict::Passed, true));
    for (check, delay) in TIMED {
        let mut world = starved(world());
        delay(&mut world);
        let report = world.report();
        assert_eq!((report.verdict, report.reason), (Verdict::Invalid, report.starvation), "{check}");
        let invalid = report.checks.iter().filter(|it| it.result == CheckResult::Invalid);
        assert_eq!(Vec::from_iter(invalid.map(|it| it.name.as_str())), [*check]);
    }
    for (check, spoil) in STRICT {
        let mut world = starved(world());
        world.seen.requests[11].pause = ms(1_001);
        spoil(&mut world);
        assert!(world.report().verdict >= Verdict::Failed && failed(&world) == [*check], "{check}");
    }
}

#[test]
fn starvation_excuses_a_short_ledger_only_after_an_edges_death_and_if_nothing_is_billed_twice() {
    for (target, tokens, verdict) in [
        ("edge/eu-west", 300, Verdict::Invalid),
        ("edge/eu-west", 301, Verdict::Failed),
        ("engine/us-east", 300, Verdict::Failed),
    ] {
        let mut world = starved(World::new(&[&format!("kind='kill', targets=['{target}']")]));
        (world.billed().requests, world.billed().tokens) = (29, tokens);
        assert_eq!(world.report().verdict, verdict, "{target} {tokens}");
    }
}

#[test]
fn a_sandbox_that_does_not_start_is_invalid_only_on_a_starved_host() {
    for (world, verdict) in [(world(), Verdict::Aborted), (starved(world()), Verdict::Invalid)] {
        let run = Run { name: "test", drill: &world.drill, stage: Stage::Sandbox, seed: 1 };
        assert_eq!(run.unstarted("why".to_owned(), &world.seen.cpu).verdict, verdict);
    }
}

#[test]
fn a_batch_must_meet_a_fault_and_have_one_result_and_one_bill_for_each_line() {
    const RESULTS: &str = "one result per line";
    for (ids, billed, ended, verdict, reason) in [
        (Some("1 0"), 2, 20_000, Verdict::Passed, ""),
        (Some("1 0"), 2, 9_000, Verdict::Invalid, "a batch ended before"),
        (Some("1 0"), 1, 20_000, Verdict::Failed, LEDGER),
        (Some("1 0"), 3, 20_000, Verdict::Failed, LEDGER),
        (Some("0"), 1, 20_000, Verdict::Failed, RESULTS),
        (Some("0 0"), 2, 20_000, Verdict::Failed, RESULTS),
        (Some("0 1 1"), 3, 20_000, Verdict::Failed, RESULTS),
        (None, 1, 20_000, Verdict::Failed, "the batch completed"),
    ] {
        let mut world = world();
        let line =
            |id: &str| BatchLine { custom_id: id.to_owned(), requests: 1, prompt_tokens: 3, tokens: 7 };
        let output = ids.map(|ids| ids.split(' ').map(line).collect()).ok_or_else(String::new);
        world.drill.tenants[0].batch_lines = Some(2);
        world.seen.batches.push(Batch { tenant: 0, ended: ms(ended), output });
        world.billed().requests += billed;
        world.billed().prompt_tokens += 3 * billed;
        world.billed().tokens += 7 * billed;
        let report = world.report();
        assert_eq!(report.verdict, verdict, "{ids:?} {billed}");
        assert!(report.reason.unwrap_or_default().starts_with(reason), "{ids:?} {billed}");
    }
}

#[test]
fn the_most_alarming_verdict_wins() {
    let mut world = world();
    let changes: [(Verdict, Change); 5] = [
        (Verdict::Passed, |it| it.seen.ledger = Err("no ledger here".into())),
        (Verdict::Invalid, |it| it.seen.faults[1].outcome.bite = None),
        (Verdict::Failed, |it| it.seen.more_checks.push(Check::new("expected", false, String::new()))),
        (Verdict::Aborted, |it| it.seen.aborted = text()),
        (Verdict::NotReverted, |it| it.seen.faults[1].outcome.not_reverted = text()),
    ];
    for (verdict, change) in changes {
        change(&mut world);
        let report = world.report();
        assert_eq!((report.verdict, report.reason.is_none()), (verdict, verdict == Verdict::Passed));
    }
    assert_eq!(Verdict::ALL.map(Verdict::exit_code), [0, 5, 4, 3, 1, 6]);
}

#[test]
fn a_drill_passes_only_if_it_shows_something() {
    let changes: [(Verdict, Change); 5] = [
        (Verdict::Failed, |it| (it.seen.requests, it.seen.ledger) = (Vec::new(), Err(String::new()))),
        (Verdict::Failed, |it| it.seen.faults[0].outcome.violation = text()),
        (Verdict::Invalid, |it| drop(it.seen.faults.pop())),
        // The other kill bit, but has other victims.
        (Verdict::Invalid, |it| it.seen.faults[3].outcome.bite = None),
        (Verdict::Passed, |it| {
            it.drill.steps[1].repeat = Some(Repeat { every: scenario::Time::seconds(6), times: 2 });
            it.seen.faults.push(it.seen.faults[1].clone());
            it.seen.faults[1].outcome.bite = None;
        }),
    ];
    for (row, (verdict, change)) in changes.into_iter().enumerate() {
        let mut world = world();
        change(&mut world);
        assert_eq!(world.report().verdict, verdict, "row {row}");
    }
}

#[test]
fn a_lost_request_is_excused_only_by_the_death_of_its_edge() {
    for (kind, target, second, is_excused) in [
        ("kill", "edge/us-east", 9, true),
        ("kill", "edge/us-east", 17, true),
        ("kill", "edge/us-east", 8, false),
        ("kill", "edge/us-east", 18, false),
        ("kill", "edge/eu-west", 11, false),
        ("kill", "engine/us-east", 11, false),
        ("pause", "edge/us-east", 11, false),
        ("terminate", "edge/us-east", 11, false),
    ] {
        let mut world = World::new(&[&format!("kind='{kind}', targets=['{target}']")]);
        world.seen.requests[second].end = End::Lost("reset".into());
        let report = world.report();
        let counts = report.seconds[second].requests;
        let expected = if is_excused { (Verdict::Passed, 1, 0) } else { (Verdict::Failed, 0, 1) };
        assert_eq!((report.verdict, counts.edge_lost, counts.failed), expected, "{kind} {target} {second}");
        assert_eq!(report.causes["reset"], 1);
    }
}

#[test]
fn only_errors_during_a_fault_are_tolerated() {
    let (error, lost) = (End::Error("503".into()), End::Lost("reset".into()));
    for (second, end, tolerated) in [(11, error.clone(), 1), (3, error, 0), (11, lost, 0)] {
        let mut world = world();
        world.drill.tenants[0].may_fail = true;
        world.seen.requests[second].end = end;
        let counts = world.report().requests;
        assert_eq!((counts.tolerated, counts.failed), (tolerated, 1 - tolerated));
    }
}

#[test]
fn after_an_edges_death_the_ledger_may_be_short_but_never_higher() {
    for (kind, target, durable, requests, tokens, holds) in [
        ("kill", "edge/us-east", 4, 30, 294, true),
        ("kill", "edge/us-east", 4, 30, 300, true),
        ("kill", "edge/us-east", 4, 30, 293, false),
        ("kill", "edge/us-east", 4, 30, 301, false),
        ("kill", "edge/us-east", 4, 31, 300, false),
        ("kill", "edge/eu-west", 4, 30, 299, false),
        ("kill", "edge/us-east", 0, 29, 290, false),
        ("power-loss", "edge/us-east", 0, 29, 290, true),
        ("power-loss", "edge/us-east", 4, 29, 294, false),
    ] {
        let mut world = World::new(&[&format!("kind='{kind}', targets=['{target}']")]);
        world.seen.requests[9].tokens.durable = durable;
        (world.billed().requests, world.billed().tokens) = (requests, tokens);
        assert_eq!(failed(&world), Vec::from_iter((!holds).then_some(LEDGER)), "{kind} {requests} {tokens}");
    }
}

#[test]
fn an_idle_tenant_saves_no_more_than_two_bursts() {
    for (count, holds) in [(10, true), (11, false)] {
        let mut world = world();
        let late = Request { id: None, ..world.seen.requests[29].clone() };
        world.seen.requests = vec![late; count];
        world.seen.ledger = Err(String::new());
        assert_eq!(failed(&world), Vec::from_iter((!holds).then_some("limits held")));
    }
}

#[test]
fn a_violation_outlasts_an_abort() {
    let mut world = world();
    world.seen.faults[0].outcome.violation = text();
    world.seen.aborted = text();
    assert_eq!(world.report().verdict, Verdict::Failed);
}

#[test]
fn only_tenants_that_may_not_fail_must_be_served_in_time() {
    let mut world = world();
    world.drill.objectives.wait = Some(scenario::Time::seconds(1));
    world.seen.requests[20].first_token = Some(ms(21_001));
    assert_eq!(failed(&world), ["longest wait for a first token"]);
    world.drill.tenants[0].may_fail = true;
    assert_eq!(failed(&world), [""; 0]);
}

#[test]
fn a_pause_is_reported_in_the_seconds_that_it_lasted() {
    let mut world = World::new(&["kind='kill', targets=['engine/us-east']"]);
    let request = &mut world.seen.requests[8];
    (request.pause, request.pause_ended) = (ms(1_400), ms(11_350));
    let pauses = Vec::from_iter(world.report().seconds[9..13].iter().map(|it| it.pause_ms_max));
    assert_eq!(pauses, [80, 1_400, 1_400, 80].map(Some));
}
