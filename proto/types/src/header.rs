//! Internal headers between edges and region agents, see `docs/internals/protocol.md`. Edges remove `rhumb-*` headers
//! that clients send.

/// The prefix of all internal headers.
pub const PREFIX: &str = "rhumb-";

/// The version that this build speaks. A build also accepts the version before its own, once there is one.
pub const PROTOCOL_VERSION: &str = "1";

pub const PROTOCOL: &str = "rhumb-protocol";
pub const REQUEST_ID: &str = "rhumb-request-id";
pub const TENANT: &str = "rhumb-tenant";
pub const PRIORITY: &str = "rhumb-priority";
/// Remaining milliseconds rather than a point in time, so that clocks need not agree.
pub const DEADLINE_MS: &str = "rhumb-deadline-ms";
pub const MODEL_VERSION: &str = "rhumb-model-version";
/// The first attempt is 1.
pub const ATTEMPT: &str = "rhumb-attempt";
/// Ids of replicas that already failed this request, separated by commas.
pub const TRIED: &str = "rhumb-tried";
/// How often this stream may still be preempted by a request of a higher class. Absent: never.
pub const YIELDS: &str = "rhumb-yields";
pub const SEED: &str = "rhumb-seed";
/// A limit on the response's length in addition to the body's own, because the tenant is near a limit.
pub const MAX_TOKENS: &str = "rhumb-max-tokens";
/// With the value `shared`, the engine's prefix cache does not separate this tenant from others with that value.
pub const PROMPT_CACHE: &str = "rhumb-prompt-cache";
pub const PROMPT_CACHE_SHARED: &str = "shared";
pub const CREATED_UNIX_MS: &str = "rhumb-created-unix-ms";
/// With the value `annotated`, the response is an internal stream, whatever `stream` is in the body.
pub const STREAM: &str = "rhumb-stream";
pub const STREAM_ANNOTATED: &str = "annotated";

pub const FAILURE: &str = "rhumb-failure";
pub const REPLICA: &str = "rhumb-replica";
pub const PROMPT_TOKENS: &str = "rhumb-prompt-tokens";
/// h₀ of the prompt, see [`crate::PrefixHash`]. For a resumed stream hₙ, after the tokens that it continues.
pub const PREFIX_HASH: &str = "rhumb-prefix-hash";
/// How long the request waited for a slot at the agent.
pub const QUEUE_US: &str = "rhumb-queue-us";
pub const LOAD: &str = "rhumb-load";

/// Prefix of the SSE comment with the last load frame of a stream.
pub const LOAD_COMMENT: &str = "rhumb-load ";

/// Prefix of the SSE comment with the number of completion tokens that the agent forwarded in this stream.
pub const WITNESS_COMMENT: &str = "rhumb-witness ";

/// Prefix of the SSE comment with the number of prompt tokens that the engine found in its cache.
pub const CACHED_COMMENT: &str = "rhumb-cached ";

/// Prefix of the SSE comment with the [`crate::Failure`] that ended the stream.
pub const FAILURE_COMMENT: &str = "rhumb-failure ";

/// The path for resuming a broken stream, see [`crate::ResumeLine`].
pub const RESUME_PATH: &str = "/rhumb/v1/resume";
/// The path at which a replica searches vector stores.
pub const SEARCH_PATH: &str = "/rhumb/v1/search";

/// Followed by the name of a server that the agent hosts, and by the path at that server.
pub const SERVERS_PATH: &str = "/rhumb/v1/servers/";
/// With this method, an agent opens a WebSocket to a server. After status 200, the bodies of request and response are its
/// two directions.
pub const UPGRADE_METHOD: &str = "UPGRADE";
/// In a probe: asks the agent for the state of its servers too. It adds a line that begins with this name.
pub const SERVERS: &str = "rhumb-servers";
/// At a hosted server: its agent responds itself, with a list of [`crate::fleet::Exit`].
pub const EXITS_PATH: &str = "/rhumb/exits";
/// To a hosted server: the version of the adapter that the body names. The agent has the engine load it first.
pub const ADAPTER: &str = "rhumb-adapter";
/// A [`crate::Condition`]: why the agent did not pass a request on to a server that it hosts. The body has the details.
pub const CONDITION: &str = "rhumb-condition";

/// Followed by the name of a replica on standby, which the agent starts. The response is a [`crate::fleet::Waking`].
pub const WAKE_PATH: &str = "/rhumb/v1/wake/";
/// Asks an agent that dials out for another connection in place of this one, which stays open.
pub const REDIAL_PATH: &str = "/rhumb/v1/redial";
/// With this, such an agent begins a connection to the port for clients. No TLS record and no request begins with 0.
pub const DIAL_OUT: &str = "\0rhumb-agent/1 ";
