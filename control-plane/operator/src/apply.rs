//! Gets and applies resources of any kind.

use crate::difference::{self, Action, inner};
use crate::document::Document;
use crate::error::{Conflict, Error, Invalid, Result, Unknown};
use crate::resources::all;
use crate::{Cluster, Plan, Resources};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::borrow::Cow;
use types::UnixMs;
use types::intent::{Deployment, Fault, Kind, Reason, Resource, ResourceId, Revision, Stored, is_large_loss};

/// Kinds and single resources; if it is empty, all kinds that operators write.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Selection {
    kinds: Vec<Kind>,
    ids: Vec<ResourceId>,
}

/// A resource of any kind.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Row {
    /// `KIND/NAME`.
    pub id: ResourceId,
    /// The write that last changed it.
    pub revision: Revision,
    pub created_unix_ms: UnixMs,
    /// The fields of its kind.
    pub resource: Value,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Options {
    /// Also remove the resources that the document leaves out, for the kinds that it has.
    pub prune: bool,
    /// Allow removing a large part of a kind.
    pub expect_shrink: bool,
    /// Also bring back keys, tenants, policies, guards, issuers and tools that were removed after the document was written.
    pub restore: bool,
}

impl Selection {
    /// Each entry is `KIND`, its plural, or `KIND/NAME`.
    pub fn new(what: Vec<String>) -> Result<Self> {
        let mut selection = Self::default();
        for text in what {
            let singular = text
                .strip_suffix("ies")
                .map_or(text.trim_end_matches('s').to_owned(), |stem| format!("{stem}y"));
            match Kind::ALL.into_iter().find(|kind| [&text, &singular].iter().any(|it| *it == kind.as_str()))
            {
                Some(kind) => selection.kinds.push(kind),
                None => selection.ids.push(text.parse().map_err(|_| Invalid::Selection(text.clone()))?),
            }
        }
        Ok(selection)
    }
}

impl From<&Stored> for Row {
    fn from(Stored { resource, revision, created_unix_ms }: &Stored) -> Self {
        Self {
            id: resource.id(),
            revision: *revision,
            created_unix_ms: *created_unix_ms,
            resource: inner(resource),
        }
    }
}

/// Fails if a resource that is selected by name does not exist.
pub async fn get(cluster: &Cluster, Selection { kinds, ids }: &Selection) -> Result<(Revision, Resources)> {
    let is_empty = kinds.is_empty() && ids.is_empty();
    let kinds = if is_empty { Kind::managed_by_operators().collect() } else { kinds.clone() };
    let (revision, known) = cluster.read_at(&Vec::from_iter(ids), &kinds).await?;
    let missing = Vec::from_iter(ids.iter().filter(|id| !known.contains_key(*id)).cloned());
    if missing.is_empty() { Ok((revision, known)) } else { Err(Unknown::Resources(missing).into()) }
}

/// The changes that make the cluster as the document says. Fails if they would undo what was changed or removed after
/// its revision. One write may not hold them all: see [`Plan::parts`].
pub async fn plan(cluster: &Cluster, wanted: &Document, options: Options) -> Result<Plan> {
    if wanted.kinds.is_empty() {
        return Ok(Plan::default());
    }
    let kinds = Vec::from_iter(wanted.kinds.iter().copied());
    let (revision, known) = cluster.read_at(&[], &kinds).await?;
    // A revision that the cluster has not reached is a typo or from another cluster, and says nothing about the age.
    let since = wanted.revision.filter(|since| *since <= revision);
    let mut differences = difference::between(&known, &with_restarts(wanted, &known), options.prune);
    let removals = cluster.removals(&difference::added(&differences)).await?;
    let mut removed = difference::restored(&mut differences, &removals, since, options.restore);
    if let Some(since) = since
        && !options.restore
        && cluster.restored_revision().await?.is_some_and(|restored| since <= restored)
    {
        removed.extend(difference::possibly_undone(&differences, &removals));
    }
    let changed = since.map(|since| difference::overtaken(&known, &differences, since)).unwrap_or_default();
    if !changed.is_empty() || !removed.is_empty() {
        return Err(Conflict::Outdated { changed, removed }.into());
    }
    Ok(Plan { differences, expects_shrink: options.expect_shrink })
}

/// The document with the restarts that its deployments have had. A file that lacks them would otherwise restart all
/// replicas once more.
fn with_restarts<'a>(wanted: &'a Document, known: &Resources) -> Cow<'a, Document> {
    let mut document = Cow::Borrowed(wanted);
    for (stored, _) in all::<Deployment>(known).filter(|(it, _)| it.engine.restarts > 0) {
        let id = ResourceId::Deployment(stored.model.clone());
        if let Some(Resource::Deployment(listed)) = document.to_mut().resources.get_mut(&id) {
            listed.engine.restarts = listed.engine.restarts.max(stored.engine.restarts);
        }
    }
    document
}

/// Fails if a plan prunes so much of a kind that its document was probably cut short. Voters check that too, but only
/// for each write by itself, and not for a kind that has few resources.
pub fn check_losses(wanted: &Document, plan: &Plan) -> Result<()> {
    let count = |kind, action| {
        plan.differences.iter().filter(|it| it.id.kind() == kind && it.action == action).count()
    };
    let fault = |kind: Kind| {
        let listed = wanted.resources.keys().filter(|id| id.kind() == kind).count();
        let lost = count(kind, Action::Remove);
        let of = lost + listed.saturating_sub(count(kind, Action::Add));
        // One removal is how a small cluster loses a node, and the end of a drain takes nothing away.
        (lost > 1 && kind != Kind::Drain && is_large_loss(lost * SCALE, of * SCALE)).then(|| Fault {
            subject: "write".to_owned(),
            field: "expects_shrink".to_owned(),
            reason: Reason::Shrink { kind: kind.to_string(), lost: lost as u64, of: of as u64 },
        })
    };
    let faults = Vec::from_iter(wanted.kinds.iter().copied().filter_map(fault));
    if plan.expects_shrink || faults.is_empty() { Ok(()) } else { Err(Error::Rejected(faults)) }
}

/// Lets a small kind be judged by the same share as a large one.
const SCALE: usize = 100;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::document::tests::known;
    use std::ops::Range;

    #[test]
    fn a_prune_is_judged_as_a_whole_at_any_size() {
        let tenants =
            |all: Range<u32>| String::from_iter(all.map(|at| format!("[[tenant]]\nname = 't{at}'\n")));
        let is_accepted = |before, after, expects_shrink| {
            let wanted = Document::parse(&tenants(after)).unwrap();
            let differences = difference::between(&known(&tenants(before)), &wanted, true);
            check_losses(&wanted, &Plan { differences, expects_shrink }).is_ok()
        };
        assert!(!is_accepted(0..9, 0..1, false) && is_accepted(0..9, 0..1, true));
        assert!(!is_accepted(0..4_000, 0..2_700, false), "no part of 1,000 removes 30 %");
        assert!(!is_accepted(0..3, 2..50, false), "additions make up for nothing");
        assert!(is_accepted(0..2, 0..1, false) && is_accepted(0..10, 0..7, false));
    }
}
