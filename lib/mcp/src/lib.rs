//! Calls the operator's MCP servers over HTTP. Only this package knows `rmcp`, whose interface changes often.
//!
//! It never repeats a call, follows no redirect and no link, and bounds the time and the size of each response.
//! All work runs on a thread of its own, so that a large result delays no request of an edge.

mod failure;

pub use failure::Failure;

use daemon::sabotage;
use rmcp::model::{
    CallToolRequestParams, CallToolResponse, CallToolResult, ClientConfig, ContentBlock, ErrorCode,
    ErrorData, Implementation, MetaObject, PaginatedRequestParams, ProtocolVersion, RequestMetaObject,
    ResourceContents,
};
use rmcp::service::{ClientLifecycleMode, ClientServiceExt, RunningService};
use rmcp::transport::StreamableHttpClientTransport;
use rmcp::transport::common::client_side_sse::NeverRetry;
use rmcp::transport::streamable_http_client::StreamableHttpClientTransportConfig;
use rmcp::{Peer, RoleClient, ServiceError};
use serde::Serialize;
use serde_json::{Map, Value};
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use tokio::runtime::Runtime;
use tokio_util::task::AbortOnDropHandle;
use types::ServerKey;
use types::intent::Tool;

/// The name of the tenant.
pub const TENANT_HEADER: &str = "rhumb-tenant";
/// The key under which a server keeps data. No other tenant or subject ever has the same.
pub const OWNER_HEADER: &str = "rhumb-owner";
/// The hashed subject of a token.
pub const SUBJECT_HEADER: &str = "rhumb-subject";
/// The key in `_meta` of a call's id.
pub const CALL_ID: &str = "rhumb/call-id";

/// A server, and who calls it. Only a [`Tool`] can give the address.
pub struct Endpoint(StreamableHttpClientTransportConfig);

/// A session with one server, if that has sessions. Dropping it ends the session.
pub struct Session(RunningService<RoleClient, ClientConfig>);

/// What MCP calls a tool.
#[derive(Debug, Clone, Serialize)]
pub struct Function {
    pub name: String,
    pub description: String,
    /// A JSON schema.
    pub parameters: Value,
}

/// The result of a call, as text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Output {
    pub text: String,
    pub is_error: bool,
}

impl Endpoint {
    /// Reads the tool's secret from the environment. Each request to the server has the `headers`.
    pub fn new(tool: &Tool, headers: Vec<(&'static str, String)>) -> Result<Self, Failure> {
        let headers = headers.into_iter().filter_map(|(name, value)| {
            Some((http::HeaderName::from_static(name), value.into_bytes().try_into().ok()?))
        });
        let mut config = StreamableHttpClientTransportConfig::with_uri(tool.url.as_str())
            .custom_headers(headers.collect())
            .max_sse_event_size(RESPONSE_BYTES_MAX)
            .max_json_response_size(RESPONSE_BYTES_MAX)
            .reinit_on_expired_session(false);
        config.retry_config = Arc::new(NeverRetry::default());
        if let Some(name) = &tool.secret {
            let key = outbound::variable(name.as_str()).and_then(|value| value.parse::<ServerKey>().ok());
            let token = key.as_ref().and_then(ServerKey::reveal);
            config = config.auth_header(token.ok_or_else(|| Failure::NoSecret(name.clone()))?);
        }
        Ok(Self(config))
    }
}

impl Session {
    /// Finds out which version of MCP the server speaks, and begins a session if that has them.
    pub async fn open(Endpoint(config): Endpoint) -> Result<Self, Failure> {
        aside(SETUP_TIME_MAX, async move {
            let transport = StreamableHttpClientTransport::with_client(HTTP.clone()?, config);
            let mut client = ClientConfig::default();
            client.client_info = Implementation::new("rhumb", env!("CARGO_PKG_VERSION"));
            let lifecycle = ClientLifecycleMode::Auto {
                preferred_versions: vec![ProtocolVersion::V_2026_07_28],
                legacy_version: Some(ProtocolVersion::V_2025_11_25),
            };
            Ok(Self(client.serve_with_lifecycle(transport, lifecycle).await?))
        })
        .await
    }

    /// All functions of the server, sorted by name, so that prompts stay the same.
    pub async fn list(&self) -> Result<Vec<Function>, Failure> {
        let peer = self.0.peer().clone();
        aside(SETUP_TIME_MAX, async move { list(&peer).await }).await
    }

