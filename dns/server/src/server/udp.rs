//! Serves one UDP socket on its own thread.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::Ordering;
use std::time::Duration;

use nix::sys::socket::{setsockopt, sockopt};
use rustix::net::sockopt::{
    Ipv4PathMtuDiscovery, Ipv6PathMtuDiscovery, set_ip_mtu_discover, set_ipv6_mtu_discover,
};
use socket2::{Socket, Type};
use tracing::warn;

use super::Shared;
use super::batch::Batch;
use super::rate::Verdict;
use crate::counters::Counts;
use crate::limits::Network;
use crate::response::{Response, Transport};

/// The kernel spreads clients over the sockets of one address.
pub fn bind(address: SocketAddr) -> io::Result<Socket> {
    let socket = super::socket(address, Type::DGRAM)?;
    socket.set_reuse_port(true)?;
    socket.set_recv_buffer_size(SOCKET_BUFFER_BYTES)?;
    socket.set_send_buffer_size(SOCKET_BUFFER_BYTES)?;
    // Forged ICMP messages must not make responses fragment, since a fragment is easy to forge (RFC 9715).
    match address {
        SocketAddr::V4(_) => set_ip_mtu_discover(&socket, Ipv4PathMtuDiscovery::PROBE)?,
        SocketAddr::V6(_) => set_ipv6_mtu_discover(&socket, Ipv6PathMtuDiscovery::PROBE)?,
    }
    // Clients drop a response that does not come from the address they asked.
    match address.ip() {
        IpAddr::V4(any) if any.is_unspecified() => setsockopt(&socket, sockopt::Ipv4PacketInfo, &true)?,
        IpAddr::V6(any) if any.is_unspecified() => setsockopt(&socket, sockopt::Ipv6RecvPacketInfo, &true)?,
        _ => {}
    }
    socket.bind(&address.into())?;
    Ok(socket)
}

pub(super) fn serve(socket: &Socket, shared: &Shared) {
    let mut batch = Batch::new();
    let mut random = fastrand::Rng::new();
    loop {
        let received = batch.receive(socket);
        if shared.is_stopping.load(Ordering::Acquire) {
            return;
        }
        match received {
            Ok(()) => {
                shared.counters.add(&answer(&mut batch, shared, &mut random));
                batch.send(socket);
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => {
                warn!(%error, "cannot receive DNS queries");
                std::thread::sleep(PAUSE_AFTER_ERROR);
            }
        }
    }
}

fn answer(batch: &mut Batch, shared: &Shared, random: &mut fastrand::Rng) -> Counts {
    let (catalog, now) = (shared.catalog.load(), shared.rate.now());
    let mut counts = Counts::default();
    for (client, message, out) in batch.datagrams() {
        counts.udp += 1;
        let Some(response) = Response::to(&catalog, message, client, random.u32(..)) else {
            counts.ignored += 1;
            continue;
        };
        match shared.rate.admit(Network::containing(client), response.code(), now, random.u32(..)) {
            Verdict::Send => counts.record(response.write(Transport::Udp, out)),
            Verdict::Slip => {
                response.write_truncated(out);
                counts.limited_slipped += 1;
            }
            Verdict::Drop => counts.limited_dropped += 1,
        }
    }
    counts
}

/// Holds about 10,000 queries while the thread waits for a CPU. `net.core.rmem_max` and `wmem_max` cap it.
const SOCKET_BUFFER_BYTES: usize = 4 << 20;
/// Keeps a lasting error from filling the log and a CPU.
const PAUSE_AFTER_ERROR: Duration = Duration::from_millis(100);
