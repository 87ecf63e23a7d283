//! The state that all parts of one agent share.

use crate::config::Config;
use crate::files::Files;
use crate::gpus::Gpus;
use crate::hosted::Servers;
use crate::load;
use crate::metrics::Metrics;
use crate::planned::Planned;
use crate::processes::Processes;
use crate::slots::Slots;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use tokio_util::task::TaskTracker;
use types::jobs::JobReport;
use types::{LoadFrame, ModelVersion, NodeName, RegionName};

pub struct Node {
    pub region: RegionName,
    pub name: NodeName,
    pub slots: Arc<Slots>,
    pub(crate) servers: Servers,
    pub(crate) planned: Planned,
    pub(crate) gpus: Gpus,
    pub(crate) files: Files,
    /// What each attempt of a job has to tell, by its directory.
    pub(crate) jobs: Mutex<BTreeMap<PathBuf, JobReport>>,
    pub metrics: Metrics,
    /// Holds a token for each request until its response has ended. A drain waits for them.
    pub in_flight: TaskTracker,
    boot: u64,
}

/// What the tasks of all stock engines share.
#[derive(Clone)]
pub(crate) struct Host {
    pub(crate) node: Arc<Node>,
    pub(crate) config: Arc<Config>,
    pub(crate) processes: Arc<Processes>,
}

impl Node {
    /// A node on which no version runs yet.
    pub fn new(region: RegionName, name: NodeName, waiting_max: usize) -> Arc<Self> {
        Arc::new(Self {
            region,
            name,
            slots: Slots::new(waiting_max),
            servers: Servers::default(),
            planned: Planned::default(),
            gpus: Gpus::default(),
            files: Files::default(),
            jobs: Mutex::default(),
            metrics: Metrics::new(),
            in_flight: TaskTracker::new(),
            boot: getrandom::u64().expect("the operating system has random numbers for a running process"),
        })
    }

    /// The current load of one version; `None` if it does not run here.
    pub fn load(&self, version: ModelVersion) -> Option<LoadFrame> {
        let load = self.slots.load(version)?;
        let frame = load::sum(&load.status, &load.engines, load.is_draining);
        Some(LoadFrame { boot: self.boot, sequence: load.sequence, ..frame })
    }

    /// The load of each version that runs here.
    pub fn loads(&self) -> Vec<(ModelVersion, LoadFrame)> {
        let versions = self.slots.status().into_keys();
        versions.filter_map(|version| Some((version, self.load(version)?))).collect()
    }
}
