//! Builds the routing table from a snapshot of the intent, and checks the snapshot before it is used.

mod pools;

use crate::table::Traffic;
use crate::{Adapter, Model, Node, Region, RoutingTable, Via};
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::IpAddr;
use std::sync::Arc;
use types::intent::{
    self, Deployment, Drain, DrainScope, Location, NodeKind, OpenAiServer, Pool, Prefill, Resource,
    ResourceId, RolloutState, Stored,
};
use types::{ModelName, ModelVersion, NodeKey, RegionName, UnixMs};

/// Returns the table for an edge in the region `here`, or all problems of the snapshot.
pub fn build<'a>(
    snapshot: impl Iterator<Item = &'a Stored>,
    here: &RegionName,
) -> Result<RoutingTable, Vec<String>> {
    let mut builder = Builder::default();
    snapshot.for_each(|stored| builder.add(stored, here));
    let (table, mut problems) = builder.finish();
    problems.extend(table.problems(here).iter().map(ToString::to_string));
    if problems.is_empty() { Ok(table) } else { Err(problems) }
}

/// Collects resources, which come in any order.
#[derive(Default)]
struct Builder<'a> {
    table: RoutingTable,
    zones: BTreeSet<ResourceId>,
    models: BTreeMap<ResourceId, (&'a intent::Model, UnixMs)>,
    versions: BTreeMap<ResourceId, &'a Resource>,
    deployments: Vec<&'a Deployment>,
    drains: Vec<&'a Drain>,
    pools: Vec<&'a Pool>,
    /// Servers, and the agents that host them.
    hosted: Vec<(NodeKey, NodeKey)>,
    private_ips: BTreeMap<NodeKey, IpAddr>,
}

impl<'a> Builder<'a> {
    fn add(&mut self, stored: &'a Stored, here: &RegionName) {
        match &stored.resource {
            Resource::Region(region) => {
                let row = Region { place: region.place(), drained: false };
                self.table.regions.insert(region.name.clone(), row);
            }
            Resource::Node(node) => {
                let mut row = Node::new(node.zone.clone(), node.kind.clone());
                if let NodeKind::Agent(agent) = &mut row.kind {
                    self.private_ips.insert(node.key.clone(), agent.ingress.ip());
                    agent.ingress =
                        agent.public_ingress.filter(|_| node.key.region != *here).unwrap_or(agent.ingress);
                }
                self.table.nodes.insert(node.key.clone(), row);
                self.hosted.extend(node.host().map(|host| (node.key.clone(), host)));
            }
            Resource::Zone(_) => drop(self.zones.insert(stored.resource.id())),
            Resource::Model(model) => {
                if !model.fallbacks.is_empty() || model.long_context.is_some() {
                    let traffic = self.traffic(&model.name);
                    (traffic.fallbacks, traffic.long_context) =
                        (model.fallbacks.to_vec(), model.long_context.clone());
                }
                self.table
                    .aliases
                    .extend(model.aliases.iter().map(|alias| (alias.clone(), model.name.clone())));
                let bounds = (model.default_max_tokens, model.largest_max_tokens);
                if bounds != (None, None) {
                    self.table.max_tokens.insert(model.name.clone(), bounds);
                }
                let prefixes = [&model.query_prefix, &model.document_prefix].map(|it| (**it).clone());
                if prefixes != [None, None] {
                    self.table.prefixes.insert(model.name.clone(), prefixes.map(Option::unwrap_or_default));
                }
                self.models.insert(stored.resource.id(), (model, stored.created_unix_ms));
            }
            Resource::Version(version) => {
                self.table.prices.extend(version.price.map(|price| (version.version, price)));
                self.table.names.extend(version.name.clone().map(|name| (version.version, name)));
                if let Some(intent::Adapter { base, tenant, .. }) = version.adapter.clone() {
                    let (name, created) = (version.model.clone(), stored.created_unix_ms);
                    let adapter =
                        Adapter { name: name.clone(), version: version.version, base, tenant, created };
                    self.table.adapters.insert(name, Arc::new(adapter));
                }
                self.versions.insert(stored.resource.id(), &stored.resource);
            }
            Resource::Deployment(deployment) => self.deployments.push(deployment),
            Resource::Drain(drain) => self.drains.push(drain),
            Resource::Pool(pool) => self.pools.push(pool),
            Resource::Split(split) => self.traffic(&split.model).split = Some((**split).clone()),
            Resource::Rollout(rollout) if rollout.is_active() => {
                self.traffic(&rollout.model).rollout = Some(Arc::new((**rollout).clone()));
            }
            Resource::Rollout(rollout) => {
                self.table.promoted.extend((rollout.state == RolloutState::Promoted).then_some(rollout.to));
            }
            // These belong to the tenant table, or concern only the leader.
            Resource::Policy(_) | Resource::Tenant(_) | Resource::Key(_) | Resource::Freeze(_) => {}
            Resource::Domain(_)
            | Resource::Frontend(_)
            | Resource::DnsKey(_)
            | Resource::Certificate(_)
            | Resource::Acme(_)
            | Resource::Guard(_)
            | Resource::Issuer(_)
            | Resource::Tool(_)
            | Resource::FormerStore(_)
            | Resource::Erasure(_)
            | Resource::GpuJob(_)
            | Resource::Adoption(_) => {}
        }
    }

