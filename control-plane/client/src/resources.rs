//! An ordered map of resources by id.
//!
//! A resource contains its id, so the map stores no keys. Resources are stored in blocks: an insertion moves only one
//! block, and copies of the map share each block until one of them changes it.

mod interned;

use interned::Interned;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;
use types::intent::{Kind, Limits, Resource, ResourceId, Stored, Tenant};
use types::{ModelName, TenantName};

#[derive(Debug, Clone, Default)]
pub(crate) struct Resources {
    /// No block is empty, and each ends before the next begins.
    blocks: Vec<Arc<Vec<Arc<Stored>>>>,
    /// Most tenants have the limits of one of a few plans, so equal limits are stored once.
    limits: Interned<Limits>,
    model_limits: Interned<BTreeMap<ModelName, Limits>>,
    scopes: Interned<Option<Vec<ModelName>>>,
}

/// Block, and index in that block.
type Index = (usize, usize);

impl Resources {
    pub(crate) fn get(&self, id: &ResourceId) -> Option<&Arc<Stored>> {
        let (block, at) = self.find(id).ok()?;
        Some(&self.blocks[block][at])
    }

    /// Returns the previous resource with the same id.
    pub(crate) fn insert(&mut self, stored: Arc<Stored>) -> Option<Arc<Stored>> {
        match &stored.resource {
            Resource::Tenant(tenant) => {
                self.limits.remember(&tenant.limits);
                self.model_limits.remember(&tenant.model_limits);
                self.scopes.remember(&tenant.models);
            }
            Resource::Key(key) => {
                self.limits.remember(&key.limits);
                self.scopes.remember(&key.models);
            }
            _ => {}
        }
        let (block, at) = match self.find(&stored.resource.id()) {
            Ok((block, at)) => {
                return Some(std::mem::replace(&mut Arc::make_mut(&mut self.blocks[block])[at], stored));
            }
            Err(index) => self.with_room(index),
        };
        let block = Arc::make_mut(&mut self.blocks[block]);
        // The default growth would double the memory of the block.
        block.reserve_exact(1);
        block.insert(at, stored);
        None
    }

    pub(crate) fn remove(&mut self, id: &ResourceId) -> Option<Arc<Stored>> {
        let (block, at) = self.find(id).ok()?;
        let removed = Arc::make_mut(&mut self.blocks[block]).remove(at);
        if self.blocks[block].is_empty() {
            self.blocks.remove(block);
        }
        Some(removed)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Arc<Stored>> {
        self.blocks.iter().flat_map(|block| block.iter())
    }

    pub(crate) fn len(&self) -> usize {
        self.blocks.iter().map(|block| block.len()).sum()
    }

    /// The number of resources of a kind. Only blocks with several kinds are searched.
    pub(crate) fn count(&self, kind: Kind) -> usize {
        let in_block = |block: &Arc<Vec<Arc<Stored>>>| {
            let is = |stored: &Arc<Stored>| stored.resource.kind() == kind;
            let ends = [&block[0], &block[block.len() - 1]].map(|stored| stored.resource.kind());
            if ends[0] == ends[1] {
                if is(&block[0]) { block.len() } else { 0 }
            } else {
                block.iter().filter(|stored| is(stored)).count()
            }
        };
        self.blocks.iter().map(in_block).sum()
    }

    /// Makes a new resource share memory with existing ones: the name of its tenant, and the limits of its plan.
    pub(crate) fn share(&self, resource: &mut Resource) {
        let tenant = |name: &mut TenantName| {
            let known = self.get(&ResourceId::Tenant(name.clone()));
            if let Some(Resource::Tenant(known)) = known.map(|stored| &stored.resource) {
                name.clone_from(&known.name);
            }
        };
        match resource {
            Resource::Key(key) => {
                tenant(&mut key.tenant);
                self.limits.share(&mut key.limits);
                self.scopes.share(&mut key.models);
            }
            Resource::Tenant(Tenant { name, policy, limits, model_limits, models, .. }) => {
                self.scopes.share(models);
                tenant(name);
                self.limits.share(limits);
                self.model_limits.share(model_limits);
                let known = policy.clone().and_then(|name| self.get(&ResourceId::Policy(name)));
                if let Some(Resource::Policy(known)) = known.map(|stored| &stored.resource) {
                    *policy = Some(known.name.clone());
                }
            }
            _ => {}
        }
    }

    /// The index of a resource, or the index where it belongs.
    fn find(&self, id: &ResourceId) -> Result<Index, Index> {
        let Some(last) = self.blocks.last() else { return Err((0, 0)) };
        // Most resources arrive in order.
        if last.last().is_some_and(|last| order(last, id).is_lt()) {
            return Err((self.blocks.len() - 1, last.len()));
        }
        let begins = |block: &Arc<Vec<Arc<Stored>>>| order(&block[0], id).is_le();
        let block = self.blocks.partition_point(begins).saturating_sub(1);
        match self.blocks[block].binary_search_by(|stored| order(stored, id)) {
            Ok(at) => Ok((block, at)),
            Err(at) => Err((block, at)),
        }
    }

    /// The index for an insertion, after splitting a full block.
    fn with_room(&mut self, (block, at): Index) -> Index {
        if self.blocks.is_empty() {
            self.blocks.push(Arc::default());
        }
        if self.blocks[block].len() < BLOCK_MAX {
            return (block, at);
        }
        // Resources that arrive in order leave full blocks behind.
        let half = if at == BLOCK_MAX { BLOCK_MAX } else { BLOCK_MAX / 2 };
        let rest = Arc::make_mut(&mut self.blocks[block]).split_off(half);
        self.blocks.insert(block + 1, Arc::new(rest));
        if at < half { (block, at) } else { (block + 1, at - half) }
    }
}

impl PartialEq for Resources {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for Resources {}

impl FromIterator<Stored> for Resources {
    fn from_iter<I: IntoIterator<Item = Stored>>(all: I) -> Self {
        let mut resources = Self::default();
        for mut stored in all {
            resources.share(&mut stored.resource);
            resources.insert(Arc::new(stored));
        }
        resources
    }
}

/// Compares like the ids, without building an id for the most frequent kinds.
fn order(stored: &Stored, id: &ResourceId) -> Ordering {
    match (&stored.resource, id) {
        (Resource::Tenant(tenant), ResourceId::Tenant(name)) => tenant.name.cmp(name),
        (Resource::Key(key), ResourceId::Key(id)) => key.id.cmp(id),
        (resource, id) => resource.id().cmp(id),
    }
}

/// Four kilobytes of pointers: little to move on insertion, and still few blocks.
const BLOCK_MAX: usize = 512;

#[cfg(test)]
mod tests;
