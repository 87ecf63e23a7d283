//! What edges guarantee under faults and load, checked in simulations. A failure prints its seed.

use scenario::fault::Misbehaviour;
use simulator::arrivals::{Traced, ideal_hits, invented_trace, read_trace};
use simulator::{Arrivals, Fault, Life, LinkState, Plan, Process, Settings, Tally, run};
use std::time::Duration;

/// Arbitrary seeds. A seed that has failed once stays in the list.
const SEEDS: [u64; 4] = [1, 2, 3, 4];

/// The power fails, and no node of the first region responds any more. The region's edge stays up.
const REGION_DIES: [Fault; 3] = first_region(Life::Powerless);
const NODE_DIES: [Fault; 1] = [Fault::Becomes(Process::Node(0), Life::Down)];

const fn first_region(life: Life) -> [Fault; 3] {
    use {Fault::Becomes, Process::Node};
    [Becomes(Node(0), life), Becomes(Node(1), life), Becomes(Node(2), life)]
}

/// Every request fails, but the node responds to probes as if it were healthy.
fn sick(node: usize) -> Fault {
    Fault::Misbehaves { node, how: Some((Misbehaviour::HeadersOnly, 100)) }
}

fn with(mut plan: Plan, change: impl Fn(&mut Settings)) -> Plan {
    change(&mut plan.settings);
    plan
}

#[test]
fn a_seed_repeats_a_run_exactly() {
    let plan = |seed| Plan::three_regions(seed, 60).with(60, REGION_DIES);
    let run = |seed| format!("{:?}", run(&plan(seed)));
    assert_eq!(run(1), run(1));
    assert_ne!(run(1), run(2));
}

#[test]
fn losing_a_region_at_half_load_fails_no_request() {
    for seed in SEEDS {
        let plan = Plan::three_regions(seed, 50).with(60, REGION_DIES);
        let tally = run(&plan);
        assert_eq!((tally.failed(), tally.shed()), (0, [0; 3]), "seed {seed}: {:?}", tally.causes);
        assert!(tally.resumes > 0, "seed {seed}");
        let without = run(&with(plan, |settings| settings.resume = false));
        assert!(without.failed() > 0, "seed {seed}: without the protection");
    }
}

#[test]
fn losing_a_region_at_high_load_only_affects_the_lower_classes() {
    for seed in SEEDS {
        let plan = Plan::three_regions(seed, 75).with(60, REGION_DIES);
        let tally = run(&plan);
        let goodput = tally.goodput(75..240) / plan.capacity([1, 2]);
        assert!(goodput >= 0.95, "seed {seed}: {goodput:.3} of the remaining capacity");
        let failed = tally.sum(|second| second.failed);
        let [batch, standard, interactive] = tally.shed();
        assert!(interactive + failed[2] == 0, "seed {seed}: {:?}", tally.causes);
        assert!(batch > 10 * (standard + failed[1]), "seed {seed}: {batch} batch, {standard} standard");
    }
}

#[test]
fn a_recovered_region_gets_its_traffic_back_without_oscillation() {
    for seed in SEEDS {
        let mut plan = Plan::three_regions(seed, 55).with(40, REGION_DIES).with(80, first_region(Life::Up));
        plan.lasts = Duration::from_secs(480);
        let tally = run(&plan);
        assert_eq!((tally.failed(), tally.shed()), (0, [0; 3]), "seed {seed}: {:?}", tally.causes);
        let share = |from: usize| tally.share(0, from..from + 10);
        assert!(share(60) < 0.01, "seed {seed}");
        assert!(share(80) < 0.12, "seed {seed}: {:.2} in the first ten seconds", share(80));
        assert!(share(440) > 0.25, "seed {seed}: {:.2} in the end", share(440));
        for region in 0..3 {
            let turns = tally.turns(region, 80..480);
            assert!(turns <= 1, "seed {seed}: region {region} turned {turns} times");
        }
        let queued = tally.queued_max(0, 80..480);
        assert!(queued < 30, "seed {seed}: {queued} queued in the recovered region");
    }
}

/// Some streams still fail, because edges do not know how many others resume streams on the same nodes.
#[test]
fn the_queue_for_resumes_saves_streams_of_a_lost_region() {
    let failed = |pace| {
        let plan = |seed| Plan::long_responses(seed, 55).with(60, REGION_DIES);
        SEEDS.map(|seed| run(&with(plan(seed), |settings| settings.pace = pace)).failed())
    };
    let (queued, at_once) = (failed(true), failed(false));
    assert!(
        queued.iter().sum::<u64>() < at_once.iter().sum::<u64>(),
        "{queued:?}, and {at_once:?} without the queue"
    );
}

#[test]
fn a_failing_node_that_answers_probes_is_ejected() {
    let plan = |seed| Plan::three_regions(seed, 40).with(30, [sick(0)]);
    for seed in SEEDS {
        let tally = run(&plan(seed));
        assert_eq!(tally.failed(), 0, "seed {seed}: {:?}", tally.causes);
        let without = run(&with(plan(seed), |settings| settings.breakers = false));
        assert!(
            tally.retries * 10 < without.retries,
            "seed {seed}: {} lost attempts, {} without breakers",
            tally.retries,
            without.retries
        );
    }
}

