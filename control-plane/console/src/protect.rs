//! Keeps other sites out. A browser sends their forms with the operator's cookie, and lets them read a console on
//! loopback if they point their own name at it. Also keeps API keys out of pages.

use crate::Console;
use axum::extract::{DefaultBodyLimit, Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Redirect, Response};
use configuration::console::is_loopback;
use http::header::{self, HeaderMap, HeaderValue};
use http::uri::Authority;
use http::{Method, StatusCode, Uri};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;
use types::api_key::SECRET_CHARS;

pub(crate) async fn protect(
    State(console): State<Arc<Console>>,
    mut request: Request,
    next: Next,
) -> Response {
    DefaultBodyLimit::max(BODY_BYTES_MAX).apply(&mut request);
    let mut response = match refusal(request.method(), request.headers(), console.login.is_none()) {
        Some(why) => (StatusCode::FORBIDDEN, why).into_response(),
        None if let Some(clean) = without_secrets(request.uri()) => Redirect::to(&clean).into_response(),
        None => timeout(REQUEST_MAX, next.run(request)).await.unwrap_or_else(|_| {
            (StatusCode::REQUEST_TIMEOUT, "The request took too long.\n").into_response()
        }),
    };
    for (name, value) in [
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        // With `no-referrer`, browsers would leave out the origin of a form.
        (header::REFERRER_POLICY, "same-origin"),
        (header::CACHE_CONTROL, "no-store"),
    ] {
        response.headers_mut().entry(name).or_insert(HeaderValue::from_static(value));
    }
    response
}

fn refusal(method: &Method, headers: &HeaderMap, is_open: bool) -> Option<&'static str> {
    let text = |name: &str| headers.get(name).map(|value| value.to_str().unwrap_or_default());
    let host = text("host").unwrap_or_default();
    if is_open && !host.parse().is_ok_and(|it: Authority| is_loopback(it.host())) {
        return Some(
            "This console has no login, so it only responds at a loopback address or at localhost.\n",
        );
    }
    let is_ours = match text("sec-fetch-site") {
        Some(site) => site == "same-origin",
        None => {
            text("origin").and_then(|origin| origin.split_once("://")).is_some_and(|(_, from)| from == host)
        }
    };
    (!is_ours && !method.is_safe())
        .then_some("This form was not sent from the console. Nothing was changed.\n")
}

/// Pages repeat what was searched for, and browsers remember addresses. `None` unless one has the secret of an API key,
/// whatever was pasted around it.
fn without_secrets(uri: &Uri) -> Option<String> {
    // Tickets and codes look the same.
    let address = uri.path_and_query().filter(|_| !uri.path().starts_with("/console/login"))?.as_str();
    let mut clean = String::new();
    for piece in address.split_inclusive(|letter: char| !letter.is_ascii_alphanumeric()) {
        let word = piece.trim_end_matches(|letter: char| !letter.is_ascii_alphanumeric());
        let (escape, word) = word.split_at(if clean.ends_with('%') { word.len().min(2) } else { 0 });
        // Digests are as long, but in one case.
        let is_secret = word.len() >= SECRET_CHARS
            && word.contains(char::is_uppercase)
            && word.contains(char::is_lowercase);
        clean.extend([escape, if is_secret { "" } else { word }, &piece[escape.len() + word.len()..]]);
    }
    (clean.len() < address.len()).then_some(clean)
}

const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
    form-action 'self'; base-uri 'none'; frame-ancestors 'none'";
/// Room for the longest prompt that the console sends, with every byte escaped.
const BODY_BYTES_MAX: usize = 256 << 10;
/// Longer than a write waits for a leader. It ends forms that never arrive.
const REQUEST_MAX: Duration = Duration::from_secs(55);

#[cfg(test)]
mod tests {
    use super::*;

    fn is_refused(method: Method, headers: &[(&'static str, &str)], is_open: bool) -> bool {
        let headers = headers.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()));
        refusal(&method, &headers.collect(), is_open).is_some()
    }

    #[test]
    fn a_secret_leaves_the_address_however_it_was_pasted() {
        let secret = types::ApiKey::from_random([1; 10], [200; 32]).reveal().split_off("rk__".len() + 16);
        let cleaned = |address: &str| without_secrets(&address.replace('*', &secret).parse().unwrap());
        for address in [
            "/console/tenants/rk_abc_*",
            "/console/audit?q=Bearer%2520rk_abc_*&page=1",
            "/console/tenants?q=%22rk%5Fabc%5F*%22+work_rk_abc_*",
            "/console/change?abort=*",
        ] {
            assert_eq!(cleaned(address), Some(address.replace('*', "")));
        }
        assert_eq!(cleaned("/console/audit?q=a%5Cnrk*x%").as_deref(), Some("/console/audit?q=a%5C%"));
        let digest = format!("/console/audit?q=sha256%3A{}", "5e".repeat(32));
        for address in [&digest, "/console/login/callback?code=*", "/console/models?q=SmolLM2-135M"] {
            assert_eq!(cleaned(address), None, "{address}");
        }
    }

    #[test]
    fn without_a_login_only_loopback_names_are_served() {
        for host in ["127.3.0.1:7000", "localhost:7000", "[::1]:7000"] {
            assert!(!is_refused(Method::GET, &[("host", host)], true), "{host}");
        }
        for host in ["evil.example:7000", "127.0.0.1.evil.example", "localhost.evil.example", "10.0.0.1", ""]
        {
            assert!(is_refused(Method::GET, &[("host", host)], true), "{host}");
            assert!(!is_refused(Method::GET, &[("host", host)], false), "{host}");
        }
    }

    #[test]
    fn a_form_must_come_from_the_same_origin() {
        let from =
            |name, value| is_refused(Method::POST, &[("host", "a.example:7000"), (name, value)], false);
        assert!(!from("sec-fetch-site", "same-origin") && !from("origin", "https://a.example:7000"));
        assert!(["same-site", "cross-site", "none"].iter().all(|site| from("sec-fetch-site", site)));
        assert!(
            ["https://a.example", "https://b.example:7000", "null"]
                .iter()
                .all(|origin| from("origin", origin))
        );
        assert!(from("accept", "*/*"), "a request that does not say");
    }
}
