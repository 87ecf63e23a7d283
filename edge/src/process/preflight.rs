//! What an edge relies on, for `rhumb doctor`.

use crate::Edge;
use crate::base::config::Config;
use client::Dialer;
use client::preflight::{self, Job};
use routing::RoutingTable;
use types::admin::preflight::{Check, grouped};
use types::intent::{NodeKind, OpenAiServer};
use types::{HostPort, NodeKey, ServerKey};

pub(crate) fn jobs(edge: &Edge, config: &Config) -> Vec<Job> {
    let mut jobs = Vec::new();
    #[cfg(feature = "export")]
    if let Some(destination) = config.export.clone() {
        jobs.push(Job::new(destination.to_string(), async move {
            outbound::preflight::usage(&destination).await
        }));
    }
    #[cfg(feature = "redis")]
    if let crate::base::quota::store::Store::Redis(redis) = edge.quotas.store() {
        let redis = redis.clone();
        jobs.push(Job::new("Redis", async move { [redis.try_connection().await] }));
    }
    if let Some(url) = config.traces.as_ref().map(|traces| traces.endpoint.clone()) {
        let name = "the collector of traces";
        jobs.push(Job::new(name, async move { [outbound::preflight::reach(name, &url).await.optional()] }));
    }
    let connect = |name: &'static str, address: HostPort, is_optional| {
        // Neither of their clients uses `dial_map`.
        let dialer = Dialer::new(edge.dialer.identity().clone());
        Job::new(
            name,
            async move { [Check { is_optional, ..preflight::connect(&dialer, name, &address).await }] },
        )
    };
    if let Some(topic) = &config.kafka {
        let brokers = topic.brokers.iter().filter_map(|broker| broker.parse().ok());
        jobs.extend(brokers.map(|broker| connect("a Kafka broker", broker, false)));
        jobs.push(Job::done([
            Check::permission("write", format!("topic {}", topic.name)).untried("Kafka has no dry run")
        ]));
    }
    // Only `rhumb request explain --edge` needs them.
    jobs.extend(config.other_edges.iter().map(|other| connect("another edge", (*other).into(), true)));
    jobs.extend(nodes(edge, &edge.routing_table().unwrap_or_default()));
    jobs
}

fn nodes(edge: &Edge, table: &RoutingTable) -> Vec<Job> {
    let (mut agents, mut servers) = (Vec::new(), Vec::new());
    for (key, node) in &table.nodes {
        match &node.kind {
            NodeKind::Agent(agent) if agent.dials_out => {}
            NodeKind::Agent(agent) => agents.push((key.clone(), agent.clone())),
            NodeKind::OpenAi(server) => servers.push((key, server)),
        }
    }
    let address = |(key, server): &(&NodeKey, &OpenAiServer)| {
        let url = server.base_url()?;
        Some(((*key).clone(), HostPort::from_parts(url.host(), url.port())?))
    };
    let (chosen, others) =
        preflight::some(&edge.dialer, servers.iter().filter_map(address).collect(), "servers");
    let reach = |(key, address): (NodeKey, HostPort)| {
        let (dialer, name) = (edge.dialer.clone(), format!("server {key}"));
        // Probes tell whether it runs, and how much that matters.
        Job::new(name.clone(), async move { [preflight::reach(&dialer, &name, &address).await.optional()] })
    };
    let agents = preflight::agents(&edge.dialer, agents);
    agents.into_iter().chain(chosen.into_iter().map(reach)).chain([others, secrets(servers)]).collect()
}

fn secrets(servers: Vec<(&NodeKey, &OpenAiServer)>) -> Job {
    let users = servers.into_iter().filter_map(|(key, server)| Some((key, server.secret.as_ref()?)));
    Job::done(grouped(users, |(_, name)| name.as_str().to_owned()).into_iter().map(|users| {
        let (node, name) = users[0];
        let problem = match std::env::var(name.as_str()) {
            Ok(value) => value.parse::<ServerKey>().err().map(|_| "it is not a valid token"),
            Err(_) => Some("it is not set"),
        };
        Check::secret(name, format!("node {node}"), problem)
    }))
}
