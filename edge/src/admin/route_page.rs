//! The page `/route`: where this edge would send a request with given properties now, and why.

use crate::Edge;
use crate::decision_log::Predicted;
use crate::servers::Server;
use openai::ErrorObject;
use routing::{Candidate, Choice, Explanation, Purpose, RegionSeen, RouteRequest, explain};
use serde::{Deserialize, Serialize};
use stock::dialect::Lesson;
use types::{ModelName, NodeKey, Priority, RegionName, TenantName};

/// The properties of the request. The defaults are those of a tenant without a policy.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RouteQuery {
    model: ModelName,
    tenant: Option<TenantName>,
    priority: Option<Priority>,
    prompt_tokens: Option<u64>,
}

/// Why the query has no answer.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CannotExplain {
    #[error("this edge has no routing table yet")]
    NoTable,
    #[error("model {0} is not deployed anywhere")]
    UnknownModel(ModelName),
    #[error("tenant {0} does not exist")]
    UnknownTenant(TenantName),
}

#[derive(Serialize)]
struct Page<'a> {
    from: &'a RegionName,
    model: &'a ModelName,
    version: String,
    tenant: Option<&'a TenantName>,
    priority: Priority,
    prompt_tokens: u64,
    /// Null if the request would be refused.
    choice: Option<Chosen>,
    /// Null if a node would be chosen.
    refusal: Option<String>,
    panic: bool,
    regions: Vec<Seen>,
    candidates: Vec<Candidacy>,
    vetoes: Vec<Vetoed>,
    learned: Vec<Learned>,
}

/// Something that this edge writes differently for a server, because the server has rejected it.
#[derive(Serialize)]
pub(super) struct Learned {
    node: NodeKey,
    name: String,
    effect: String,
    /// For how many tenants; null for all.
    tenants: Option<u32>,
    expires_in_seconds: u64,
}

#[derive(Serialize)]
struct Chosen {
    node: String,
    reason: &'static str,
    spilled: bool,
    predicted: Predicted,
}

#[derive(Serialize)]
struct Seen {
    region: String,
    state: &'static str,
    near_us: u64,
    wait_us: u64,
    load_percent: u64,
    weight_percent: u64,
    nodes_good: u64,
    nodes: u64,
}

#[derive(Serialize)]
struct Candidacy {
    node: String,
    state: &'static str,
    in_flight: u32,
    predicted: Predicted,
}

#[derive(Serialize)]
struct Vetoed {
    node: String,
    why: &'static str,
    /// What is wrong with a server without an agent, and what to do about it.
    problem: Option<String>,
}

/// The decision, and everything that it is based on, as JSON.
pub(crate) fn explained(edge: &Edge, query: &RouteQuery) -> Result<String, CannotExplain> {
    let table = edge.routing_table.load_full().ok_or(CannotExplain::NoTable)?;
    let model = table.models.get(&query.model).copied();
    let model = model.ok_or_else(|| CannotExplain::UnknownModel(query.model.clone()))?;
    let (regions, usual) = match &query.tenant {
        Some(name) => {
            let policy = edge.tenants.policy_of(name);
            policy.ok_or_else(|| CannotExplain::UnknownTenant(name.clone()))?
        }
        None => (None, Priority::default()),
    };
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
            prefix: routing::Prefix::NONE,
            tried: &[],
            purpose: Purpose::First,
            family: routing::Family::Agents,
        };
        (version, explain(&table, &mut health, &edge.region, request, now, fastrand::u64(..)))
    };
    let Explanation { outcome, is_panic, regions, candidates, vetoes } = explanation;
    let page = Page {
        from: &edge.region,
        model: &query.model,
        version: version.to_string(),
        tenant: query.tenant.as_ref(),
        priority,
        prompt_tokens,
        refusal: outcome.as_ref().err().map(ToString::to_string),
        choice: outcome.ok().map(chosen),
        panic: is_panic,
        regions: regions.into_iter().map(seen).collect(),
        candidates: candidates.into_iter().take(CANDIDATES_SHOWN_MAX).map(candidacy).collect(),
        vetoes: vetoes
            .into_iter()
            .take(CANDIDATES_SHOWN_MAX)
            .map(|(node, veto)| {
                let problem = edge.server_status(&node).and_then(|status| status.problem());
                Vetoed { node: node.to_string(), why: veto.as_str(), problem }
            })
            .collect(),
        learned: edge
            .servers
            .all()
            .iter()
            .flat_map(|(key, server)| Learned::of(edge, key, server, &query.model))
            .take(CANDIDATES_SHOWN_MAX)
            .collect(),
    };
    Ok(serde_json::to_string(&page).expect("strings and numbers always serialise"))
}

fn chosen(choice: Choice) -> Chosen {
    let (node, reason) = (choice.node.to_string(), choice.reason.as_str());
    Chosen { node, reason, spilled: choice.spilled, predicted: choice.predicted.into() }
}

fn seen(seen: RegionSeen) -> Seen {
    let RegionSeen { region, near_us, wait_us, load_percent, weight_percent, nodes_good, nodes, state } =
        seen;
    let region = region.to_string();
    Seen { region, state, near_us, wait_us, load_percent, weight_percent, nodes_good, nodes }
}

fn candidacy(candidate: Candidate) -> Candidacy {
    let Candidate { node, predicted, in_flight, state, .. } = candidate;
    Candidacy { node: node.to_string(), state, in_flight, predicted: predicted.into() }
}

impl Learned {
    pub(super) fn of(
        edge: &Edge,
        node: &NodeKey,
        server: &Server,
        model: &ModelName,
    ) -> impl Iterator<Item = Self> {
        let lessons =
            server.dialects(edge.clock.now()).into_iter().filter(move |lesson| lesson.model == *model);
        lessons.map(|Lesson { name, effect, tenants, expires_in, .. }| Self {
            node: node.clone(),
            name,
            effect,
            tenants,
            expires_in_seconds: expires_in.as_secs(),
        })
    }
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
