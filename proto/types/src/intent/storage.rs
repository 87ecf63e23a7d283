//! What the intent says about data in stores: where it may still be, and what operators have ordered for it.

use super::resource::{Resource, Stored};
use super::resource_id::{BadResourceId, ResourceId};
use super::revision::Revision;
use crate::text::text_form;
use crate::{ClusterVersion, Owner, RegionName, SubjectId, TenantName, UnixMs, UserId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

/// A store that a region has had. Edges read and sweep it, and the leader removes this once it is empty.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FormerStore {
    pub region: RegionName,
    /// The write that has changed or removed the region.
    pub replaced: Revision,
    /// Absent: a directory on the host of each edge.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
}

/// An operator's order to erase what a tenant has stored until then.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Erasure {
    /// `OWNER/SCOPE/NUMBER`. The scope is `all`, `files`, `responses`, `transcripts` or `jobs`, or the id of a subject or a user.
    #[schemars(with = "String")]
    pub name: ErasureKey,
    /// What is in these regions stays.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub except_regions: Vec<RegionName>,
    /// The write that has ordered it. Absent until the leader writes its end, since that write is still the latest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ordered: Option<Revision>,
    /// When all stores had reported that nothing is left.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_unix_ms: Option<UnixMs>,
}

/// Names an erasure: `<owner>/<scope>/<number>`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ErasureKey {
    pub owner: Owner,
    pub scope: ErasureScope,
    /// The revision of the tenant that the operator has seen. It tells orders apart without a clock, so a plan that waits
    /// for its approval stays the same.
    pub number: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ErasureScope {
    All,
    /// Files, batches and background responses, which are in stores.
    Files,
    /// The responses that edges and voters keep in memory.
    Responses,
    /// Transcripts, their exports, and the jobs on those.
    Transcripts,
    /// The transcripts of one person, the exports that have any of them, and the jobs on those.
    Person(Person),
    /// The files of jobs on idle GPUs.
    Jobs,
}

/// Whose chat a transcript is, besides its tenant's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Person {
    Subject(SubjectId),
    User(UserId),
}

/// Gives a tenant what an earlier tenant of the same name has stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Adoption {
    /// The earlier tenant.
    pub owner: Owner,
    /// When the tenant that gets its data was created.
    pub heir_created_unix_ms: UnixMs,
}

/// All erasures and adoptions, by the name of their tenant.
#[derive(Debug, Clone, Default)]
pub struct StorageOrders(BTreeMap<TenantName, BTreeMap<ResourceId, Arc<Stored>>>);

impl Erasure {
    pub fn new(name: ErasureKey, except_regions: Vec<RegionName>) -> Self {
        Self { name, except_regions, ordered: None, ended_unix_ms: None }
    }

    /// It covers what edges have stored before they knew this revision.
    pub fn revision(&self, stored: &Stored) -> Revision {
        self.ordered.unwrap_or(stored.revision)
    }

    pub fn covers(&self, scope: ErasureScope, region: &RegionName) -> bool {
        [scope, ErasureScope::All].contains(&self.name.scope) && !self.except_regions.contains(region)
    }

    /// Whether the store of this region has to carry it out.
    pub fn concerns_store(&self, region: &RegionName) -> bool {
        self.name.scope != ErasureScope::Responses && !self.except_regions.contains(region)
    }
}

impl ErasureScope {
    pub fn since(self) -> ClusterVersion {
        match self {
            Self::All | Self::Files | Self::Responses => ClusterVersion::ORDERS_ERASURES,
            Self::Transcripts | Self::Person(_) => ClusterVersion::KEEPS_TRANSCRIPTS,
            Self::Jobs => ClusterVersion::RUNS_JOBS,
        }
    }

    fn parse(text: &str) -> Option<Self> {
        Some(match text {
            "all" => Self::All,
            "files" => Self::Files,
            "responses" => Self::Responses,
            "transcripts" => Self::Transcripts,
            "jobs" => Self::Jobs,
            _ => Self::Person(text.parse().map(Person::Subject).or(text.parse().map(Person::User)).ok()?),
        })
    }
}

