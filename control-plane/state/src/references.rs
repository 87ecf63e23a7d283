//! References between resources. What a resource refers to must exist, and cannot be deleted before it.

use std::collections::BTreeSet;
use std::ops::Bound;
use types::GuardName;
use types::intent::{Adapter, DrainScope, NodeKind, Resource, ResourceId};
use types::{ModelName, ToolName};

/// A reference to another resource, and the field that holds it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reference {
    pub field: String,
    pub to: ResourceId,
}

/// All references of a resource.
pub fn from_resource(resource: &Resource) -> Vec<Reference> {
    let one = |field: &str, to| vec![Reference { field: field.to_owned(), to }];
    match resource {
        Resource::Pool(_) | Resource::Freeze(_) => Vec::new(),
        // A reference would be in the way when its key must be revoked.
        Resource::Issuer(_) => Vec::new(),
        // Otherwise a later region of the same name would count as its place.
        Resource::Tool(tool) => {
            let regions = tool.regions.iter().flatten();
            regions.flat_map(|it| one("regions", ResourceId::Region(it.clone()))).collect()
        }
        // They outlast their regions and tenants.
        Resource::FormerStore(_) | Resource::Erasure(_) | Resource::Adoption(_) => Vec::new(),
        // A job must not be in the way of a removal. The planner ends it.
        Resource::GpuJob(_) => Vec::new(),
        Resource::Region(region) => guards(&region.guards).collect(),
        Resource::Guard(guard) => {
            guard.model.iter().flat_map(|model| one("model", ResourceId::Model(model.clone()))).collect()
        }
        Resource::Frontend(_) | Resource::Certificate(_) | Resource::Acme(_) => Vec::new(),
        Resource::DnsKey(key) => one("domain", ResourceId::Domain(key.domain.clone())),
        // Weights and networks of a region that is gone have no effect.
        Resource::Domain(domain) => {
            let regions = domain.residency.values().flatten();
            regions.flat_map(|it| one("residency", ResourceId::Region(it.clone()))).collect()
        }
        Resource::Model(model) => {
            let fallbacks = model.fallbacks.iter().map(|it| ("fallbacks", it));
            let others = fallbacks.chain(model.long_context.iter().map(|it| ("long_context", it)));
            others.flat_map(|(field, other)| one(field, ResourceId::Model(other.clone()))).collect()
        }
        Resource::Split(split) => {
            let versions = split.versions().flat_map(|it| one("version", ResourceId::Version(it)));
            let tenants = split.pins.keys().flat_map(|it| one("pins", ResourceId::Tenant(it.clone())));
            versions.chain(tenants).chain(one("model", ResourceId::Model(split.model.clone()))).collect()
        }
        Resource::Rollout(rollout) if rollout.is_active() => {
            let regions =
                rollout.regions.iter().flat_map(|it| one("regions", ResourceId::Region(it.clone())));
            regions.chain(one("to", ResourceId::Version(rollout.to))).collect()
        }
        // It is only a record.
        Resource::Rollout(_) => Vec::new(),
        Resource::Zone(zone) => one("region", ResourceId::Region(zone.region.clone())),
        Resource::Node(node) => {
            let mut references = one("zone", ResourceId::Zone(node.key.region.clone(), node.zone.clone()));
            references.extend(node.host().into_iter().flat_map(|host| one("agent", ResourceId::Node(host))));
            if let NodeKind::OpenAi(server) = &node.kind {
                references.extend(
                    server.version.into_iter().flat_map(|it| one("version", ResourceId::Version(it))),
                );
                references.extend(server.models.iter().enumerate().map(|(at, model)| Reference {
                    field: format!("models[{at}]"),
                    to: ResourceId::Model(model.clone()),
                }));
            }
            references
        }
        Resource::Policy(policy) => policy
            .regions
            .iter()
            .flatten()
            .enumerate()
            .map(|(at, region)| Reference {
                field: format!("regions[{at}]"),
                to: ResourceId::Region(region.clone()),
            })
            .chain(policy.aliases.iter().map(|(alias, model)| Reference {
                field: format!("aliases.{alias}"),
                to: ResourceId::Model(model.clone()),
            }))
            .chain(
                policy
                    .search
                    .embedder
                    .iter()
                    .flat_map(|model| one("embedder", ResourceId::Model(model.clone()))),
            )
            .chain(
                policy
                    .search
                    .reranker
                    .iter()
                    .flat_map(|model| one("reranker", ResourceId::Model(model.clone()))),
            )
            .collect(),
        Resource::Tenant(tenant) => {
            let named = |field: &str, to| Reference { field: field.to_owned(), to };
            let policy = tenant.policy.iter().map(|name| named("policy", ResourceId::Policy(name.clone())));
            // The calls of its tools can have limits too.
            let tools = || tenant.tools.iter().cloned().chain([ToolName::for_vector_stores()]);
            let is_tool = |name: &ModelName| tools().any(|tool| tool.as_model() == *name);
            let models = tenant.model_limits.keys().filter(|name| !is_tool(name));
            let models =
                models.map(|name| named(&format!("model_limits.{name}"), ResourceId::Model(name.clone())));
            // Otherwise a later model of the same name would be open to it.
            let private = tenant
                .private_models
                .iter()
                .map(|name| named("private_models", ResourceId::Model(name.clone())));
            let tools = tenant.tools.iter().map(|name| named("tools", ResourceId::Tool(name.clone())));
            policy.chain(models).chain(private).chain(tools).chain(guards(&tenant.guards)).collect()
        }
        // The models of a key only restrict it, so they need not exist yet.
        Resource::Key(key) => one("tenant", ResourceId::Tenant(key.tenant.clone())),
        Resource::Version(version) => {
            let regions =
                version.prefetch.iter().flat_map(|it| one("prefetch", ResourceId::Region(it.clone())));
            let mut references = one("model", ResourceId::Model(version.model.clone()));
            references.extend(regions);
            if let Some(Adapter { base, tenant, .. }) = version.adapter.clone() {
                references.extend(one("adapter.base", ResourceId::Model(base)));
                // Otherwise a later tenant of the same name would inherit it.
                references.extend(one("adapter.tenant", ResourceId::Tenant(tenant)));
            }
            references
        }
        Resource::Deployment(deployment) => {
            let mut references = one("model", ResourceId::Model(deployment.model.clone()));
            references.extend(
                deployment.version.into_iter().flat_map(|it| one("version", ResourceId::Version(it))),
            );
            references.extend(deployment.placements.iter().enumerate().map(|(at, placement)| Reference {
                field: format!("placements[{at}].region"),
                to: ResourceId::Region(placement.region.clone()),
            }));
            // Otherwise a later tenant of the same name would inherit the reservation.
            for (at, placement) in deployment.placements.iter().enumerate() {
                let field = format!("placements[{at}].tenants");
                references.extend(
                    placement.tenants.iter().flat_map(|it| one(&field, ResourceId::Tenant(it.clone()))),
                );
            }
            references.extend(deployment.reservations.iter().enumerate().map(|(at, reservation)| {
                Reference {
                    field: format!("reservations[{at}].tenant"),
                    to: ResourceId::Tenant(reservation.tenant.clone()),
                }
            }));
            references
        }
        Resource::Drain(drain) => match &drain.scope {
            DrainScope::Region(region) => one("scope", ResourceId::Region(region.clone())),
            // Pods come and go without an operator.
            DrainScope::Node(key) if drain.pod => one("scope", ResourceId::Region(key.region.clone())),
            DrainScope::Node(key) => one("scope", ResourceId::Node(key.clone())),
        },
    }
}

