//! The addresses of one cluster, in a block of loopback addresses that nobody else uses.
//!
//! Voter *i* listens on `127.a.b.i`. Voter *j* reaches it through a link, at `127.a.b.(10 i + j)`.

use anyhow::bail;
use chaos::network::{Forward, Plan};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::time::Duration;
use types::{DialMap, RegionName};

pub(super) struct Addresses {
    block: [u8; 2],
    count: u64,
}

impl Addresses {
    /// Finds a block whose addresses are all free.
    pub(super) fn claim(count: u64) -> anyhow::Result<Self> {
        for _ in 0..BLOCKS_TRIED_MAX {
            let addresses = Self { block: [fastrand::u8(128..), fastrand::u8(..)], count };
            // All are bound before any is released.
            let bound: Result<Vec<TcpListener>, _> = addresses.all().map(TcpListener::bind).collect();
            if bound.is_ok() {
                return Ok(addresses);
            }
        }
        bail!("no free loopback addresses; the drill needs Linux, where all addresses 127.*.*.* are local")
    }

    pub(super) fn voter(&self, id: u64) -> SocketAddr {
        (self.ip(id), PORT).into()
    }

    pub(super) fn admin(&self, id: u64) -> SocketAddr {
        (self.ip(id), ADMIN_PORT).into()
    }

    /// Leads a voter to the others through the links.
    pub(super) fn dial_map(&self, from: u64) -> DialMap {
        let others = self.ids().filter(|to| *to != from);
        DialMap::new(others.map(|to| (IpAddr::from(self.ip(to)), IpAddr::from(self.seen(to, from)))))
    }

    pub(super) fn network(&self) -> Plan {
        let forwards = self.pairs().map(|(from, to)| Forward {
            from: region(from),
            to: region(to),
            listen: (self.seen(to, from), PORT).into(),
            source: self.seen(from, to).into(),
            target: self.voter(to),
        });
        let once = self.pairs().filter(|(a, b)| a < b);
        Plan {
            regions: self.ids().map(region).collect(),
            round_trips: once.map(|(a, b)| (region(a), region(b), ROUND_TRIP)).collect(),
            forwards: forwards.collect(),
            anycast: None,
        }
    }

    fn all(&self) -> impl Iterator<Item = SocketAddr> {
        let links = self.pairs().map(|(from, to)| (self.seen(to, from), PORT).into());
        self.ids().flat_map(|id| [self.voter(id), self.admin(id)]).chain(links)
    }

    fn ids(&self) -> impl Iterator<Item = u64> + use<> {
        1..=self.count
    }

    fn pairs(&self) -> impl Iterator<Item = (u64, u64)> {
        self.ids().flat_map(|from| self.ids().map(move |to| (from, to))).filter(|(from, to)| from != to)
    }

    /// The address at which one voter sees another.
    fn seen(&self, voter: u64, by: u64) -> Ipv4Addr {
        self.ip(10 * voter + by)
    }

    fn ip(&self, last: u64) -> Ipv4Addr {
        let last = u8::try_from(last).expect("a cluster has at most nine voters");
        Ipv4Addr::new(127, self.block[0], self.block[1], last)
    }
}

/// The region of a voter, which is also the name of its end of the links.
pub(super) fn region(voter: u64) -> RegionName {
    format!("voter-{voter}").parse().expect("it fits its pattern")
}

const PORT: u16 = 7001;
const ADMIN_PORT: u16 = 9103;
/// Long enough that there is almost always a write on its way when a fault begins.
const ROUND_TRIP: Duration = Duration::from_millis(10);
const BLOCKS_TRIED_MAX: u32 = 20;
