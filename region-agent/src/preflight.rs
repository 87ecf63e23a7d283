//! What an agent relies on, for `rhumb doctor`: other agents, the edges that it dials, the origins of weights and the store of jobs. These
//! are tried for all that may run in its region, because a new host has no replica yet.

use crate::desired::Desired;
use client::Dialer;
use client::preflight::{self, Job, PEERS_MAX};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use types::access::{Holder, Role};
use types::admin::preflight::Check;
use types::intent::{Agent, Deployment, ReplicaSpec, Scaler, Supervision};
use types::{HostPort, NodeKey};

pub(crate) fn jobs(dialer: &Dialer, desired: &Desired, edges: &[HostPort]) -> Vec<Job> {
    let own = dialer.identity().current().name().host();
    let runs_on_agents = |deployment: &&Deployment| {
        let placement = deployment.placement(&own.region);
        placement.is_some_and(|it| !matches!(it.scaler, Some(Scaler::Kubernetes(_) | Scaler::Keda(_))))
    };
    let on_each_kind =
        desired.deployments.iter().flat_map(|it| it.hardware_names().map(|kind| it.on_hardware(kind)));
    let on_each_kind = Vec::from_iter(on_each_kind);
    let deployments = Vec::from_iter(on_each_kind.iter().filter(runs_on_agents));
    let mut jobs = origins(desired, &deployments);
    #[cfg(feature = "buckets")]
    jobs.extend(stores(desired, own.node.as_str()));
    let others = desired.catalog.agents.iter().filter(|(name, _)| **name != own.node);
    let key = |node| NodeKey { region: own.region.clone(), node };
    let others = Vec::from_iter(others.map(|(name, agent)| (key(name.clone()), agent.clone())));
    let mut needs = deployments.iter().map(|it| &it.needs).chain(desired.jobs.iter().map(|it| &it.needs));
    if needs.any(|needs| needs.nodes > 1) {
        let (chosen, _) = preflight::some(dialer, others.clone(), "agents");
        let ports = chosen.iter().flat_map(|peer| ENGINE_PORTS.map(|port| engine_port(dialer, peer, port)));
        jobs.extend(ports);
    }
    if desired.catalog.versions.values().any(|version| version.origin.is_some()) {
        jobs.extend(preflight::agents(dialer, others));
    }
    jobs.extend(edges.iter().take(PEERS_MAX * REGIONS).cloned().map(|edge| {
        let dialer = dialer.clone();
        Job::new("an edge", async move { [preflight::connect(&dialer, "an edge", &edge).await] })
    }));
    jobs
}

fn origins(desired: &Desired, deployments: &[&Deployment]) -> Vec<Job> {
    let catalog = &desired.catalog;
    let deployed = deployments.iter().flat_map(|deployment| &deployment.version);
    let versions = BTreeSet::from_iter(deployed.chain(&catalog.placed).chain(&catalog.prefetched));
    let versions = versions.into_iter().filter_map(|version| catalog.versions.get(version).cloned());
    let fetched = versions.filter_map(|version| {
        Some(Job::new(version.origin.clone()?, async move { weights::preflight::origin(&version).await }))
    });
    let planned = deployments.iter().filter_map(|it| ReplicaSpec::new(0, it, None).launch(&it.model));
    let hosted = desired.servers.values().filter_map(|server| match server {
        Supervision::Launch(launch) => Some(launch.clone()),
        Supervision::Attach(_) => None,
    });
    let downloaded = planned.chain(hosted).filter_map(|launch| {
        let model = weights::preflight::hub_model(&launch)?;
        Some(Job::new(model.to_string(), async move { [weights::preflight::download(model, &launch).await] }))
    });
    let mut jobs = Vec::from_iter(fetched.chain(downloaded));
    if jobs.len() > MODELS_MAX {
        jobs.truncate(MODELS_MAX);
        let why = format!("each agent tries {MODELS_MAX}");
        jobs.push(Job::done([Check::left_out("the weights of further models", why)]));
    }
    jobs
}

/// Only a job tells an agent the store of its region.
#[cfg(feature = "buckets")]
fn stores(desired: &Desired, node: &str) -> Vec<Job> {
    let try_store = |url: &String| {
        let node = node.to_owned();
        let parsed = url.parse().ok()?;
        Some(Job::new(url.clone(), async move { outbound::preflight::jobs(&parsed, &node).await }))
    };
    BTreeSet::from_iter(desired.jobs.iter().map(|job| &job.store))
        .into_iter()
        .filter_map(try_store)
        .take(MODELS_MAX)
        .collect()
}

/// Nothing listens there, so a refusal shows that packets pass.
fn engine_port(dialer: &Dialer, (node, agent): &(NodeKey, Agent), port: u16) -> Job {
    let (dialer, name) = (dialer.clone(), format!("the engines of {node}"));
    let address = SocketAddr::new(agent.ingress.ip(), port).into();
    let peer = Some(Holder::Process(Role::RegionAgent, node.clone()).to_string());
    Job::new(name.clone(), async move {
        let mut check = Check { peer, ..preflight::reach(&dialer, &name, &address).await };
        if !check.next.is_empty() {
            "allow all TCP ports between these hosts; the engines of a replica on several nodes choose theirs at random"
                .clone_into(&mut check.next);
        }
        [check]
    })
}

/// The end of the range in which engines meet, and one of those that Linux gives to listeners last.
const ENGINE_PORTS: [u16; 2] = [29_999, 60_998];
const MODELS_MAX: usize = 32;
/// The size that Rhumb is planned for.
const REGIONS: usize = 30;
