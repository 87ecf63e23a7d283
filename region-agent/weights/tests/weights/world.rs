//! A region whose nodes call each other directly.

use crate::hub::{self, Hub};
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, TryStreamExt};
use kit::{eventually, soon};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use types::fleet::FetchState;
use types::intent::{Agent, ModelFile, Version};
use types::{ModelVersion, NodeName};
use weights::cache::Cache;
use weights::{Catalog, Chunks, Cluster, Holding, Lease, Metrics, Options, Peer, Source, SourceError, Store};

pub const PART: usize = 1000;

pub struct World {
    pub hub: Arc<Mutex<Hub>>,
    pub region: Arc<Region>,
    pub dir: tempfile::TempDir,
    /// The stall timeout of nodes that are started next.
    pub stall: Duration,
    pub bytes_max: Option<u64>,
    pub url: String,
}

#[derive(Default)]
pub struct Region {
    pub catalog: Mutex<Catalog>,
    nodes: Mutex<BTreeMap<NodeName, Node>>,
}

#[derive(Clone)]
pub struct Node {
    pub store: Arc<Store>,
    pub manner: Arc<Mutex<Manner>>,
    /// The ranges that peers have read.
    pub reads: Arc<Mutex<usize>>,
}

/// How a node treats its peers.
#[derive(Clone, Copy, PartialEq)]
pub enum Manner {
    Honest,
    Lies,
    Stalls,
    Down,
}

impl World {
    pub fn new() -> Self {
        let (hub, dir) = (Arc::<Mutex<Hub>>::default(), tempfile::tempdir().unwrap());
        let (url, stall) = (hub::serve(hub.clone()), Duration::from_secs(30));
        Self { hub, region: Arc::default(), dir, stall, bytes_max: None, url }
    }

    /// Starts a node, or starts it again with what it has on disk.
    pub fn start(&self, name: &str) -> Node {
        let name: NodeName = name.parse().unwrap();
        let hub = weights::hub::Settings::from(
            |it| (it == "HF_ENDPOINT").then(|| self.url.clone()),
            Some(self.dir.path()),
        );
        let options = Options::new(name.clone(), hub, Metrics::new(&prometheus::Registry::new()));
        let options = Options { part_bytes: PART as u64, stall: self.stall, ..options };
        let store = Store::new(
            Cache::new(&self.dir.path().join(name.as_str()), self.bytes_max),
            options,
            self.region.clone(),
        );
        let agent = Agent::at("127.0.0.1:1".parse().unwrap(), name.to_string());
        self.region.catalog.lock().agents.insert(name.clone(), agent);
        let node = Node { store, manner: Arc::new(Manner::Honest.into()), reads: Arc::default() };
        self.region.nodes.lock().insert(name, node.clone());
        node
    }

    /// Starts nodes, and returns them in the order in which they go to the origin for a file.
    pub fn ranked<const N: usize>(&self, file: ModelFile) -> [Node; N] {
        let names: [NodeName; N] = std::array::from_fn(|number| format!("n{number}").parse().unwrap());
        let ranked = weights::ranked(&names, file.digest);
        std::array::from_fn(|rank| self.start(ranked[rank].as_str()))
    }

    /// Puts files of these sizes on the hub, and adds their version. Their content follows from their names.
    pub fn version(&self, files: &[(&str, usize)]) -> Arc<Version> {
        let mut version =
            Version::new(digest(format!("{files:?}").as_bytes()), "m".parse().unwrap(), String::new());
        version.origin = Some("hf://a/b@main".to_owned());
        for (name, bytes) in files {
            let content = content(name, *bytes);
            version
                .files
                .insert((*name).to_owned(), ModelFile { bytes: *bytes as u64, digest: digest(&content) });
            self.hub.lock().files.insert((*name).to_owned(), content);
        }
        self.add(version)
    }

    pub fn add(&self, version: Version) -> Arc<Version> {
        let version = Arc::new(version);
        self.region.catalog.lock().versions.insert(version.version, version.clone());
        version
    }

    /// What the hub has sent since the last call.
    pub fn sent(&self) -> usize {
        std::mem::take(&mut self.hub.lock().sent)
    }

    pub fn cached(&self, node: &str, file: ModelFile, name: &str) -> PathBuf {
        self.dir.path().join(node).join("files").join(&file.digest.to_string()["sha256:".len()..]).join(name)
    }
}

impl Node {
    /// Also compares the files with what they should be.
    pub async fn provide(&self, version: &Arc<Version>) -> Lease {
        let lease = soon(self.store.provide(version.clone())).await;
        for (name, file) in &version.files {
            assert!(
                std::fs::read(lease.directory().join(name)).unwrap() == content(name, file.bytes as usize),
                "{name}"
            );
        }
        lease
    }

    /// Why it reports that it cannot provide the version.
    pub async fn failure(&self, version: &Arc<Version>) -> String {
        let failed =
            async || self.store.waits_for(version.version).filter(|it| it.state == FetchState::Failed);
        tokio::select! {
            _ = self.store.provide(version.clone()) => panic!("it was provided"),
            fetch = eventually("the fetch fails", failed) => fetch.detail,
        }
    }
}

impl Cluster for Region {
    fn catalog(&self) -> Arc<Catalog> {
        Arc::new(self.catalog.lock().clone())
    }

    fn peer(&self, agent: &Agent) -> Arc<dyn Peer> {
        Arc::new(self.nodes.lock()[agent.server_name.as_str()].clone())
    }

    fn voters(&self) -> Vec<(String, Arc<dyn Source>)> {
        Vec::new()
    }
}

impl Source for Node {
    fn read<'a>(
        &'a self,
        _: &'a str,
        file: ModelFile,
        range: Range<u64>,
    ) -> BoxFuture<'a, Result<Chunks, SourceError>> {
        *self.reads.lock() += 1;
        let (flip, failed) =
            (u8::from(*self.manner.lock() == Manner::Lies), |error| SourceError::Lasting(format!("{error}")));
        Box::pin(async move {
            let chunks = self.store.cache.read(file.digest, range).await.map_err(failed)?;
            Ok(chunks
                .map_ok(move |chunk| chunk.iter().map(|byte| byte ^ flip).collect())
                .map_err(failed)
                .boxed())
        })
    }
}

impl Peer for Node {
    fn find(
        &self,
        file: ModelFile,
        version: Option<ModelVersion>,
    ) -> BoxFuture<'_, Result<Holding, SourceError>> {
        let manner = *self.manner.lock();
        Box::pin(async move {
            match manner {
                Manner::Honest | Manner::Lies => Ok(self.store.find(file, version).await),
                Manner::Stalls => Ok(Holding::Coming { bytes: 1, activity: 1 }),
                Manner::Down => Err(SourceError::Passing("connection refused".to_owned())),
            }
        })
    }
}

pub fn content(name: &str, bytes: usize) -> Vec<u8> {
    // A prime length, so that no two parts are equal.
    let mut content = [&Sha256::digest(name)[..], b"prime"].concat().repeat(bytes / 37 + 1);
    content.truncate(bytes);
    content
}

fn digest(content: &[u8]) -> ModelVersion {
    ModelVersion::from_digest(Sha256::digest(content).into())
}
