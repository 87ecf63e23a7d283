//! The control plane for its users: changes arrive everywhere, and last while it is down.

use crate::world::{CHAT, LONG, Response, World, eventually, rhumb, stderr};
use serde_json::Value;
use tokio_util::sync::CancellationToken;

/// Engines that never pause would take the voters' share of the cores.
const THREE: &[&str] = &["--regions", "us-east,eu-west,ap-south", "--step-time", "50ms"];

fn refused(world: &World, arguments: &[&str]) -> String {
    let output = world.run(arguments);
    assert_eq!(output.status.code(), Some(1), "{arguments:?}: {}", stderr(&output));
    stderr(&output)
}

/// A key of a tenant, and its id.
fn new_key(world: &World, tenant: &str) -> (String, String) {
    let made = world.json(&["key", "create", "--tenant", tenant, "--json"]);
    (made["key"].as_str().unwrap().to_owned(), made["id"].as_str().unwrap().to_owned())
}

/// Makes a change, which all edges use when this returns.
fn confirmed(world: &World, arguments: &[&str]) {
    let change = world.json(&[arguments, &["--json"]].concat());
    assert_eq!(change["unconfirmed_edges"], Value::Array(Vec::new()), "{arguments:?}");
}

/// `key create` does not wait for edges. They get changes in order, so a later one confirms the key too.
fn confirmed_key(world: &World, tenant: &str) -> (String, String) {
    let (key, id) = new_key(world, tenant);
    confirmed(world, &["key", "revoke", &new_key(world, tenant).1]);
    (key, id)
}

