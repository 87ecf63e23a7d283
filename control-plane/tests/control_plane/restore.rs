//! Backups, and clusters that are restored from them.

use crate::subscriber::{Options, Subscriber};
use crate::usage::{self, Edge};
use crate::world::{World, delete, edge, operator, tenant};
use client::{Follower, Interest};
use control_plane::{Backup, NewVoter, restore};
use kit::ca::CLUSTER;
use proto::v1;
use proto::v1::cluster_client::ClusterClient;
use std::collections::BTreeSet;
use std::io::Cursor;
use std::path::Path;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::Code;
use tonic::transport::Channel;
use types::intent::{Incarnation, Kind, Position};

fn cluster(world: &World) -> ClusterClient<Channel> {
    ClusterClient::new(world.channel(0, &operator()))
}

async fn backup(world: &World) -> Backup {
    let mut parts = cluster(world).backup(v1::BackupRequest {}).await.unwrap().into_inner();
    let mut bytes = Vec::new();
    while let Some(part) = parts.message().await.unwrap() {
        bytes.extend_from_slice(&part.bytes);
    }
    Backup::open(Path::new("c1.backup"), Cursor::new(bytes)).unwrap()
}

async fn tenants(world: &World) -> BTreeSet<String> {
    world.read(&["tenant"]).await.iter().map(|stored| stored.resource.id().to_string()).collect()
}

fn named(names: &[&str]) -> BTreeSet<String> {
    names.iter().map(|name| format!("tenant/{name}")).collect()
}

/// The position and the tenants that an edge has.
type FollowedTenants = (Position, BTreeSet<String>);

/// Follows the tenants as an edge does, with its snapshots on disk.
fn follow(world: &World, stop: CancellationToken) -> watch::Receiver<FollowedTenants> {
    let interest = Interest {
        name: "tenants",
        cluster: CLUSTER.to_owned(),
        kinds: vec![Kind::Tenant],
        region: None,
        keep: world.dir().join("kept"),
    };
    let (sender, seen) = watch::channel(FollowedTenants::default());
    let consumer = move |snapshot: &client::Snapshot, _: client::Changed<'_>| {
        let tenants = snapshot.resources().map(|stored| stored.resource.id().to_string()).collect();
        sender.send_replace((snapshot.position(), tenants));
        Ok(())
    };
    let follower = Follower::open(interest, consumer).unwrap();
    tokio::spawn(follower.run(world.dialer(&edge(1)), vec![world.address(0)], stop));
    seen
}

