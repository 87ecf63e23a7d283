//! A whole agent in its own directory, with its intent on disk and without a control plane.

use crate::stand_in;
use kit::ca::{CLUSTER, Ca, name};
use kit::intent::{deployment, node, position, stored, version};
use kit::{eventually, free_addresses, soon};
use nix::sys::signal::kill;
use nix::unistd::Pid;
use region_agent::{Config, File, StartError};
use serde_json::Value;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use types::intent::{Resource, Revision};

pub const AGENT: &str = "us-east/region-agent/n1";
pub const EDGE: &str = "us-east/edge/e1";

pub struct World {
    pub dir: tempfile::TempDir,
    pub ca: Ca,
    pub file: File,
}

impl World {
    /// With an intent of one replica.
    pub fn new() -> Self {
        let world = Self::without_intent();
        world.keep(9, &[this_node(), tiny(), one_replica()]);
        world
    }

    /// Stores an intent as if a voter had sent it before.
    pub fn keep(&self, revision: u64, resources: &[Resource]) {
        let resources = resources.iter().map(|resource| stored(resource.clone(), revision));
        let snapshot = client::Snapshot::new(position(revision), Revision(0), resources);
        let interest = region_agent::intent::interest(&self.config(), CLUSTER);
        client::last_good::store(&interest.keep, &interest, &snapshot).unwrap();
    }

    pub fn without_intent() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let (ca, agent) = (Ca::default(), name(AGENT));
        ca.issue(&agent);
        let ([ingress, admin, unused], [engines_listen]) = (free_addresses(), free_addresses());
        let file = File {
            dcgm_names: false,
            programs: Default::default(),
            job_idle_seconds: None,
            job_upload_mib_per_second: None,
            labels: Default::default(),
            region: "us-east".parse().unwrap(),
            zone: "a".parse().unwrap(),
            node: "n1".parse().unwrap(),
            ingress,
            admin,
            identity: ca.dir(&agent),
            logs: dir.path().join("logs"),
            data: dir.path().join("data"),
            engines_listen,
            queue_max: 4,
            drain_seconds: 1,
            handover: None,
            commands: Default::default(),
            weights: None,
            weights_gib: None,
            program: Some(stand_in::program(dir.path())),
            control_plane: vec![client::VoterAddress {
                address: unused.into(),
                server_name: "c1.control-plane.us-east.rhumb.internal".to_owned(),
            }],
            dial_map: types::DialMap::default(),
        };
        Self { dir, ca, file }
    }

    pub fn config(&self) -> Config {
        self.file.clone().try_into().unwrap()
    }

    pub async fn page(&self, path: &str) -> Option<String> {
        kit::get(self.file.admin, path).await
    }

    pub async fn replicas(&self) -> Option<Value> {
        let page = self.page("/replicas").await?;
        serde_json::from_str(page.split_once("\r\n\r\n")?.1).ok()
    }

    /// Waits until the admin page shows the one replica in this state.
    pub async fn until(&self, replica: &str, state: &str) -> Value {
        let matches =
            |page: &Value| page["replicas"][0]["replica"] == replica && page["replicas"][0]["state"] == state;
        self.until_page(matches).await
    }

    pub async fn until_page(&self, matches: impl Fn(&Value) -> bool) -> Value {
        eventually("the replicas are as expected", async || match self.replicas().await {
            Some(page) if matches(&page) => Ok(page),
            other => Err(other),
        })
        .await
    }
}

pub fn this_node() -> Resource {
    node("us-east", "n1", "127.0.0.1:7443".parse().unwrap())
}

pub fn tiny() -> Resource {
    version("tiny", 7, "file:///models/tiny")
}

pub fn one_replica() -> Resource {
    deployment("tiny", 7, &["us-east"])
}

type Running = (CancellationToken, JoinHandle<Result<(), StartError>>);

pub fn run(world: &World) -> Running {
    let shutdown = CancellationToken::new();
    (shutdown.clone(), tokio::spawn(region_agent::run(world.config(), shutdown)))
}

/// Shuts an agent down, and waits for its end.
pub async fn stop((shutdown, agent): Running) {
    shutdown.cancel();
    soon(agent).await.unwrap().unwrap();
}

pub fn pid(page: &Value) -> Pid {
    Pid::from_raw(page["replicas"][0]["pid"].as_i64().unwrap().try_into().unwrap())
}

pub fn is_alive(pid: Pid) -> bool {
    kill(pid, None).is_ok()
}
