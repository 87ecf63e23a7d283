//! `rhumb route explain` and `rhumb request explain`: why an edge chooses a node, and what happened to a request.
//!
//! Both read pages of edges: through the voters of a cluster, or at the admin addresses of the sandbox or of `--edge`.

use crate::commands::context::ContextOptions;
use crate::options::Output;
use crate::sandbox::{kept_layout, known_region};
use crate::table::table;
use anyhow::{Context, bail};
use bytes::Bytes;
use clap::{Args, Subcommand};
use client::operator::processes::Process;
use futures_util::future::join_all;
use http::StatusCode;
use identity::Role;
use outbound::probe;
use serde_json::Value;
use std::fmt::Write;
use std::net::SocketAddr;
use types::{ModelName, Priority, RegionName, TenantName};

#[derive(Debug, Subcommand)]
pub enum Route {
    /// Show which node would get a request now, and why each other node was not chosen
    Explain {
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
    },
}

#[derive(Debug, Subcommand)]
pub enum Request {
    /// Show how a request was routed and how it ended
    ///
    /// Each edge remembers its last ten thousand requests and also asks the other edges in its configuration.
    Explain {
        /// The `id` of an answer, or its `x-request-id` header
        id: String,
        #[command(flatten)]
        edges: Edges,
        #[command(flatten)]
        output: Output,
    },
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

/// The name of an edge, and its status and page or why there is none.
type Answer = (String, Result<(StatusCode, Bytes), String>);

impl Edges {
    /// Asks the edges of one region, or of all regions.
    fn ask(&self, from: Option<&RegionName>, path: &str) -> anyhow::Result<Value> {
        if !self.edge.is_empty() {
            return first_page(ask_addresses(&self.edge, path));
        }
        if let Some(file) = self.context.named() {
            return first_page(ask_cluster(&file, from, path)?);
        }
        let paths = self.context.sandbox()?;
        if let Some(from) = from {
            known_region(&paths, from.clone())?;
        }
        let layout = kept_layout(&paths)?;
        let of_region = layout.hosts().filter(|host| from.is_none_or(|from| host.region == *from));
        first_page(ask_addresses(&of_region.map(|host| host.edge_admin()).collect::<Vec<_>>(), path))
    }
}

impl Route {
    pub fn run(self) -> anyhow::Result<()> {
        let Self::Explain { model, from, tenant, priority, prompt_tokens, edges, output } = self;
        let mut path = format!("/route?model={model}");
        if let Some(tenant) = tenant {
            write!(path, "&tenant={tenant}")?;
        }
        if let Some(priority) = priority {
            write!(path, "&priority={priority}")?;
        }
        if let Some(tokens) = prompt_tokens {
            write!(path, "&prompt_tokens={tokens}")?;
        }
        let page = edges.ask(from.as_ref(), &path)?;
        output.print(&page, || route_shown(&page))
    }
}

impl Request {
    pub fn run(self) -> anyhow::Result<()> {
        let Self::Explain { id, edges, output } = self;
        if id.is_empty()
            || !id.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_')
        {
            bail!(
                "{id:?} is not a request ID; a request ID looks like chatcmpl-0123456789abcdef0123456789abcdef"
            );
        }
        let page = edges.ask(None, &format!("/requests/{id}"))?;
        output.print(&page, || request_shown(&page))
    }
}

#[tokio::main(flavor = "current_thread")]
async fn ask_addresses(edges: &[SocketAddr], path: &str) -> Vec<Answer> {
    let ask = async |edge: &SocketAddr| {
        (edge.to_string(), probe::get(*edge, path).await.map_err(|error| error.to_string()))
    };
    join_all(edges.iter().map(ask)).await
}

#[tokio::main(flavor = "current_thread")]
async fn ask_cluster(
    file: &std::path::Path,
    from: Option<&RegionName>,
    path: &str,
) -> anyhow::Result<Vec<Answer>> {
    let cluster = crate::commands::context::connect(file).await?;
    let mut edges = cluster.operator().processes().await;
    edges.retain(|it| it.role == Role::Edge && from.is_none_or(|from| it.host.region == *from));
    if edges.is_empty() {
        // Also explains why no voter answers.
        operator::member::list(&cluster).await?;
        bail!("no such edge reaches a voter; `rhumb host list` shows all, and --edge asks one directly");
    }
    let ask = async |edge: &Process| {
        let answer = edge.page(path).await.map_err(|error| operator::Error::from(error).to_string());
        let status = |status: u32| {
            status
                .try_into()
                .ok()
                .and_then(|it| StatusCode::from_u16(it).ok())
                .unwrap_or(StatusCode::BAD_GATEWAY)
        };
        (edge.host.to_string(), answer.map(|answer| (status(answer.status), answer.body)))
    };
    Ok(join_all(edges.iter().map(ask)).await)
}

/// The page from the first edge that has it. If none does, the error lists what each one answered.
fn first_page(answers: Vec<Answer>) -> anyhow::Result<Value> {
    let mut messages = Vec::new();
    for (edge, answer) in answers {
        match answer {
            Ok((StatusCode::OK, body)) => {
                return serde_json::from_slice(&body).with_context(|| {
                    format!("{edge} did not answer with JSON; it may run another version of Rhumb")
                });
            }
            Ok((_, body)) => {
                let error: Value = serde_json::from_slice(&body).unwrap_or_default();
                messages.push(
                    error["error"]["message"]
                        .as_str()
                        .unwrap_or("page not found; the edge may run another version of Rhumb")
                        .to_owned(),
                );
            }
            Err(error) => messages.push(error),
        }
    }
    messages.sort_unstable();
    messages.dedup();
    bail!("no edge could answer: {}", messages.join("; "))
}

fn route_shown(page: &Value) -> String {
    let mut text = String::new();
    let mut line = |words: String| {
        text += &words;
        text.push('\n');
    };
    let of = |value: &Value| value.as_str().unwrap_or("-").to_owned();
    line(format!(
        "{} for {} from {}, {} prompt tokens, priority {}",
        of(&page["model"]),
        page["tenant"].as_str().unwrap_or("a tenant without a policy"),
        of(&page["from"]),
        page["prompt_tokens"],
        of(&page["priority"]),
    ));
    match &page["choice"] {
        Value::Null => line(format!("rejected: {}", of(&page["refusal"]))),
        choice => line(format!(
            "routed to {} ({}{}), first token expected after {}",
            of(&choice["node"]),
            of(&choice["reason"]),
            if choice["spilled"] == true { ", nearer nodes are too busy" } else { "" },
            millis(&choice["predicted"]["total_us"]),
        )),
    }
    if page["panic"] == true {
        line("less than half of the capacity looks healthy, so health checks are ignored".to_owned());
    }
    let rows = |name: &str| page[name].as_array().cloned().unwrap_or_default();
    let head = ["REGION", "HEALTHY", "LOAD", "WEIGHT", "TTFT", "WAIT", "STATE"].map(str::to_owned);
    let region = |row: Value| {
        [
            of(&row["region"]),
            format!("{}/{}", row["nodes_good"], row["nodes"]),
            format!("{} %", row["load_percent"]),
            format!("{} %", row["weight_percent"]),
            millis(&row["near_us"]),
            millis(&row["wait_us"]),
            of(&row["state"]),
        ]
    };
    line(format!("\n{}", table(head, rows("regions").into_iter().map(region))));
    let head = ["NODE", "TOTAL", "RTT", "QUEUE", "SLOT", "PREFILL", "MEMORY", "IN FLIGHT", "STATE"];
    let candidate = |row: Value| {
        let part = |name: &str| millis(&row["predicted"][name]);
        [
            of(&row["node"]),
            part("total_us"),
            part("rtt_us"),
            part("queue_us"),
            part("slot_us"),
            part("prefill_us"),
            part("memory_us"),
            row["in_flight"].to_string(),
            of(&row["state"]),
        ]
    };
    text += &table(head.map(str::to_owned), rows("candidates").into_iter().map(candidate));
    let vetoes = rows("vetoes");
    if !vetoes.is_empty() {
        let veto = |row: Value| {
            [of(&row["node"]), of(&row[if row["problem"].is_null() { "why" } else { "problem" }])]
        };
        text.push('\n');
        text += &table(["EXCLUDED", "REASON"].map(str::to_owned), vetoes.into_iter().map(veto));
    }
    text + &learned_shown(page)
}

/// What the edge writes differently for servers that have rejected something. Empty if there is nothing.
pub fn learned_shown(page: &Value) -> String {
    let Some(lessons) = page["learned"].as_array().filter(|lessons| !lessons.is_empty()) else {
        return String::new();
    };
    let row = |lesson: &Value| {
        let [node, name, effect] =
            ["node", "name", "effect"].map(|name| lesson[name].as_str().unwrap_or("-").to_owned());
        let tenants = lesson["tenants"].as_u64().map_or("all".to_owned(), |count| count.to_string());
        let minutes = lesson["expires_in_seconds"].as_u64().unwrap_or_default().div_ceil(60);
        [node, name, tenants, format!("{minutes} min"), effect]
    };
    let head = ["SERVER", "LEARNED", "TENANTS", "EXPIRES IN", "THE EDGE"].map(str::to_owned);
    format!("\n{}", table(head, lessons.iter().map(row)))
}

fn request_shown(page: &Value) -> String {
    let of = |value: &Value| match value {
        Value::String(text) => text.clone(),
        Value::Null => "-".to_owned(),
        other => other.to_string(),
    };
    let mut text = format!(
        "request {} of tenant {}, reported by edge {}\n",
        of(&page["id"]),
        of(&page["tenant"]),
        of(&page["edge"])
    );
    if page["version"].is_string() {
        text += &format!("version {}\n", of(&page["version"]));
    }
    text.push('\n');
    let steps = page["steps"].as_array().cloned().unwrap_or_default();
    let step = |step: Value| {
        let what = of(&step["what"]);
        let facts = match what.as_str() {
            "sent" => format!(
                "attempt {} to {} ({}, {}), first token expected in {}",
                step["attempt"],
                of(&step["node"]),
                of(&step["purpose"]),
                of(&step["reason"]),
                millis(&step["predicted"]["total_us"]),
            ),
            "resumed" => {
                format!(
                    "{}, after token {}, {} ms gap",
                    of(&step["exactness"]),
                    step["position"],
                    step["gap_ms"]
                )
            }
            _ => {
                let fields = step.as_object().into_iter().flatten();
                let fields = fields.filter(|(name, _)| !matches!(name.as_str(), "at_us" | "what"));
                fields.map(|(name, value)| format!("{name} {}", of(value))).collect::<Vec<_>>().join(", ")
            }
        };
        [format!("+{}", millis(&step["at_us"])), what, facts]
    };
    text += &table(["TIME", "EVENT", "DETAILS"].map(str::to_owned), steps.into_iter().map(step));
    if page["steps_left_out"].as_u64().unwrap_or(0) > 0 {
        text += &format!("and {} more steps\n", page["steps_left_out"]);
    }
    match &page["ended"] {
        Value::Null => text += "\nstill running\n",
        ended => {
            text += &format!(
                "\n{} with status {} after {} ms: {} attempts, {} prompt and {} completion tokens, first token after {} ms\n",
                of(&ended["ended"]),
                of(&ended["status"]),
                ended["duration_ms"],
                ended["attempts"],
                ended["prompt_tokens"],
                ended["completion_tokens"],
                of(&ended["first_token_ms"]),
            );
        }
    }
    text
}

/// Microseconds, printed as milliseconds.
fn millis(us: &Value) -> String {
    us.as_u64().map_or_else(|| "-".to_owned(), |us| format!("{:.1} ms", us as f64 / 1000.0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_request_is_shown_step_by_step() {
        let page = json!({
            "id": "0f", "edge": "us-east/e1", "tenant": "acme", "version": null, "steps_left_out": 0,
            "steps": [
                {"at_us": 150, "what": "sent", "attempt": 1, "node": "us-east/n1", "purpose": "first",
                 "reason": "balanced", "predicted": {"total_us": 12_300}},
                {"at_us": 900_000, "what": "broke", "position": 7, "why": "the stream broke"},
                {"at_us": 1_200_000, "what": "resumed", "position": 7, "exactness": "exact", "gap_ms": 320},
            ],
            "ended": {"ended": "complete", "status": 200, "attempts": 2, "prompt_tokens": 5,
                      "completion_tokens": 20, "first_token_ms": 31, "duration_ms": 2_000},
        });
        insta::assert_snapshot!(request_shown(&page));
    }

    #[test]
    fn a_route_is_shown_with_all_candidates() {
        let predicted = json!({"rtt_us": 400, "queue_us": 0, "slot_us": 0, "prefill_us": 6_000, "memory_us": 0,
                               "total_us": 6_400});
        let page = json!({
            "from": "us-east", "model": "house", "tenant": null, "priority": "standard", "prompt_tokens": 256,
            "choice": {"node": "us-east/n1", "reason": "balanced", "spilled": false, "predicted": predicted},
            "refusal": null, "panic": false,
            "regions": [{"region": "us-east", "state": "has room", "near_us": 6_400, "wait_us": 0,
                         "load_percent": 12, "weight_percent": 100, "nodes_good": 1, "nodes": 1}],
            "candidates": [{"node": "us-east/n1", "state": "could take it", "in_flight": 2,
                            "predicted": predicted}],
            "vetoes": [{"node": "eu-west/n1", "why": "drained"}],
        });
        insta::assert_snapshot!(route_shown(&page));
    }
}
