//! One limit over three regions, as API clients see it.

use crate::world::{CHAT, LONG, Response, World, eventually};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::Instant;
use tempfile::TempDir;
use usage::{EdgeId, Item, Options, Outcome, Record, UsageLog};

const THREE: &[&str] = &["--regions", "us-east,eu-west,ap-south", "--step-time", "0ms"];

#[test]
fn one_limit_over_three_regions() {
    let world = World::start(THREE);
    a_new_tenant_of_a_young_cluster_has_its_burst_at_once(&world);
    requests_per_minute_are_counted_over_all_regions(&world);
    tokens_per_day_are_counted_over_all_regions(&world);
    a_lowered_budget_is_used_up_and_not_exceeded(&world);
    concurrent_requests_are_counted_over_all_regions(&world);
    near_a_limit_responses_are_capped(&world);
    small_limits_outlast_a_change_of_leader_and_reach_a_distant_edge(&world);
    limits_hold_without_a_control_plane(&world);
    usage_waits_on_disk_with_the_agents_count(&world);
}

fn ask(world: &World, region: usize, key: &str, max_tokens: u32) -> Response {
    world.post_as(key, region, CHAT, &world.chat("Hello", &format!(r#","max_tokens":{max_tokens}"#)))
}

/// On a busy machine, an edge may get no response for so long that it uses its own share: a sixth of the bucket, and
/// one more request at each of the three edges.
fn own_shares(bucket: u64) -> u64 {
    3 * (bucket / 6 + 1)
}

/// A request with a small limit. On a busy machine the leader's response may come too late. The client is then told to
/// retry in exactly half a second, as SDKs do.
fn ask_leader(world: &World, region: usize, key: &str, max_tokens: u32) -> Response {
    let is_answered = |response: &Response| response.header("retry-after-ms") != Some("500");
    let ask = || Some(ask(world, region, key, max_tokens)).filter(is_answered);
    eventually("the leader answers in time", LONG, ask)
}

fn status(world: &World, key: &str, region: usize) -> u16 {
    ask_leader(world, region, key, 1).status
}

fn a_new_tenant_of_a_young_cluster_has_its_burst_at_once(world: &World) {
    // A sandbox is ready before that, and a tenant that is older than the allocator is not new to it.
    eventually("each edge gets quota from its voter", LONG, || {
        (0..3).all(|region| world.voter_metric(region, "rhumb_control_plane_quota_customers", "") == 1.0)
    });
    let key = world.tenant("0b9f3c1e-7a52-4d0e-9c11-5f6a2d8e4b77", &["--concurrent-requests", "1"]);
    assert_eq!([0, 1, 2].map(|region| status(world, &key, region)), [200; 3]);
    // Three at once, and the next after twenty seconds.
    let key = world.tenant("Acme.com", &["--requests-per-minute", "3", "--regions", "us-east"]);
    assert_eq!([0, 1, 2, 0, 1].map(|region| status(world, &key, region)), [200, 200, 200, 429, 429]);
}

/// The limits allow ten requests at once and ten per second.
const TEN: &[&str] = &["--requests-per-minute", "600", "--burst", "1s"];

fn requests_per_minute_are_counted_over_all_regions(world: &World) {
    let key = world.tenant("minute", TEN);
    let began = Instant::now();
    // Concurrently, since each request asks the leader. A busy machine may need several rounds to exceed the limit.
    let mut responses: Vec<Response> = Vec::new();
    eventually("the limit is reached", LONG, || {
        std::thread::scope(|scope| {
            let key = &key;
            let threads = Vec::from_iter((0..30).map(|it| scope.spawn(move || ask(world, it % 3, key, 1))));
            responses.extend(threads.into_iter().map(|thread| thread.join().unwrap()));
        });
        let served = responses.iter().filter(|response| response.status == 200).count();
        responses.len() >= 120 && (10..responses.len()).contains(&served)
    });
    let served = responses.iter().filter(|response| response.status == 200).count();
    let allowed = 10 + (began.elapsed().as_secs_f64() * 10.0) as usize + own_shares(10) as usize;
    assert!(served <= allowed, "{served} of {} in {:?}", responses.len(), began.elapsed());
    let refused = responses.iter().find(|response| response.status != 200).unwrap();
    assert_eq!(refused.refusal(), (429, "rate_limit_exceeded".to_owned()));
    assert_eq!(refused.header("x-ratelimit-limit-requests"), Some("600"));
    assert!(refused.header("retry-after-ms").is_some());
}

/// Sends requests in all regions until the limit is used up for longer than a slow leader could explain.
fn until_used_up(world: &World, key: &str, max_tokens: u32, mut served: impl FnMut(Response)) -> Response {
    let mut regions = (0..3).cycle();
    eventually("it is used up", LONG, || {
        let response = ask(world, regions.next().unwrap(), key, max_tokens);
        match response.header("retry-after-ms") {
            _ if response.status == 200 => served(response),
            Some(wait) if wait.parse::<u64>().unwrap() < 1_000 => {}
            _ => return Some(response),
        }
        None
    })
}

fn tokens_per_day_are_counted_over_all_regions(world: &World) {
    let key = world.tenant("day", &["--tokens-per-day", "500"]);
    let mut used = 0;
    let refused = until_used_up(world, &key, 40, |response| {
        used += response.json()["usage"]["total_tokens"].as_u64().unwrap();
    });
    assert_eq!(refused.refusal(), (429, "rate_limit_exceeded".to_owned()));
    assert!(refused.body.contains("tokens per day"), "{}", refused.body);
    assert!((300..=500).contains(&used), "{used} of 500");
}

fn a_lowered_budget_is_used_up_and_not_exceeded(world: &World) {
    // Each completion token costs a thousandth.
    world.done(&["model", "price", world.model(), "--input", "0", "--output", "1000"]);
    // Far more is drawn of this budget, and stands at the edges, than the next one allows.
    let key = world.tenant("budget", &["--budget-per-month", "10000"]);
    assert_eq!([0, 1, 2].map(|region| status(world, &key, region)), [200; 3]);
    let spent_on = |served: u64| -> f64 {
        let usage = || world.json(&["usage", "--tenant", "budget", "--json"]);
        let usage =
            eventually("it is in the ledger", LONG, || Some(usage()).filter(|it| it["requests"] == served));
        usage["cost"].as_str().unwrap().parse().unwrap()
    };
    spent_on(3);
    world.done(&["tenant", "set", "budget", "--budget-per-month", "0.05"]);
    // Edges get changes in their order, and this waits until all of them have the key.
    world.tenant("after-budget", &[]);
    let mut served = 3;
    let refused = until_used_up(world, &key, 8, |_| served += 1);
    assert_eq!(refused.refusal(), (429, "insufficient_quota".to_owned()));
    assert_eq!(refused.header("x-should-retry"), Some("false"));
    let spent = spent_on(served);
    assert!((0.03..=0.05).contains(&spent), "{spent} of 0.05 for {served} answers");
}

fn concurrent_requests_are_counted_over_all_regions(world: &World) {
    let key = world.tenant("places", &["--concurrent-requests", "3"]);
    let responses: Vec<Response> = std::thread::scope(|scope| {
        let long = r#","max_tokens":120,"ignore_eos":true"#;
        let ask = |region: usize| world.post_as(&key, region % 3, CHAT, &world.chat("Hello", long));
        let asking: Vec<_> = (0..12).map(|number| scope.spawn(move || ask(number))).collect();
        asking.into_iter().map(|one| one.join().unwrap()).collect()
    });
    let refused: Vec<_> = responses.iter().filter(|response| response.status != 200).collect();
    assert!((1..12).contains(&refused.len()), "{} of 12 refused", refused.len());
    assert!(refused.iter().all(|response| response.status == 429 && response.body.contains("concurrent")));
    eventually("places come back", LONG, || ask(world, 1, &key, 1).status == 200);
}

fn near_a_limit_responses_are_capped(world: &World) {
    // Ten at once, then one per second: less than the requests need, however slow the responses are.
    let limits = ["--requests-per-minute", "60", "--burst", "10s", "--near-limit", "50%:cap-output=2"];
    let key = world.tenant("near", &limits);
    let first = ask_leader(world, 0, &key, 6);
    assert_eq!((first.status, first.header("rhumb-degraded")), (200, None), "{first:?}");
    let is_capped = |response: &Response| response.header("rhumb-degraded") == Some("cap-output=2");
    let capped = (0..60).map(|_| ask(world, 0, &key, 6)).find(is_capped).expect("half of it is used");
    assert_eq!(capped.json()["usage"]["completion_tokens"], 2);
}

fn small_limits_outlast_a_change_of_leader_and_reach_a_distant_edge(world: &World) {
    let leads =
        |region: &usize| world.voter_metric(*region, "rhumb_control_plane_metering_leader", "") == 1.0;
    let old = eventually("there is a leader", LONG, || (0..3).find(leads));
    let (new, far) = ((old + 1) % 3, (old + 2) % 3);
    let [used, unused] = ["used", "unused"].map(|name| {
        let key = world.tenant(name, &["--concurrent-requests", "1"]);
        world.done(&["tenant", "set", name, "--model", world.model(), "--requests-per-minute", "1"]);
        key
    });
    // The edge may not know the model's limit yet.
    eventually("the limit is used up", LONG, || status(world, &used, old) == 429);
    world.done(&["member", "lead", &format!("{}/c1", world.region(new))]);
    let link = ["sandbox", "link", world.region(new), world.region(far)];
    world.done(&[&link[..], &["--delay", "120ms"]].concat());
    assert_eq!([&used, &unused].map(|key| status(world, key, far)), [429, 200]);
    world.done(&[&link[..], &["--heal"]].concat());
}

/// Twelve requests per second and a hundred and twenty at once.
const TWELVE: &[&str] = &["--requests-per-minute", "720", "--burst", "10s"];

fn limits_hold_without_a_control_plane(world: &World) {
    let held = world.tenant("held", TWELVE);
    let floor = world.tenant("floor", &[TWELVE, &["--on-stale", "floor"]].concat());
    // Each edge has received its share.
    (0..3).for_each(|region| until_served(world, region, &held));
    for region in 1..3 {
        world.kill("control-plane", world.region(region));
    }
    (0..12).for_each(|number| until_served(world, number % 3, &held));
    // The remaining voter cannot lead: each edge has a third, or a sixth if the policy says `floor`.
    until_hold_is_ahead(world, &held, &floor);
    world.kill("control-plane", world.region(0));
    until_hold_is_ahead(world, &held, &floor);
    // That the whole shares can be used is a matter of time, which the simulation of `quota` checks.
    let (served, seconds) = until_hold_is_ahead(world, &held, &floor);
    for (served, per_second) in served.into_iter().zip([4.0, 2.0]) {
        assert!(f64::from(served) <= per_second * seconds + 1.0, "{served} in {seconds} s, at {per_second}");
    }
}

/// A request that arrives while its edge looks for a voter may need a retry, as SDKs do.
fn until_served(world: &World, region: usize, key: &str) {
    eventually("a request is served", LONG, || ask(world, region, key, 1).status == 200);
}

/// Empties the buckets of both tenants at one edge, and then uses all that they get, until both were served and `held`
/// clearly more often. Returns how often, and in how many seconds. A pause can only favour `floor`, whose time begins
/// earlier and ends later.
fn until_hold_is_ahead(world: &World, held: &str, floor: &str) -> ([u32; 2], f64) {
    let use_up = |key| (0..).find(|_| ask(world, 0, key, 1).status != 200).unwrap();
    let began = Instant::now();
    let (mut served, _) = ([0; 2], [floor, held].map(use_up));
    eventually("`hold` allows more than `floor`", LONG, || {
        served = [served[0] + use_up(held), served[1] + use_up(floor)];
        (served[1] >= 2 && served[0] >= served[1] + 5).then_some(()).ok_or(served)
    });
    (served, began.elapsed().as_secs_f64())
}

/// No voter takes usage records any more.
fn usage_waits_on_disk_with_the_agents_count(world: &World) {
    let witnessed = || {
        let whole = |record: &Record| record.outcome == Outcome::Complete && record.resumed == 0;
        records(world, 0).into_iter().filter(whole).filter_map(|record| Some((record.witness?, record)))
    };
    eventually("an answer has a witness", LONG, || witnessed().next().is_some());
    witnessed().for_each(|(witness, record)| assert_eq!(witness, record.completion_tokens, "{record:?}"));
}

/// The records of a region's edge, from a copy, since the edge has locked its log.
fn records(world: &World, region: usize) -> Vec<Record> {
    let region = world.region(region);
    let (log, copy) =
        (world.data().join(format!("regions/{region}/edge/data/usage/0")), TempDir::new().unwrap());
    for file in std::fs::read_dir(log).unwrap() {
        let file = file.unwrap();
        std::fs::copy(file.path(), copy.path().join(file.file_name())).unwrap();
    }
    let edge = EdgeId { region: region.parse().unwrap(), name: "e1".parse().unwrap() };
    let (log, _) = UsageLog::open(copy.path(), edge, Options::default()).unwrap();
    let entries = log.closed_after(0, usize::MAX, u64::MAX).unwrap().entries.into_iter();
    let record = |item| {
        if let Item::Record(record) = item { Some(std::sync::Arc::unwrap_or_clone(record)) } else { None }
    };
    entries.filter_map(|entry| record(entry.item)).collect()
}

/// The leader of the metering group issues half of each limit, and all usage goes through it.
#[test]
fn the_metering_leader_can_die_under_load() {
    // In its own sandbox, since a voter that has just restarted has no credit for the next tests.
    let world = &World::start(THREE);
    let key = world.tenant("flood", &["--requests-per-minute", "600", "--burst", "6s"]);
    let leads =
        |region: &usize| world.voter_metric(*region, "rhumb_control_plane_metering_leader", "") == 1.0;
    let leader = eventually("there is a leader", LONG, || (0..3).find(leads));
    let (began, is_over) = (Instant::now(), AtomicBool::new(false));
    let (served, refused) = ([const { AtomicU64::new(0) }; 3], AtomicU64::new(0));
    std::thread::scope(|scope| {
        // Refused requests may have waited for credit first, so one client per edge would not be enough load.
        for number in 0..12 {
            let region = number % 3;
            let (key, served, refused, is_over) = (&key, &served[region], &refused, &is_over);
            scope.spawn(move || {
                while !is_over.load(SeqCst) && began.elapsed() < 3 * LONG {
                    match ask(world, region, key, 1) {
                        Response { status: 200, .. } => served.fetch_add(1, SeqCst),
                        Response { status: 429, .. } => refused.fetch_add(1, SeqCst),
                        other => panic!("{other:?}"),
                    };
                }
            });
        }
        eventually("the limit is reached", LONG, || refused.load(SeqCst) > 0);
        world.kill("control-plane", world.region(leader));
        let others = || (0..3).filter(|region| *region != leader);
        eventually("another leads", LONG, || others().any(|region| leads(&region)));
        let before = served.each_ref().map(|served| served.load(SeqCst));
        eventually("each edge lets in again", LONG, || {
            served.iter().zip(before).all(|(served, before)| served.load(SeqCst) > before)
        });
        is_over.store(true, SeqCst);
    });
    let lasted = began.elapsed().as_secs_f64();
    let served: u64 = served.into_iter().map(AtomicU64::into_inner).sum();
    let allowed = 60 + (lasted * 10.0) as u64 + own_shares(60);
    assert!(served <= allowed, "{served} let in within {lasted} s, and not {allowed}");

    let counted = || world.json(&["usage", "--tenant", "flood", "--json"])["requests"].clone();
    #[cfg(feature = "export")]
    until_ledger_and_files_agree(world);
    #[cfg(not(feature = "export"))]
    eventually("the ledger has each request", LONG, || counted() == served);
    assert_eq!(counted(), served);
}

/// Each request is counted once in both places, and each response has as many tokens as its agent counted.
#[cfg(feature = "export")]
fn until_ledger_and_files_agree(world: &World) {
    let raw = format!("file://{}", world.data().join("usage").display());
    let edges = || (0..3).map(|region| world.region(region));
    eventually("the ledger says what the raw records say", LONG, || {
        // An edge sends its usage when it stops. If that takes too long on a busy machine, its next start does it.
        edges().flat_map(|region| world.pids("edge", region)).for_each(crate::world::terminate);
        eventually("the edges have ended", LONG, || {
            edges().all(|region| world.pids("edge", region).is_empty())
        });
        let report = world.json(&["usage", "reconcile", "--raw", &raw, "--open-hours", "--json"]);
        edges().for_each(|region| world.revive("edge", region));
        report["matches"] == true && report["witness"]["records"].as_u64() > Some(0)
    });
}
