//! Gets one file so that its region goes to the origin only once, without a control plane.
//!
//! All agents rank each other alike for each file. An agent asks those before it, one after another, to get the file,
//! and copies it from the first that does. If none does, it copies it from any agent that has it, or else from the
//! origin. Nobody waits for an agent after itself, so no two wait for each other.

use crate::blocking;
use crate::cache::{CacheError, Part};
use crate::hub::Repository;
use crate::metrics::Via;
use crate::origin::Origin;
use crate::progress::Meter;
use crate::source::{Source, SourceError};
use crate::store::Store;
use crate::transfer::{Transfer, TransferError};
use futures_util::future::{BoxFuture, join_all};
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};
use tracing::{info, warn};
use types::intent::{Agent, ModelFile, Version};
use types::{Backoff, ModelVersion, NodeName};

/// What a store needs of the agent that it is part of.
pub trait Cluster: Send + Sync {
    fn catalog(&self) -> Arc<Catalog>;

    fn peer(&self, agent: &Agent) -> Arc<dyn Peer>;

    /// With their addresses, nearest first.
    fn voters(&self) -> Vec<(String, Arc<dyn Source>)>;
}

/// What the intent says about files.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Catalog {
    pub versions: BTreeMap<ModelVersion, Arc<Version>>,
    /// The agents of this region, including this one.
    pub agents: BTreeMap<NodeName, Agent>,
    /// Versions that have replicas here, also on standby. Their files stay.
    pub placed: BTreeSet<ModelVersion>,
    /// Likewise.
    pub prefetched: BTreeSet<ModelVersion>,
}

/// Another agent.
pub trait Peer: Source {
    /// Given a version that has the file, it fetches the file if it lacks it.
    fn find(
        &self,
        file: ModelFile,
        version: Option<ModelVersion>,
    ) -> BoxFuture<'_, Result<Holding, SourceError>>;
}

/// What an agent has of a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Holding {
    Whole,
    /// `activity` changes as long as it makes progress.
    Coming {
        bytes: u64,
        activity: u64,
    },
    Missing {
        why: String,
    },
}

/// One attempt to get a file.
pub(crate) struct Attempt {
    pub(crate) store: Arc<Store>,
    pub(crate) version: Arc<Version>,
    pub(crate) name: Arc<str>,
    pub(crate) file: ModelFile,
    /// Another agent has asked for it, and has given up on those before this one.
    pub(crate) is_asked: bool,
    pub(crate) meter: Arc<Meter>,
}

#[derive(Debug, thiserror::Error)]
#[error("{}{error}", from.as_ref().map(|from| format!("from {from}: ")).unwrap_or_default())]
pub(crate) struct FetchError {
    /// `None` if this node is the cause.
    from: Option<String>,
    pub(crate) error: TransferError,
}

/// The order in which agents go to the origin for a file, by rendezvous hashing.
pub fn ranked<'a>(agents: impl IntoIterator<Item = &'a NodeName>, file: ModelVersion) -> Vec<&'a NodeName> {
    let mut agents = Vec::from_iter(agents);
    agents.sort_by_cached_key(|name| {
        Sha256::new_with_prefix(file.digest()).chain_update(name.as_str()).finalize()
    });
    agents
}

impl Store {
    /// Returns when another agent has all files of a version in its cache, or cannot be asked.
    pub async fn until_peer_has(&self, name: &NodeName, version: &Version) {
        let Some(peer) = self.cluster.catalog().agents.get(name).map(|agent| self.cluster.peer(agent)) else {
            return;
        };
        let mut heard = Instant::now();
        for file in version.files.values() {
            while heard.elapsed() < self.options.stall {
                if let Ok(Ok(holding)) = timeout(FIND_MAX, peer.find(*file, None)).await {
                    heard = Instant::now();
                    if holding == Holding::Whole {
                        break;
                    }
                }
                sleep(POLL.max).await;
            }
        }
    }
}

