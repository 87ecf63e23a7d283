//! Drill files in the simulator.

use scenario::report::CheckResult;
use scenario::{BUILT_IN, Drill, Report, Verdict};
use simulator::drill::{Options, Scale, Size, growth, growth_over, run, shrink, unsupported};
use std::time::{Duration, Instant};

const REGION_LOSS: &str =
    r#"fault = [{ kind = "kill", targets = ["engine/any", "region-agent/any"], at = "3s", for = "5s" }]"#;
/// Its limit is 10 a second.
const GREEDY: &str = r#"
    load = { rate = 60 }
    tenant = [{ name = "greedy", requests_per_minute = 600 }]
"#;

fn drill(text: &str) -> Drill {
    Drill::parse(&format!("title = 't'\npromise = 'no-stream-lost'\nhypothesis = 'h'\n{text}")).unwrap()
}

fn with_fault(head: &str, fault: &str, targets: &str) -> Drill {
    drill(&format!("{head}\nfault = [{{ {fault}, targets = ['{targets}'], at = '3s', for = '8s' }}]"))
}

fn lasting(seconds: u64) -> Options {
    Options { duration: Some(Duration::from_secs(seconds)), ..Options::default() }
}

fn without(safeguard: &str) -> Options {
    Options { without: Some(safeguard.to_owned()), ..Options::default() }
}

fn is_long() -> bool {
    std::env::var_os("RHUMB_LONG").is_some()
}

#[track_caller]
fn passed(drill: &Drill, options: &Options, seed: u64) -> Report {
    let report = run("test", drill, options, seed);
    assert_eq!(report.verdict, Verdict::Passed, "seed {seed}: {:?}, {:?}", report.reason, drill.steps[0]);
    report
}

#[track_caller]
fn fails(drill: &Drill, options: &Options, check: &str) {
    let report = run("test", drill, options, 1);
    let reason = report.reason.unwrap_or_default();
    assert!(report.verdict == Verdict::Failed && reason.starts_with(check), "{}: {reason}", report.verdict);
}

#[test]
fn a_seed_repeats_a_drill_exactly() {
    let drill = drill(&format!("setup = ['deployment apply --max 12']\n{GREEDY}\n{REGION_LOSS}"));
    let run = |seed| run("test", &drill, &lasting(60), seed);
    assert_eq!(run(1), run(1));
    assert_ne!(run(1).faults, run(2).faults);
}

