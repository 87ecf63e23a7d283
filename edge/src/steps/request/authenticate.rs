//! Reads the API key or token of a request, before any of its body.

use crate::base::network::client::Client;
use crate::base::refusal::Refusal;
use http::header::{AUTHORIZATION, HeaderName};

pub(crate) fn credential(client: &Client) -> Result<&str, Refusal> {
    // Anthropic's clients send the second. Some send both, with a placeholder there.
    let name = if client.header(AUTHORIZATION).is_some() { AUTHORIZATION } else { X_API_KEY };
    let header = client.header(&name).ok_or(Refusal::NoKey)?;
    // A proxy or a log could take the other one for the client's key.
    if client.contradicts_itself(&name) {
        return Err(Refusal::TwoKeys);
    }
    let header = std::str::from_utf8(header).map_err(|_| Refusal::BadKey)?;
    match header.split_once(' ') {
        _ if name == X_API_KEY => Ok(header.trim()),
        Some((scheme, key)) if scheme.eq_ignore_ascii_case("bearer") => Ok(key.trim()),
        _ => Err(Refusal::NoKey),
    }
}

const X_API_KEY: HeaderName = HeaderName::from_static("x-api-key");
