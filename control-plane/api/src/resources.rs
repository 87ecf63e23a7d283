//! Resources of any kind, with the fields that `rhumb get` prints.

use super::caller::{Caller, ChangeCluster, ReadCluster};
use super::error::{Code, Result, not_found};
use super::input::{Body, IfMatch, Path, Query};
use super::once::Create;
use super::output::{Changed, Created, Page, PageSize, Versioned};
use axum::Json;
use axum::response::NoContent;
use operator::places::Stranded;
use operator::{Applied, Plan};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use types::access::Receipt;
use types::intent::{Change, Expect, Kind, Operation, Resource, ResourceId, Revision, Stored};

/// A resource, with what the control plane adds.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "StoredResource")]
pub(super) struct Item {
    id: ResourceId,
    #[serde(flatten)]
    stored: Stored,
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct Id {
    id: ResourceId,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Selection {
    /// Absent: all kinds.
    kind: Option<Kind>,
    /// `next` of the previous page.
    after: Option<ResourceId>,
    #[serde(default)]
    limit: PageSize,
}

/// Changes that are made together or not at all.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Write {
    #[schemars(length(min = 1))]
    changes: Vec<Edit>,
    /// Confirms that the write removes more than 30 % of a kind.
    #[serde(default)]
    expect_shrink: bool,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "lowercase")]
enum Edit {
    /// Fails if the resource exists, or if it is a tenant, policy, key, guard, issuer or tool that was removed.
    Create(Resource),
    /// Creates it also if it was removed.
    Restore(Resource),
    Replace(Replacement),
    Delete(Deletion),
}

/// Fails unless the resource has this revision.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Replacement {
    resource: Resource,
    revision: Revision,
}

/// With a revision, fails unless the resource has that.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Deletion {
    id: ResourceId,
    revision: Option<Revision>,
}

/// The result of a write.
#[derive(Serialize, JsonSchema)]
pub(super) struct Written {
    revision: Revision,
}

pub(super) async fn list(
    caller: Caller<ReadCluster>,
    Query(selection): Query<Selection>,
) -> Result<Json<Page<Item>>> {
    let Selection { kind, after, limit } = selection;
    let kinds = Kind::ALL.into_iter().filter(|each| kind.is_none_or(|kind| kind == *each));
    Ok(Json(caller.read(|state| {
        let all = kinds.flat_map(|kind| state.by_kind_after(kind, after.as_ref())).map(Item::from);
        Page::new(all.map(|item| (item.id.clone(), item)), limit)
    })))
}

pub(super) async fn get(caller: Caller<ReadCluster>, Path(Id { id }): Path<Id>) -> Result<Versioned<Item>> {
    let item = find(&caller, id)?;
    Ok(Versioned(item.stored.revision, item))
}

pub(super) async fn create(
    caller: Caller<ChangeCluster>,
    Create(resource, once): Create<Resource>,
) -> Result<Created<Item>> {
    let written = once.write(&caller, &plan(vec![Edit::Create(resource.clone())], false)).await?;
    let Receipt { revision, unix_ms: created_unix_ms, .. } = written.receipt;
    Ok(written.created(Item { id: resource.id(), stored: Stored { resource, revision, created_unix_ms } }))
}

pub(super) async fn replace(
    caller: Caller<ChangeCluster>,
    Path(Id { id }): Path<Id>,
    IfMatch(revision): IfMatch,
    Body(resource): Body<Resource>,
) -> Result<Versioned<Changed<Item>>> {
    if resource.id() != id {
        return Err(
            Code::InvalidValue.because(format!("the path names {id}, but the body is {}", resource.id()))
        );
    }
    let before = find(&caller, id)?;
    // Without it, two programs would silently undo each other's changes.
    let revision =
        revision.ok_or_else(|| Code::RevisionRequired.because("send the resource's ETag as If-Match"))?;
    let plan = plan(vec![Edit::Replace(Replacement { resource: resource.clone(), revision })], false);
    let applied = operator::review::apply(&caller.cluster(), &plan).await?;
    // A resource that stays the same keeps its revision.
    let revision = applied.revision.filter(|_| resource != before.stored.resource).unwrap_or(revision);
    let result = Item { stored: Stored { resource, revision, ..before.stored }, ..before };
    Ok(Versioned(revision, Changed::new(result, applied)))
}

pub(super) async fn delete(
    caller: Caller<ChangeCluster>,
    Path(Id { id }): Path<Id>,
    IfMatch(revision): IfMatch,
) -> Result<Json<Applied>> {
    // One resource that was named is never a mistake in size.
    Ok(Json(
        operator::review::apply(
            &caller.cluster(),
            &plan(vec![Edit::Delete(Deletion { id, revision })], true),
        )
        .await?,
    ))
}

pub(super) async fn write(
    caller: Caller<ChangeCluster>,
    Create(write, once): Create<Write>,
) -> Result<Created<Changed<Written>>> {
    let plan = plan(write.changes, write.expect_shrink);
    let written = once.write(&caller, &plan).await?;
    Ok(written.confirmed(&caller, &plan, Written { revision: written.receipt.revision }).await)
}

pub(super) async fn check(caller: Caller<ReadCluster>, Body(write): Body<Write>) -> Result<NoContent> {
    let (cluster, changes) = (caller.cluster(), write.changes.into_iter().map(Change::from).collect());
    operator::cluster::call(cluster.operator().check(changes, write.expect_shrink)).await?;
    Ok(NoContent)
}

pub(super) async fn review(caller: Caller<ReadCluster>, Body(write): Body<Write>) -> Result<Json<Stranded>> {
    if write.changes.is_empty() {
        return Err(Code::InvalidValue.because("changes: must have at least one"));
    }
    Ok(Json(
        operator::review::stranded_by(&caller.cluster(), &plan(write.changes, write.expect_shrink)).await?,
    ))
}

fn find<P>(caller: &Caller<P>, id: ResourceId) -> Result<Item> {
    caller.read(|state| state.get(&id).map(Item::from)).ok_or_else(|| not_found(id))
}

fn plan(edits: Vec<Edit>, expects_shrink: bool) -> Plan {
    Plan { differences: edits.into_iter().map(|edit| Change::from(edit).into()).collect(), expects_shrink }
}

impl From<&Arc<Stored>> for Item {
    fn from(stored: &Arc<Stored>) -> Self {
        Self { id: stored.resource.id(), stored: Arc::unwrap_or_clone(stored.redacted()) }
    }
}

impl From<Edit> for Change {
    fn from(edit: Edit) -> Self {
        let (expect, operation) = match edit {
            Edit::Create(resource) => (Expect::Absent, Operation::Put(resource)),
            Edit::Restore(resource) => (Expect::AbsentOrRemoved, Operation::Put(resource)),
            Edit::Replace(Replacement { resource, revision }) => {
                (Expect::Revision(revision), Operation::Put(resource))
            }
            Edit::Delete(Deletion { id, revision }) => {
                (revision.map_or(Expect::Anything, Expect::Revision), Operation::Delete(id))
            }
        };
        Self { expect, operation }
    }
}
