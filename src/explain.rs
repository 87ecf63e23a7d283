//! `rhumb request`: why an edge chooses a node, and what happened to requests.
//!
//! Its commands ask edges: through the voters of a cluster, or at the admin addresses of the sandbox or of `--edge`.

mod list;

use crate::commands::context::{self, ContextOptions};
use crate::commands::status::render::{cell, section};
use clap::{Args, Subcommand};
use futures_util::future::join_all;
use operator::Cluster;
use operator::explain::{self, Question, Response, millis};
use outbound::probe;
use sandbox::{kept_layout, known_region};
use serde::de::DeserializeOwned;
use std::net::SocketAddr;
use terminal::options::Output;
use terminal::table::table;
use types::admin::request::{RequestTrace, Step};
use types::admin::route::{self, Learned, Pinned, Predicted, RouteQuery};
use types::{ModelName, Priority, RegionName, TenantName};

#[derive(Debug, Args)]
pub struct Route {
    /// Model to request
    #[arg(long)]
    model: ModelName,
    /// Region of the edge to ask
    #[arg(long, value_name = "REGION", required_unless_present = "edge")]
    from: Option<RegionName>,
    /// Tenant whose policy sets the allowed regions and the priority [default: no policy]
    #[arg(long)]
    tenant: Option<TenantName>,
    /// Priority, if not the one in the tenant's policy
    #[arg(long)]
    priority: Option<Priority>,
    /// Length of the prompt in tokens [default: 256]
    #[arg(long, value_name = "N")]
    prompt_tokens: Option<u64>,
    #[command(flatten)]
    edges: Edges,
    #[command(flatten)]
    output: Output,
}

#[derive(Debug, Subcommand)]
pub enum Request {
    /// List the latest requests, newest first
    ///
    /// If more match than fit, each tenant and error code gets an equal share of the list.
    List(Box<list::List>),
    /// Show how a request was routed and how it ended
    ///
    /// Each edge remembers its last ten thousand requests and also asks the other edges in its configuration.
    Explain {
        /// The `id` of a response, or its `x-request-id` header
        id: String,
        #[command(flatten)]
        edges: Edges,
        #[command(flatten)]
        output: Output,
    },
    /// Show which node would get a request now, and why each other node was not chosen
    Route(Route),
}

/// The edges to ask.
#[derive(Debug, Args)]
pub struct Edges {
    /// Admin address of an edge, to ask it without the control plane; can be repeated
    #[arg(long, value_name = "ADDRESS")]
    edge: Vec<SocketAddr>,
    #[command(flatten)]
    context: ContextOptions,
}

/// How edges are reached.
enum Way {
    Voters(Cluster),
    Direct(Vec<SocketAddr>),
}

impl Edges {
    /// Asks the edges of one region, or of all regions.
    async fn ask<T: DeserializeOwned>(
        self,
        question: Question<T>,
        from: Option<RegionName>,
    ) -> anyhow::Result<T> {
        match self.way(from.clone()).await? {
            Way::Voters(cluster) => Ok(question.ask(&cluster, from.as_ref()).await?),
            Way::Direct(addresses) => {
                let responses = ask_directly(addresses, question.path()).await;
                // As text, since hints about voters do not apply here.
                question
                    .first(responses.into_iter().map(|(_, it)| it))
                    .map_err(|error| anyhow::anyhow!("{error}"))
            }
        }
    }

    async fn way(self, from: Option<RegionName>) -> anyhow::Result<Way> {
        if !self.edge.is_empty() {
            return Ok(Way::Direct(self.edge));
        }
        if let Some(file) = self.context.named() {
            return Ok(Way::Voters(context::connect(&file).await?));
        }
        let paths = self.context.sandbox()?;
        let from = from.map(|from| known_region(&paths, from)).transpose()?;
        let layout = kept_layout(&paths)?;
        let hosts = layout.hosts().filter(|host| from.as_ref().is_none_or(|from| host.region == *from));
        Ok(Way::Direct(hosts.map(|host| host.edge_admin()).collect()))
    }
}

async fn ask_directly(addresses: Vec<SocketAddr>, path: &str) -> Vec<(SocketAddr, Response)> {
    let get = async |edge| match probe::get(edge, path).await {
        Ok((status, body)) => (edge, Ok((status.as_u16().into(), body.into()))),
        Err(error) => (edge, Err(error.to_string())),
    };
    join_all(addresses.into_iter().map(get)).await
}