impl fmt::Display for ErasureScope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::All => f.write_str("all"),
            Self::Files => f.write_str("files"),
            Self::Responses => f.write_str("responses"),
            Self::Transcripts => f.write_str("transcripts"),
            Self::Jobs => f.write_str("jobs"),
            Self::Person(Person::Subject(subject)) => subject.fmt(f),
            Self::Person(Person::User(user)) => user.fmt(f),
        }
    }
}

impl Adoption {
    pub fn heir(&self) -> Owner {
        Owner { tenant: self.owner.tenant.clone(), created: self.heir_created_unix_ms }
    }
}

impl StorageOrders {
    /// Ignores other kinds.
    pub fn put(&mut self, stored: &Arc<Stored>) {
        let tenant = match &stored.resource {
            Resource::Erasure(erasure) => &erasure.name.owner.tenant,
            Resource::Adoption(adoption) => &adoption.owner.tenant,
            _ => return,
        };
        self.0.entry(tenant.clone()).or_default().insert(stored.resource.id(), stored.clone());
    }

    pub fn remove(&mut self, id: &ResourceId) {
        let tenant = match id {
            ResourceId::Erasure(key) => &key.owner.tenant,
            ResourceId::Adoption(owner) => &owner.tenant,
            _ => return,
        };
        let Some(orders) = self.0.get_mut(tenant) else { return };
        orders.remove(id);
        if orders.is_empty() {
            self.0.remove(tenant);
        }
    }

    /// The owner that has the data of this one now.
    pub fn heir(&self, owner: &Owner) -> Owner {
        self.succession(owner).last().map_or_else(|| owner.clone(), |(heir, _)| heir)
    }

    /// This owner, and then those whose data it has adopted.
    pub fn with_adopted(&self, heir: &Owner) -> Vec<Owner> {
        let adopted = self.named(&heir.tenant).filter_map(|stored| match &stored.resource {
            Resource::Adoption(it) => {
                self.succession(&it.owner).any(|(to, _)| to == *heir).then_some(&it.owner)
            }
            _ => None,
        });
        std::iter::once(heir).chain(adopted).cloned().collect()
    }

    /// The latest erasure of this data.
    pub fn latest_erasure(
        &self,
        owner: &Owner,
        scope: ErasureScope,
        region: &RegionName,
    ) -> Option<(&Erasure, &Stored)> {
        let covering = self.erasures_of(owner).filter(|(it, _)| it.covers(scope, region));
        covering.max_by_key(|(erasure, stored)| erasure.revision(stored))
    }

    /// The persons whose transcripts are to be erased, each with the revision of the latest order.
    pub fn erased_persons(&self, owner: &Owner) -> BTreeMap<Person, Revision> {
        let mut persons = BTreeMap::new();
        for (erasure, stored) in self.erasures_of(owner) {
            if let ErasureScope::Person(person) = erasure.name.scope {
                let latest = persons.entry(person).or_default();
                *latest = erasure.revision(stored).max(*latest);
            }
        }
        persons
    }

    /// The persons who are to be erased from what was stored at this revision.
    pub fn persons_erased_after(&self, owner: &Owner, revision: Revision) -> BTreeSet<Person> {
        let orders = self.erased_persons(owner).into_iter();
        orders.filter(|(_, order)| revision < *order).map(|(person, _)| person).collect()
    }