#[test]
fn built_in_drills_pass() {
    let mut wrong = Vec::new();
    let mut skipped = Vec::new();
    for (name, text) in BUILT_IN {
        let drill = Drill::parse(text).unwrap();
        if let Some(reason) = unsupported(&drill) {
            eprintln!("not simulated: {name}: {reason}");
            skipped.push(*name);
            continue;
        }
        let seeds = if is_long() { 1..=20 } else { 1..=3 };
        let reports = Vec::from_iter(seeds.map(|seed| run(name, &drill, &Options::default(), seed)));
        // With some seeds, breakers eject the victims of one fault before the next one begins.
        let has_passed = reports.iter().any(|report| report.verdict == Verdict::Passed);
        let is_wrong = |report: &Report| report.verdict > Verdict::Invalid || !has_passed;
        let wrong_one = reports.into_iter().find(is_wrong);
        wrong.extend(
            wrong_one.map(|it| format!("{name}, seed {}: {}", it.seed, it.reason.unwrap_or_default())),
        );
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    assert_eq!(skipped, Vec::from_iter(NOT_SIMULATED.split_whitespace()));
}

/// The built-in drills that need something of which the simulator has no model. Only `make drills` runs them.
const NOT_SIMULATED: &str = "
    agent-starved bad-version batch-edge-crash batch-edge-freezes batch-store-outage certificates-expire
    cheap-hardware-lost cloud-without-capacity control-plane-gone-72h damaged-certificate edge-disk-full edge-power-loss
    five-voters-under-random-faults gpu-lost guard-crash guard-freezes issuer-outage job-node-dies leader-crash
    member-replaced name-server-restart object-store-outage operator-mistakes out-of-memory redis-outage
    redis-wipe reservation-region-loss resolver-outage search-replica-crash slow-clients tool-edge-crash
    tool-hangs voter-with-old-data voters-lose-power voters-under-random-faults wake-beside-job
    websocket-region-loss wrong-weights
    anthropic-2025-08-05 aws-2017-02-28 aws-2025-10-20 azure-2025-10-29
    cloudflare-2017-01-01 cloudflare-2019-07-02 cloudflare-2023-11-02 cloudflare-2025-11-18
    facebook-2021-10-04 github-2018-10-21 google-2025-06-12 openai-2024-12-11 roblox-2021-10-28
";

#[test]
fn each_fault_bites_and_fails_no_request() {
    let mut faults = Vec::new();
    for kind in ["kill", "terminate", "pause", "crash-loop", "slow-start"] {
        let targets = ["edge/any", "region-agent/any", "control-plane/leader"];
        faults.extend(targets.map(|targets| (format!("kind = '{kind}'"), targets)));
    }
    for kind in ["'kill'", "'kill', engines = 1", "'pause'", "'crash-loop'", "'cpu-limit', percent = 10"] {
        faults.push((format!("kind = {kind}"), "engine/any"));
    }
    for does in ["reset", "error", "headers-only", "cut", "half-event", "hang", "garbage", "slow-tokens"] {
        faults.push((format!("kind = 'engine', does = '{does}'"), "engine/any/n0"));
    }
    for kind in ["'partition'", "'black-hole'", "'reset'", "'delay', by = '300ms'", "'loss', percent = 10"] {
        faults.extend(
            ["eu-west <-> *", "eu-west -> us-east"].map(|targets| (format!("kind = {kind}"), targets)),
        );
    }
    faults.push(("kind = 'drain'".to_owned(), "region-agent/any"));
    for (fault, targets) in faults {
        passed(&with_fault("", &fault, targets), &Options::default(), 1);
    }
}

#[test]
fn streams_over_a_broken_link_continue_elsewhere() {
    // The edge of eu-west has no nodes of its own.
    let setup = "setup = ['deployment apply --regions us-east=2,eu-west=0,ap-south=2 --slots 32']\nload = { tokens = 100 }";
    for kind in ["kind = 'partition'", "kind = 'black-hole'", "kind = 'reset'"] {
        let drill =
            with_fault(&format!("{setup}\nobjectives = {{ pause = '2s' }}"), kind, "us-east -> eu-west");
        passed(&drill, &Options::default(), 1);
        assert_eq!(run("test", &drill, &without("resumes"), 1).verdict, Verdict::Failed, "{kind}");
    }
}

#[test]
fn a_fault_that_meets_no_request_is_invalid() {
    let drill =
        with_fault("load = { through = 'anycast' }", "kind = 'engine', does = 'cut'", "engine/ap-south");
    assert_eq!(run("test", &drill, &Options::default(), 1).verdict, Verdict::Invalid);
}

#[test]
fn anycast_leaves_a_dead_edge() {
    let lost = |through: &str| {
        let drill =
            with_fault(&format!("load = {{ through = '{through}' }}"), "kind = 'kill'", "edge/us-east");
        let seconds = passed(&drill, &Options::default(), 1).seconds;
        [&seconds[..4], &seconds[4..]]
            .map(|seconds| seconds.iter().map(|it| it.requests.edge_lost).sum::<u64>() > 0)
    };
    assert_eq!((lost("anycast"), lost("every-edge")), ([true, false], [true, true]));
}

#[test]
fn a_limit_holds_and_stays_usable_when_voters_are_lost() {
    let size = Size { edges: Some(6), ..Size::default() };
    for (fault, targets) in [
        ("kind = 'kill'", "control-plane/*"),
        ("kind = 'pause'", "control-plane/leader"),
        ("kind = 'partition'", "leader <-> *"),
        ("kind = 'black-hole'", "any <-> *"),
        ("kind = 'crash-loop'", "edge/any"),
    ] {
        let drill = with_fault(GREEDY, fault, targets);
        let served = passed(&drill, &Options { size, ..lasting(100) }, 1).requests.served;
        assert!((600..1_100).contains(&served), "{fault}: {served}");
        fails(&drill, &without("limits"), "limits held");
    }
}

#[test]
fn requests_fail_rather_than_leave_their_region() {
    let tenant = "tenant = [{ name = 'bound', regions = ['eu-west'], may_fail = true }]";
    let drill = with_fault(tenant, "kind = 'kill'", "region-agent/eu-west");
    assert!(passed(&drill, &Options::default(), 1).requests.tolerated > 100);
    fails(&drill, &without("residency"), "no forbidden region served");
}

#[test]
fn a_drain_that_edges_ignore_is_found() {
    fails(
        &with_fault("", "kind = 'drain'", "region-agent/us-east"),
        &without("drains"),
        "no drained region served",
    );
}

#[test]
fn the_planner_replaces_a_lost_region_where_there_is_capacity() {
    let text = |max: u32| {
        format!(
            r#"setup = ["deployment apply --max {max} --slots 4"]
            load = {{ rate = 40, tokens = 30 }}
            fault = [
                {{ kind = "no-capacity", targets = ["region-agent/eu-west"], at = "1s", for = "90s" }},
                {{ kind = "kill", targets = ["region-agent/us-east"], at = "2s", for = "89s" }},
            ]"#
        )
    };
    let report = passed(&drill(&text(30)), &Options::default(), 1);
    assert!(report.seconds[80..90].iter().all(|second| second.first_token_ms_median < Some(300)));
    fails(&drill(&text(3)), &Options::default(), "one response per request");
}

#[test]
fn a_failure_shrinks_to_one_fault_whose_file_repeats_it() {
    let drill = drill(
        r#"fault = [
            { kind = "delay", by = "50ms", targets = ["any <-> *"], at = "1s", for = "2s", repeat = { every = "3s", times = 4 } },
            { kind = "kill", targets = ["control-plane/any", "region-agent/any"], at = "7s", for = "5s" },
            { kind = "pause", targets = ["edge/any"], at = "13s", for = "1s" },
        ]"#,
    );
    passed(&drill, &lasting(120), 1);
    let shrunk =
        shrink(&drill, &Options { rate: Some(30), without: Some("resumes".to_owned()), ..lasting(120) }, 1);
    let [step] = &shrunk.drill.steps[..] else { panic!("{shrunk}") };
    assert!(step.targets.len() == 1 && shrunk.drill.lasts() < Duration::from_secs(3), "{shrunk}");
    let again = run("shrunk", &Drill::parse(&shrunk.to_string()).unwrap(), &without("resumes"), 1);
    assert_eq!((again.verdict, &again), (Verdict::Failed, &shrunk.report));
}