    fn traffic(&mut self, model: &ModelName) -> &mut Traffic {
        self.table.traffic.entry(model.clone()).or_default()
    }

    /// Returns the table, and a problem for each reference to a resource that does not exist.
    fn finish(mut self) -> (RoutingTable, Vec<String>) {
        let mut problems = Vec::new();
        let mut missing = |by: ResourceId, named: ResourceId| {
            problems.push(format!("{by} names {named}, which does not exist"));
        };
        for (key, node) in &self.table.nodes {
            let zone = ResourceId::Zone(key.region.clone(), node.zone.clone());
            if !self.zones.contains(&zone) {
                missing(ResourceId::Node(key.clone()), zone);
            }
        }
        let (pod_drains, drains): (Vec<&Drain>, _) = self.drains.into_iter().partition(|drain| drain.pod);
        for drain in drains {
            let drained = match &drain.scope {
                DrainScope::Region(name) => self.table.regions.get_mut(name).map(|row| &mut row.drained),
                DrainScope::Node(key) => self.table.nodes.get_mut(key).map(|row| &mut row.drained),
            };
            match (drained, &drain.scope) {
                (Some(drained), _) => *drained = true,
                (None, DrainScope::Region(name)) => {
                    missing(ResourceId::Drain(drain.scope.clone()), ResourceId::Region(name.clone()));
                }
                (None, DrainScope::Node(key)) => {
                    missing(ResourceId::Drain(drain.scope.clone()), ResourceId::Node(key.clone()));
                }
            }
        }
        let percents =
            self.models.values().filter_map(|(it, _)| Some((it.name.clone(), it.batch_price_percent?)));
        self.table.batch_percents.extend(percents);
        let private = self.models.values().filter(|(model, _)| model.private);
        self.table.private.extend(private.map(|(model, _)| model.name.clone()));
        // A pool outlives its model for a moment, and may then only finish its requests.
        self.pools.retain(|pool| self.models.contains_key(&ResourceId::Model(pool.key.model.clone())));
        self.hosted.extend(pools::add(&mut self.table, &self.deployments, &self.pools));
        for drain in pod_drains {
            // Its pod may have no address yet, or be gone already.
            if let DrainScope::Node(pod) = &drain.scope
                && let Some(node) = self.table.nodes.get_mut(pod)
            {
                node.drained = true;
            }
        }
        reach_through_agents(&mut self.table.nodes, self.hosted, &self.private_ips);
        add_roles(&mut self.table, &self.deployments);
        let mut others = Vec::new();
        let deployed: BTreeMap<ModelName, ModelVersion> = self
            .deployments
            .iter()
            .map(|deployment| (deployment.model.clone(), deployment.served_version()))
            .collect();
        for deployment in self.deployments {
            let by = ResourceId::Deployment(deployment.model.clone());
            let model = ResourceId::Model(deployment.model.clone());
            let version = ResourceId::Version(deployment.served_version());
            match self.versions.get(&version) {
                Some(Resource::Version(known)) if known.model != deployment.model => {
                    others.push(format!("{by} names {version}, which is a version of {}", known.model));
                }
                Some(_) => {}
                None if deployment.version.is_none() => {}
                None => missing(by.clone(), version),
            }
            let Some((model, created)) = self.models.get(&model).copied() else {
                missing(by, model);
                continue;
            };
            let mut placed =
                deployment.regions().map(|it| (deployment.served_version(), it.clone())).peekable();
            if placed.peek().is_some() {
                let (version, waits) = (deployment.served_version(), model.into());
                let row = Model {
                    version,
                    former: pools::former(deployment, &self.pools),
                    is_former_kept: false,
                    created,
                    waits,
                };
                self.table.models.insert(deployment.model.clone(), row);
                self.table.placed.extend(placed);
            }
            for placement in deployment.placements.iter().filter(|it| it.replicas_per_node > 0) {
                self.table
                    .per_node
                    .entry(placement.region.clone())
                    .or_default()
                    .push(deployment.model.clone());
            }
        }
        for (key, node) in &self.table.nodes {
            let NodeKind::OpenAi(server) = &node.kind else { continue };
            if let Some(Resource::Version(it)) =
                server.version.and_then(|it| self.versions.get(&ResourceId::Version(it)))
            {
                self.table.stated.insert(it.version, it.model.clone());
            }
            for name in &server.models {
                let Some((model, created)) = self.models.get(&ResourceId::Model(name.clone())).copied()
                else {
                    missing(ResourceId::Node(key.clone()), ResourceId::Model(name.clone()));
                    continue;
                };
                // If agents also run the model, the server counts as another replica of their version.
                let model = self.table.models.entry(name.clone()).or_insert_with(|| Model {
                    version: deployed.get(name).copied().unwrap_or_else(|| ModelVersion::for_servers(name)),
                    former: None,
                    is_former_kept: false,
                    created,
                    waits: model.into(),
                });
                if !deployed.contains_key(name) {
                    let stated = server.version.filter(|it| self.table.stated.get(it) == Some(name));
                    let sum = self.table.server_hashes.entry(stated.unwrap_or(model.version)).or_default();
                    *sum = sum.wrapping_add(hash_of(server, name));
                }
                let place = (model.version, key.region.clone());
                if !node.is_planned && !node.drained && !server.is_prefill() {
                    self.table.idle.remove(&place);
                }
                self.table.placed.insert(place);
            }
        }
        let names = self.models.values().map(|(model, _)| &model.name);
        let is_placed = |name| self.table.models.contains_key(name) || self.table.adapters.contains_key(name);
        self.table.unplaced = names.filter(|name| !is_placed(*name)).cloned().collect();
        problems.extend(others);
        (self.table, problems)
    }
}

