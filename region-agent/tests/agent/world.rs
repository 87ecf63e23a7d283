//! A whole agent in its own directory, with its intent on disk and without a control plane.

use crate::stand_in;
use identity::{Authority, Identity, Role};
use nix::sys::signal::kill;
use nix::unistd::Pid;
use region_agent::{Config, File, StartError};
use serde_json::Value;
use std::future::Future;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use types::intent::{
    Agent, Deployment, EngineSettings, Incarnation, Node, NodeKind, Placement, Position, Resource, Revision,
    Stored, Version,
};
use types::{ModelVersion, UnixMs};

pub struct World {
    pub dir: tempfile::TempDir,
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
        let position = Position { incarnation: Incarnation(1), revision: Revision(revision) };
        let snapshot =
            client::Snapshot::new(position, Revision(0), resources.iter().map(|it| stored(revision, it)));
        let interest = region_agent::intent::interest(&self.config(), "c1");
        client::last_good::store(&interest.keep, &interest, &snapshot).unwrap();
    }

    pub fn without_intent() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let [ingress, admin, unused] = free_addresses();
        let file = File {
            region: "us-east".parse().unwrap(),
            zone: "a".parse().unwrap(),
            node: "n1".parse().unwrap(),
            ingress,
            admin,
            identity: dir.path().join("identity"),
            logs: dir.path().join("logs"),
            data: dir.path().join("data"),
            engines_listen: free_engines(),
            queue_max: 4,
            drain_seconds: 1,
            handover: None,
            commands: Default::default(),
            program: Some(stand_in::program(dir.path())),
            control_plane: vec![client::VoterAddress {
                address: unused.into(),
                server_name: "c1.control-plane.us-east.rhumb.internal".to_owned(),
            }],
            dial_map: types::DialMap::default(),
        };
        issue_in(&file.identity, "n1");
        Self { dir, file }
    }

    pub fn config(&self) -> Config {
        self.file.clone().try_into().unwrap()
    }

    pub async fn page(&self, path: &str) -> Option<String> {
        let mut stream = TcpStream::connect(self.file.admin).await.ok()?;
        let request = format!("GET {path} HTTP/1.1\r\nhost: admin\r\nconnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await.ok()?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.ok()?;
        Some(answer)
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
        let begun = Instant::now();
        loop {
            let page = self.replicas().await;
            if let Some(page) = page.as_ref().filter(|page| matches(page)) {
                return page.clone();
            }
            assert!(begun.elapsed() < Duration::from_secs(30), "{page:?}");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}

pub fn stored(revision: u64, resource: &Resource) -> Stored {
    Stored { resource: resource.clone(), revision: Revision(revision), created_unix_ms: UnixMs(0) }
}

pub fn this_node() -> Resource {
    Resource::Node(Box::new(Node {
        key: "us-east/n1".parse().unwrap(),
        zone: "a".parse().unwrap(),
        kind: NodeKind::Agent(Agent {
            ingress: "127.0.0.1:7443".parse().unwrap(),
            server_name: "n1.region-agent.us-east.rhumb.internal".to_owned(),
        }),
    }))
}

pub fn tiny() -> Resource {
    let (version, model) = (version(7), "tiny".parse().unwrap());
    Resource::Version(Box::new(Version {
        version,
        model,
        source: "file:///models/tiny".to_owned(),
        price: None,
    }))
}

pub fn one_replica() -> Resource {
    let placement = Placement { region: "us-east".parse().unwrap(), replicas_per_node: 1 };
    Resource::Deployment(Box::new(Deployment {
        model: "tiny".parse().unwrap(),
        version: version(7),
        placements: vec![placement],
        engine: EngineSettings::default(),
    }))
}

pub fn version(number: u8) -> ModelVersion {
    ModelVersion::from_digest([number; 32])
}

/// Issues an identity from a new authority.
pub fn issue_in(dir: &Path, node: &str) -> Authority {
    let authority = Authority::create("c1", time::OffsetDateTime::now_utc()).unwrap();
    issue(&authority, dir, Role::RegionAgent, node);
    authority
}

pub fn issue_edge(authority: &Authority, world: &World) -> Identity {
    issue(authority, &world.dir.path().join("edge"), Role::Edge, "e1")
}

pub fn issue(authority: &Authority, dir: &Path, role: Role, name: &str) -> Identity {
    let name = identity::Name {
        cluster: "c1".to_owned(),
        region: "us-east".parse().unwrap(),
        role,
        name: name.parse().unwrap(),
    };
    authority.issue(&name, dir, identity::CERTIFICATE_LIFE, time::OffsetDateTime::now_utc()).unwrap();
    Identity::load(dir).unwrap()
}

/// Different addresses, on a host address that no other test uses.
pub fn free_addresses<const N: usize>() -> [SocketAddr; N] {
    let host = own_host();
    let listeners: [TcpListener; N] = std::array::from_fn(|_| TcpListener::bind((host, 0)).unwrap());
    listeners.map(|listener| listener.local_addr().unwrap())
}

/// The first of many free ports in a row.
pub fn free_engines() -> SocketAddr {
    TcpListener::bind((own_host(), 0)).unwrap().local_addr().unwrap()
}

fn own_host() -> Ipv4Addr {
    let [a, b, c, ..] = RandomState::new().build_hasher().finish().to_le_bytes();
    Ipv4Addr::new(127, 128 + a % 64, b, 1 + c % 254)
}

type Running = (CancellationToken, JoinHandle<Result<(), StartError>>);

pub fn run(world: &World) -> Running {
    let shutdown = CancellationToken::new();
    (shutdown.clone(), tokio::spawn(region_agent::run(world.config(), shutdown)))
}

/// Shuts an agent down, and waits for its end.
pub async fn stop((shutdown, agent): Running) {
    shutdown.cancel();
    within(agent).await.unwrap().unwrap();
}

pub async fn within<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(20), future).await.expect("it takes too long")
}

pub fn pid(page: &Value) -> Pid {
    Pid::from_raw(page["replicas"][0]["pid"].as_i64().unwrap().try_into().unwrap())
}

pub fn is_alive(pid: Pid) -> bool {
    kill(pid, None).is_ok()
}
