//! Chooses the ports of stock engines.
//!
//! An engine opens its port seconds or minutes after its start. Until then the kernel offers that port again, and the
//! agent would take one engine for another, which may serve another model.

use parking_lot::Mutex;
use std::collections::VecDeque;
use std::io;
use std::net::{IpAddr, TcpListener};

/// A port that nothing listens on, and that no other engine has been given lately.
pub(super) fn free_port(ip: IpAddr) -> io::Result<u16> {
    static GIVEN: Mutex<VecDeque<u16>> = Mutex::new(VecDeque::new());
    let ask_kernel = || io::Result::Ok(TcpListener::bind((ip, 0))?.local_addr()?.port());
    let mut given = GIVEN.lock();
    let mut port = ask_kernel()?;
    for _ in 0..RETRIES_MAX {
        if !given.contains(&port) {
            break;
        }
        port = ask_kernel()?;
    }
    given.push_front(port);
    given.truncate(REMEMBERED);
    Ok(port)
}

/// More than the engines that one host starts at once.
const REMEMBERED: usize = 256;
/// With a narrow `ip_local_port_range`, all free ports may be among the remembered ones.
const RETRIES_MAX: usize = 16;

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn engines_that_do_not_listen_yet_get_different_ports() {
        // The kernel alone repeats a port in every second round.
        for _ in 0..40 {
            let ports = BTreeSet::from_iter((0..100).map(|_| free_port([127, 0, 0, 1].into()).unwrap()));
            assert_eq!(ports.len(), 100);
        }
    }
}