    /// The order of an heir counts only if it was given after the adoption.
    fn erasures_of(&self, owner: &Owner) -> impl Iterator<Item = (&Erasure, &Stored)> + use<'_> {
        let succession = Vec::from_iter(self.succession(owner));
        self.named(&owner.tenant).filter_map(as_erasure).filter(move |(erasure, stored)| {
            succession
                .iter()
                .any(|(to, since)| *to == erasure.name.owner && *since <= erasure.revision(stored))
        })
    }

    pub fn erasures(&self) -> impl Iterator<Item = (&Erasure, &Stored)> {
        self.0.values().flat_map(BTreeMap::values).filter_map(|stored| as_erasure(stored))
    }

    fn named(&self, tenant: &TenantName) -> impl Iterator<Item = &Stored> + use<'_> {
        self.0.get(tenant).into_iter().flat_map(BTreeMap::values).map(AsRef::as_ref)
    }

    /// The owner and its heirs in turn, each with the revision from which it has had the data.
    fn succession(&self, owner: &Owner) -> impl Iterator<Item = (Owner, Revision)> + use<'_> {
        let next = |(owner, _): &(Owner, Revision)| {
            let stored = self.0.get(&owner.tenant)?.get(&ResourceId::Adoption(owner.clone()))?;
            let Resource::Adoption(adoption) = &stored.resource else { return None };
            Some((adoption.heir(), stored.revision))
        };
        std::iter::successors(Some((owner.clone(), Revision(0))), next).take(SUCCESSION_MAX)
    }
}

impl<'a> FromIterator<&'a Arc<Stored>> for StorageOrders {
    fn from_iter<I: IntoIterator<Item = &'a Arc<Stored>>>(all: I) -> Self {
        let mut orders = Self::default();
        for stored in all {
            orders.put(stored);
        }
        orders
    }
}

fn as_erasure(stored: &Stored) -> Option<(&Erasure, &Stored)> {
    let Resource::Erasure(erasure) = &stored.resource else { return None };
    Some((erasure, stored))
}

impl fmt::Display for ErasureKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/{}", self.owner, self.scope, self.number)
    }
}

impl FromStr for ErasureKey {
    type Err = BadResourceId;

    fn from_str(text: &str) -> Result<Self, BadResourceId> {
        let parse = || {
            let [owner, scope, number] = Vec::from_iter(text.split('/'))[..] else { return None };
            let scope = ErasureScope::parse(scope)?;
            Some(Self { owner: Owner::parse(owner)?, scope, number: number.parse().ok()? })
        };
        parse().ok_or_else(|| BadResourceId { text: text.to_owned(), shape: "<owner>/<scope>/<number>" })
    }
}

text_form! { ErasureKey }

/// It ends a circle of adoptions, which only a file written by hand can make.
const SUCCESSION_MAX: usize = 16;

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn stored(resource: serde_json::Value, revision: u64) -> Arc<Stored> {
        let resource = serde_json::from_value(resource).unwrap();
        Arc::new(Stored { resource, revision: Revision(revision), created_unix_ms: UnixMs(0) })
    }

    #[test]
    fn an_heir_erases_adopted_data_only_by_a_later_order() {
        let [first, second, third] = ["a.1", "a.2", "a.3"].map(|text| text.parse::<Owner>().unwrap());
        let adoption = |owner, heir| json!({"adoption": {"owner": owner, "heir_created_unix_ms": heir}});
        let mut orders = StorageOrders::from_iter(&[
            stored(json!({"erasure": {"name": "a.2/files/0"}}), 5),
            stored(adoption("a.1", 2), 6),
            stored(adoption("a.2", 3), 8),
        ]);
        let erased = |orders: &StorageOrders, owner, region: &str| {
            let latest = orders.latest_erasure(owner, ErasureScope::Files, &region.parse().unwrap());
            latest.map(|(erasure, stored)| erasure.revision(stored).0)
        };
        assert_eq!(orders.heir(&first), third);
        assert_eq!(orders.with_adopted(&third), [third.clone(), first.clone(), second.clone()]);
        assert_eq!(
            [&first, &second, &third].map(|owner| erased(&orders, owner, "us")),
            [None, Some(5), None]
        );
        orders.put(&stored(
            json!({"erasure": {"name": "a.3/all/0", "except_regions": ["eu"], "ordered": 9}}),
            20,
        ));
        orders.put(&stored(json!({"erasure": {"name": "a.3/responses/0"}}), 21));
        assert_eq!([erased(&orders, &first, "us"), erased(&orders, &first, "eu")], [Some(9), None]);
    }
}