impl Route {
    pub async fn run(self) -> anyhow::Result<()> {
        let Self { model, from, tenant, priority, prompt_tokens, edges, output } = self;
        let question = explain::route(&RouteQuery { model, tenant, priority, prompt_tokens });
        let route = edges.ask(question, from).await?;
        output.print(&route, || render_route(&route))
    }
}

impl Request {
    pub async fn run(self) -> anyhow::Result<()> {
        match self {
            Self::List(list) => list.run().await,
            Self::Route(route) => route.run().await,
            Self::Explain { id, edges, output } => {
                let request = edges.ask(explain::request(&id)?, None).await?;
                output.print(&request, || render_request(&request))
            }
        }
    }
}

fn render_route(route: &route::Route) -> String {
    let route::Route { model, from, prompt_tokens, priority, .. } = route;
    let tenant = route.tenant.as_ref().map_or("a tenant without a policy", TenantName::as_str);
    let mut text =
        format!("{model} for {tenant} from {from}, {prompt_tokens} prompt tokens, priority {priority}\n");
    text += &match &route.choice {
        None => format!("rejected: {}\n", cell(route.refusal.as_ref(), "")),
        Some(route::Choice { node, reason, spilled, predicted }) => format!(
            "routed to {node} ({reason}{}), first token expected after {}\n",
            if *spilled { ", nearer nodes are too busy" } else { "" },
            millis(predicted.total_us),
        ),
    };
    if route.panic {
        text += "less than half of the capacity looks healthy, so health checks are ignored\n";
    }
    let regions = route.regions.iter().map(|it| {
        [
            it.region.to_string(),
            format!("{}/{}", it.nodes_good, it.nodes),
            format!("{} %", it.load_percent),
            format!("{} %", it.weight_percent),
            millis(it.near_us),
            millis(it.wait_us),
            it.state.to_string(),
        ]
    });
    let candidates = route.candidates.iter().map(|it| {
        let Predicted { total_us, rtt_us, queue_us, slot_us, prefill_us, memory_us } = it.predicted;
        let [total, rtt, queue, slot, prefill, memory] =
            [total_us, rtt_us, queue_us, slot_us, prefill_us, memory_us].map(millis);
        [
            it.node.to_string(),
            total,
            rtt,
            queue,
            slot,
            prefill,
            memory,
            it.in_flight.to_string(),
            match it.forgets_after_seconds {
                Some(seconds) => format!("{}; forgets prompts after {seconds} s", it.state),
                None => it.state.to_string(),
            },
        ]
    });
    let vetoes = route.vetoes.iter();
    let vetoes = vetoes.map(|it| [it.node.to_string(), it.problem.as_deref().unwrap_or(&it.why).to_owned()]);
    let tables = [
        section(["REGION", "HEALTHY", "LOAD", "WEIGHT", "TTFT", "WAIT", "STATE"], regions),
        section(
            ["NODE", "TOTAL", "RTT", "QUEUE", "SLOT", "PREFILL", "MEMORY", "IN FLIGHT", "STATE"],
            candidates,
        ),
        section(["EXCLUDED", "REASON"], vetoes),
    ];
    text.extend(tables.iter().flatten().flat_map(|table| ["\n", table]));
    text + &render_dialects(&route.pinned, &route.learned)
}

/// What the edge writes differently for single servers. Empty if there is nothing.
pub fn render_dialects(pinned: &[Pinned], lessons: &[Learned]) -> String {
    let pinned = pinned.iter().map(|it| [it.node.to_string(), it.name.clone(), it.effect.clone()]);
    let rows = lessons.iter().map(|it| {
        let tenants = it.tenants.map_or("all".to_owned(), |count| count.to_string());
        let expires = format!("{} min", it.expires_in_seconds.div_ceil(60));
        [it.node.to_string(), it.name.clone(), tenants, expires, it.effect.clone()]
    });
    let tables = [
        section(["SERVER", "PINNED", "THE EDGE"], pinned),
        section(["SERVER", "LEARNED", "TENANTS", "EXPIRES IN", "THE EDGE"], rows),
    ];
    tables.iter().flatten().flat_map(|table| ["\n", table]).collect()
}

