//! The tools that exist, and the functions that their servers have listed lately.

use crate::base::tenant_table::Caller;
use arc_swap::ArcSwap;
use client::{Changed, Event, Snapshot};
use mcp::{Endpoint, Failure, Session};
use moka::sync::Cache;
use openai::hosted::OfferedFunction;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::time::Instant;
use tools::choice::{self, Access};
use types::intent::{Kind, Resource, Revision, Tool};
use types::{Owner, ToolName};

#[derive(Default)]
pub(crate) struct ToolTable {
    known: ArcSwap<BTreeMap<ToolName, Arc<KnownTool>>>,
    /// For each tenant, since a server may show each its own functions.
    listings: OnceLock<Cache<(Owner, ToolName, Revision), Arc<Listing>>>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct KnownTool {
    pub(crate) tool: Tool,
    revision: Revision,
}

/// Why a tool cannot be offered.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum Unlisted {
    #[error(transparent)]
    Failed(#[from] Failure),
    #[error("its server has none of the functions in `calls`")]
    NoFunction,
    #[error("the descriptions and schemas of its functions are larger than 256 KiB")]
    TooLarge,
}

pub(crate) type Listed = Result<Arc<[OfferedFunction]>, Unlisted>;

#[derive(Default)]
struct Listing {
    /// With the time until which it is used without asking.
    last: Mutex<Option<(Listed, Instant)>>,
    /// One request asks for all.
    asking: tokio::sync::Mutex<()>,
}

impl ToolTable {
    pub(crate) fn follow(&self, snapshot: &Snapshot, changed: Changed<'_>) {
        let is_about_tool = |event: &Event| match event {
            Event::Put(stored) => stored.resource.kind() == Kind::Tool,
            Event::Delete(id) => id.kind() == Kind::Tool,
        };
        if matches!(changed, Changed::These(events) if !events.iter().any(is_about_tool)) {
            return;
        }
        let mut known = BTreeMap::new();
        for stored in snapshot.resources() {
            if let Resource::Tool(tool) = &stored.resource {
                known.insert(
                    tool.name.clone(),
                    Arc::new(KnownTool { tool: (**tool).clone(), revision: stored.revision }),
                );
            }
        }
        self.known.store(Arc::new(known));
    }

    /// The tools that the caller's tenant is allowed, in its order.
    pub(crate) fn of_tenant(&self, caller: &Caller) -> Vec<Arc<KnownTool>> {
        let known = self.known.load();
        caller.settings().tools.iter().filter_map(|name| known.get(name).cloned()).collect()
    }

    /// The functions of a tool that models may call. If its server fails, the last list holds. `asked` learns what the
    /// server has responded, if it was asked.
    pub(crate) async fn functions(
        &self,
        known: &KnownTool,
        caller: &Caller,
        asked: impl FnOnce(&Listed),
    ) -> Listed {
        let listings = self
            .listings
            .get_or_init(|| Cache::builder().max_capacity(LISTINGS_MAX).time_to_idle(KEPT_FOR).build());
        let listing =
            listings.get_with((owner(caller), known.tool.name.clone(), known.revision), Arc::default);
        let last = listing.last.lock().clone();
        let _asking = match (listing.asking.try_lock(), last) {
            (Ok(turn), _) => turn,
            (Err(_), Some((Ok(functions), _))) => return Ok(functions),
            (Err(_), _) => listing.asking.lock().await,
        };
        let last = listing.last.lock().clone();
        if let Some((listed, until)) = &last
            && Instant::now() < *until
        {
            return listed.clone();
        }
        let listed = list(&known.tool, caller).await;
        asked(&listed);
        let (listed, time) = match (listed, last) {
            (Ok(functions), _) | (Err(_), Some((Ok(functions), _))) => (Ok(functions), FRESH_FOR),
            (Err(unlisted), _) => (Err(unlisted), ASKED_AGAIN_AFTER),
        };
        *listing.last.lock() = Some((listed.clone(), Instant::now() + time));
        listed
    }
}

/// What decides whether this caller may use the tools of its tenant.
pub(super) fn access(caller: &Caller) -> Access<'_> {
    let is_batch_line = caller.origin.line().is_some_and(|line| line.order.response.is_none());
    Access { regions: caller.regions(), is_batch_line }
}

/// Who calls, as a server learns it. The owner also tells a tenant from an earlier one of its name.
pub(super) fn headers(caller: &Caller) -> Vec<(&'static str, String)> {
    let mut owner = owner(caller).to_string();
    if let Some(principal) = caller.storing_subject()
        && let Some(subject) = principal.subject
    {
        owner += &format!("+{}+{subject}", principal.key);
    }
    let mut headers = vec![(mcp::TENANT_HEADER, caller.tenant.to_string()), (mcp::OWNER_HEADER, owner)];
    headers.extend(caller.subject.as_ref().map(|subject| (mcp::SUBJECT_HEADER, subject.id.to_string())));
    headers
}

fn owner(caller: &Caller) -> Owner {
    Owner { tenant: caller.tenant.clone(), created: caller.created() }
}

/// In a session of its own, and without a subject, because all requests of the tenant get the result.
async fn list(tool: &Tool, caller: &Caller) -> Listed {
    let headers =
        vec![(mcp::TENANT_HEADER, caller.tenant.to_string()), (mcp::OWNER_HEADER, owner(caller).to_string())];
    let all = Session::open(Endpoint::new(tool, headers)?).await?.list().await?;
    let allowed = all.into_iter().filter(|function| tool.calls.contains(&function.name));
    let functions =
        Vec::from_iter(allowed.filter_map(|it| choice::offered(it.name, &it.description, &it.parameters)));
    match functions.iter().map(OfferedFunction::bytes).sum() {
        0 => Err(Unlisted::NoFunction),
        1..=LISTING_BYTES_MAX => Ok(functions.into()),
        _ => Err(Unlisted::TooLarge),
    }
}

const FRESH_FOR: Duration = Duration::from_mins(1);
/// After a failure. Requests that have waited for it get the same.
const ASKED_AGAIN_AFTER: Duration = Duration::from_secs(1);
const KEPT_FOR: Duration = Duration::from_mins(30);
/// A usual one has a few kilobytes.
const LISTINGS_MAX: u64 = 2_000;
/// About 64,000 tokens, which each round would have in its prompt.
const LISTING_BYTES_MAX: usize = 256 << 10;
