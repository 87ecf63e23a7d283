//! An edge without a control plane: it serves from the snapshots on its disk, or says what it lacks.

use crate::intent::{ROUTING, TENANTS, key_of};
use crate::world::{Scene, World};
use kit::intent::CREATED;
use kit::voter::Change;
use tokio_util::sync::CancellationToken;
use types::UnixMs;
use types::intent::{Key, Resource};

#[tokio::test(flavor = "multi_thread")]
async fn an_edge_without_snapshots_says_what_it_waits_for() {
    let scene = Scene::set().await;
    let world = scene.start(None).await;
    assert_eq!(world.admin("/livez").await.status, 200);
    let ready = world.admin("/readyz").await;
    assert_eq!(ready.status, 503);
    assert!(ready.body.contains("routing table") && ready.body.contains("tenant table"), "{}", ready.body);
    let got = world.ask("").await;
    assert_eq!(got.status, 503);
    assert!(got.body.contains("not_ready") && got.body.contains("its tenant table"), "{}", got.body);
    assert!(got.headers.contains_key("retry-after"));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_two_snapshots_are_independent() {
    let scene = Scene::set().await;
    let resources = scene.resources();
    scene.store_interest("tenants", &TENANTS, &resources);
    // The edge rejects a snapshot without its own region.
    let elsewhere: Vec<Resource> =
        resources.into_iter().filter(|resource| resource.id().to_string() != "region/us-east").collect();
    scene.store_interest("routing", &ROUTING, &elsewhere);
    let world = scene.start(None).await;
    let ready = world.admin("/readyz").await;
    assert_eq!(ready.status, 503);
    assert!(!ready.body.contains("tenant table"), "{}", ready.body);
    assert!(ready.body.contains("region us-east, which this edge is in"), "{}", ready.body);
    let got = world.ask("").await;
    assert!(got.status == 503 && got.body.contains("its routing table"), "{}", got.body);
}

/// The process ended four times within seconds of its start, and no voter answers. Its routes go back to an older state
/// then, but not its rights.
#[tokio::test(flavor = "multi_thread")]
async fn a_key_that_was_revoked_stays_so_after_crashes() {
    let scene = Scene::set().await;
    let mut resources = scene.resources();
    scene.store(&resources);
    resources.retain(|resource| *resource != Resource::Key(key_of("off")));
    scene.store(&resources);
    for interest in ["routing", "tenants"] {
        let dir = scene.dir.path().join("data").join(interest);
        std::fs::write(dir.join("good-00000000000000000002.trials"), "4").unwrap();
    }
    let world = scene.start(None).await;
    assert_eq!(world.ask_as("off", "").await.status, 401);
    assert_eq!(world.ask_as("european", "").await.status, 200);
    assert!(world.near.seen().is_empty());
}

/// This happens when an edge is restarted while the previous process is still draining.
#[tokio::test]
async fn a_port_in_use_does_not_discard_a_snapshot() {
    let scene = Scene::stored().await;
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let file = edge::File { admin: taken.local_addr().unwrap(), ..scene.file(None) };
    let prepared = edge::prepare(edge::Config::try_from(file).unwrap()).unwrap_or_else(|_| panic!());
    let ended = edge::run(prepared, CancellationToken::new()).await;
    assert!(matches!(ended, Err(edge::StartError::Listen { .. })), "{ended:?}");
    for interest in ["routing", "tenants"] {
        let kept = std::fs::read_dir(scene.dir.path().join("data").join(interest)).unwrap();
        let kept: Vec<_> = kept.map(|entry| entry.unwrap().file_name()).collect();
        assert_eq!(kept.len(), 1, "{kept:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_edge_serves_from_disk_when_the_control_plane_is_dead() {
    let (world, voter) = World::live().await;
    let late = Key { tenant: "anyone".parse().unwrap(), ..key_of("late") };
    voter.change(vec![Change::Put(Resource::Key(late))]).await.unwrap();
    let scene = world.stop().await;
    drop(voter);
    let began = std::time::Instant::now();
    let world = scene.start(None).await;
    assert_eq!(world.admin("/readyz").await.status, 200, "ready as soon as it listens");
    assert_eq!(world.ask_as("late", "").await.status, 200);
    let took = began.elapsed();
    assert!(took < std::time::Duration::from_secs(2), "{took:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_expire_and_keep_their_scope_without_a_control_plane() {
    let scene = Scene::set().await;
    let mut resources = scene.resources();
    let anyones_key = |name: &str| Key { tenant: "anyone".parse().unwrap(), ..key_of(name) };
    let expired = Key { expires_unix_ms: Some(UnixMs(1_000)).into(), ..anyones_key("short") };
    let scoped = Key { models: Some(vec!["another".parse().unwrap()]).into(), ..anyones_key("scoped-key") };
    resources.extend([expired, scoped].map(Resource::Key));
    let world = scene.start_from(&resources).await;

    let got = world.ask_as("short", "").await;
    assert_eq!(got.status, 401);
    assert!(got.body.contains("invalid_api_key") && got.body.contains("expired"), "{}", got.body);

    for got in [world.ask_as("scoped-key", "").await, world.get("scoped-key", "/v1/models/m").await] {
        assert_eq!(got.status, 403);
        assert!(got.body.contains(r#""type":"invalid_request_error""#), "{}", got.body);
        assert!(got.body.contains(r#""code":"model_not_allowed""#), "{}", got.body);
    }
    assert!(world.near.seen().is_empty() && world.far.seen().is_empty());
    let names = |body: &str| {
        let list: serde_json::Value = serde_json::from_str(body).unwrap();
        let models = list["data"].as_array().unwrap().clone();
        assert!(models.iter().all(|model| model["created"] == CREATED.0 / 1000), "{body}");
        models.iter().map(|model| model["id"].as_str().unwrap().to_owned()).collect::<Vec<_>>()
    };
    assert_eq!(names(&world.get("scoped-key", "/v1/models").await.body), ["another"]);
    assert_eq!(names(&world.get("anyone", "/v1/models").await.body), ["another", "m"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_model_outside_of_a_tenants_regions_does_not_exist_for_it() {
    let scene = Scene::set().await;
    let mut resources = scene.resources();
    for resource in &mut resources {
        if let Resource::Deployment(deployment) = resource
            && deployment.model.as_str() == "m"
        {
            deployment.placements.retain(|placement| placement.region.as_str() == "us-east");
        }
    }
    let world = scene.start_from(&resources).await;
    let list = world.get("european", "/v1/models").await.body;
    assert!(list.contains(r#""id":"another""#) && !list.contains(r#""id":"m""#), "{list}");
    let got = world.ask_as("european", "").await;
    assert!(got.status == 404 && got.body.contains(r#""code":"model_not_found""#), "{got:?}");
    assert!(!got.headers.contains_key("retry-after"), "{got:?}");
    let outside = world.get("european", "/v1/models/m").await;
    let nowhere = world.get("european", "/v1/models/x").await;
    assert_eq!(
        outside.body.replace(r#"\"m\""#, r#"\"x\""#),
        nowhere.body,
        "the tenant cannot tell them apart"
    );
    assert_eq!(world.ask("").await.status, 200, "others may use it");
}