impl Attempt {
    pub(crate) async fn run(&self) -> Result<(), FetchError> {
        let (cache, file, meter) = (self.store.cache.clone(), self.file, self.meter.clone());
        if blocking(move || cache.check(file, &|bytes| meter.add(bytes))).await {
            return Ok(());
        }
        self.meter.reset();
        // First, so that a node without room makes no other one fetch.
        self.part().await?;
        if self.via_region().await? { Ok(()) } else { self.via_origin().await }
    }

    /// False if no agent has delivered it.
    async fn via_region(&self) -> Result<bool, FetchError> {
        let (catalog, own) = (self.store.cluster.catalog(), &self.store.options.node);
        let ranked = ranked(catalog.agents.keys(), self.file.digest);
        let peer = |name: &NodeName| self.store.cluster.peer(&catalog.agents[name]);
        let is_usable = |name: &&NodeName| *name != own && self.store.jobs.trusts(name);
        let before = ranked.iter().copied().take_while(|name| *name != own && !self.is_asked);
        for name in before.filter(is_usable).take(PEERS_MAX) {
            let peer = peer(name);
            let waited = self.wait_for(name, peer.as_ref()).await;
            *self.meter.awaited.lock() = None;
            match waited {
                Ok(()) if self.copy(name, peer).await? => return Ok(true),
                Ok(()) => {}
                Err(why) => {
                    warn!(file = &*self.name, peer = %name, why, "peer does not get a file; the next one takes over");
                }
            }
        }
        let mut asked = Vec::new();
        for name in ranked.iter().copied().filter(is_usable).take(PEERS_MAX) {
            let peer = peer(name);
            asked.push(async move {
                let found = timeout(FIND_MAX, peer.find(self.file, None)).await;
                matches!(found, Ok(Ok(Holding::Whole))).then_some((name, peer))
            });
        }
        for (name, peer) in join_all(asked).await.into_iter().flatten() {
            if self.copy(name, peer).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Asks a peer to get the file, until it has it. The error says why it was given up.
    async fn wait_for(&self, name: &NodeName, peer: &dyn Peer) -> Result<(), String> {
        let (mut advanced, mut seen, mut errors, stall) = (Instant::now(), None, 0, self.store.options.stall);
        let mut polls = 0;
        while advanced.elapsed() < stall {
            match timeout(FIND_MAX, peer.find(self.file, Some(self.version.version))).await {
                Ok(Ok(Holding::Whole)) => return Ok(()),
                Ok(Ok(Holding::Missing { why }) | Err(SourceError::Lasting(why))) => return Err(why),
                Ok(Ok(Holding::Coming { bytes, activity })) => {
                    (errors, *self.meter.awaited.lock()) = (0, Some((name.clone(), bytes)));
                    if seen.replace(activity) != Some(activity) {
                        advanced = Instant::now();
                        self.meter.tick();
                    }
                }
                Ok(Err(SourceError::Passing(why))) if errors >= ERRORS_MAX => return Err(why),
                Ok(Err(SourceError::Passing(_))) => {
                    errors += 1;
                    sleep(stall / 30).await;
                }
                Ok(Err(error)) => return Err(error.to_string()),
                Err(_) => {}
            }
            sleep(POLL.delay(polls)).await;
            polls += 1;
        }
        Err(format!("no progress for {} s", stall.as_secs()))
    }

    /// False if the peer has failed.
    async fn copy(&self, name: &NodeName, peer: Arc<dyn Peer>) -> Result<bool, FetchError> {
        match self.transfer(Via::Peer, name.to_string(), peer).await {
            Ok(()) => Ok(true),
            Err(error) if error.from.is_none() => Err(error),
            Err(error) => {
                if error.is_wrong_content() {
                    self.store.jobs.distrust(name);
                }
                warn!(file = &*self.name, %error, "cannot copy a file from a peer; trying another source");
                Ok(false)
            }
        }
    }

    async fn via_origin(&self) -> Result<(), FetchError> {
        let text = self.version.origin.clone().unwrap_or_default();
        let unusable =
            |why: String| FetchError { from: Some(text.clone()), error: SourceError::Lasting(why).into() };
        let (via, sources) = match text.parse::<Origin>().map_err(|bad| unusable(bad.to_string()))? {
            Origin::Hub(model) => {
                let hub = Repository::open(model, &self.store.options.hub)
                    .map_err(|it| unusable(it.to_string()))?;
                (Via::Hub, vec![(text.clone(), Arc::new(hub) as Arc<dyn Source>)])
            }
            Origin::Bucket(bucket) => {
                (Via::Bucket, vec![(text.clone(), bucket.open().map_err(|it| unusable(it.to_string()))?)])
            }
            Origin::Upload => (Via::Upload, self.store.cluster.voters()),
        };
        let mut failure: Option<FetchError> = None;
        for (from, source) in sources {
            match self.transfer(via, from, source).await {
                Ok(()) => return Ok(()),
                Err(error) if error.from.is_none() => return Err(error),
                // That one voter lacks the file says less than why another one failed.
                Err(error) if failure.as_ref().is_some_and(|before| !before.is_lasting()) => drop(error),
                Err(error) => failure = Some(error),
            }
        }
        Err(failure.unwrap_or_else(|| unusable("no voter is known".to_owned())))
    }

    async fn transfer(&self, via: Via, from: String, source: Arc<dyn Source>) -> Result<(), FetchError> {
        let (options, began) = (&self.store.options, Instant::now());
        let transfer = Transfer {
            source,
            name: self.name.clone(),
            part: Arc::new(self.part().await?),
            meter: self.meter.clone(),
            fetched: options.metrics.fetched(via),
            slots: self.store.jobs.slots.clone(),
            part_bytes: options.part_bytes,
            // A hub or a bucket limits each connection. A peer has only one, and many others to serve.
            parts_at_once: if via == Via::Peer { 2 } else { 4 },
            stall: options.stall,
        };
        let Err(error) = transfer.run().await else {
            info!(file = &*self.name, bytes = self.file.bytes, from, took = ?began.elapsed(), "file of a model fetched");
            return Ok(());
        };
        let (reason, from) = match error {
            TransferError::Source(_) => ("source", Some(from)),
            TransferError::Cache(CacheError::Digest { .. }) => ("digest", Some(from)),
            TransferError::Cache(_) => ("disk", None),
        };
        options.metrics.count_failure(via, reason);
        Err(FetchError { from, error })
    }

    async fn part(&self) -> Result<Part, FetchError> {
        let began = Instant::now();
        let mut had_loans = false;
        loop {
            let (store, file) = (self.store.clone(), self.file);
            match blocking(move || store.part(file)).await {
                Err(CacheError::Busy) => sleep(POLL.max).await,
                Err(error @ (CacheError::Full { .. } | CacheError::Limit { .. })) => {
                    let has_loans = self.store.recall_disk(self.version.version);
                    // The last loan may have ended since the look at the disk.
                    if !(has_loans || had_loans) || began.elapsed() > RECALL_MAX {
                        return Err(FetchError { from: None, error: error.into() });
                    }
                    had_loans = has_loans;
                    sleep(POLL.max).await;
                }
                part => return part.map_err(|error| FetchError { from: None, error: error.into() }),
            }
        }
    }
}

impl FetchError {
    pub(crate) fn is_wrong_content(&self) -> bool {
        matches!(self.error, TransferError::Cache(CacheError::Digest { .. }))
    }

    /// The next attempt will fail too, unless an operator acts.
    pub(crate) fn is_lasting(&self) -> bool {
        !matches!(self.error, TransferError::Source(SourceError::Passing(_) | SourceError::Throttled { .. }))
    }
}

/// Small files arrive within milliseconds.
const POLL: Backoff = Backoff { first: Duration::from_millis(10), max: Duration::from_millis(250) };
/// For jobs to end, and to remove their files.
const RECALL_MAX: Duration = Duration::from_mins(1);
const FIND_MAX: Duration = Duration::from_secs(5);
/// In a row, a second apart. A peer that is restarted is back by then.
const ERRORS_MAX: u32 = 4;
/// An agent that has fetched a file got it through one of the first, which most likely still has it.
const PEERS_MAX: usize = 32;
