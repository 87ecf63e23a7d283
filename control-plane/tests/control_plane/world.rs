//! Runs the voters of a control plane in this process, and connects clients to them.

use client::{Dialer, VoterAddress};
use control_plane::{Config, File, RunError, VoterConfig, VoterEntry};
use identity::{Live, Name, Role};
use kit::ca::{CLUSTER, Ca};
use kit::{eventually, free_addresses};
use proto::v1;
use proto::v1::intent_client::IntentClient;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;
use types::intent::{
    Change, ClientId, Expect, Fault, Limits, Operation, Region, Resource, Revision, Stored, Tenant, Write,
};

pub struct World {
    dir: tempfile::TempDir,
    pub ca: Ca,
    pub voters: Vec<Voter>,
    sequence: AtomicU64,
}

pub struct Voter {
    file: File,
    running: Option<Running>,
}

/// A voter on a runtime of its own, so that it can be killed.
struct Running {
    stop: CancellationToken,
    ended: JoinHandle<Result<(), RunError>>,
    runtime: Option<Runtime>,
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl World {
    /// Starts a single voter, which leads.
    pub async fn start() -> Self {
        Self::with_voters(1, |_| {}).await
    }

    pub async fn with_voters(count: u64, change: impl Fn(&mut File)) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let ca = Ca::default();
        ca.authority.store(&dir.path().join("authority")).unwrap();
        let regions = ["us-east", "eu-west", "ap-south", "eu-north", "us-west"];
        let ports = free_addresses::<10>();
        let name = |id: u64| name(Role::ControlPlane, regions[id as usize - 1], &format!("cp{id}"));
        let entries: Vec<VoterEntry> = (1..=count)
            .map(|id| VoterEntry {
                id,
                region: name(id).region,
                address: ports[id as usize - 1].into(),
                server_name: name(id).host_name(),
            })
            .collect();
        let mut world = Self { dir, ca, voters: Vec::new(), sequence: AtomicU64::new(1) };
        for entry in &entries {
            let name = name(entry.id);
            let data = world.dir.path().join(format!("data{}", entry.id));
            control_plane::create(&data, CLUSTER, entry.id).unwrap();
            let mut file = File {
                keda_listen: None,
                region: entry.region.clone(),
                name: name.name.clone(),
                id: entry.id,
                listen: ports[entry.id as usize - 1],
                admin: ports[(count + entry.id) as usize - 1],
                identity: world.ca.dir(&name),
                data,
                // Only the first voter has it.
                authority: (entry.id == 1).then(|| world.dir.path().join("authority")),
                certificate_life_seconds: 3600,
                snapshot_every: 10_000,
                voters: entries.clone(),
                dial_map: types::DialMap::default(),
                backup: None,
                api: None,
                console: Default::default(),
            };
            change(&mut file);
            world.ca.issue_for(&name, time::Duration::seconds(file.certificate_life_seconds as i64));
            world.voters.push(Voter { file, running: None });
        }
        for at in 0..world.voters.len() {
            world.run(at);
        }
        for at in 0..world.voters.len() {
            world.ready(at).await;
        }
        world
    }

    /// Adds a voter that does not run yet, and returns its place.
    pub fn add(&mut self, file: File) -> usize {
        self.voters.push(Voter { file, running: None });
        self.voters.len() - 1
    }

    pub fn file(&self, at: usize) -> &File {
        &self.voters[at].file
    }

    pub fn run(&mut self, at: usize) {
        let voter = &mut self.voters[at];
        // As an operator writes it.
        let text = toml::to_string(&voter.file).unwrap();
        let config = Config::try_from(toml::from_str::<File>(&text).unwrap()).unwrap();
        let prepared = control_plane::prepare(config).unwrap_or_else(|errors| panic!("{errors:?}"));
        let stop = CancellationToken::new();
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let running = control_plane::run(prepared, None, stop.clone());
        // Otherwise a voter that fails only shows as a timeout.
        let ended = runtime.spawn(async { running.await.inspect_err(|error| eprintln!("{error:?}")) });
        voter.running = Some(Running { stop, ended, runtime: Some(runtime) });
    }

    pub async fn stop(&mut self, at: usize) {
        let running = self.voters[at].running.as_mut().unwrap();
        running.stop.cancel();
        (&mut running.ended).await.unwrap().unwrap();
        // Its last tasks may still hold the lock of its data directory.
        self.kill(at).await;
    }

    /// Ends the voter without a shutdown.
    pub async fn kill(&mut self, at: usize) {
        let mut running = self.voters[at].running.take().unwrap();
        let runtime = running.runtime.take().unwrap();
        // This closes its files and sockets.
        tokio::task::spawn_blocking(move || runtime.shutdown_timeout(KILL_TIMEOUT)).await.unwrap();
    }

