//! Judges the health checks of edges. They go to the address that clients use, so they fail when clients would.

use crate::certificate::Flaw;
use crate::fleet::{Edge, Fleet};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;
use types::DomainName;
use types::admin::dns::Readiness;

/// The result of one health check. Of several checks of an address in one round, the least counts.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Check {
    /// An edge of this other region responds.
    Misplaced(String),
    Serving,
    /// It is ready, but no node responds to it.
    Isolated,
    /// It says so itself, as before a shutdown.
    NotReady,
    Failed(String),
}

/// The check that counts for each address. One that has none yet is taken to be down.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Health(BTreeMap<SocketAddr, EdgeHealth>);

/// The verdict on one edge, and what its recent checks have shown.
#[derive(Debug, Clone, PartialEq, Eq)]
struct EdgeHealth {
    check: Check,
    /// Whether the last check contradicted it.
    is_doubted: bool,
    /// Checks since it was last up, as far as [`LASTING`].
    rounds_down: u8,
    /// The names for which clients reject its certificate.
    flaws: BTreeMap<DomainName, Flaw>,
}

/// Between the starts of two rounds of checks.
pub const CHECK_EVERY: Duration = Duration::from_secs(1);
/// Allows three round trips to the other side of the Earth. An edge that hangs is out after at most three of these.
pub const CHECK_TIMEOUT: Duration = Duration::from_millis(1_400);
/// An edge that is down for fewer rounds may only be starting.
const LASTING: u8 = 10;
/// If one of two edges behind a balancer is ready, twelve checks all miss it once in 4,096 rounds.
const CONFIRMING_CHECKS: usize = 12;

impl Check {
    /// `response` is the status and the body, or why there is none.
    pub fn from_response(edge: &Edge, response: Result<(u16, &[u8]), String>) -> Self {
        let (status, body) = match response {
            Ok(response) => response,
            Err(why) => return Self::Failed(why),
        };
        match serde_json::from_slice::<Readiness>(body) {
            // A cloud may have given the address to another customer.
            Err(_) => Self::Failed(format!("the response, with status {status}, is not that of an edge")),
            Ok(it) if it.region != edge.region => Self::Misplaced(it.region.into()),
            Ok(Readiness { ready: false, .. }) => Self::NotReady,
            Ok(Readiness { reaches_nodes: false, .. }) => Self::Isolated,
            Ok(_) => Self::Serving,
        }
    }

    pub fn is_up(&self) -> bool {
        matches!(self, Self::Serving | Self::Isolated)
    }

    pub fn problem(&self) -> Option<String> {
        match self {
            Self::Serving | Self::Isolated => None,
            Self::NotReady => Some("it is not ready".to_owned()),
            Self::Misplaced(region) => Some(format!("an edge in {region} responds there")),
            Self::Failed(why) => Some(why.clone()),
        }
    }
}

impl Health {
    /// For a process that starts: all are up but those that were down when it stopped.
    pub fn assumed(fleet: &Fleet, down: &BTreeSet<SocketAddr>) -> Self {
        let was_down = || Check::Failed("it was down when this process last ran".to_owned());
        let check = |address| if down.contains(address) { was_down() } else { Check::Serving };
        Self(fleet.edges.keys().map(|address| (*address, EdgeHealth::new(check(address)))).collect())
    }

    /// How many checks an address gets in the next round. A balancer gives each to any of its edges, also to one that
    /// is stopping, until its own checks notice that. So one check says little about the others.
    pub fn checks_due(&self, address: SocketAddr, edge: &Edge) -> usize {
        let is_doubted = self.0.get(&address).is_some_and(|seen| seen.is_doubted);
        if is_doubted && edge.is_shared() { CONFIRMING_CHECKS } else { 1 }
    }

    /// Takes a round of checks, and forgets the addresses that are not in it.
    pub fn record(&mut self, fleet: &Fleet, round: impl IntoIterator<Item = (SocketAddr, Check)>) {
        let mut before = std::mem::take(&mut self.0);
        for (address, check) in round {
            let seen = match before.remove(&address) {
                Some(seen) => seen.then(check, fleet.edges.get(&address).is_some_and(Edge::is_shared)),
                None => EdgeHealth::new(check),
            };
            self.0.insert(address, seen);
        }
    }

    /// Takes the verdict on the certificate for one name, and forgets those of names that no longer lead there.
    pub fn record_certificate(
        &mut self,
        address: SocketAddr,
        name: &DomainName,
        flaw: Option<Flaw>,
        names: &[DomainName],
    ) {
        let Some(EdgeHealth { flaws, .. }) = self.0.get_mut(&address) else { return };
        flaws.retain(|known, _| known != name && names.contains(known));
        flaws.extend(flaw.map(|flaw| (name.clone(), flaw)));
    }

    /// The names for which clients reject the certificate at this address.
    pub fn flaws(&self, address: SocketAddr) -> impl Iterator<Item = (&DomainName, Flaw)> {
        self.0.get(&address).into_iter().flat_map(|seen| &seen.flaws).map(|(name, flaw)| (name, *flaw))
    }

    pub fn has_flaw(&self, address: SocketAddr, name: &DomainName) -> bool {
        self.0.get(&address).is_some_and(|seen| seen.flaws.contains_key(name))
    }

    pub fn get(&self, address: SocketAddr) -> Option<&Check> {
        self.0.get(&address).map(|seen| &seen.check)
    }

    pub fn down(&self) -> BTreeSet<SocketAddr> {
        self.0.iter().filter(|(_, seen)| !seen.check.is_up()).map(|(address, _)| *address).collect()
    }

    /// The addresses that have been down for longer than a restart takes.
    pub fn lasting_problems(&self) -> impl Iterator<Item = (SocketAddr, String)> {
        let lasting = self.0.iter().filter(|(_, seen)| seen.rounds_down >= LASTING);
        lasting.filter_map(|(address, seen)| Some((*address, seen.check.problem()?)))
    }
}

impl EdgeHealth {
    fn new(check: Check) -> Self {
        Self { check, is_doubted: false, rounds_down: 0, flaws: BTreeMap::new() }
    }

    /// One lost packet must not move a region's clients, nor one lucky check bring them back. So a change needs two
    /// checks in a row, unless the only edge at the address says itself whether it is ready.
    fn then(self, check: Check, is_shared: bool) -> Self {
        let is_change = check.is_up() != self.check.is_up() || check.is_up() && check != self.check;
        let is_certain = match check {
            Check::Misplaced(_) => true,
            Check::NotReady => !is_shared,
            _ => self.check == Check::NotReady,
        };
        let is_doubted = is_change && !is_certain && !self.is_doubted;
        // Silence does not show that the address leads to the right region again.
        let stays_misplaced = matches!((&self.check, &check), (Check::Misplaced(_), Check::Failed(_)));
        let check = if is_doubted || stays_misplaced { self.check } else { check };
        let rounds_down = if check.is_up() { 0 } else { LASTING.min(self.rounds_down + 1) };
        Self { check, is_doubted, rounds_down, flaws: self.flaws }
    }
}