#[test]
fn retries_do_not_triple_the_load_of_an_outage() {
    let outage = |seed| {
        // Without breakers, because they would hide the retries.
        let mut plan = with(Plan::three_regions(seed, 50), |settings| settings.breakers = false);
        // Large enough that the retries that every edge may always make do not matter.
        plan.regions.iter_mut().for_each(|region| region.nodes = 20);
        plan.lasts = Duration::from_secs(30);
        plan.with(0, (0..60).map(sick))
    };
    for seed in SEEDS {
        let load = |tally: Tally| tally.attempts as f64 / tally.arrived() as f64;
        let bounded = load(run(&outage(seed)));
        let unbounded = load(run(&with(outage(seed), |settings| settings.retry_budget = false)));
        // The budget is a tenth of the tokens. Short prompts still fit when long ones do not.
        assert!(bounded < 1.3, "seed {seed}: {bounded:.2} attempts for a request");
        assert!(unbounded > 2.9, "seed {seed}: {unbounded:.2}, without the protection");
    }
}

#[test]
fn requests_are_served_without_any_signals() {
    for seed in SEEDS {
        let tally = run(&Plan::three_regions(seed, 50).with(60, [Fault::SignalsStop]));
        assert_eq!((tally.failed(), tally.shed()), (0, [0; 3]), "seed {seed}: {:?}", tally.causes);
    }
}

#[test]
fn faults_of_single_nodes_and_links_fail_no_request() {
    let flaps = |plan: Plan| {
        (4..20).fold(plan, |plan, turn| match turn % 2 {
            0 => plan.with(turn * 10, NODE_DIES),
            _ => plan.with(turn * 10, [Fault::Becomes(Process::Node(0), Life::Up)]),
        })
    };
    for seed in SEEDS {
        let world = || Plan::three_regions(seed, 50);
        let cut = LinkState { is_cut: true, ..LinkState::default() };
        for (name, plan) in [
            ("dies", world().with(60, NODE_DIES)),
            ("flaps", flaps(world())),
            ("is slow", world().with(60, [Fault::Speed { node: 0, percent: 10 }])),
            ("is silent towards one edge", world().with(60, [Fault::Link { from: 0, to: 1, state: cut }])),
        ] {
            let tally = run(&plan);
            assert_eq!(
                (tally.failed(), tally.shed()),
                (0, [0; 3]),
                "{name}, seed {seed}: {:?}",
                tally.causes
            );
        }
    }
}

fn trace_plan(lines: std::rc::Rc<[Traced]>, nodes: usize) -> Plan {
    let mut plan = Plan::three_regions(1, 0);
    plan.regions.truncate(1);
    plan.regions[0].nodes = nodes;
    plan.lasts = Duration::from_millis(lines.last().unwrap().timestamp + 1_000);
    plan.arrivals = Arrivals::Trace(lines);
    plan.node.cache_blocks = 20_000;
    plan
}

/// The hit rate with affinity, without it, after all edges restarted, and after a node was lost.
fn hits(plan: &Plan) -> [f64; 4] {
    let half = plan.lasts.as_secs() / 2;
    let rate = |plan: Plan| run(&plan).hit_rate();
    [
        rate(plan.clone()),
        rate(with(plan.clone(), |settings| settings.affinity = false)),
        rate(
            plan.clone()
                .with(half, [Life::Down, Life::Up].map(|life| Fault::Becomes(Process::Edge(0), life))),
        ),
        rate(plan.clone().with(half, NODE_DIES)),
    ]
}

#[test]
fn conversations_return_to_the_node_with_their_prefix() {
    let trace = invented_trace(1, 400);
    let ideal = ideal_hits(&trace);
    let [affinity, none, restarted, node_lost] = hits(&trace_plan(trace, 4));
    assert!(affinity > 0.9 * ideal, "{affinity:.3} of {ideal:.3}");
    assert!(none < 0.8 * affinity, "{none:.3} without");
    assert!((restarted - affinity).abs() < 0.02, "{restarted:.3} after a restart");
    assert!(node_lost > 0.8 * affinity, "{node_lost:.3} after a node's loss");
}

/// An index of the engines' KV events could not know more.
#[test]
fn perfect_knowledge_of_the_caches_would_add_few_hits() {
    for cache_blocks in [200, 1_000, 20_000] {
        let mut plan = trace_plan(invented_trace(1, 400), 4);
        plan.node.cache_blocks = cache_blocks;
        let tally = run(&plan);
        let (rate, perfect) = (tally.hit_rate(), tally.blocks_anywhere as f64 / tally.blocks as f64);
        eprintln!(
            "{cache_blocks} blocks: {rate:.3} of the prompts were cached, and {perfect:.3} at some node"
        );
        assert!(perfect >= rate && perfect < rate + 0.05);
    }
}

#[test]
#[ignore = "needs a trace: make traces RHUMB_TRACES=DIR"]
fn a_recorded_trace_finds_its_prefixes() {
    let directory = std::env::var("RHUMB_TRACES").expect("RHUMB_TRACES names the directory of the trace");
    let path = std::path::Path::new(&directory).join("mooncake_conversation.jsonl");
    let trace = read_trace(&std::fs::read_to_string(path).unwrap()).unwrap();
    let ideal = ideal_hits(&trace);
    let (tally, rates) = (run(&trace_plan(trace.clone(), 9)), hits(&trace_plan(trace, 9)));
    eprintln!("at some node: {:.3}", tally.blocks_anywhere as f64 / tally.blocks as f64);
    eprintln!("ideal {ideal:.3}, affinity, none, edge restarted, node lost: {rates:.3?}");
    let [affinity, none, restarted, node_lost] = rates;
    assert!(affinity > 0.85 * ideal && none < 0.7 * affinity);
    assert!((restarted - affinity).abs() < 0.02 && node_lost > 0.85 * affinity);
}
