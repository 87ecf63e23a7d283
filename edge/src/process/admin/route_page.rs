//! The endpoint `/route`: where this edge would send a request with given properties now, and why.

use crate::Edge;
use crate::base::decision_log::predicted;
use crate::base::servers::Server;
use openai::ErrorObject;
use routing::{Explanation, NoRoute, Prefix, Purpose, RegionSeen, RouteRequest, explain};
use stock::dialect::Lesson;
use types::admin::route::{Candidate, Choice, Learned, Pinned, Route, RouteQuery, RouteRegion, Veto};
use types::intent::Dialect;
use types::{ModelName, NodeKey, Priority, TenantName};

/// Why the query has no response.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CannotExplain {
    #[error("this edge has no routing table yet")]
    NoTable,
    #[error("model {0} is not deployed anywhere")]
    UnknownModel(ModelName),
    #[error("tenant {0} does not exist")]
    UnknownTenant(TenantName),
    #[error("model {0} is private, and tenant {1} does not have it")]
    Private(ModelName, TenantName),
}

/// The decision, and everything that it is based on, as JSON.
pub(crate) fn explained(edge: &Edge, query: &RouteQuery) -> Result<String, CannotExplain> {
    let table = edge.routing_table.load_full().ok_or(CannotExplain::NoTable)?;
    // An adapter runs on the nodes of its base, and only for its tenant.
    let adapter = table.adapters.get(&query.model);
    let base = adapter.map_or(&query.model, |adapter| &adapter.base);
    let tenant = query.tenant.as_ref().or(adapter.map(|adapter| &adapter.tenant));
    let model = table.models.get(base).copied();
    let model = model.ok_or_else(|| CannotExplain::UnknownModel(query.model.clone()))?;
    let (regions, usual) = match tenant {
        Some(name) => {
            let policy = edge.tenants.policy_of(name);
            let policy = policy.ok_or_else(|| CannotExplain::UnknownTenant(name.clone()))?;
            let has_it = match adapter {
                Some(adapter) => adapter.tenant == *name,
                None => edge.tenants.may_know(name, base.as_str(), &table.private),
            };
            has_it
                .then_some(policy)
                .ok_or_else(|| CannotExplain::Private(query.model.clone(), name.clone()))?
        }
        None => (None, Priority::default()),
    };
    let regions = tenant.and_then(|tenant| table.regions_for(base.as_str(), tenant, regions.as_deref()));
    let prefix = Prefix { adapter: adapter.map(|adapter| adapter.key()), ..Prefix::NONE.clone() };
    let priority = query.priority.unwrap_or(usual);
    let prompt_tokens = query.prompt_tokens.unwrap_or(PROMPT_TOKENS_USUAL);
    let now = edge.clock.now();
    let (version, explanation) = {
        let mut health = edge.health();
        let version = routing::version(&mut health, model, regions.as_deref(), now);
        let request = RouteRequest {
            version,
            regions: regions.as_deref(),
            priority,
            prompt_tokens,
            prefix: &prefix,
            tried: &[],
            purpose: Purpose::First,
            family: routing::Family::Agents,
            hardware: None,
            reserved: routing::ReservedAccess::Denied,
        };
        (version, explain(&table, &mut health, &edge.region, request, now, fastrand::u64(..)))
    };
    let is_scaled = table.scaled.contains_key(base);
    let Explanation { outcome, is_panic, regions, candidates, vetoes } = explanation;
    let page = Route {
        from: edge.region.clone(),
        model: query.model.clone(),
        version: version.to_string(),
        tenant: tenant.cloned(),
        priority: priority.as_str().into(),
        prompt_tokens,
        refusal: outcome.as_ref().err().map(|refused| match refused {
            NoRoute::NotReady | NoRoute::Full if is_scaled => {
                format!("{refused}; a request would wait for a replica")
            }
            _ => refused.to_string(),
        }),
        choice: outcome.ok().map(chosen),
        panic: is_panic,
        regions: regions.into_iter().map(seen).collect(),
        candidates: candidates.into_iter().take(CANDIDATES_SHOWN_MAX).map(candidacy).collect(),
        vetoes: vetoes
            .into_iter()
            .take(CANDIDATES_SHOWN_MAX)
            .map(|(node, veto)| {
                let problem = edge.server_status(&node).and_then(|status| status.problem());
                Veto { node, why: veto.as_str().into(), problem }
            })
            .collect(),
        learned: edge
            .servers
            .all()
            .iter()
            .flat_map(|(key, server)| learned(edge, key, server, &query.model))
            .take(CANDIDATES_SHOWN_MAX)
            .collect(),
        pinned: edge
            .servers
            .all()
            .iter()
            .filter(|(_, server)| server.config.models.contains(&query.model))
            .flat_map(|(key, server)| pinned(key, server))
            .take(CANDIDATES_SHOWN_MAX)
            .collect(),
    };
    Ok(proto::json::text(&page))
}

fn chosen(routing::Choice { node, reason, spilled, predicted: prediction, .. }: routing::Choice) -> Choice {
    Choice { node, reason: reason.as_str().into(), spilled, predicted: predicted(prediction) }
}

fn seen(seen: RegionSeen) -> RouteRegion {
    let RegionSeen { region, near_us, wait_us, load_percent, weight_percent, nodes_good, nodes, state } =
        seen;
    let state = state.into();
    RouteRegion { region, state, near_us, wait_us, load_percent, weight_percent, nodes_good, nodes }
}

fn candidacy(candidate: routing::Candidate) -> Candidate {
    let routing::Candidate { node, in_flight, state, forgets_after_seconds, .. } = candidate;
    Candidate {
        node,
        state: state.into(),
        in_flight,
        predicted: predicted(candidate.predicted),
        forgets_after_seconds,
    }
}

pub(super) fn learned(
    edge: &Edge,
    node: &NodeKey,
    server: &Server,
    model: &ModelName,
) -> impl Iterator<Item = Learned> {
    let lessons = server.dialects(edge.clock.now()).into_iter().filter(move |lesson| lesson.model == *model);
    lessons.map(|Lesson { change, tenants, expires_in, .. }| Learned {
        node: node.clone(),
        name: change.name(),
        effect: change.effect(),
        tenants: Some(tenants as u32),
        expires_in_seconds: expires_in.as_secs(),
    })
}

pub(super) fn pinned(node: &NodeKey, server: &Server) -> impl Iterator<Item = Pinned> {
    let dialect = Some(server.config.dialect).filter(|dialect| *dialect != Dialect::Auto);
    let dialect =
        dialect.map(|it| (it.to_string(), "uses this dialect, whatever the server reports".to_owned()));
    let all = dialect.into_iter().chain(server.pinned.list());
    all.map(|(name, effect)| Pinned { node: node.clone(), name, effect })
}

impl CannotExplain {
    pub(crate) fn to_json(&self) -> String {
        ErrorObject::new(self.to_string(), "invalid_request_error", "not_explained").to_json()
    }
}

/// A typical chat of a few turns.
const PROMPT_TOKENS_USUAL: u64 = 256;
/// Keeps the page short in a fleet of thousands of nodes.
const CANDIDATES_SHOWN_MAX: usize = 500;
