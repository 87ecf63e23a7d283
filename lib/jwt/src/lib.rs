//! Verifies JSON Web Tokens: those that callers send to edges, and the ID tokens of the console. Pure.
//!
//! A [`Token`] is parsed and [checked](Token::check), a [`KeySet`] must have [signed](KeySet::has_signed) it, and the
//! first [rule](Token::first_rule) that its claims match says which API key it stands for.

mod keys;
mod token;

pub use keys::{BadKeySet, KeySet};
pub use token::{AUDIENCE_CLAIM, Audience, BadToken, Claims, Token, Valid, subject_id, texts};

use url::{Host, Url};

/// Whether public keys may come from there, and secrets be sent there: with TLS, or on this host.
pub fn is_secure(url: &Url) -> bool {
    match (url.scheme(), url.host()) {
        ("https", _) | ("http", Some(Host::Domain("localhost"))) => true,
        ("http", Some(Host::Ipv4(address))) => address.is_loopback(),
        ("http", Some(Host::Ipv6(address))) => address.is_loopback(),
        _ => false,
    }
}

/// Returns the URL if it [is secure](is_secure).
pub fn secure_url(text: &str) -> Option<Url> {
    text.parse().ok().filter(is_secure)
}

fn from_base64(text: &str) -> Option<Vec<u8>> {
    data_encoding::BASE64URL_NOPAD.decode(text.trim_end_matches('=').as_bytes()).ok()
}

#[cfg(test)]
mod tests;