    /// Sends one call, once. After a failure, the server may still have run it.
    pub async fn call(
        &self,
        name: String,
        arguments: Map<String, Value>,
        id: String,
    ) -> Result<Output, Failure> {
        let peer = self.0.peer().clone();
        let mut call = CallToolRequestParams::new(name).with_arguments(arguments);
        call.meta = Some(RequestMetaObject(MetaObject(Map::from_iter([(CALL_ID.to_owned(), id.into())]))));
        let time_max = if sabotage::is_off("call-timeouts") { Duration::MAX } else { CALL_TIME_MAX };
        aside(time_max, async move {
            let mut response = peer.call_tool_once(call.clone()).await;
            // The server has run nothing. A list teaches `rmcp` which arguments it also wants as headers.
            if matches!(&response, Err(ServiceError::McpError(error)) if error.code == ErrorCode::HEADER_MISMATCH) {
                list(&peer).await?;
                response = peer.call_tool_once(call).await;
            }
            match response {
                Ok(CallToolResponse::Complete(result)) => Ok(Output::from(result)),
                Ok(_) => Ok(Output::error("the tool needs more input or a task, which is not supported")),
                Err(ServiceError::McpError(error)) if is_about_session(&error) => Err(Failure::SessionExpired),
                // Such as invalid arguments, which the model can correct.
                Err(ServiceError::McpError(error)) => Ok(Output::error(&error.message)),
                Err(error) => Err(error.into()),
            }
        })
        .await
    }
}

impl Output {
    fn error(text: &str) -> Self {
        Self { text: text.to_owned(), is_error: true }
    }
}

impl From<CallToolResult> for Output {
    fn from(result: CallToolResult) -> Self {
        let mut texts = Vec::from_iter(result.content.into_iter().map(|block| match block {
            ContentBlock::Text(content) => content.text,
            ContentBlock::Resource(embedded) => match embedded.resource {
                ResourceContents::TextResourceContents { text, .. } => text,
                _ => "[A file is left out.]".to_owned(),
            },
            ContentBlock::ResourceLink(link) => link.uri,
            ContentBlock::Image(_) => "[An image is left out.]".to_owned(),
            _ => "[A part that is no text is left out.]".to_owned(),
        }));
        // Most servers repeat it in a text, and some have only a summary there.
        let data =
            result.structured_content.filter(|json| texts.is_empty() || !is_repeated(json, &texts.concat()));
        texts.extend(data.map(|json| json.to_string()));
        Self { text: texts.join("\n"), is_error: result.is_error == Some(true) }
    }
}

/// Whether the text has the first values of the JSON.
fn is_repeated(json: &Value, text: &str) -> bool {
    let mut unseen = vec![json];
    for _ in 0..COMPARED_VALUES_MAX {
        let has = |value: &Value| text.contains(value.to_string().trim_matches('"'));
        match unseen.pop() {
            Some(Value::Object(fields)) => unseen.extend(fields.values()),
            Some(Value::Array(list)) => unseen.extend(list),
            Some(Value::String(own)) if text.contains(own) => {}
            Some(value @ (Value::String(_) | Value::Number(_))) if !has(value) => return false,
            Some(_) | None => {}
        }
    }
    true
}

async fn list(peer: &Peer<RoleClient>) -> Result<Vec<Function>, Failure> {
    let mut functions = Vec::new();
    let mut cursor = None;
    for _ in 0..PAGES_MAX {
        let page = peer.list_tools(Some(PaginatedRequestParams::default().with_cursor(cursor))).await?;
        functions.extend(page.tools.into_iter().map(|tool| Function {
            name: tool.name.into_owned(),
            description: tool.description.unwrap_or_default().into_owned(),
            parameters: Value::Object(Arc::unwrap_or_clone(tool.input_schema)),
        }));
        // Some servers end with an empty one.
        cursor = page.next_cursor.filter(|cursor| !cursor.is_empty());
        if cursor.is_none() {
            functions.sort_by(|one, other| one.name.cmp(&other.name));
            functions.dedup_by(|one, other| one.name == other.name);
            return Ok(functions);
        }
    }
    Err(Failure::EndlessList)
}

/// Servers that follow the examples of the SDKs respond with this in place of 404.
fn is_about_session(error: &ErrorData) -> bool {
    [-32000, -32001, -32600].contains(&error.code.0) && error.message.to_lowercase().contains("session")
}

/// Runs work on this package's thread. Dropping the future cancels it.
async fn aside<T: Send + 'static>(
    time_max: Duration,
    work: impl Future<Output = Result<T, Failure>> + Send + 'static,
) -> Result<T, Failure> {
    let bounded =
        async move { tokio::time::timeout(time_max, work).await.map_err(|_| Failure::Late(time_max))? };
    let task = RUNTIME.as_ref().map_err(Failure::clone)?.spawn(bounded);
    AbortOnDropHandle::new(task).await.map_err(|_| Failure::Local("its client has panicked".to_owned()))?
}

static RUNTIME: LazyLock<Result<Runtime, Failure>> = LazyLock::new(|| {
    let built = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .thread_name("tools")
        .enable_all()
        .build();
    built.map_err(|error| Failure::Local(error.to_string()))
});

static HTTP: LazyLock<Result<reqwest::Client, Failure>> = LazyLock::new(|| {
    let builder = outbound::client(&outbound::Proxies::from_env());
    let builder = builder.map_err(|error| Failure::Local(error.to_string()))?;
    let built = builder.pool_idle_timeout(IDLE_MAX).retry(reqwest::retry::never()).build();
    built.map_err(|error| Failure::Local(error.to_string()))
});

pub const CALL_TIME_MAX: Duration = Duration::from_secs(60);
/// Longer than the ten seconds for which `rmcp` waits before it takes a silent server for an older one.
const SETUP_TIME_MAX: Duration = Duration::from_secs(12);
const RESPONSE_BYTES_MAX: usize = 1 << 20;
const PAGES_MAX: usize = 16;
const COMPARED_VALUES_MAX: usize = 32;
/// Node and Uvicorn close idle connections after five seconds. A call that meets such a close cannot be repeated.
const IDLE_MAX: Duration = Duration::from_secs(2);
