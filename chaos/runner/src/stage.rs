//! Where a drill runs, and what the runner can see of it: `in_sandbox`, or `in_cluster` with a `plan`.

mod cast;
mod equipment;
mod in_cluster;
mod in_sandbox;
mod new_sandbox;
mod plan;

pub use cast::Unable;
pub use equipment::{OTHER_WEIGHTS, copy_weights};

use crate::injector::Injector;
use crate::lease::{Permit, Trace};
use crate::options::Options;
use crate::order::Order;
use crate::site::Site;
use cast::{Opened, processes};
use in_cluster::InCluster;
use in_sandbox::InSandbox;
use load::target::Target;
use operator::Cluster;
use sandbox::layout::Role;
use scenario::drill::{Command, Load};
use scenario::observation::IfObserved;
use scenario::target::{Inventory, Victim};
use scenario::{Drill, Step, Verdict};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;
use terminal::table::printable;
use tokio::time::{Instant, sleep};
use types::{ModelName, NodeKey, RegionName};

pub struct Stage {
    pub site: Site,
    /// The regions that stand for the drill's own, in their order.
    pub regions: Vec<RegionName>,
    pub model: ModelName,
    pub cluster: Cluster,
    place: Place,
}

enum Place {
    Sandbox(Box<InSandbox>),
    Cluster(Box<InCluster>),
}

impl Stage {
    pub fn kind(options: &Options) -> scenario::report::Stage {
        match options.context {
            Some(_) => scenario::report::Stage::Cluster,
            None => scenario::report::Stage::Sandbox,
        }
    }

    /// Also returns the drill with the regions of this stage.
    pub async fn open(name: &str, file: &Drill, options: &Options) -> anyhow::Result<(Self, Drill)> {
        let (mut stage, drill) = match &options.context {
            Some(context) => Self::new(InCluster::open(context, name, file, options).await?, Place::Cluster),
            None => Self::new(InSandbox::open(file, options).await?, Place::Sandbox),
        };
        if !stage.is_new() && !stage.is_healthy().await {
            stage.close(Verdict::Aborted, false).await;
            anyhow::bail!("a drill needs a healthy start; `rhumb status` shows what is wrong");
        }
        if let Place::Sandbox(sandbox) = &mut stage.place
            && sandbox.new.is_none()
        {
            sandbox.trace = Trace::begin(stage.cluster.operator(), name, &drill.title).await;
        }
        Ok((stage, drill))
    }

    fn new<P>(opened: Opened<P>, to_place: fn(Box<P>) -> Place) -> (Self, Drill) {
        let Opened { place, site, regions, model, cluster, drill } = opened;
        (Self { site, regions, model, cluster, place: to_place(Box::new(place)) }, drill)
    }

    /// What each fault would hit.
    pub async fn rehearse(name: &str, file: &Drill, options: &Options) -> anyhow::Result<String> {
        let text = match &options.context {
            Some(context) => InCluster::rehearse(context, file, options).await,
            None => InSandbox::rehearse(file, options),
        };
        let text = text.or_else(|error| error.downcast().map(|Unable(why)| format!("skipped: {why}\n")))?;
        Ok(format!("{}: {text}", printable(name)))
    }

    pub fn is_new(&self) -> bool {
        matches!(&self.place, Place::Sandbox(sandbox) if sandbox.new.is_some())
    }

    /// Whether its sandbox was stopped.
    pub fn is_gone(&self) -> bool {
        matches!(self.place, Place::Sandbox(_))
            && matches!(sandbox::claim::holder(&self.site.paths()), Ok(None))
    }

    /// The process of `rhumb up`; `None` in a cluster.
    pub fn sandbox_pid(&self) -> Option<u32> {
        let Place::Sandbox(_) = self.place else { return None };
        sandbox::claim::holder(&self.site.paths()).ok()??.pid
    }

    /// Requests that may fail before a drill without its own limit is aborted.
    pub fn failed_max(&self) -> Option<u64> {
        matches!(self.place, Place::Cluster(_)).then_some(FAILED_IN_CLUSTER_MAX)
    }