/// Where a server is, how it is started, and what it calls a model.
fn hash_of(server: &OpenAiServer, model: &ModelName) -> u64 {
    let mut hasher = DefaultHasher::new();
    match &server.location {
        Location::Url(url) => url.hash(&mut hasher),
        Location::Hosted(hosted) => format!("{hosted:?}").hash(&mut hasher),
    }
    server.served_as.get(model).hash(&mut hasher);
    hasher.finish()
}

/// Gives hosted servers the address and the drain of their agent. A server whose host is no agent cannot be reached, and
/// its probes say so.
fn reach_through_agents(
    nodes: &mut BTreeMap<NodeKey, Node>,
    hosted: Vec<(NodeKey, NodeKey)>,
    private_ips: &BTreeMap<NodeKey, IpAddr>,
) {
    for (key, host) in hosted {
        let Some(Node { kind: NodeKind::Agent(agent), drained, .. }) = nodes.get(&host).cloned() else {
            continue;
        };
        let Some(server) = nodes.get_mut(&key) else { continue };
        let private_ip = private_ips.get(&host).copied().unwrap_or(agent.ingress.ip());
        server.via = Some(Arc::new(Via { agent, server: key.node.clone(), private_ip }));
        server.drained |= drained;
    }
}

/// The lowest threshold of a model counts. A deployment has one even without a prefill replica, so that the planner
/// learns when it needs the first.
fn add_roles(table: &mut RoutingTable, deployments: &[&Deployment]) {
    let mut lower = |model: &ModelName, tokens: u64| {
        let lowest = table.prefill.entry(model.clone()).or_insert(tokens);
        *lowest = tokens.min(*lowest);
    };
    let or_default = |tokens: Option<u32>| u64::from(tokens.unwrap_or(Prefill::FROM_TOKENS));
    for Deployment { model, prefill, .. } in deployments {
        prefill.iter().for_each(|prefill| lower(model, or_default(prefill.from_tokens)));
    }
    for (key, node) in &table.nodes {
        let NodeKind::OpenAi(server) = &node.kind else { continue };
        let tokens =
            if server.is_prefill() && !node.is_planned { or_default(server.from_tokens) } else { u64::MAX };
        server.models.iter().filter(|_| server.role.is_some()).for_each(|model| lower(model, tokens));
        table.prefill_servers.extend(server.is_prefill().then(|| key.clone()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Waits;
    use std::time::Duration;
    use types::intent::{Placement, Revision, Version, Zone};

    fn region(name: &str) -> Resource {
        Resource::Region(intent::Region {
            name: name.parse().unwrap(),
            latitude_e6: 1_500_000,
            longitude_e6: 0,
            guards: Default::default(),
            store: None,
            grace_seconds: None,
        })
    }

    fn zone(region: &str) -> Resource {
        Resource::Zone(Zone { region: region.parse().unwrap(), name: "a".parse().unwrap() })
    }

    fn node(key: &str) -> Resource {
        Resource::Node(Box::new(intent::Node {
            key: key.parse().unwrap(),
            zone: "a".parse().unwrap(),
            kind: NodeKind::Agent(intent::Agent::at(
                ([127, 0, 0, 1], 7443).into(),
                "n1.region-agent.us-east.rhumb.internal".to_owned(),
            )),
        }))
    }

    fn server(key: &str, models: &[&str]) -> Resource {
        Resource::Node(Box::new(intent::Node {
            key: key.parse().unwrap(),
            zone: "a".parse().unwrap(),
            kind: NodeKind::OpenAi(intent::OpenAiServer {
                slots: 8,
                ..intent::OpenAiServer::new(
                    "http://vllm:8000/v1".parse().unwrap(),
                    models.iter().map(|model| model.parse().unwrap()).collect(),
                )
            }),
        }))
    }

    fn version(byte: u8) -> ModelVersion {
        ModelVersion::from_digest([byte; 32])
    }

    fn model(name: &str) -> Resource {
        Resource::Model(intent::Model::named(name.parse().unwrap()).into())
    }

    fn impatient(name: &str, first_token_seconds: u32) -> Resource {
        let named = intent::Model::named(name.parse().unwrap());
        Resource::Model(intent::Model { first_token_seconds: Some(first_token_seconds), ..named }.into())
    }

    fn version_of(byte: u8, model: &str) -> Resource {
        Resource::Version(Box::new(Version::new(version(byte), model.parse().unwrap(), String::new())))
    }

    fn deployment(model: &str, byte: u8, replicas_per_node: u16) -> Resource {
        Resource::Deployment(Box::new(Deployment::new(
            model.parse().unwrap(),
            version(byte),
            vec![Placement::per_node("us-east".parse().unwrap(), replicas_per_node)],
        )))
    }

    fn drain(scope: &str) -> Resource {
        Resource::Drain(Drain {
            scope: scope.parse().unwrap(),
            reason: String::new(),
            until_unix_ms: None,
            pod: false,
        })
    }

    fn made(resources: Vec<Resource>) -> Result<RoutingTable, Vec<String>> {
        let store = |resource| Stored { resource, revision: Revision(1), created_unix_ms: UnixMs(7_000) };
        let snapshot: Vec<Stored> = resources.into_iter().map(store).collect();
        build(snapshot.iter(), &"us-east".parse().unwrap())
    }

    /// One model that agents run, one that is placed nowhere, and one without a deployment.
    fn models() -> [Resource; 7] {
        [
            deployment("placed", 1, 2),
            deployment("nowhere", 2, 0),
            version_of(1, "placed"),
            version_of(2, "nowhere"),
            impatient("placed", 5),
            model("nowhere"),
            model("undeployed"),
        ]
    }

    #[test]
    fn table_is_built_from_resources_in_any_order() {
        let mut resources = vec![drain("eu-west"), drain("us-east/n2")];
        resources.extend(models());
        resources.extend([
            node("us-east/n1"),
            node("us-east/n2"),
            zone("us-east"),
            region("eu-west"),
            region("us-east"),
        ]);
        let table = made(resources).unwrap();
        let drained: Vec<String> =
            table.nodes.iter().filter(|(_, node)| node.drained).map(|(key, _)| key.to_string()).collect();
        assert_eq!(drained, ["us-east/n2"]);
        assert_eq!(table.regions["eu-west"].place.latitude, 1.5);
        assert_eq!([table.regions["eu-west"].drained, table.regions["us-east"].drained], [true, false]);
        let waits = Waits { first_token: Duration::from_secs(5), stall: Duration::from_secs(30) };
        let placed =
            Model { version: version(1), former: None, is_former_kept: false, created: UnixMs(7_000), waits };
        assert_eq!(table.models.into_iter().collect::<Vec<_>>(), [("placed".parse().unwrap(), placed)]);
        assert_eq!(table.placed.into_iter().collect::<Vec<_>>(), [(version(1), "us-east".parse().unwrap())]);
        assert!(table.nodes.contains_key(&"us-east/n1".parse::<NodeKey>().unwrap()));
    }

    #[test]
    fn server_without_agent_serves_its_models_without_a_deployment() {
        let mut resources = models().to_vec();
        resources.extend([
            server("us-east/vllm", &["placed", "nowhere", "undeployed"]),
            zone("us-east"),
            region("us-east"),
        ]);
        let table = made(resources).unwrap();
        let wanted = table.placed.iter().map(|(version, _)| *version).collect::<BTreeSet<_>>();
        assert_eq!(wanted, table.models.values().map(|model| model.version).collect());
        let versions: Vec<ModelVersion> = table.models.values().map(|model| model.version).collect();
        let undeployed = ModelVersion::for_servers(&"undeployed".parse().unwrap());
        assert_eq!(versions, [version(2), version(1), undeployed]);
    }

    #[test]
    fn all_problems_are_reported_at_once() {
        let problems = made(vec![
            server("eu-west/vllm", &["unheard-of"]),
            region("eu-west"),
            node("ap-south/n1"),
            drain("mars"),
            drain("eu-west/n9"),
            model("one"),
            version_of(1, "one"),
            deployment("two", 1, 1),
            deployment("one", 2, 1),
        ])
        .unwrap_err()
        .join("\n");
        for named in [
            "node/ap-south/n1 names zone/ap-south/a",
            "drain/mars names region/mars",
            "drain/eu-west/n9 names node/eu-west/n9",
            "deployment/two names model/two",
            "node/eu-west/vllm names model/unheard-of",
            "which is a version of one",
            "deployment/one names version/",
            "region us-east, which this edge is in",
            "is in region ap-south",
        ] {
            assert!(problems.contains(named), "{named}: {problems}");
        }
    }
}
