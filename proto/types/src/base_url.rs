//! The address of an OpenAI-compatible server, as SDKs write it: `http://10.0.0.7:8000/v1`.

use crate::text::text_form;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;
use std::sync::Arc;

/// A normalised base URL: scheme, host, port unless it is the scheme's default, and path without a trailing slash. It
/// has no user, query or fragment, and all of its bytes are safe in the head of an HTTP request.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct BaseUrl {
    text: Arc<str>,
    is_tls: bool,
    port: u16,
    /// Where the host and port end and the path begins.
    authority_end: u16,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BadBaseUrl {
    #[error("a base URL must begin with http:// or https://")]
    Scheme,
    #[error("a base URL has at most {BASE_URL_BYTES_MAX} bytes")]
    TooLong,
    #[error("the host must be a name, an IPv4 address or an IPv6 address in brackets")]
    Host,
    #[error("the port must be from 1 to 65535")]
    Port,
    #[error("the path may have only letters, digits and -._~, and no empty, . or .. segments")]
    Path,
}

impl BaseUrl {
    pub fn as_str(&self) -> &str {
        &self.text
    }

    pub fn is_tls(&self) -> bool {
        self.is_tls
    }

    /// Host and port, as in a `host` header.
    pub fn authority(&self) -> &str {
        &self.text[self.scheme().len()..usize::from(self.authority_end)]
    }

    /// A name or an address, without brackets.
    pub fn host(&self) -> &str {
        let authority = self.authority();
        match authority.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            Some((address, _)) => address,
            None => authority.split_once(':').map_or(authority, |(host, _)| host),
        }
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    /// The prefix of all endpoints, such as `/v1`. May be empty.
    pub fn path(&self) -> &str {
        &self.text[usize::from(self.authority_end)..]
    }

    /// Whether nobody else can read what is sent to this address. A name other than `localhost` may lead to any address.
    ///
    /// Voters judge old logs by this, so it must never change.
    pub fn is_confidential(&self) -> bool {
        let is_private = |ip: IpAddr| match ip.to_canonical() {
            IpAddr::V4(ip) => ip.is_loopback() || ip.is_private(),
            IpAddr::V6(ip) => ip.is_loopback() || ip.is_unique_local(),
        };
        self.is_tls() || self.host() == "localhost" || self.host().parse().is_ok_and(is_private)
    }

    fn scheme(&self) -> &'static str {
        if self.is_tls { HTTPS } else { HTTP }
    }
}

impl FromStr for BaseUrl {
    type Err = BadBaseUrl;

    fn from_str(text: &str) -> Result<Self, BadBaseUrl> {
        let (is_tls, rest) = match (text.strip_prefix(HTTP), text.strip_prefix(HTTPS)) {
            (Some(rest), _) => (false, rest),
            (None, Some(rest)) => (true, rest),
            (None, None) => return Err(BadBaseUrl::Scheme),
        };
        if text.len() > BASE_URL_BYTES_MAX {
            return Err(BadBaseUrl::TooLong);
        }
        let (authority, path) = match rest.find('/') {
            Some(at) => rest.split_at(at),
            None => (rest, ""),
        };
        let path = path.strip_suffix('/').unwrap_or(path);
        if !path.is_empty() && !path[1..].split('/').all(is_step) {
            return Err(BadBaseUrl::Path);
        }
        let (host, port) = match authority.strip_prefix('[') {
            Some(bracketed) => {
                let (address, port) = bracketed.split_once(']').ok_or(BadBaseUrl::Host)?;
                address.parse::<std::net::Ipv6Addr>().map_err(|_| BadBaseUrl::Host)?;
                (&authority[..address.len() + 2], port)
            }
            None => {
                let (host, port) = authority.split_at(authority.find(':').unwrap_or(authority.len()));
                if !is_host_name(host) {
                    return Err(BadBaseUrl::Host);
                }
                (host, port)
            }
        };
        let own = if is_tls { 443 } else { 80 };
        let port = match port.strip_prefix(':') {
            Some(digits) if digits.bytes().all(|byte| byte.is_ascii_digit()) => {
                digits.parse().ok().filter(|port| *port > 0).ok_or(BadBaseUrl::Port)?
            }
            Some(_) => return Err(BadBaseUrl::Port),
            None if port.is_empty() => own,
            None => return Err(BadBaseUrl::Host),
        };
        let mut text = format!("{}{}", if is_tls { HTTPS } else { HTTP }, host.to_ascii_lowercase());
        if port != own {
            text += &format!(":{port}");
        }
        let authority_end = text.len() as u16;
        text += path;
        Ok(Self { text: text.into(), is_tls, port, authority_end })
    }
}