    pub async fn is_healthy(&self) -> bool {
        self.site.succeed(&Command("status".to_owned()), None).await.is_ok()
    }

    pub fn entrances(&self, load: &Load) -> anyhow::Result<Vec<Target>> {
        match &self.place {
            Place::Sandbox(sandbox) => sandbox.entrances(load, &self.regions[0]),
            Place::Cluster(cluster) => cluster.entrances(),
        }
    }

    pub fn name_server(&self) -> IfObserved<(&str, SocketAddr)> {
        match &self.place {
            Place::Sandbox(sandbox) => {
                Ok((sandbox::seed::DOMAIN, sandbox.layout.name_server().name_server()))
            }
            Place::Cluster(cluster) => {
                cluster.name_server.as_ref().map(|(name, at)| (&**name, *at)).map_err(String::clone)
            }
        }
    }

    pub async fn inventory(&self, needs_leader: bool, seed: u64) -> anyhow::Result<Inventory> {
        let any = self.regions[fastrand::Rng::with_seed(seed).usize(..self.regions.len())].clone();
        let (deadline, mut leader) = (Instant::now() + ELECTED_WITHIN, None);
        while needs_leader && leader.is_none() {
            leader = match &self.place {
                Place::Sandbox(sandbox) => sandbox.leader().await,
                Place::Cluster(_) => in_cluster::leader(&self.cluster).await,
            };
            if leader.is_none() {
                anyhow::ensure!(Instant::now() < deadline, "no voter leads");
                sleep(ASK_AGAIN_AFTER).await;
            }
        }
        let processes = match &self.place {
            Place::Sandbox(sandbox) => processes(&sandbox.layout),
            Place::Cluster(cluster) => cluster.roster.processes.clone(),
        };
        Ok(Inventory { processes, leader, any })
    }

    /// In a cluster, each fault needs one for as long as it lasts.
    pub async fn permit(&self, step: &Step, victims: &[Victim]) -> anyhow::Result<Option<Permit<'_>>> {
        match &self.place {
            Place::Sandbox(_) => Ok(None),
            Place::Cluster(cluster) => cluster.permit(step, victims).await.map(Some),
        }
    }

    pub async fn injector<'a>(
        &'a self,
        order: &Order,
        permit: Option<&'a Permit<'a>>,
    ) -> anyhow::Result<Injector<'a>> {
        match permit.filter(|_| !plan::is_local(&order.fault)) {
            Some(permit) => Ok(Injector::Hosts(permit)),
            None => Injector::start(&self.site).await,
        }
    }

    /// The requests that each agent has finished since its start.
    pub async fn work(&self) -> BTreeMap<NodeKey, u64> {
        self.metric(Role::RegionAgent, "rhumb_agent_requests_total").await
    }

    /// The streams that each edge has resumed since its start.
    pub async fn resumes(&self) -> BTreeMap<NodeKey, u64> {
        self.metric(Role::Edge, "rhumb_edge_resume_gap_seconds_count").await
    }

    async fn metric(&self, role: Role, name: &str) -> BTreeMap<NodeKey, u64> {
        match &self.place {
            Place::Sandbox(sandbox) => sandbox.metric(role, name).await,
            Place::Cluster(cluster) => cluster.metric(role.identity(), name).await,
        }
    }

    /// The logs that contain any of these texts.
    pub async fn logs_with(&self, secrets: &[String]) -> IfObserved<Vec<String>> {
        match &self.place {
            Place::Sandbox(sandbox) => sandbox.logs_with(secrets).await,
            Place::Cluster(cluster) => cluster.logs_with(secrets).await,
        }
    }

    pub async fn close(self, verdict: Verdict, keeps_files: bool) {
        match self.place {
            Place::Sandbox(sandbox) => sandbox.close(verdict, keeps_files).await,
            Place::Cluster(cluster) => cluster.close(verdict).await,
        }
    }
}

/// Several elections.
const ELECTED_WITHIN: Duration = Duration::from_secs(30);
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(400);
/// The requests of real tenants probably fail too.
const FAILED_IN_CLUSTER_MAX: u64 = 10;
