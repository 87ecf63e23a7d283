//! The `code` of each error that an edge sends to clients, with its status and what to do. `docs/reference/errors.md` is
//! generated from this file.

/// 400: The body is not JSON in UTF-8.
pub const INVALID_JSON: &str = "invalid_json";
/// 400: The body is not a valid multipart form.
pub const INVALID_FORM: &str = "invalid_form";
/// 400: The body is nested more than 128 levels deep.
pub const JSON_TOO_DEEP: &str = "json_too_deep";
/// 400: The body does not match its `content-length` or its chunks.
pub const INVALID_BODY: &str = "invalid_body";
/// 400: The request is not valid HTTP, or has two different `authorization` headers.
pub const INVALID_HTTP: &str = "invalid_http";
/// 400: Send a `host` header.
pub const MISSING_HOST: &str = "missing_host";
/// 400: Add the field that `param` names.
pub const MISSING_REQUIRED_PARAMETER: &str = "missing_required_parameter";
/// 400: The field that `param` names has the wrong type.
pub const INVALID_TYPE: &str = "invalid_type";
/// 400: The field that `param` names is out of range.
pub const INVALID_VALUE: &str = "invalid_value";
/// 400: The field that `param` names would change the response, and cannot be honoured.
pub const UNSUPPORTED_PARAMETER: &str = "unsupported_parameter";
/// 400: Shorten the prompt, or ask for fewer tokens. The forms of this error that known engines use all get this
/// code, and the words `maximum context length` that frameworks look for.
pub const CONTEXT_LENGTH_EXCEEDED: &str = "context_length_exceeded";
/// 400: The request fails at servers that serve others. The message has their reason.
pub const REJECTED_BY_SERVER: &str = "rejected_by_server";
/// 400: Two engines crashed while they had this request, so shorten or change it; or several did with other requests of its tenant.
pub const REQUEST_CRASHES_ENGINES: &str = "request_crashes_engines";
/// 400: Engines cannot load the adapter, or it is suspended because it has crashed them.
pub const ADAPTER_UNUSABLE: &str = "adapter_unusable";
/// 400: A guard has blocked the request. It is not billed, but counts against limits.
pub const CONTENT_POLICY_VIOLATION: &str = "content_policy_violation";
/// 400: The response is no longer stored. Send the whole conversation.
pub const PREVIOUS_RESPONSE_NOT_FOUND: &str = "previous_response_not_found";
/// 404: The item is no longer stored. Send all of it.
pub const ITEM_NOT_FOUND: &str = "item_not_found";
/// 400, on a WebSocket: The connection is about to be closed. Open a new one, and send the whole conversation.
pub const WEBSOCKET_CONNECTION_LIMIT_REACHED: &str = "websocket_connection_limit_reached";
/// 401: The key is missing, unknown, revoked or expired, or the token is not valid. With `x-should-retry: true`, the edge
/// fetches the keys of the token's issuer again after `retry-after`.
pub const INVALID_API_KEY: &str = "invalid_api_key";
/// 401: Get a new token from its issuer.
pub const TOKEN_EXPIRED: &str = "token_expired";
/// 403: The token is valid, but no rule of its issuer lets it in. `rhumb issuer test` shows its claims.
pub const NO_MATCHING_RULE: &str = "no_matching_rule";
/// 403: The key or its tenant may only use other models.
pub const MODEL_NOT_ALLOWED: &str = "model_not_allowed";
/// 403: The operator must allow the tenant to keep files, with `rhumb tenant set --keep-files`.
pub const FILES_NOT_ALLOWED: &str = "files_not_allowed";
/// 403: The operator must give the tenant an embedder, with `rhumb tenant set --embedder --keep-files`.
pub const VECTOR_STORES_NOT_ALLOWED: &str = "vector_stores_not_allowed";
/// 403: The operator has suspended the tenant.
pub const TENANT_SUSPENDED: &str = "tenant_suspended";
/// 403: The key, or the subject of the token, is suspended, by an operator or because its use was suspicious.
pub const KEY_SUSPENDED: &str = "key_suspended";
/// 403: The key only works from other addresses. The message has the one that the edge has seen.
pub const IP_NOT_AUTHORIZED: &str = "ip_not_authorized";
/// 403: The model should run in a region that the tenant may use, but no such region has a node. For a model that the
/// planner scales, that is 503 `no_capacity`.
pub const NO_ALLOWED_REGION: &str = "no_allowed_region";
/// 404: `/v1/models` lists the names. A model that runs only outside of the tenant's regions, or is private to
/// others, is not found either.
pub const MODEL_NOT_FOUND: &str = "model_not_found";
/// 404: The tenant has no such file or batch. It may have expired.
pub const NOT_FOUND: &str = "not_found";
/// 404: Check the path.
pub const UNKNOWN_URL: &str = "unknown_url";
/// 404: The model's engine does not serve this endpoint.
pub const UNSUPPORTED_ENDPOINT: &str = "unsupported_endpoint";
/// 405: Use the method in `allow`.
pub const METHOD_NOT_ALLOWED: &str = "method_not_allowed";
/// 408: The body arrived too slowly.
pub const BODY_TIMEOUT: &str = "body_timeout";
/// 408: The headers arrived too slowly.
pub const HEAD_TIMEOUT: &str = "head_timeout";
/// 409: The batch has ended, or is writing its files.
pub const BATCH_NOT_CANCELLABLE: &str = "batch_not_cancellable";
/// 409: The vector store was indexed with another embedder. The operator can restore that, or you can index the files again.
pub const EMBEDDER_CHANGED: &str = "embedder_changed";
/// 413: The body is larger than 32 MiB or a file than 200 MB, or it has more text than a guard checks.
pub const REQUEST_TOO_LARGE: &str = "request_too_large";
/// 415: Send the body uncompressed.
pub const UNSUPPORTED_CONTENT_ENCODING: &str = "unsupported_content_encoding";
/// 415: Send a valid `content-type`.
pub const UNSUPPORTED_CONTENT_TYPE: &str = "unsupported_content_type";
/// 426: This path has no WebSocket. Send the request with POST.
pub const WEBSOCKET_NOT_SUPPORTED: &str = "websocket_not_supported";
/// 429: Wait for `retry-after`; `type` is `requests` or `tokens`. With `x-should-retry: false`, the request is larger
/// than the limit ever allows. Without a limit, the tenant has too much in progress at this edge, or all servers are
/// at their own limits. An address that has sent many invalid keys gets it for further ones.
pub const RATE_LIMIT_EXCEEDED: &str = "rate_limit_exceeded";
/// 429: The month's budget is used up, and no running request can return any of it. `type` is the same.
pub const INSUFFICIENT_QUOTA: &str = "insufficient_quota";
/// 429: The tenant has reached a bound of a region's store, which the message names. Delete files or responses, or wait.
pub const STORAGE_FULL: &str = "storage_full";
/// 431: The headers are larger than 64 KiB, or more than 128.
pub const HEAD_TOO_LARGE: &str = "head_too_large";
/// 500: Retry, and report it.
pub const INTERNAL_ERROR: &str = "internal_error";
/// 503: No replica is ready, or none has room. Retry after `retry-after`.
pub const NO_CAPACITY: &str = "no_capacity";
/// 503: Every attempt has failed. Retry after `retry-after`.
pub const UPSTREAM_FAILED: &str = "upstream_failed";
/// 503: The edge lacks something from the control plane. Retry after `retry-after`.
pub const NOT_READY: &str = "not_ready";
/// 503: The model was scaled to zero, and takes too long to wait for. `retry-after` is when it should be ready.
pub const MODEL_STARTING: &str = "model_starting";
/// 503, or as an event: A guard has given no verdict. Retry after `retry-after`.
pub const GUARD_UNAVAILABLE: &str = "guard_unavailable";
/// 503: A hosted tool has not listed its functions. Retry after `retry-after`.
pub const TOOL_UNAVAILABLE: &str = "tool_unavailable";
/// 503: The edge lacks the key that has signed the token, and cannot reach its issuer. Retry after `retry-after`.
pub const ISSUER_UNAVAILABLE: &str = "issuer_unavailable";
/// 503: The edge cannot reach the store with the file or batch. Retry after `retry-after`.
pub const STORE_UNAVAILABLE: &str = "store_unavailable";
/// 503: The region of a vector store has no deployment of `rhumb-search`, or its embedder or reranker returns no valid response.
pub const SEARCH_UNAVAILABLE: &str = "search_unavailable";
/// 503: The edge cannot record usage, and is set to reject requests then. Retry after `retry-after`.
pub const USAGE_LOG_FULL: &str = "usage_log_full";
/// 503: Only `/v1/usage` fails so, while the edge cannot reach the control plane.
pub const USAGE_UNAVAILABLE: &str = "usage_unavailable";
/// 200, as an event: The stream broke, and nothing could continue it.
pub const STREAM_INTERRUPTED: &str = "stream_interrupted";
