use super::*;
use crate::document::Document;
use crate::document::tests::known;
use serde_json::{from_value, json};

const BEFORE: &str = "
[[region]]
name = 'eu'
latitude_e6 = 0
longitude_e6 = 0
grace_seconds = 36000
[[region]]
name = 'us'
latitude_e6 = 0
longitude_e6 = 0
store = 's3://old'
[[policy]]
name = 'acme'
keep_files_seconds = 86400
[[policy]]
name = 'plain'
[[tenant]]
name = 'acme'
policy = 'acme'
";

fn review(written: &str, removed: &[&str], version: ClusterVersion) -> Vec<(Effect, String)> {
    let puts = Document::parse(written).unwrap().resources.into_values().map(Operation::Put);
    let operations =
        Vec::from_iter(puts.chain(removed.iter().map(|id| Operation::Delete(id.parse().unwrap()))));
    let reviewed = Reviewed { known: &known(BEFORE), operations: &Vec::from_iter(&operations), version };
    let running =
        from_value::<Vec<_>>(json!([{"owner": "acme.1", "key": "aaaaaaaaaaaaaaaa", "jobs": 2}])).unwrap();
    reviewed.effects(&running).into_iter().map(|it| (it.effect, it.text)).collect()
}

#[test]
fn each_way_to_lose_data_is_named() {
    let policy = |fields: &str| format!("[[policy]]\nname = 'acme'\n{fields}");
    let other_store = "[[region]]\nname = 'us'\nlatitude_e6 = 0\nlongitude_e6 = 0".to_owned();
    for (written, removed, effect, words) in [
        (policy(""), None, Effect::Hides, "of policy acme in eu, us; they are erased in 10 hours"),
        (policy("keep_files_seconds = 3600"), None, Effect::Hides, "the older files"),
        (
            policy("keep_files_seconds = 86400\nregions = ['eu']"),
            None,
            Effect::Hides,
            "`rhumb store erase acme`",
        ),
        (
            "[[tenant]]\nname = 'acme'\npolicy = 'plain'".to_owned(),
            None,
            Effect::Hides,
            "of tenant acme in eu, us",
        ),
        (
            policy(&format!("{other_store}\nstore = 's3://old/'\ngrace_seconds = 0")),
            None,
            Effect::Erases,
            "`--grace` is 0",
        ),
        (other_store, None, Effect::Leaves, "stay in s3://old"),
        (String::new(), Some("region/us"), Effect::Hides, "erases them in 3 days"),
        (String::new(), Some("region/eu"), Effect::Hides, "any files and batches of eu"),
        (String::new(), Some("tenant/acme"), Effect::Hides, "until they expire"),
        (String::new(), Some("key/aaaaaaaaaaaaaaaa"), Effect::Cancels, "cancels 2 batches"),
        (policy("[[erasure]]\nname = 'acme.1/files/7'"), None, Effect::Erases, "cannot be undone"),
    ] {
        let effects = review(&written, removed.as_slice(), ClusterVersion::NEWEST);
        assert!(
            matches!(&effects[..], [(it, text)] if *it == effect && text.contains(words)),
            "{words}: {effects:?}"
        );
    }
    assert_eq!(
        review(&policy("keep_files_seconds = 99999"), &["key/bbbbbbbbbbbbbbbb"], ClusterVersion::NEWEST),
        []
    );
    assert_eq!(review(&policy(""), &[], ClusterVersion::RUNS_BATCHES)[0].0, Effect::Erases);
}

#[test]
fn a_restore_names_the_tenants_stores_and_keys_that_its_backup_lacks() {
    let restored = known(BEFORE);
    let kept = format!("acme.{}", restored[&"tenant/acme".parse().unwrap()].created_unix_ms.0);
    let running = [json!({"owner": kept, "key": "aaaaaaaaaaaaaaaa", "jobs": 1})];
    let owners = [&kept, "new.9"].map(|owner| json!({"owner": owner, "keep_seconds": 86_400}));
    let mut edge =
        json!({"owners": owners, "stores": {"eu": "s3://new", "us": "s3://old"}, "running": running});
    edge["former_stores"] = json!([{"region": "us", "replaced": 7, "url": "s3://between"}]);
    let edges = [from_value(edge).unwrap()];
    assert_eq!(of_restore(&restored, ClusterVersion::RUNS_BATCHES, &edges)[0].effect, Effect::Erases);
    let effects = of_restore(&restored, ClusterVersion::NEWEST, &edges);
    let causes = Vec::from_iter(effects.iter().map(|it| it.by.to_string()));
    assert_eq!(causes, ["tenant/new", "region/eu", "region/us", "key/aaaaaaaaaaaaaaaa"]);
}

#[test]
fn a_restore_names_a_tenant_that_kept_more_than_its_backup_allows() {
    let restored = known(&BEFORE.replace("= 86400", "= 86400\nregions = ['eu']"));
    let owner = format!("acme.{}", restored[&"tenant/acme".parse().unwrap()].created_unix_ms.0);
    for (seconds, regions, effects) in
        [(86_400, json!(["eu"]), 0), (86_401, json!(["eu"]), 1), (3_600, json!(null), 1)]
    {
        let edge = json!({"owners": [{"owner": owner, "keep_seconds": seconds, "regions": regions}]});
        assert_eq!(
            of_restore(&restored, ClusterVersion::NEWEST, &[from_value(edge).unwrap()]).len(),
            effects
        );
    }
}

#[test]
fn an_order_about_responses_does_not_cover_the_loss_of_files() {
    let written = "[[policy]]\nname = 'acme'\n[[erasure]]\nname = 'acme.1/responses/7'";
    assert!(review(written, &[], ClusterVersion::NEWEST).iter().any(|(effect, _)| *effect == Effect::Hides));
}
