//! The small MCP server of `rhumb up --tool`, which drills use too. It has no sessions, and responds with JSON.

use crate::layout::Layout;
use anyhow::Context;
use axum::Router;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, StatusCode};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use tokio::sync::Mutex;

/// Gets the id of each call, which is held up until the future ends.
pub type BeforeCall = Box<dyn Fn(&str) -> BoxFuture<'static, ()> + Send + Sync>;

struct Server {
    before_call: BeforeCall,
    /// By owner, so that no tenant or subject sees another's count.
    counts: Mutex<BTreeMap<String, u64>>,
}

/// It has a thread of its own, so that it does not delay the emulated links.
pub fn start(layout: &Layout) -> anyhow::Result<()> {
    let address = layout.tool_server();
    let listener = TcpListener::bind(address).with_context(|| format!("cannot listen on {address}"))?;
    listener.set_nonblocking(true)?;
    let routes = routes(Box::new(|_| Box::pin(async {})));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let serve = async { axum::serve(tokio::net::TcpListener::from_std(listener)?, routes).await };
    std::thread::Builder::new().name("tool-server".to_owned()).spawn(move || runtime.block_on(serve))?;
    Ok(())
}

pub fn routes(before_call: BeforeCall) -> Router {
    Router::new()
        .route(PATH, post(respond))
        .with_state(Arc::new(Server { before_call, counts: Mutex::default() }))
}

pub fn url(address: SocketAddr) -> String {
    format!("http://{address}{PATH}")
}

async fn respond(State(server): State<Arc<Server>>, headers: HeaderMap, body: Bytes) -> Response {
    let Ok(request) = serde_json::from_slice::<Value>(&body) else {
        return (StatusCode::BAD_REQUEST, "the body must be a JSON-RPC request\n").into_response();
    };
    let Some(id) = request.get("id") else { return StatusCode::ACCEPTED.into_response() };
    let result = match request["method"].as_str() {
        Some("initialize") => Some(json!({
            "protocolVersion": "2025-11-25",
            "capabilities": {"tools": {}},
            "serverInfo": {"name": "rhumb-sandbox", "version": env!("CARGO_PKG_VERSION")},
        })),
        Some("ping") => Some(json!({})),
        Some("tools/list") => Some(functions()),
        Some("tools/call") => Some(server.call(&request["params"], &headers).await),
        _ => None,
    };
    let reply = match result {
        Some(result) => json!({"jsonrpc": "2.0", "id": id, "result": result}),
        None => json!({"jsonrpc": "2.0", "id": id, "error": {"code": -32601, "message": "Method not found"}}),
    };
    ([(CONTENT_TYPE, "application/json")], reply.to_string()).into_response()
}

impl Server {
    async fn call(&self, call: &Value, headers: &HeaderMap) -> Value {
        (self.before_call)(call["_meta"][mcp::CALL_ID].as_str().unwrap_or_default()).await;
        let owner = headers.get(mcp::OWNER_HEADER).and_then(|owner| owner.to_str().ok());
        let output = match (call["name"].as_str(), call["arguments"]["query"].as_str()) {
            (Some(SEARCH), Some(query)) => Ok(search(query)),
            (Some(SEARCH), None) => Err("`query` must be a string"),
            (Some(COUNT), _) => self.count(owner.unwrap_or_default()).await,
            _ => Err("there is no such function"),
        };
        let is_error = output.is_err();
        json!({"content": [{"type": "text", "text": output.unwrap_or_else(str::to_owned)}], "isError": is_error})
    }

    async fn count(&self, owner: &str) -> Result<String, &'static str> {
        let mut counts = self.counts.lock().await;
        if counts.len() >= OWNERS_MAX && !counts.contains_key(owner) {
            return Err("there are too many counters");
        }
        let count = counts.entry(owner.to_owned()).or_default();
        *count += 1;
        Ok(count.to_string())
    }
}

fn functions() -> Value {
    let query = json!({"query": {"type": "string"}});
    json!({"tools": [
        {
            "name": SEARCH,
            "description": "Searches the manual of Rhumb.",
            "inputSchema": {"type": "object", "properties": query, "required": ["query"]},
        },
        {
            "name": COUNT,
            "description": "Adds one to your counter, and returns it.",
            "inputSchema": {"type": "object", "properties": {}, "additionalProperties": false},
        },
    ]})
}

/// The page that has most words of the query.
fn search(query: &str) -> String {
    let query = query.to_lowercase();
    let matches = |text: &str| {
        let text = text.to_lowercase();
        query
            .split(|it: char| !it.is_alphanumeric())
            .filter(|word| word.len() > 3 && text.contains(word))
            .count()
    };
    let (title, text) = PAGES.iter().rev().max_by_key(|(_, text)| matches(text)).unwrap_or(&PAGES[0]);
    format!("Title: {title}\nURL: https://docs.rhumb.test/{}\nText: {text}", title.to_lowercase())
}

pub const SEARCH: &str = "search";
pub const COUNT: &str = "count";
const PATH: &str = "/mcp";
const OWNERS_MAX: usize = 10_000;
const PAGES: [(&str, &str); 4] = [
    ("Rhumb", "Rhumb is one endpoint in front of GPU fleets in many regions."),
    ("Edges", "An edge routes each request by geography, health and load."),
    ("Voters", "Voters keep the state of the control plane, and replicate it by Raft."),
    ("Agents", "A region agent supervises engines, and reports their queue depth."),
];
