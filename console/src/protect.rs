//! Keeps other sites out. A browser sends their forms with the operator's cookie, and lets them read a console on
//! loopback if they point their own name at it.

use crate::Console;
use crate::settings::is_loopback;
use axum::extract::{DefaultBodyLimit, Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use http::header::{self, HeaderMap, HeaderValue};
use http::uri::Authority;
use http::{Method, StatusCode};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

pub(crate) async fn protect(
    State(console): State<Arc<Console>>,
    mut request: Request,
    next: Next,
) -> Response {
    DefaultBodyLimit::max(BODY_BYTES_MAX).apply(&mut request);
    let mut response = match refusal(request.method(), request.headers(), console.login.is_none()) {
        Some(why) => (StatusCode::FORBIDDEN, why).into_response(),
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
