//! Where a process is reached: an IP address or the name of a host, and a port.

use crate::base_url::is_host_name;
use crate::text::text_form;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;

/// `HOST:PORT`. A name is looked up at each connection, so its host can move.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum HostPort {
    Address(SocketAddr),
    Name { host: Box<str>, port: u16 },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("an address must be HOST:PORT, such as 10.0.0.4:7001, [fd00::4]:7001 or c1.example.net:7001")]
pub struct BadHostPort;

impl HostPort {
    /// `host` is an IP address or a host name.
    pub fn from_parts(host: &str, port: u16) -> Option<Self> {
        match host.parse() {
            Ok(ip) => Some(Self::Address(SocketAddr::new(ip, port))),
            Err(_) => format!("{host}:{port}").parse().ok(),
        }
    }

    pub fn port(&self) -> u16 {
        match self {
            Self::Address(address) => address.port(),
            Self::Name { port, .. } => *port,
        }
    }

    /// Whether a client can connect to it. A listener can also have port 0, or listen on all addresses.
    pub fn is_dialable(&self) -> bool {
        let is_host = !matches!(self, Self::Address(address) if address.ip().is_unspecified());
        is_host && self.port() != 0
    }
}

impl From<SocketAddr> for HostPort {
    fn from(address: SocketAddr) -> Self {
        Self::Address(address)
    }
}

impl FromStr for HostPort {
    type Err = BadHostPort;

    fn from_str(text: &str) -> Result<Self, BadHostPort> {
        if let Ok(address) = text.parse() {
            return Ok(Self::Address(address));
        }
        let (host, port) = text.rsplit_once(':').ok_or(BadHostPort)?;
        // Without a letter it is a mistyped IPv4 address.
        let is_name = is_host_name(host) && host.bytes().any(|byte| byte.is_ascii_alphabetic());
        let is_number = !port.is_empty() && port.bytes().all(|byte| byte.is_ascii_digit());
        if !is_name || !is_number {
            return Err(BadHostPort);
        }
        let port = port.parse().map_err(|_| BadHostPort)?;
        Ok(Self::Name { host: host.to_ascii_lowercase().into(), port })
    }
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address(address) => address.fmt(f),
            Self::Name { host, port } => write!(f, "{host}:{port}"),
        }
    }
}

text_form! { HostPort }

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_and_names_are_read_back() {
        for text in ["10.0.0.4:7001", "[fd00::4]:7001", "c1.example.net:7001", "c1:0", "0.0.0.0:7001"] {
            assert_eq!(text.parse::<HostPort>().unwrap().to_string(), text);
        }
        let name: HostPort = "C1.Example.net:7001".parse().unwrap();
        assert_eq!((name.to_string().as_str(), name.port()), ("c1.example.net:7001", 7001));
        let dialable = |text: &str| text.parse::<HostPort>().unwrap().is_dialable();
        assert!(dialable("10.0.0.4:7001") && dialable("c1:7001"));
        assert!(!dialable("0.0.0.0:7001") && !dialable("[::]:7001") && !dialable("c1:0"));
    }

    #[test]
    fn anything_else_is_refused() {
        for text in
            ["", "c1", ":7001", "c1:", "c1:70010", "c1:+1", "10.0.0.300:7001", "fd00::4:7001", "c 1:7001"]
        {
            assert_eq!(text.parse::<HostPort>(), Err(BadHostPort), "{text}");
        }
    }
}
