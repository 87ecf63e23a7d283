//! Reads the API key or token of a request, before any of its body.

use crate::network::client::Client;
use crate::refusal::Refusal;
use crate::tenant_table::Caller;
use http::header::{AUTHORIZATION, HeaderName};
use std::net::SocketAddr;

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

/// A step of its own, so that the rejection is recorded with its tenant.
pub(crate) fn check_access(caller: &Caller, client: Option<SocketAddr>) -> Result<(), Refusal> {
    // The address comes first, so that a thief learns nothing else. For a batch, it was checked at its creation.
    if !caller.key().works_from(client.map(|it| it.ip())) && caller.line.is_none() {
        return Err(Refusal::AddressNotAllowed(client.map(|it| it.ip().to_canonical())));
    }
    match (caller.settings().suspended, caller.key().suspended) {
        (true, _) => Err(Refusal::Suspended),
        (false, true) => Err(Refusal::KeySuspended),
        (false, false) => Ok(()),
    }
}

const X_API_KEY: HeaderName = HeaderName::from_static("x-api-key");