    /// Replaces a stopped voter by one with another id and data directory, but the same name and address.
    pub fn replace(&mut self, at: usize, id: u64, data: PathBuf) -> VoterConfig {
        let file = &mut self.voters[at].file;
        let entry = file.voters.iter_mut().find(|entry| entry.id == file.id).unwrap();
        (entry.id, file.id, file.data) = (id, id, data);
        let VoterEntry { id, region, address, server_name } = entry.clone();
        VoterConfig { id, region, address, server_name }
    }

    /// Starts a killed voter again.
    pub async fn start_again(&mut self, at: usize) {
        self.run(at);
        self.ready(at).await;
    }

    pub async fn restart(&mut self, at: usize) {
        self.stop(at).await;
        self.run(at);
        self.ready(at).await;
    }

    pub async fn ready(&self, at: usize) {
        eventually("the voter is ready", async || self.page(at, "/readyz").await.starts_with("HTTP/1.1 200"))
            .await;
    }

    /// A page of a voter's admin listener, including the head; empty if the voter does not run.
    pub async fn page(&self, at: usize, path: &str) -> String {
        kit::get(self.voters[at].file.admin, path).await.unwrap_or_default()
    }

    /// The value of one metric of a voter.
    pub async fn metric(&self, at: usize, line: &str) -> f64 {
        let page = self.page(at, "/metrics").await;
        kit::metric(&page, line).unwrap_or_else(|| panic!("no {line} in {page}"))
    }

    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    pub fn address(&self, at: usize) -> VoterAddress {
        let file = &self.voters[at].file;
        let own = file.voters.iter().find(|entry| entry.id == file.id).unwrap();
        VoterAddress { address: own.address.clone(), server_name: own.server_name.clone() }
    }

    pub fn dialer(&self, name: &Name) -> Dialer {
        Dialer::new(Live::new(self.ca.issue(name)))
    }

    /// A connection to a voter with the certificate of `name`.
    pub fn channel(&self, at: usize, name: &Name) -> Channel {
        self.dialer(name).channel(&self.address(at))
    }

    pub fn operator(&self, at: usize) -> IntentClient<Channel> {
        IntentClient::new(self.channel(at, &operator()))
    }

    pub async fn write(&self, changes: Vec<Change>) -> Result<Revision, Vec<Fault>> {
        let sequence = self.sequence.fetch_add(1, Ordering::Relaxed);
        let write = Write { client: ClientId([7; 16]), sequence, changes, expects_shrink: false, act: None };
        let reply = self.operator(0).write(v1::WriteRequest::from(&write)).await.unwrap().into_inner();
        if reply.faults.is_empty() {
            return Ok(Revision(reply.revision));
        }
        Err(reply.faults.into_iter().map(Fault::from).collect())
    }

    pub async fn put(&self, resources: impl IntoIterator<Item = Resource>) -> Revision {
        self.write(resources.into_iter().map(put).collect()).await.unwrap()
    }

    pub async fn read(&self, what: &[&str]) -> Vec<Stored> {
        let what = what.iter().map(ToString::to_string).collect();
        let mut replies =
            self.operator(0).read(v1::ReadRequest { what, newer: Vec::new() }).await.unwrap().into_inner();
        let mut resources = Vec::new();
        while let Some(reply) = replies.message().await.unwrap() {
            resources.extend(reply.resources.into_iter().map(|stored| Stored::try_from(stored).unwrap()));
        }
        resources
    }
}

pub fn name(role: Role, region: &str, name: &str) -> Name {
    Name { cluster: CLUSTER.to_owned(), region: region.parse().unwrap(), role, name: name.parse().unwrap() }
}

pub fn operator() -> Name {
    name(Role::Operator, "us-east", "ops")
}

pub fn edge(number: u32) -> Name {
    name(Role::Edge, "us-east", &format!("e{number}"))
}

pub fn put(resource: Resource) -> Change {
    Change { expect: Expect::Anything, operation: Operation::Put(resource) }
}

pub fn delete(id: &str) -> Change {
    Change { expect: Expect::Anything, operation: Operation::Delete(id.parse().unwrap()) }
}

pub fn region(name: &str) -> Resource {
    Resource::Region(Region {
        name: name.parse().unwrap(),
        latitude_e6: 1_000_000,
        longitude_e6: -2_000_000,
        guards: Default::default(),
        store: None,
        grace_seconds: None,
    })
}

pub fn tenant(name: &str, limit: u64) -> Resource {
    let limits = Limits { requests_per_minute: Some(limit), ..Limits::default() };
    Resource::Tenant(Tenant { limits: limits.into(), ..Tenant::named(name.parse().unwrap()) })
}

const KILL_TIMEOUT: Duration = Duration::from_secs(45);
