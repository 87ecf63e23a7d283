//! Notices that this host has another IP address than the one with which it has joined, as a restarted pod does.
//!
//! The join leaves that address beside the certificates, but only if the host has it itself. One that belongs to a NAT, or
//! a host name, is not followed here.

use disk::{Readers, write_atomically};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};
use std::path::Path;

/// The address with which the host has joined.
#[derive(Debug, Clone, Copy)]
pub struct Joined(pub IpAddr);

impl Joined {
    pub fn read(identity: &Path) -> Option<Self> {
        std::fs::read_to_string(identity.join(FILE)).ok()?.trim().parse().ok().map(Self)
    }

    pub fn write(self, identity: &Path) -> io::Result<()> {
        write_atomically(&identity.join(FILE), format!("{}\n", self.0), Readers::Everybody)
    }

    /// The saved address as long as the host has it, and then the one from which it reaches that network.
    pub fn now(self) -> Option<IpAddr> {
        if is_own(self.0) { Some(self.0) } else { towards(self.0) }
    }
}

pub fn is_own(address: IpAddr) -> bool {
    UdpSocket::bind((address, 0)).is_ok()
}

/// The source address of a route. To connect a UDP socket only looks that up, and sends nothing.
pub fn towards(other: IpAddr) -> Option<IpAddr> {
    let any: IpAddr =
        if other.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect((other, 9)).and_then(|()| socket.local_addr()).ok().map(|own| own.ip())
}

const FILE: &str = "address";
