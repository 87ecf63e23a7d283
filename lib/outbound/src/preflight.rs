//! Tries services outside the cluster for `rhumb doctor`, and names the rule that a failure lacks.

#[cfg(feature = "buckets")]
mod buckets;

#[cfg(feature = "buckets")]
pub use buckets::{backups, jobs, read, usage};

use crate::Proxies;
use crate::response::excerpt;
use reqwest::{Method, Url};
use std::time::Duration;
use types::admin::preflight::Check;
use types::error::chain;

/// Whether the server of a URL responds, with any status. The request has neither the URL's path nor its credentials,
/// so it cannot trigger a webhook.
pub async fn reach(service: &str, url: &str) -> Check {
    ask(service, Method::HEAD, Url::parse(url).ok().as_ref().and_then(origin)).await
}

/// Whether a public document is at this URL.
pub async fn fetch(service: &str, url: &str) -> Check {
    ask(service, Method::GET, Url::parse(url).ok()).await
}

async fn ask(service: &str, method: Method, url: Option<Url>) -> Check {
    let Some((check, url)) = url.and_then(|url| Some((path(service, &url)?, url))) else {
        return Check::left_out(service, "its URL is not an http:// or https:// URL");
    };
    let client = crate::client(&Proxies::from_env()).map_err(|bad| bad.to_string());
    let client = match client.and_then(|client| client.timeout(REACH_MAX).build().map_err(|it| chain(&it))) {
        Ok(client) => client,
        Err(why) => return check.fails(why, "correct the environment of that process"),
    };
    match client.request(method.clone(), url).send().await {
        Ok(response) if method == Method::GET && !response.status().is_success() => {
            let detail = format!("{} has status {}", response.url().path(), response.status().as_u16());
            check.fails(detail, "correct its URL")
        }
        // A server may speak only gRPC, or close the connection on such a request.
        Err(error) if error.is_connect() || error.is_timeout() => blocked(check, &chain(&error)),
        _ => check,
    }
}

/// The path that a request has failed on. `error` is the text of its error, which has the URL.
pub fn unreachable(service: &str, error: &str) -> Check {
    let urls = error.split([' ', '(', ')']).filter(|word| word.starts_with("http"));
    match urls.filter_map(|word| path(service, &Url::parse(word).ok()?)).next() {
        Some(check) => blocked(check, error),
        None => blocked(Check { action: "tcp".to_owned(), ..Check::path(service, "its endpoint", 0) }, error),
    }
}

/// The verdict on a call that AWS has rejected with `code`. `harmless` are the codes of a call that was built to be
/// rejected: AWS gives them only to a caller that has the permission.
pub fn aws_rejection(check: Check, code: &str, message: &str, harmless: &[&str]) -> Check {
    let detail = format!("{code}: {message}");
    match code {
        _ if harmless.contains(&code) => check,
        "AccessDenied" | "AccessDeniedException" => check.denied(detail),
        "Throttling"
        | "ThrottlingException"
        | "PriorRequestNotComplete"
        | "ServiceUnavailable"
        | "InternalFailure"
        | "ResourceContention" => check.untried(detail),
        _ => check.fails(detail, "check that it exists, and the credentials and the clock of that process"),
    }
}

fn origin(url: &Url) -> Option<Url> {
    Url::parse(&url.origin().ascii_serialization()).ok()
}

fn path(service: &str, url: &Url) -> Option<Check> {
    Some(Check::path(service, url.host_str()?, url.port_or_known_default()?))
}

fn blocked(check: Check, error: &str) -> Check {
    // The rest of the chain repeats the URL, which may have a token.
    let cause = excerpt(error.rsplit(": ").next().unwrap_or(error));
    if error.contains("certificate") {
        return check
            .fails(format!("its certificate is rejected: {cause}"), "trust its CA, with SSL_CERT_FILE");
    }
    let next = format!(
        "allow {} from there to {}, or to the proxy in HTTPS_PROXY; check DNS, routes and NAT",
        check.action, check.target
    );
    check.fails(cause, next)
}

const REACH_MAX: Duration = Duration::from_secs(5);
