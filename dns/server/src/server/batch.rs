//! Receives and sends many datagrams with one system call, which saves a third of the CPU time.
//!
//! It calls libc directly: the wrapper in `nix` cannot give each datagram its own source address.

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::AsRawFd;
use std::{mem, ptr};

use nix::libc;
use socket2::Socket;

use crate::wire::UDP_BYTES_MAX;

pub struct Batch {
    slots: Box<[Slot]>,
    /// They point into `slots`, and are set again before each system call.
    headers: Box<[libc::mmsghdr]>,
    received: usize,
}

struct Slot {
    /// Large enough for both families.
    peer: libc::sockaddr_in6,
    control: Control,
    vector: libc::iovec,
    query: [u8; QUERY_BYTES_MAX],
    response: Vec<u8>,
}

/// The one control message that wildcard sockets get: the local address of a datagram.
#[repr(C)]
struct Control {
    header: libc::cmsghdr,
    info: PacketInfo,
}

#[repr(C)]
union PacketInfo {
    v4: libc::in_pktinfo,
    v6: libc::in6_pktinfo,
}

impl Batch {
    pub fn new() -> Self {
        let slot = |_| {
            // SAFETY: these are C structs of integers and raw pointers, for which zeros are valid.
            let (peer, control, vector) = unsafe { mem::zeroed() };
            let response = Vec::with_capacity(UDP_BYTES_MAX.into());
            Slot { peer, control, vector, query: [0; QUERY_BYTES_MAX], response }
        };
        // SAFETY: as above.
        let headers = vec![unsafe { mem::zeroed() }; DATAGRAMS_MAX].into();
        Self { slots: (0..DATAGRAMS_MAX).map(slot).collect(), headers, received: 0 }
    }

    /// Waits for one datagram, and takes the others that have already arrived.
    pub fn receive(&mut self, socket: &Socket) -> io::Result<()> {
        self.received = 0;
        for (slot, header) in self.slots.iter_mut().zip(&mut self.headers) {
            slot.vector = libc::iovec { iov_base: slot.query.as_mut_ptr().cast(), iov_len: QUERY_BYTES_MAX };
            slot.attach(&mut header.msg_hdr);
            header.msg_hdr.msg_namelen = size_of_val(&slot.peer) as _;
            header.msg_hdr.msg_controllen = size_of::<Control>() as _;
        }
        let (headers, flags) = (self.headers.as_mut_ptr(), libc::MSG_WAITFORONE as _);
        // SAFETY: each header points to buffers of its own slot, with their true sizes, and the slots outlive the call.
        let count = unsafe {
            libc::recvmmsg(socket.as_raw_fd(), headers, DATAGRAMS_MAX as _, flags, ptr::null_mut())
        };
        self.received = usize::try_from(count).map_err(|_| io::Error::last_os_error())?;
        Ok(())
    }

    /// The client, the message, and an empty buffer for the response. Nothing is sent for one that stays empty.
    pub fn datagrams(&mut self) -> impl Iterator<Item = (IpAddr, &[u8], &mut Vec<u8>)> {
        self.slots.iter_mut().zip(&self.headers[..self.received]).map(|(slot, header)| {
            slot.response.clear();
            (slot.client(), &slot.query[..QUERY_BYTES_MAX.min(header.msg_len as usize)], &mut slot.response)
        })
    }

    /// Never waits: a response that cannot be sent is lost like any other datagram.
    pub fn send(&mut self, socket: &Socket) {
        let mut count = 0;
        for (index, slot) in self.slots[..mem::take(&mut self.received)].iter_mut().enumerate() {
            if slot.response.is_empty() {
                continue;
            }
            slot.vector =
                libc::iovec { iov_base: slot.response.as_mut_ptr().cast(), iov_len: slot.response.len() };
            slot.control.forget_interface();
            // This keeps the lengths of the address and the control message as they were received.
            self.headers[count] = self.headers[index];
            slot.attach(&mut self.headers[count].msg_hdr);
            count += 1;
        }
        let mut next = 0;
        while next < count {
            let (rest, flags) = (&mut self.headers[next..count], libc::MSG_DONTWAIT as _);
            // SAFETY: each header points to buffers of one slot, within their sizes, and the slots outlive the call.
            let sent =
                unsafe { libc::sendmmsg(socket.as_raw_fd(), rest.as_mut_ptr(), rest.len() as _, flags) };
            // The call stops at the first datagram that fails, such as one to a forged address. That one is skipped.
            next += sent.max(1) as usize;
        }
    }
}

impl Slot {
    fn attach(&mut self, header: &mut libc::msghdr) {
        header.msg_name = (&raw mut self.peer).cast();
        header.msg_control = (&raw mut self.control).cast();
        header.msg_iov = &raw mut self.vector;
        header.msg_iovlen = 1;
    }

    fn client(&self) -> IpAddr {
        if i32::from(self.peer.sin6_family) == libc::AF_INET6 {
            return self.peer.sin6_addr.s6_addr.into();
        }
        // SAFETY: `sockaddr_in` is smaller than `sockaddr_in6`, has the same alignment, and holds only integers.
        let peer = unsafe { (&raw const self.peer).cast::<libc::sockaddr_in>().read() };
        Ipv4Addr::from(u32::from_be(peer.sin_addr.s_addr)).into()
    }
}

impl Control {
    /// Sent back, the message sets the source address. The route, not the way in, must choose the interface.
    fn forget_interface(&mut self) {
        match (self.header.cmsg_level, self.header.cmsg_type) {
            (libc::IPPROTO_IP, libc::IP_PKTINFO) => self.info.v4.ipi_ifindex = 0,
            (libc::IPPROTO_IPV6, libc::IPV6_PKTINFO) => self.info.v6.ipi6_ifindex = 0,
            _ => {}
        }
    }
}

const DATAGRAMS_MAX: usize = 32;
/// What responses advertise. A longer query is cut, and so gets FORMERR.
const QUERY_BYTES_MAX: usize = UDP_BYTES_MAX as usize;