#[test]
fn what_has_no_model_is_not_pretended() {
    let flood = "kind = 'flood', of = 'requests', rate = 9, tenant = 'b'";
    for (head, fault, targets, named) in [
        ("", "kind = 'disk-full'", "edge/*", "disk-full"),
        ("", "kind = 'kill'", "dns/*", "dns/*"),
        ("", "kind = 'engine', does = 'wrong-weights'", "engine/*", "wrong-weights"),
        ("load.websocket = true", "kind = 'kill'", "edge/*", "WebSockets"),
        ("tenant = [{ name = 'a', jwt = true }]", "kind = 'kill'", "edge/*", "issuers"),
        ("tenant = [{ name = 'a', batch_lines = 9 }]", "kind = 'kill'", "edge/*", "batches"),
        ("setup = ['freeze']", "kind = 'kill'", "edge/*", "rhumb freeze"),
        ("setup = ['deployment apply --slots 0']", "kind = 'kill'", "edge/*", "--slots 0"),
        ("tenant = [{ name = 'a' }, { name = 'b' }]", flood, "edge/*", "fair shares"),
    ] {
        let drill = with_fault(head, fault, targets);
        assert!(unsupported(&drill).is_some_and(|reason| reason.contains(named)), "{named}");
        assert_eq!(run("test", &drill, &Options::default(), 1).verdict, Verdict::Skipped);
    }
    let drill = drill(&format!(
        "{REGION_LOSS}\nexpect = [{{ run = 'status', shows = 'x', from = '1s', until = '2s' }}]"
    ));
    let mut checks = passed(&drill, &Options::default(), 1).checks;
    checks.retain(|check| check.result != CheckResult::NotApplicable);
    let names = Vec::from_iter(checks.iter().map(|check| check.name.as_str()));
    assert_eq!(names, ["one response per request", "all faults reverted", "back to normal"]);
}

#[test]
fn a_world_that_cannot_be_made_is_skipped() {
    let sized =
        |regions, edges, nodes| Options { size: Size { regions, edges, nodes }, ..Options::default() };
    for options in [
        sized(Some(2), None, None),
        sized(None, Some(0), None),
        sized(None, Some(1_000), Some(1_000)),
        Options { rate: Some(0), ..Options::default() },
        Options { rate: Some(1_000), ..lasting(3_600) },
        lasting(u64::MAX),
        without("fsync"),
    ] {
        assert_eq!(run("test", &drill(REGION_LOSS), &options, 1).verdict, Verdict::Skipped, "{options:?}");
    }
}

#[test]
fn an_edge_works_no_harder_in_a_cluster_with_five_times_the_regions() {
    let worlds =
        [Scale { regions: 3, edges: 30, nodes: 300 }, Scale { regions: 15, edges: 150, nodes: 1_500 }];
    let drill = drill(REGION_LOSS);
    let growth = if is_long() { growth("test", &drill, 1) } else { growth_over(&worlds, "test", &drill, 1) };
    assert!(growth.broken.is_empty() && growth.kinds[1].amounts[0] > 3_000.0, "{growth}");
    assert!(growth.kinds[4].amounts.iter().all(|reads| *reads >= 1.0), "no edge reads a page: {growth}");
}

/// `--nocapture` shows the figures.
#[test]
fn many_seeds_of_ten_minutes_lose_no_request_with_a_region() {
    let drill = drill(&format!("load = {{ rate = 20, tokens = 30 }}\n{REGION_LOSS}"));
    let (seeds, began) = (if is_long() { 200 } else { 3 }, Instant::now());
    let served: u64 = (1..=seeds).map(|seed| passed(&drill, &lasting(600), seed).requests.served).sum();
    eprintln!("{seeds} seeds served {served} requests in {:.1?}", began.elapsed());
}