#[tokio::test(flavor = "multi_thread")]
async fn restored_cluster_has_everything_and_is_followed_once_confirmed() {
    let mut world = World::start().await;
    // A new cluster raises it by itself, but perhaps not before the first write.
    cluster(&world).raise_version(v1::RaiseVersionRequest {}).await.unwrap();
    world.put([tenant("kept", 1), tenant("removed", 1)]).await;
    let reporting = Edge::new(&world, 7);
    reporting.send_all(1, 5, 5).await;
    let refused = cluster(&world).confirm_restore(v1::ConfirmRestoreRequest {}).await.unwrap_err();
    assert_eq!(refused.code(), Code::FailedPrecondition, "it was not restored");

    // Writes go on during the backup. Those that were acknowledged before it are in it.
    let writes = async {
        for at in 0..20 {
            world.put([tenant(&format!("during-{at}"), 1)]).await;
        }
    };
    let (backup, ()) = tokio::join!(backup(&world), writes);
    world.write(vec![delete("tenant/removed")]).await.unwrap();
    world.put([tenant("lost", 1)]).await;
    let stop = CancellationToken::new();
    let mut seen = follow(&world, stop.clone());
    let has = |names: &[&str]| {
        let names = named(names);
        move |seen: &FollowedTenants| names.is_subset(&seen.1)
    };
    let before = seen.wait_for(has(&["kept", "lost"])).await.unwrap().0;

    world.stop(0).await;
    let data = world.dir().join("restored");
    let config = world.replace(0, 2, data.clone());
    let restored = tokio::task::spawn_blocking(move || restore(backup, &[NewVoter { config, data }]));
    let position = restored.await.unwrap().unwrap();
    world.start_again(0).await;
    let restored = tenants(&world).await;
    assert!(restored.is_superset(&named(&["kept", "removed"])) && !restored.contains("tenant/lost"));
    let (_, sums) = usage::usage(&world, 0, None, &[]).await.unwrap();
    assert_eq!(sums.requests, 5);

    let resume = Some((before.incarnation.0, before.revision.0));
    let options = Options { kinds: vec!["tenant"], resume, ..Options::default() };
    let refused = Subscriber::new(&world, 0, &edge(2), options.clone()).await.unwrap().next().await;
    let refused = refused.unwrap_err();
    assert_eq!(refused.code(), Code::FailedPrecondition);
    assert!(refused.message().contains("confirm-restore"), "{refused}");
    assert_eq!(seen.borrow().0, before, "the edge keeps what it has");

    let confirmed = cluster(&world).confirm_restore(v1::ConfirmRestoreRequest {}).await.unwrap().into_inner();
    assert_eq!(confirmed.restore.unwrap().continues, [before.incarnation.0]);
    let is_restored = |seen: &FollowedTenants| seen.0.incarnation == position.incarnation;
    let (now, tenants) = seen.wait_for(is_restored).await.unwrap().clone();
    assert!(now.revision > before.revision);
    assert!(tenants.contains("tenant/kept") && !tenants.contains("tenant/lost"));
    assert!(!tenants.contains("tenant/removed"), "what was removed after the backup stays removed");
    world.put([tenant("new", 1)]).await;
    seen.wait_for(has(&["kept", "new"])).await.unwrap();
    assert_ne!(now.incarnation, Incarnation(0));
    stop.cancel();
}

/// A pair of keys for this test alone.
#[cfg(feature = "backup")]
const KEYS: [&str; 2] = [
    "AGE-SECRET-KEY-1ZAHL7V5VZEDN9WSVGTYQUNGYJUVLCALS2YPPM9CWZL9US63FSEKQF32X62",
    "age12g8vya2pus3umfml8z3024xzgdyt5ng0wr5ckffst0c60m6wrc9q5z7kax",
];

#[cfg(feature = "backup")]
#[tokio::test(flavor = "multi_thread")]
async fn leader_makes_regular_backups() {
    use control_plane::BackupFile;
    use control_plane::backup::seal::Key;
    use control_plane::backup::store::Store;
    use kit::eventually;
    let dir = tempfile::tempdir().unwrap();
    let to = format!("file://{}", dir.path().join("backups").display());
    let world = World::with_voters(1, |file| {
        let recipients = vec![KEYS[1].to_owned()];
        file.backup = Some(BackupFile { to: to.clone(), every: "1h".to_owned(), keep: 1, recipients });
    })
    .await;
    let key = dir.path().join("key");
    std::fs::write(&key, KEYS[0]).unwrap();
    let line = "rhumb_control_plane_backup_age_seconds ";
    eventually("its age is exported", async || world.page(0, "/metrics").await.contains(line)).await;
    eventually("the leader reports it", async || {
        let jobs = world.operator(0).status(v1::StatusRequest {}).await.unwrap().into_inner().jobs;
        jobs.iter().any(|job| job.name == "backup" && job.result.starts_with("newest: c1-"))
    })
    .await;
    let runtime = tokio::runtime::Handle::current();
    let checked = tokio::task::spawn_blocking(move || {
        let store = Store::open(&to.parse().unwrap(), runtime).unwrap();
        let names = store.names().unwrap();
        let [name] = &names[..] else { panic!("{names:?}") };
        assert!(name.starts_with("c1-") && name.ends_with("Z.age"), "{name}");
        let backup = store.read(name, &Key::in_file(&key).unwrap()).unwrap();
        assert!(backup.head.authority.is_some());
        backup.check()
    });
    checked.await.unwrap().unwrap();
}
