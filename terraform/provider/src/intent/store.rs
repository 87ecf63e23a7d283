//! Reads and writes resources of the intent.

use crate::api::{Api, Error};
use crate::protocol::Diagnostic;
use http::Method;
use operator::{Plan, Resources};
use serde::Deserialize;
use serde_json::{Value as Json, json};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use tokio::sync::OnceCell;
use types::intent::{Change, Comeback, Expect, Kind, Operation, ResourceId, Stored};

/// Lists each kind once for all the resources that Terraform refreshes, and again after a change.
#[derive(Default)]
pub struct Listing(Mutex<(u64, BTreeMap<Kind, Arc<Listed>>)>);

type Listed = OnceCell<Result<(Resources, Completeness), Error>>;

#[derive(Clone)]
enum Completeness {
    All,
    Part,
}

#[derive(Deserialize)]
struct Page {
    items: Vec<Stored>,
    next: Option<String>,
}

impl Listing {
    pub async fn all(&self, api: &Api, kinds: &[Kind]) -> Result<Resources, Error> {
        let mut known = Resources::new();
        for kind in kinds {
            let cell = self.cell(api, *kind);
            known.extend(cell.get_or_init(|| list(api, *kind, usize::MAX)).await.clone()?.0);
        }
        Ok(known)
    }

    pub async fn find(&self, api: &Api, id: &ResourceId) -> Result<Option<Stored>, Error> {
        match self.cell(api, id.kind()).get_or_init(|| list(api, id.kind(), LISTED_MAX)).await {
            Ok((listed, Completeness::Part)) if !listed.contains_key(id) => find(api, id).await,
            Ok((listed, _)) => Ok(listed.get(id).cloned()),
            Err(error) => Err(error.clone()),
        }
    }

    fn cell(&self, api: &Api, kind: Kind) -> Arc<Listed> {
        let mut cells = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if cells.0 != api.changes() {
            *cells = (api.changes(), BTreeMap::new());
        }
        cells.1.entry(kind).or_default().clone()
    }
}

pub async fn find(api: &Api, id: &ResourceId) -> Result<Option<Stored>, Error> {
    api.find(&format!("/resources/{}", escaped(&id.to_string()))).await
}

pub async fn read(api: &Api, kinds: &[Kind]) -> Result<Resources, Error> {
    Listing::default().all(api, kinds).await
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
    api.ask("/writes/check", &body(plan)).await
}

/// What the write would do to stored data and to tenants. A review that fails says nothing, and holds up no change.
pub async fn review(api: &Api, plan: &Plan) -> Vec<Diagnostic> {
    let review: Json = api.ask("/writes/review", &body(plan)).await.unwrap_or_default();
    let warning = |effect: &Json| {
        let summary = format!("this change of {} affects stored data", effect["by"].as_str()?);
        Some(Diagnostic::new(summary, effect["text"].as_str()?))
    };
    let of_tenants = |lost: &Json| {
        Some(Diagnostic::new(format!("tenants depend on {}", lost["of"].as_str()?), lost["text"].as_str()?))
    };
    let list = |name: &str| review[name].as_array().into_iter().flatten();
    list("data").filter_map(warning).chain(list("dependents").filter_map(of_tenants)).collect()
}

fn body(plan: &Plan) -> Json {
    let edit = |Change { expect, operation }| match (operation, expect) {
        (Operation::Put(resource), Expect::Revision(revision)) => {
            json!({"replace": {"resource": resource, "revision": revision}})
        }
        // A revoked key may have leaked. The plan has shown that anything else comes back.
        (Operation::Put(resource), _) if resource.kind().comeback() == Some(Comeback::OnlyByRestore) => {
            json!({"create": resource})
        }
        (Operation::Put(resource), _) => json!({"restore": resource}),
        (Operation::Delete(id), Expect::Revision(revision)) => {
            json!({"delete": {"id": id, "revision": revision}})
        }
        (Operation::Delete(id), _) => json!({"delete": {"id": id}}),
    };
    json!({"changes": Json::from_iter(plan.changes().into_iter().map(edit)), "expect_shrink": plan.expects_shrink})
}

/// Reads pages until the last, or until it has `most` resources.
async fn list(api: &Api, kind: Kind, most: usize) -> Result<(Resources, Completeness), Error> {
    let (mut listed, mut after) = (Resources::new(), String::new());
    while listed.len() < most {
        let Page { items, next } = match api.get(&format!("/resources?kind={kind}&limit=1000{after}")).await {
            // A cluster that does not know the kind has none of it.
            Err(error) if error.code() == "invalid_request" && after.is_empty() => {
                Page { items: vec![], next: None }
            }
            page => page?,
        };
        listed.extend(items.into_iter().map(|stored| (stored.resource.id(), stored)));
        let Some(next) = next else { return Ok((listed, Completeness::All)) };
        after = format!("&after={}", escaped(&next));
    }
    Ok((listed, Completeness::Part))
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
