//! Finds out which edges are fit to be published. Name servers ask the same.

use futures_util::future::join_all;
use outbound::probe::Probe;
use outbound::{Server, Shown};
use std::net::SocketAddr;
use std::time::SystemTime;
use steering::health::CHECK_TIMEOUT;
use steering::{Certificate, Check, Edge, Flaw, Fleet, Health};
use types::admin::dns::{READY_PATH, Readiness};
use types::error::chain;
use types::intent::Domain;
use types::{DialMap, DomainName, UnixMs};
use x509_parser::prelude::{ASN1Time, FromDer, X509Certificate};

/// Checks edges in rounds. An edge chooses its certificate by the name, so each round asks for the next of its names.
#[derive(Clone)]
pub struct EdgeChecker {
    dial_map: DialMap,
    round: usize,
}

impl EdgeChecker {
    pub fn new(dial_map: DialMap) -> Self {
        Self { dial_map, round: 0 }
    }

    /// Checks each address, on new connections.
    pub async fn check_all(&mut self, fleet: &Fleet, domains: &[Domain], health: &mut Health) {
        let all_names = Vec::from_iter(domains.iter().flat_map(Domain::names));
        let known = &*health;
        let check = async |(address, edge): (&SocketAddr, &Edge)| {
            let own = all_names.iter().filter(|(_, allowed)| edge.is_within(*allowed));
            let names = Vec::from_iter(own.map(|(name, _)| name.clone()));
            let name = self.round.checked_rem(names.len()).map(|at| names[at].clone());
            let checks =
                (0..known.checks_due(*address, edge)).map(|_| self.check(*address, edge, name.as_ref()));
            let least = join_all(checks).await.into_iter().min_by(|(one, _), (other, _)| one.cmp(other));
            let (check, flaw) = least.expect("at least one check is due");
            (*address, check, name.map(|name| (name, flaw, names)))
        };
        let round = join_all(fleet.edges.iter().map(check)).await;
        health.record(fleet, round.iter().map(|(address, check, _)| (*address, check.clone())));
        for (address, check, judged) in round {
            // A check that fails says nothing about the certificate.
            if let Some((name, flaw, names)) = judged.filter(|_| check.is_up()) {
                health.record_certificate(address, &name, flaw, &names);
            }
        }
        self.round = self.round.wrapping_add(1);
    }

    async fn check(
        &self,
        address: SocketAddr,
        edge: &Edge,
        name: Option<&DomainName>,
    ) -> (Check, Option<Flaw>) {
        let (server, witness) = match Server::from(self.dial_map.dialled(address)) {
            plain if edge.is_tls => plain.with_any_certificate(name.map(ToString::to_string)),
            plain => (plain, Default::default()),
        };
        let probe = Probe { timeout: CHECK_TIMEOUT, bytes_max: BODY_BYTES_MAX, ..Probe::new(READY_PATH) };
        let response = probe.send(server).await;
        let response = response.as_ref().map(|it| (it.status().as_u16(), &it.body()[..]));
        let readiness = response.ok().and_then(|(_, body)| serde_json::from_slice::<Readiness>(body).ok());
        let flaw = witness.shown().and_then(read).and_then(|it| it.flaw(now(), readiness?.unix_ms));
        (Check::from_response(edge, response.map_err(|error| chain(error))), flaw)
    }
}

/// `None` if it cannot be read. Then it has no known flaw, since clients may read more.
fn read(shown: &Shown) -> Option<Certificate> {
    let (_, leaf) = X509Certificate::from_der(&shown.der).ok()?;
    let unix_ms = |at: ASN1Time| UnixMs(u64::try_from(at.timestamp()).unwrap_or(0).saturating_mul(1_000));
    let (begins, ends) = (unix_ms(leaf.validity().not_before), unix_ms(leaf.validity().not_after));
    Some(Certificate { fits_name: shown.fits_name?, begins, ends })
}

fn now() -> UnixMs {
    UnixMs(0) + SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}

const BODY_BYTES_MAX: usize = 4 << 10;
