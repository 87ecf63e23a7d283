//! Reads and writes resources of the intent.

use crate::api::{Api, Error};
use crate::protocol::Diagnostic;
use http::Method;
use operator::{Plan, Resources};
use serde::Deserialize;
use serde_json::{Value as Json, json};
use std::sync::{Arc, Mutex, PoisonError};
use tokio::sync::OnceCell;
use types::intent::{Change, Expect, Kind, Operation, ResourceId, Stored};

/// The resources of one kind, read once for all that Terraform refreshes, and again after a change.
#[derive(Default)]
pub struct Listing(Mutex<(u64, Arc<OnceCell<Result<Page, Error>>>)>);

#[derive(Deserialize)]
struct Page {
    items: Vec<Stored>,
    next: Option<String>,
}

impl Listing {
    pub async fn find(&self, api: &Api, id: &ResourceId) -> Result<Option<Stored>, Error> {
        let cell = {
            let mut cached = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            if cached.0 != api.changes() {
                *cached = (api.changes(), Arc::default());
            }
            cached.1.clone()
        };
        let listed = cell.get_or_init(|| async {
            let mut listed = list(api, id.kind(), LISTED_MAX).await?;
            listed.items.sort_by_cached_key(|stored| stored.resource.id());
            Ok(listed)
        });
        let Page { items, next } = listed.await.as_ref().map_err(Error::clone)?;
        match items.binary_search_by_key(id, |stored| stored.resource.id()) {
            Ok(at) => Ok(Some(items[at].clone())),
            Err(_) if next.is_none() => Ok(None),
            Err(_) => find(api, id).await,
        }
    }
}

pub async fn find(api: &Api, id: &ResourceId) -> Result<Option<Stored>, Error> {
    api.find(&format!("/resources/{}", escaped(&id.to_string()))).await
}

pub async fn read(api: &Api, kinds: &[Kind]) -> Result<Resources, Error> {
    let mut known = Resources::new();
    for kind in kinds {
        known.extend(list(api, *kind, usize::MAX).await?.items.into_iter().map(|it| (it.resource.id(), it)));
    }
    Ok(known)
}

/// Makes all changes or none. Returns a warning if edges lag behind.
pub async fn write(api: &Api, plan: &Plan) -> Result<Option<Diagnostic>, Error> {
    if plan.is_empty() {
        return Ok(None);
    }
    let written: Json = api.send(Method::POST, "/writes", Some(&body(plan))).await?;
    let edges = written["unconfirmed_edges"].as_array().into_iter().flatten();
    let edges = Vec::from_iter(edges.filter_map(|it| it["edge"].as_str())).join(", ");
    let detail =
        format!("{edges}: they may still accept a revoked key, or reject a new one. See `rhumb status`.");
    Ok((!edges.is_empty()).then(|| Diagnostic::new("some edges do not use the change yet", detail)))
}

/// Fails as the write would.
pub async fn check(api: &Api, plan: &Plan) -> Result<(), Error> {
    api.send(Method::POST, "/writes/check", Some(&body(plan))).await
}

fn body(plan: &Plan) -> Json {
    let edit = |Change { expect, operation }| match (operation, expect) {
        (Operation::Put(resource), Expect::Revision(revision)) => {
            json!({"replace": {"resource": resource, "revision": revision}})
        }
        // A revoked key may have leaked. The plan has shown that anything else comes back.
        (Operation::Put(resource), _) if resource.kind() == Kind::Key => json!({"create": resource}),
        (Operation::Put(resource), _) => json!({"restore": resource}),
        (Operation::Delete(id), Expect::Revision(revision)) => {
            json!({"delete": {"id": id, "revision": revision}})
        }
        (Operation::Delete(id), _) => json!({"delete": {"id": id}}),
    };
    json!({"changes": Json::from_iter(plan.changes().into_iter().map(edit)), "expect_shrink": plan.expects_shrink})
}

/// Joins pages until the last, or until it has `most` items.
async fn list(api: &Api, kind: Kind, most: usize) -> Result<Page, Error> {
    let path = format!("/resources?kind={kind}&limit=1000");
    let mut all: Page = match api.get(&path).await {
        // A cluster that does not know the kind has none of it.
        Err(error) if error.code() == "invalid_request" => Page { items: Vec::new(), next: None },
        other => other?,
    };
    while let Some(after) = all.next.as_ref().filter(|_| all.items.len() < most) {
        let page: Page = api.get(&format!("{path}&after={}", escaped(after))).await?;
        all.items.extend(page.items);
        all.next = page.next;
    }
    Ok(all)
}

/// The name of a model may have any character that means something in a URL.
fn escaped(text: &str) -> String {
    let escape = |byte: u8| {
        if byte.is_ascii_alphanumeric() { char::from(byte).into() } else { format!("%{byte:02X}") }
    };
    text.bytes().map(escape).collect()
}

/// A cluster may have a million keys, of which Terraform manages three. Those beyond this number are read one by one.
const LISTED_MAX: usize = 10_000;
