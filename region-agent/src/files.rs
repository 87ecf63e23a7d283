//! The files of the versions that run here. The package `weights` fetches and verifies them; this connects it to the
//! intent, to other agents and voters ([`remote`]), and to the ingress ([`service`]).

mod remote;
pub(crate) mod service;

use crate::config::Config;
use crate::desired::Desired;
use client::{Dialer, VoterAddress, VoterList};
use remote::Remote;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;
use types::ModelVersion;
use types::fleet::{Fetch, FetchState, Phase};
use types::intent::{Agent, Version};
use weights::cache::Cache;
use weights::{Catalog, Cluster, Lease, Options, Peer, Source, Store};

/// Before [`Files::open`], it knows no version. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Files(Arc<OnceLock<(Arc<Store>, Arc<Region>)>>);

pub(crate) struct Region {
    pub(crate) desired: watch::Receiver<Option<Arc<Desired>>>,
    pub(crate) dialer: Dialer,
    pub(crate) voters: VoterList,
}

impl Files {
    /// Returns the task that prefetches.
    pub(crate) fn open(
        &self,
        config: &Config,
        metrics: weights::Metrics,
        region: Region,
    ) -> impl Future<Output = ()> + use<> {
        let (store, region) = self.0.get_or_init(|| {
            let options =
                Options::new(config.node.clone(), weights::hub::Settings::from_environment(), metrics);
            let region = Arc::new(region);
            (Store::new(Cache::new(&config.weights, config.weights_bytes), options, region.clone()), region)
        });
        prefetch(store.clone(), region.clone())
    }

    pub(crate) fn version(&self, version: ModelVersion) -> Option<Arc<Version>> {
        self.0.get()?.1.catalog().versions.get(&version).cloned()
    }

    /// Waits until the files of a version are verified. `None` if it does not list any.
    pub(crate) async fn provide(&self, version: ModelVersion) -> Option<Lease> {
        let version = self.version(version).filter(|version| !version.files.is_empty())?;
        Some(self.store()?.provide(version).await)
    }

    /// What to report of a replica without a process, if it waits for its files.
    pub(crate) fn waits_for(&self, version: ModelVersion) -> Option<(Phase, String)> {
        let Fetch { state, detail, .. } = self.store()?.waits_for(version)?;
        Some((if state == FetchState::Failed { Phase::Failed } else { Phase::Fetching }, detail))
    }

    pub(crate) fn store(&self) -> Option<&Arc<Store>> {
        self.0.get().map(|(store, _)| store)
    }
}

impl Cluster for Region {
    fn catalog(&self) -> Arc<Catalog> {
        self.desired.borrow().as_ref().map(|desired| desired.catalog.clone()).unwrap_or_default()
    }

    fn peer(&self, Agent { ingress, server_name, .. }: &Agent) -> Arc<dyn Peer> {
        let address = VoterAddress { address: (*ingress).into(), server_name: server_name.clone() };
        Arc::new(Remote::new(&self.dialer, &address))
    }

    fn voters(&self) -> Vec<(String, Arc<dyn Source>)> {
        let source = |voter: &VoterAddress| {
            (format!("the voter at {}", voter.address), Arc::new(Remote::new(&self.dialer, voter)) as _)
        };
        self.voters.now().iter().map(source).collect()
    }
}

/// Holds the files of prefetched versions, and keeps the cache tidy.
async fn prefetch(store: Arc<Store>, region: Arc<Region>) {
    let (mut desired, mut held) = (region.desired.clone(), BTreeMap::new());
    // Before that, all versions would seem unused.
    let _ = desired.wait_for(Option::is_some).await;
    loop {
        let catalog = region.catalog();
        held.retain(|version, _| catalog.prefetched.contains(version));
        for version in catalog.prefetched.iter().filter_map(|version| catalog.versions.get(version)) {
            held.entry(version.version).or_insert_with(|| {
                let (store, version) = (store.clone(), version.clone());
                // The handle keeps the lease that the task returns.
                AbortOnDropHandle::new(tokio::spawn(async move { store.provide(version).await }))
            });
        }
        let tidied = store.clone();
        let _ = tokio::task::spawn_blocking(move || tidied.tidy()).await;
        if let Ok(Err(_)) = tokio::time::timeout(TIDY_EVERY, desired.changed()).await {
            return;
        }
    }
}

const TIDY_EVERY: Duration = Duration::from_secs(15);