/// True for DNS host names, and for IPv4 addresses, which look like one.
pub fn is_host_name(text: &str) -> bool {
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
            && !label.starts_with('-')
            && !label.ends_with('-')
    };
    // The limit of RFC 1035.
    text.len() <= 253 && text.split('.').all(is_label)
}

/// Path segments that all servers read in the same way.
fn is_step(step: &str) -> bool {
    let fits = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte);
    !step.is_empty() && step != "." && step != ".." && step.bytes().all(fits)
}

impl fmt::Display for BaseUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl fmt::Debug for BaseUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.text, f)
    }
}

text_form! { BaseUrl }

const HTTP: &str = "http://";
const HTTPS: &str = "https://";
/// Enough for a host name and a few path segments.
const BASE_URL_BYTES_MAX: usize = 512;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_is_normalised_and_split() {
        let parts = |text: &str| {
            let url: BaseUrl = text.parse().unwrap();
            let again: BaseUrl = url.to_string().parse().unwrap();
            assert_eq!(again, url);
            let (authority, host, path) = (url.authority(), url.host(), url.path());
            format!("{} {authority} {host} {} {path}", url.is_tls(), url.port())
        };
        assert_eq!(parts("http://10.0.0.7:8000/v1"), "false 10.0.0.7:8000 10.0.0.7 8000 /v1");
        assert_eq!(parts("https://API.example.com/a/v1/"), "true api.example.com api.example.com 443 /a/v1");
        assert_eq!(parts("http://vllm:80"), "false vllm vllm 80 ");
        assert_eq!(parts("http://[::1]:81/v1"), "false [::1]:81 ::1 81 /v1");
        assert_eq!(parts("https://[::1]"), "true [::1] ::1 443 ");
    }

    #[test]
    fn ambiguous_urls_are_rejected() {
        for (text, why) in [
            ("ftp://a/v1", BadBaseUrl::Scheme),
            ("HTTP://a/v1", BadBaseUrl::Scheme),
            ("a:80", BadBaseUrl::Scheme),
            ("http://", BadBaseUrl::Host),
            ("http://user@a/v1", BadBaseUrl::Host),
            ("http://a b/v1", BadBaseUrl::Host),
            ("http://a\r\nx: y/v1", BadBaseUrl::Host),
            ("http://[::1/v1", BadBaseUrl::Host),
            ("http://[::1]x/v1", BadBaseUrl::Host),
            ("http://[a]/v1", BadBaseUrl::Host),
            ("http://a?x", BadBaseUrl::Host),
            ("http://a:/v1", BadBaseUrl::Port),
            ("http://a:0/v1", BadBaseUrl::Port),
            ("http://a:65536/v1", BadBaseUrl::Port),
            ("http://a:+1/v1", BadBaseUrl::Port),
            ("http://a/v1?x=1", BadBaseUrl::Path),
            ("http://a/v1#x", BadBaseUrl::Path),
            ("http://a//v1", BadBaseUrl::Path),
            ("http://a/../v1", BadBaseUrl::Path),
            ("http://a/%76", BadBaseUrl::Path),
            ("http://a/v1\r\nx: y", BadBaseUrl::Path),
        ] {
            assert_eq!(text.parse::<BaseUrl>(), Err(why), "{text:?}");
        }
        let long = format!("http://a/{}", "x".repeat(512));
        assert_eq!(long.parse::<BaseUrl>(), Err(BadBaseUrl::TooLong));
    }
}
