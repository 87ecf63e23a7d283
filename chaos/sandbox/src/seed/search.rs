//! The vector stores of `rhumb up --search`.

use super::{Batch, Seed, put, replace};
use operator::Resources;
use operator::resources::find;
use types::intent::{
    Deployment, Expect, Model, Placement, Policy, Resource, ResourceId, SearchModels, Tenant, Version,
};

impl Seed {
    /// A search replica in each region, and a policy with the embedder for the sandbox's tenant, if they were asked for.
    pub(super) fn requested_search(&self, current: &Resources, tenant: &mut Tenant) -> Vec<Resource> {
        let Some(embedder) = self.served.embedder.clone() else { return Vec::new() };
        let name = tenant.policy.get_or_insert_with(|| operator::tenant::policy_name(&tenant.name)).clone();
        let kept = find::<Policy>(current, &ResourceId::Policy(name.clone())).cloned();
        let mut policy = kept.unwrap_or_else(|| Policy::named(name));
        policy.search = SearchModels { embedder: Some(embedder), reranker: None }.into();
        policy.keep_files_seconds.get_or_insert(KEEP_FILES_SECONDS);
        let version = Version::for_search();
        let placements = self.regions.iter().map(|(region, ..)| Placement::per_node(region.name.clone(), 1));
        let deployment = Deployment::new(version.model.clone(), version.version, placements.collect());
        vec![
            Resource::Model(Model::named(version.model.clone()).into()),
            Resource::Version(version.into()),
            Resource::Deployment(deployment.into()),
            Resource::Policy(policy),
        ]
    }

    pub(super) fn search_that_differs(&self, current: &Resources, tenant: &mut Tenant, batch: &mut Batch) {
        for resource in self.requested_search(current, tenant) {
            if current.contains_key(&resource.id()) {
                replace(current, batch, resource);
            } else {
                batch.push(put(resource, Expect::AbsentOrRemoved));
            }
        }
    }
}

pub const MODEL: &str = "sentence-transformers/all-MiniLM-L6-v2";
const KEEP_FILES_SECONDS: u32 = 30 * 24 * 3_600;