fn render_request(request: &RequestTrace) -> String {
    let RequestTrace { id, tenant, edge, steps, steps_left_out, .. } = request;
    let whose = tenant.as_ref().map_or("without a known key".to_owned(), |it| format!("of tenant {it}"));
    let mut text = format!("request {id} {whose}, reported by edge {edge}\n");
    let subject = request.subject.map(|subject| format!(", subject {subject}")).unwrap_or_default();
    let issuer = request.issuer.as_ref().map(|issuer| format!(" of issuer {issuer}")).unwrap_or_default();
    text.extend(request.key.map(|key| format!("key {key}{subject}{issuer}\n")));
    text.extend(request.address.map(|address| format!("address {address}\n")));
    text.extend(request.response_id.as_ref().map(|id| format!("response {}\n", id.escape_debug())));
    let name = request.version_name.as_ref().map(|name| format!("{name}, ")).unwrap_or_default();
    text.extend(request.version.as_ref().map(|version| format!("version {name}{version}\n")));
    text.extend(request.trace_id.as_ref().map(|trace| format!("trace {trace}\n")));
    let failure = request.ended.as_ref().and_then(|end| end.code.as_ref().zip(end.fault.as_ref()));
    text.extend(failure.map(|(code, fault)| format!("not served: {code} (fault: {fault})\n")));
    text.push('\n');
    text += &table(["TIME", "EVENT", "DETAILS"], steps.iter().map(render_step));
    if *steps_left_out > 0 {
        text += &format!("and {steps_left_out} more steps\n");
    }
    let Some(end) = &request.ended else { return text + "\nstill running\n" };
    text + &format!(
        "\n{} with status {} after {} ms: {} attempts, {} prompt and {} completion tokens, first token after {} ms\n",
        end.ended,
        cell(end.status, ""),
        end.duration_ms,
        end.attempts,
        end.prompt_tokens,
        end.completion_tokens,
        cell(end.first_token_ms, ""),
    )
}

fn render_step(Step { at_us, event }: &Step) -> [String; 3] {
    let (what, details) = explain::in_words(event);
    [format!("+{}", millis(*at_us)), what, details]
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn predicted() -> Value {
        json!({"rtt_us": 400, "queue_us": 0, "slot_us": 0, "prefill_us": 6_000, "memory_us": 0, "total_us": 6_400})
    }

    /// From a newer edge, with a field, a word and an event that this release does not know.
    #[test]
    fn a_request_is_shown_step_by_step() {
        let page = json!({
            "id": "0f", "edge": "us-east/e1", "tenant": "acme", "version": null, "steps_left_out": 0,
            "began_unix_ms": 7, "cost": 3,
            "steps": [
                {"at_us": 150, "what": "sent", "attempt": 1, "node": "us-east/n1", "purpose": "first",
                 "reason": "cheapest", "predicted": predicted()},
                {"at_us": 500_000, "what": "moved", "to": "eu-west/n1"},
                {"at_us": 900_000, "what": "broke", "position": 7, "why": "the stream broke"},
                {"at_us": 1_200_000, "what": "resumed", "position": 7, "exactness": "exact", "gap_ms": 320},
            ],
            "ended": {"ended": "complete", "status": 200, "attempts": 2, "prompt_tokens": 5,
                      "completion_tokens": 20, "first_token_ms": 31, "duration_ms": 2_000},
        });
        insta::assert_snapshot!(render_request(&serde_json::from_value(page).unwrap()));
    }

    /// From an older edge, without `learned` and `problem`.
    #[test]
    fn a_route_is_shown_with_all_candidates() {
        let page = json!({
            "from": "us-east", "model": "house", "tenant": null, "priority": "standard", "prompt_tokens": 256,
            "choice": {"node": "us-east/n1", "reason": "balanced", "spilled": false, "predicted": predicted()},
            "version": "sha256:01", "refusal": null, "panic": false,
            "regions": [{"region": "us-east", "state": "has room", "near_us": 6_400, "wait_us": 0,
                         "load_percent": 12, "weight_percent": 100, "nodes_good": 1, "nodes": 1}],
            "candidates": [{"node": "us-east/n1", "state": "could take it", "in_flight": 2,
                            "predicted": predicted()}],
            "vetoes": [{"node": "eu-west/n1", "why": "drained"}],
        });
        insta::assert_snapshot!(render_route(&serde_json::from_value(page).unwrap()));
    }
}
