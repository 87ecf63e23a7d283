//! Lets pages of the listed origins use this edge from a browser. Without a list, browsers refuse all pages.

use crate::base::network::client::Client;
use crate::base::refusal::stop::Stop;

/// Adds the headers for the page's origin to the response. Returns true if the request was only a browser's question
/// before the real one, and has been answered.
pub(crate) async fn allow(origins: &[String], client: &mut Client, request_id: &str) -> Result<bool, Stop> {
    client.add_header("vary", "origin");
    let origin = client.header("origin").unwrap_or_default();
    let allowed = origins.iter().find(|allowed| *allowed == "*" || allowed.as_bytes() == origin);
    let Some(allowed) = allowed.filter(|_| !origin.is_empty()) else { return Ok(false) };
    client.add_header("access-control-allow-origin", allowed);
    if client.method() != "OPTIONS" || client.header("access-control-request-method").is_none() {
        // Keys are sent in a header and never as a cookie, so browsers take `*` as all.
        client.add_header("access-control-expose-headers", "*");
        return Ok(false);
    }
    // SDKs send many headers of their own, and `*` does not stand for `authorization`.
    client.add_header("access-control-allow-headers", "*, authorization");
    client.add_header("access-control-allow-methods", "GET, POST, DELETE");
    client.add_header("access-control-max-age", "600");
    client.begin(204, None, None, request_id).await?;
    client.write(bytes::Bytes::new(), true).await?;
    Ok(true)
}

/// Whether a browser could send this as its `origin`.
pub(crate) fn is_origin(text: &str) -> bool {
    let is_host = |host: &str| {
        !host.is_empty() && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._:[]".contains(&byte))
    };
    text == "*"
        || text
            .split_once("://")
            .is_some_and(|(scheme, host)| is_host(scheme) && is_host(host) && text == text.to_lowercase())
}
