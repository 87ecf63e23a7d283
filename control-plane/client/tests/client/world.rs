//! The client under test, which has the identity of an edge.

use client::{Changed, Dialer, Follower, FollowerState, Interest, Snapshot, Timeouts, VoterAddress};
use identity::{CERTIFICATE_LIFE, Live};
use kit::ca::{CLUSTER, Ca, name};
use kit::intent::model;
use kit::soon;
use kit::voter::{Change, Voter, delta, snapshot};
use proto::v1;
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use types::intent::Kind;

pub struct World {
    pub dir: TempDir,
    pub ca: Ca,
    pub live: Arc<Live>,
}

impl World {
    pub fn new() -> Self {
        Self::with_certificate_life(CERTIFICATE_LIFE)
    }

    pub fn with_certificate_life(life: time::Duration) -> Self {
        let ca = Ca::default();
        let live = Live::new(ca.issue_for(&name("us-east/edge/e1"), life));
        Self { dir: TempDir::new().unwrap(), ca, live }
    }

    pub fn dialer(&self) -> Dialer {
        Dialer::new(self.live.clone())
    }

    pub async fn voter(&self, number: u32) -> Voter {
        Voter::start(&self.ca, number).await
    }

    pub fn interest(&self) -> Interest {
        Interest {
            name: "models",
            cluster: CLUSTER.to_owned(),
            kinds: vec![Kind::Model],
            region: None,
            keep: self.dir.path().join("kept"),
        }
    }
}

pub fn addresses(voters: &[&Voter]) -> Vec<VoterAddress> {
    let address = |voter: &&Voter| VoterAddress {
        address: voter.server.address.into(),
        server_name: voter.server_name.clone(),
    };
    voters.iter().map(address).collect()
}

/// A consumer that records its snapshots. It rejects those with a model named `poison`, and panics at one named
/// `panic`.
pub struct Watched {
    pub seen: mpsc::UnboundedReceiver<(u64, Vec<String>)>,
    pub state: watch::Receiver<FollowerState>,
    pub stop: CancellationToken,
    pub task: JoinHandle<()>,
}

impl Watched {
    pub fn start(world: &World, voters: &[&Voter]) -> Self {
        let timeouts = Timeouts { refused: Duration::from_millis(20), ..Timeouts::default() };
        Self::start_with(world, voters, timeouts)
    }

    pub fn start_with(world: &World, voters: &[&Voter], timeouts: Timeouts) -> Self {
        let (send, seen) = mpsc::unbounded_channel();
        let follower = Follower::open(world.interest(), move |snapshot: &Snapshot, _: Changed<'_>| {
            let names: Vec<_> = snapshot.resources().map(|stored| stored.resource.id().to_string()).collect();
            if names.iter().any(|name| name == "model/poison") {
                return Err("poison".to_owned());
            }
            assert!(!names.iter().any(|name| name == "model/panic"), "as a consumer with a defect does");
            let _ = send.send((snapshot.position().revision.0, names));
            Ok(())
        });
        let follower = follower.unwrap().with_timeouts(timeouts);
        let (state, stop) = (follower.state(), CancellationToken::new());
        let task = tokio::spawn(follower.run(world.dialer(), addresses(voters), stop.clone()));
        Self { seen, state, stop, task }
    }

    pub async fn sees(&mut self, revision: u64, names: &[&str]) {
        let (seen, models) = soon(self.seen.recv()).await.unwrap();
        let names: Vec<_> = names.iter().map(|name| format!("model/{name}")).collect();
        assert_eq!((seen, models), (revision, names));
    }

    pub async fn stop(self) {
        self.stop.cancel();
        self.task.await.unwrap();
    }
}

pub fn whole(revision: u64, names: &[&str]) -> v1::Update {
    snapshot(revision, &names.iter().copied().map(model).collect::<Vec<_>>())
}

pub fn put(prev_revision: u64, revision: u64, name: &str) -> v1::Update {
    delta(prev_revision, revision, &[Change::Put(model(name))])
}
