//! Addresses for configurations of processes that bind their own ports.

use std::hash::{BuildHasher, Hasher, RandomState};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};

/// Different free ports. They are on a random loopback address, so that no other test takes them.
pub fn free_addresses<const N: usize>() -> [SocketAddr; N] {
    let [a, b, c, ..] = RandomState::new().build_hasher().finish().to_le_bytes();
    let host = Ipv4Addr::new(127, 128 + a % 64, b, 1 + c % 254);
    let listeners = [(); N].map(|()| TcpListener::bind((host, 0)).unwrap());
    listeners.map(|listener| listener.local_addr().unwrap())
}