fn ask(world: &World, region: usize, key: &str) -> Response {
    world.post_as(key, region, CHAT, &world.chat("Hello", r#","max_tokens":1"#))
}

fn status(world: &World) -> Value {
    world.json(&["status", "--json"])
}

#[test]
fn changes_arrive_everywhere_and_outlive_the_control_plane() {
    let world = World::start(THREE);
    a_key_works_at_every_edge_until_it_is_revoked(&world);
    a_drain_costs_no_request(&world);
    each_voter_can_die(&world);
    all_voters_can_die(&world);
}

fn a_key_works_at_every_edge_until_it_is_revoked(world: &World) {
    world.done(&["tenant", "create", "acme"]);
    let (key, id) = confirmed_key(world, "acme");
    let statuses = || [0, 1, 2].map(|region| ask(world, region, &key).status);
    assert_eq!(statuses(), [200; 3], "the key is new");
    confirmed(world, &["key", "revoke", &id]);
    assert_eq!(statuses(), [401; 3], "the key is revoked");
}

fn a_drain_costs_no_request(world: &World) {
    let is_over = CancellationToken::new();
    std::thread::scope(|scope| {
        // A failed assertion must end the load too, or the scope waits forever.
        let running = is_over.drop_guard_ref();
        let load = (0..3).map(|region| {
            let is_over = &is_over;
            scope.spawn(move || {
                let body = world.chat("Hello", r#","stream":true,"max_tokens":8,"ignore_eos":true"#);
                let mut served = 0;
                while !is_over.is_cancelled() {
                    let stream = world.stream(region, CHAT, &body);
                    assert!(stream.is_complete(), "{stream:?}");
                    served += 1;
                }
                served
            })
        });
        let load: Vec<_> = load.collect();
        world.done(&["region", "drain", world.region(0), "--wait"]);
        eventually("the drain shows", LONG, || status(world)["regions"][0]["state"] == "drained");
        let began = world.agent_metric(0, "rhumb_agent_requests_total", "");
        for _ in 0..5 {
            assert_eq!(world.hello(0).status, 200, "its edge goes on by other regions");
        }
        assert_eq!(world.agent_metric(0, "rhumb_agent_requests_total", ""), began, "nothing new runs there");
        world.done(&["region", "undrain", world.region(0)]);
        eventually("it gets requests again", LONG, || {
            world.agent_metric(0, "rhumb_agent_requests_total", "") > began
        });
        drop(running);
        for load in load {
            assert!(load.join().unwrap() > 0);
        }
    });
}

/// The exit code and the report for a cluster, as which the sandbox's control plane answers too.
fn cluster_status(world: &World) -> (Option<i32>, Value) {
    let context = world.data().join("operator.toml");
    let output = rhumb(&["status", "--json", "--context"]).arg(context).output().unwrap();
    (output.status.code(), serde_json::from_slice(&output.stdout).unwrap())
}

fn each_voter_can_die(world: &World) {
    for region in 0..3 {
        let name = world.region(region).to_owned();
        world.kill("control-plane", &name);
        world.done(&["tenant", "create", &format!("while-{name}-is-away")]);
        assert_eq!(world.run(&["status"]).status.code(), Some(1), "a dead voter is not healthy");
        eventually("the loss is explained", LONG, || {
            let (code, report) = cluster_status(world);
            code == Some(1) && report["consequence"] == "one more loss stops all changes; requests continue"
        });
        world.revive("control-plane", &name);
        eventually("the voter is back", LONG, || world.run(&["status"]).status.success());
        eventually("the cluster is whole", LONG, || cluster_status(world).0 == Some(0));
    }
    let tenants = String::from_utf8(world.done(&["tenant", "list"]).stdout).unwrap();
    assert_eq!(tenants.matches("-is-away").count(), 3, "{tenants}");
}

fn all_voters_can_die(world: &World) {
    let before = status(world);
    let regions: Vec<String> = (0..3).map(|region| world.region(region).to_owned()).collect();
    for region in &regions {
        world.kill("control-plane", region);
    }
    let (code, report) = cluster_status(world);
    assert_eq!((code, report["voters"].as_array().unwrap().len()), (Some(1), 3), "{report}");
    let message = refused(world, &["tenant", "create", "too-late"]);
    assert!(message.contains("control plane"), "{message}");
    world.kill("edge", &regions[1]);
    world.kill("region-agent", &regions[2]);
    world.revive("edge", &regions[1]);
    world.revive("region-agent", &regions[2]);
    eventually("an edge serves from its disk", LONG, || world.hello(1).status == 200);
    eventually("an agent starts its engines from its disk", LONG, || {
        status(world)["regions"][2]["replicas"] == 2
    });
    for region in &regions {
        world.revive("control-plane", region);
    }
    eventually("all is well again", LONG, || world.run(&["status"]).status.success());
    let after = status(world);
    assert_eq!(after["incarnation"], before["incarnation"]);
    assert_eq!(after["revision"], before["revision"], "nothing was lost and nothing made up");
    let (key, _) = new_key(world, "default");
    for region in 0..3 {
        eventually("a change arrives again", LONG, || ask(world, region, &key).status == 200);
    }
}

#[test]
fn resources_are_kept_and_mistakes_are_named() {
    let mut world = World::start(&["--regions", "us-east", "--step-time", "0ms"]);
    mistakes_are_named(&world);
    limits_and_prices_are_set_and_shown(&world);
    guards_are_set_named_and_shown(&world);
    the_output_of_get_can_be_applied(&world);
    let revision = status(&world)["revision"].clone();
    world.restart();
    assert_eq!(status(&world)["revision"], revision, "a restart changes nothing");
    a_voter_runs_once(&world);
    a_damaged_log_stops_its_voter(&world);
}

fn mistakes_are_named(world: &World) {
    let cases: &[(&[&str], &str)] = &[
        (&["tenant", "create", "default", "--requests-per-minute", "7"], "tenant/default: already exists"),
        (&["tenant", "create", "t", "--regions", "mars"], "policy/t: regions[0]: region/mars does not exist"),
        (&["key", "create", "--tenant", "nobody"], "tenant: tenant/nobody does not exist"),
        (&["key", "revoke", "aaaaaaaaaaaaaaaa"], "key/aaaaaaaaaaaaaaaa: does not exist"),
        (&["tenant", "delete", "default", "--yes"], "tenant/default: is used by key/"),
        (&["region", "drain", "mars"], "region/mars does not exist"),
    ];
    for (arguments, message) in cases {
        let output = refused(world, arguments);
        assert!(output.contains(message), "{arguments:?}: {output}");
    }
    for wrong in
        [&["tenant", "create", "a b"][..], &["tenant", "create", "t", "--requests-per-minute", "many"]]
    {
        assert_eq!(world.run(wrong).status.code(), Some(2), "{wrong:?} is wrong usage");
    }
    let zero = refused(world, &["tenant", "create", "t", "--requests-per-minute", "0"]);
    assert!(
        zero.contains(
            "tenant/t: limits.requests_per_minute: is 0; to refuse all requests, suspend the tenant"
        ),
        "{zero}"
    );
}

fn limits_and_prices_are_set_and_shown(world: &World) {
    world.done(&["tenant", "create", "gamma", "--requests-per-minute", "600"]);
    world.done(&[
        "tenant",
        "set",
        "gamma",
        "--budget-per-month",
        "250.00",
        "--near-limit",
        "80%:lower-class",
    ]);
    world.done(&["tenant", "set", "gamma", "--model", "rhumb-house", "--tokens-per-minute", "9"]);
    let id =
        world.json(&["key", "create", "--tenant", "gamma", "--requests-per-minute", "600", "--json"])["id"]
            .clone();
    let id = id.as_str().unwrap();
    let lowered = refused(world, &["tenant", "set", "gamma", "--requests-per-minute", "599"]);
    assert!(lowered.contains(&format!("contradicts limits.requests_per_minute of key/{id}: ")), "{lowered}");
    world.done(&["key", "set", id, "--no-limit", "all"]);
    world.done(&["tenant", "set", "gamma", "--requests-per-minute", "599"]);
    let gamma = world.json(&["tenant", "show", "gamma", "--json"]);
    assert_eq!(gamma["limits"], serde_json::json!({ "requests_per_minute": 599, "budget_per_month": "250" }));
    assert_eq!(gamma["model_limits"]["rhumb-house"]["tokens_per_minute"], 9);
    assert_eq!(gamma["near_limit"]["from_percent"], 80);
    let price = ["model", "price", "rhumb-house", "--input", "0.15", "--output", "0.60", "--json"];
    let priced = world.json(&price);
    let house = world.json(&["model", "show", "rhumb-house", "--json"]);
    assert_eq!(priced["version"], house["deployed"], "the deployed version is priced");
    assert_eq!(
        house["versions"][0]["price"],
        serde_json::json!({ "input": "0.15", "cached_input": "0.15", "output": "0.6" })
    );
    assert_eq!(world.hello(0).status, 200, "a price restarts nothing");
}

/// They stay, so that `get`, `apply` and the restart meet them too.
fn guards_are_set_named_and_shown(world: &World) {
    world.done(&["guard", "set", "words", "--pattern", "ACME-[0-9]{1,6}", "--output", "off"]);
    world.done(&["guard", "set", "judge", "--model", "rhumb-house", "--threshold", "0.7"]);
    world.done(&["guard", "set", "words", "--input", "score"]);
    world.done(&["tenant", "set", "gamma", "--guards", "words,judge"]);
    world.done(&["region", "set", "us-east", "--guards", "words"]);
    let shown = world.json(&["guard", "show", "words", "--json"]);
    assert_eq!(
        ["patterns", "input", "output", "tenants", "regions"].map(|field| shown[field].to_string()).join(" "),
        r#"["ACME-[0-9]{1,6}"] "score" "off" ["gamma"] ["us-east"]"#
    );
    assert!(refused(world, &["guard", "remove", "words", "--yes"]).contains("is used by region/us-east"));
    world.done(&["tenant", "set", "gamma", "--guards", "none"]);
    assert_eq!(world.json(&["guard", "list", "--json"])[0]["tenants"], serde_json::json!([]));
}

fn the_output_of_get_can_be_applied(world: &World) {
    let got = world.done(&["get"]);
    let file = world.data().join("intent.toml");
    std::fs::write(&file, &got.stdout).unwrap();
    let file = file.to_str().unwrap();
    let before = status(world)["revision"].clone();
    world.done(&["apply", "-f", file, "--yes"]);
    assert_eq!(status(world)["revision"], before, "equal resources change nothing");
    let text = String::from_utf8(got.stdout).unwrap();
    std::fs::write(file, format!("{text}\n[[tenant]]\nname = \"beta\"\nlimits.requests_per_minute = 7\n"))
        .unwrap();
    let tried = world.done(&["apply", "-f", file, "--dry-run"]);
    assert!(
        String::from_utf8_lossy(&tried.stdout).contains("+ tenant/beta")
            && status(world)["revision"] == before
    );
    let broken = world.data().join("broken.toml");
    std::fs::write(&broken, "[[tenant]]\nname = \"gamma\"\npolicy = \"none\"\n").unwrap();
    assert!(refused(world, &["apply", "-f", broken.to_str().unwrap(), "--dry-run"]).contains("policy/none"));
    let applied = world.done(&["apply", "-f", file, "--yes"]);
    let diff = String::from_utf8_lossy(&applied.stdout).into_owned() + &stderr(&applied);
    assert!(diff.contains("+ tenant/beta"), "{diff}");
    let limit = || world.json(&["tenant", "show", "beta", "--json"])["limits"]["requests_per_minute"].clone();
    assert_eq!(limit(), 7);
    // Another operator changes the same tenant after the file was written.
    let other = world.data().join("other.toml");
    std::fs::write(&other, "[[tenant]]\nname = \"beta\"\nlimits.requests_per_minute = 9\n").unwrap();
    world.done(&["apply", "-f", other.to_str().unwrap(), "--yes"]);
    let overtaken = refused(world, &["apply", "-f", file, "--yes"]);
    assert!(overtaken.contains("tenant/beta: was changed at revision"), "{overtaken}");
    assert_eq!(limit(), 9);
    an_old_file_opens_no_revoked_key(world, file);
    an_old_file_brings_back_no_removed_issuer(world, file);
}

fn an_old_file_opens_no_revoked_key(world: &World, file: &str) {
    let (key, id) = new_key(world, "default");
    std::fs::write(file, world.done(&["get", "key"]).stdout).unwrap();
    world.done(&["key", "revoke", &id]);
    let old = std::fs::read_to_string(file).unwrap();
    let ahead_of_the_cluster = old.replacen("\nrevision = ", "\nrevision = 99", 1);
    assert_ne!(ahead_of_the_cluster, old);
    for text in [ahead_of_the_cluster, old] {
        std::fs::write(file, text).unwrap();
        let refused = refused(world, &["apply", "-f", file, "--yes"]);
        assert!(refused.contains(&format!("key/{id}: was revoked at revision")), "{refused}");
    }
    confirmed(world, &["apply", "-f", file, "--yes", "--restore"]);
    assert_eq!(ask(world, 0, &key).status, 200, "the key opens again");
    world.done(&["key", "revoke", &id]);
}

fn an_old_file_brings_back_no_removed_issuer(world: &World, file: &str) {
    let add = ["issuer", "set", "corp", "--url", "http://127.0.0.1:1", "--audience", "rhumb"];
    let remove = ["issuer", "remove", "corp", "--yes"];
    world.done(&add);
    std::fs::write(file, world.done(&["get", "issuer"]).stdout).unwrap();
    world.done(&remove);
    let refused = refused(world, &["apply", "-f", file, "--yes"]);
    assert!(refused.contains("issuer/corp: was removed at revision"), "{refused}");
    for way_back in [&["apply", "-f", file, "--yes", "--restore"][..], &add] {
        world.done(way_back);
        assert_eq!(world.json(&["issuer", "list", "--json"])[0]["name"], "corp", "{way_back:?}");
        world.done(&remove);
    }
}

fn a_voter_runs_once(world: &World) {
    let region = world.data().join("regions/us-east/control-plane/control-plane.toml");
    let second = crate::world::rhumb(&["control-plane", "--config"]).arg(region).output().unwrap();
    assert_eq!(second.status.code(), Some(1));
    assert!(stderr(&second).contains("in use"), "{}", stderr(&second));
    assert!(world.run(&["status"]).status.success(), "the first goes on");
}

fn a_damaged_log_stops_its_voter(world: &World) {
    world.kill("control-plane", "us-east");
    let directory = world.data().join("regions/us-east/control-plane/data");
    let log = largest_file(&directory.join("log"));
    let mut bytes = std::fs::read(&log).unwrap();
    let middle = bytes.iter().rposition(|byte| *byte != 0).unwrap() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&log, bytes).unwrap();
    let config = world.data().join("regions/us-east/control-plane/control-plane.toml");
    let damaged = crate::world::rhumb(&["control-plane", "--config"]).arg(config).output().unwrap();
    assert_eq!(damaged.status.code(), Some(1));
    let output = stderr(&damaged);
    let name = log.file_name().unwrap().to_str().unwrap();
    assert!(output.contains(name) && output.contains("damaged at byte"), "{output}");
    assert_eq!(world.hello(0).status, 200, "requests do not notice");
    let output = refused(world, &["sandbox", "start", "control-plane", "us-east"]);
    assert!(output.contains("exited during its start") && output.contains("damaged at byte"), "{output}");
}

fn largest_file(directory: &std::path::Path) -> std::path::PathBuf {
    let files = std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    files.filter(|path| path.is_file()).max_by_key(|path| path.metadata().unwrap().len()).unwrap()
}

#[test]
fn certificates_are_renewed_while_a_stream_runs() {
    let world = World::start(&["--regions", "us-east", "--step-time", "40ms", "--certificate-life", "10s"]);
    // 350 steps of 40 ms take 14 s, longer than the first certificates last.
    let long = r#","stream":true,"max_tokens":350,"ignore_eos":true"#;
    let stream = world.stream(0, CHAT, &world.chat("Hello", long));
    assert!(stream.is_complete(), "{:?}", stream.data.last());
    assert_eq!(world.hello(0).status, 200);
    let (key, _) = confirmed_key(&world, "default");
    assert_eq!(ask(&world, 0, &key).status, 200, "the control plane is still connected");
}
