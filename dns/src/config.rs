//! The configuration of a name server: `File` is the file as written, `Config` has been checked.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

pub use configuration::dns::File;

#[derive(Debug, Clone)]
pub struct Config(pub(crate) File);

/// All problems of a configuration file, one line each.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.join("\n"))]
pub struct BadConfig(pub Vec<String>);

impl TryFrom<File> for Config {
    type Error = BadConfig;

    fn try_from(file: File) -> Result<Self, BadConfig> {
        let File { listen, public_addresses, admin, control_plane, identity, data, .. } = &file;
        let is_public = |address: &IpAddr| !address.is_unspecified() && !address.is_multicast();
        let checks = [
            (
                !(1..=ADDRESSES_MAX).contains(&listen.len()),
                format!("listen: must list from 1 to {ADDRESSES_MAX} addresses"),
            ),
            (
                BTreeSet::from_iter(listen).len() < listen.len(),
                "listen: an address is listed twice".to_owned(),
            ),
            (listen.iter().any(|address| address.port() == 0), "listen: an address has no port".to_owned()),
            (listen.contains(admin), format!("admin: {admin} is already used by listen")),
            (
                public_addresses.len() > ADDRESSES_MAX || !public_addresses.iter().all(is_public),
                format!("public_addresses: must list at most {ADDRESSES_MAX} addresses of hosts"),
            ),
            (control_plane.is_empty(), "control_plane: must list a voter".to_owned()),
            (!identity.is_dir(), format!("identity: {} is not a directory", identity.display())),
            (data.exists() && !data.is_dir(), format!("data: {} is not a directory", data.display())),
        ];
        let problems =
            Vec::from_iter(checks.into_iter().filter_map(|(is_wrong, text)| is_wrong.then_some(text)));
        if problems.is_empty() { Ok(Self(file)) } else { Err(BadConfig(problems)) }
    }
}

impl Config {
    pub fn file(&self) -> &File {
        &self.0
    }

    /// Where resolvers reach it, as far as it knows.
    pub(crate) fn public(&self) -> Vec<SocketAddr> {
        let File { listen, public_addresses, .. } = &self.0;
        let with_port = |ip: &IpAddr| SocketAddr::new(*ip, listen[0].port());
        if public_addresses.is_empty() {
            vec![SocketAddr::new(std::net::Ipv4Addr::UNSPECIFIED.into(), listen[0].port())]
        } else {
            public_addresses.iter().map(with_port).collect()
        }
    }
}

const ADDRESSES_MAX: usize = 8;