fn guards(names: &[GuardName]) -> impl Iterator<Item = Reference> {
    names.iter().map(|name| Reference { field: "guards".to_owned(), to: ResourceId::Guard(name.clone()) })
}

/// The references in the other direction, as pairs of the resource that is referred to and the one that refers to it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Referrers(BTreeSet<(ResourceId, ResourceId)>);

impl Referrers {
    pub fn add(&mut self, by: &Resource) {
        let id = by.id();
        self.0.extend(from_resource(by).into_iter().map(|reference| (reference.to, id.clone())));
    }

    pub fn remove(&mut self, by: &Resource) {
        let id = by.id();
        for reference in from_resource(by) {
            self.0.remove(&(reference.to, id.clone()));
        }
    }

    /// All resources that refer to `id`.
    pub fn get(&self, id: &ResourceId) -> impl Iterator<Item = &ResourceId> {
        self.after(id, None)
    }

    /// The resources that refer to `id`, and whose ids sort after `after`.
    pub fn after(
        &self,
        id: &ResourceId,
        after: Option<ResourceId>,
    ) -> impl Iterator<Item = &ResourceId> + use<'_> {
        // The smallest id there is: regions sort first, and no name is shorter.
        let first = || Bound::Included((id.clone(), ResourceId::Region("a".parse().expect("a is a name"))));
        let from = after.map_or_else(first, |after| Bound::Excluded((id.clone(), after)));
        let id = id.clone();
        self.0.range((from, Bound::Unbounded)).take_while(move |(named, _)| *named == id).map(|(_, by)| by)
    }
}
