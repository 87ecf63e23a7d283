//! What an operator keeps from a tenant, and what a key can read of its usage.

use crate::intent::{ROUTING, TENANTS, key, models};
use crate::world::{Got, Scene, World};
use proto::v1;
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use types::intent::{Resource, Tenant};

fn tenant<'a>(resources: &'a mut [Resource], name: &str) -> &'a mut Tenant {
    let named = |resource: &'a mut Resource| match resource {
        Resource::Tenant(tenant) if tenant.name.as_str() == name => Some(tenant),
        _ => None,
    };
    resources.iter_mut().find_map(named).unwrap()
}

fn error(got: &Got) -> (u16, Value) {
    (got.status, serde_json::from_str::<Value>(&got.body).unwrap()["error"]["code"].take())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_suspension_and_a_list_of_models_hold_without_voters() {
    let scene = Scene::set().await;
    let mut resources = scene.resources();
    tenant(&mut resources, "anyone").suspended = true;
    tenant(&mut resources, "off").models = Some(vec!["another".parse().unwrap()]).into();
    let world = scene.start_from(&resources).await;
    for got in [
        world.ask("").await,
        world.get("anyone", "/v1/models").await,
        world.get("anyone", "/v1/usage").await,
        world.post("/v1/embeddings", "application/json", r#"{"model":"m","input":"a"}"#).await,
    ] {
        assert_eq!(error(&got), (403, json!("tenant_suspended")));
    }
    assert_eq!(error(&world.ask_as("off", "").await), (403, json!("model_not_allowed")));
    assert_eq!(world.ask_as("european", "").await.status, 200);
    assert!(world.near.seen().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_private_model_is_unknown_to_others_whichever_table_is_behind() {
    for private_in in ["routing", "tenants"] {
        let scene = Scene::set().await;
        for (name, kinds) in [("routing", &ROUTING[..]), ("tenants", &TENANTS)] {
            let mut resources = scene.resources();
            tenant(&mut resources, "european").private_models = vec!["m".parse().unwrap()].into();
            models(&mut resources).for_each(|model| model.private = name == private_in);
            scene.store_interest(name, kinds, &resources);
        }
        let world = scene.start(None).await;
        let unknown = world.get("anyone", "/v1/models/nothing").await;
        for got in [world.ask("").await, world.get("anyone", "/v1/models/m").await] {
            assert_eq!((got.status, got.body), (404, unknown.body.replace("nothing", "m")), "{private_in}");
        }
        assert!(!world.get("anyone", "/v1/models").await.body.contains(r#""m""#));
        assert_eq!(world.ask_as("european", "").await.status, 200);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_that_polls_its_usage_asks_the_voters_once_and_only_about_itself() {
    let (world, voter) = World::live().await;
    let asked = Arc::new(AtomicUsize::new(0));
    let count = asked.clone();
    voter.on("Metering/Usage", move |_, request: v1::UsageRequest| {
        count.fetch_add(1, Relaxed);
        assert_eq!((request.tenant(), request.key()), ("anyone", key("anyone").id().to_string().as_str()));
        let sums = Some(v1::UsageSums { requests: 3, ..Default::default() });
        let (model, day) = (Some("m".to_owned()), Some(request.from_hour / 24));
        let groups = vec![v1::UsageGroup { model, day, sums, ..Default::default() }];
        Ok(vec![v1::UsageReply { totals: sums, groups, ..Default::default() }])
    });
    for _ in 0..20 {
        let usage: Value = serde_json::from_str(&world.get("anyone", "/v1/usage").await.body).unwrap();
        assert_eq!((&usage["key"]["by_model"]["m"]["requests"], &usage["tenant"]), (&json!(3), &Value::Null));
    }
    assert_eq!(asked.load(Relaxed), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn without_voters_only_usage_fails() {
    let world = World::start().await;
    assert_eq!(error(&world.get("anyone", "/v1/usage").await), (503, json!("usage_unavailable")));
    assert_eq!([world.ask("").await.status, world.get("nobody has this", "/usage").await.status], [200, 200]);
}
