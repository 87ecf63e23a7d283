//! Writes the public addresses of edges and name servers into the intent, so that name servers have them on disk.
//!
//! A process that stops keeps its addresses, because health checks decide whether they are used. They go with its host.

use crate::cluster::Cluster;
use crate::jobs::{Done, Job, JobError, Writer};
use proto::v1::ProcessStatus;
use state::State;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};
use types::NodeKey;
use types::access::{Holder, Host, Role, Trust};
use types::intent::{CHANGES_MAX, Frontend, Kind, Operation, Resource};

#[derive(Clone)]
pub(crate) struct Frontends {
    cluster: Cluster,
    writer: Writer,
    /// Since when this leader has had a domain, and when it last asked the other voters for their processes.
    asked: Option<(Instant, Instant)>,
}

type Report<'a> = (Role, &'a NodeKey, &'a ProcessStatus);

impl Frontends {
    pub(crate) fn new(cluster: Cluster) -> Self {
        Self { cluster, writer: Writer::default(), asked: None }
    }
}

impl Job for Frontends {
    const NAME: &'static str = "frontends";
    const PERIOD: Duration = Duration::from_millis(500);

    async fn run(&mut self) -> Result<Done, JobError> {
        let (raft, now) = (&self.cluster.raft, Instant::now());
        if self.asked.is_some_and(|(first, last)| now - first > EAGER_FOR && now - last < ASK_EVERY) {
            return Ok(Done::default());
        }
        let has_domain = raft.state().count(Kind::Domain) > 0;
        self.asked = has_domain.then(|| (self.asked.map_or(now, |(first, _)| first), now));
        let processes = if has_domain { self.cluster.processes().await } else { Vec::new() };
        let reports = Vec::from_iter(processes.iter().map(|it| (it.role, &it.host, &it.status)));
        let operations = plan(&raft.state(), has_domain, &reports);
        let count = operations.len();
        if count == 0 {
            return Ok(Done::default());
        }
        super::write(&mut self.writer, raft, operations).await?;
        Ok(Done::new(format!("hosts with new public addresses: {count}")))
    }
}

fn plan(state: &State, has_domain: bool, reports: &[Report<'_>]) -> Vec<Operation> {
    let known = state.by_kind(Kind::Frontend).filter_map(|stored| match &stored.resource {
        Resource::Frontend(frontend) => Some(Frontend::clone(frontend)),
        _ => None,
    });
    let access = state.access();
    let kept = known.filter(|_| has_domain);
    let wanted =
        wanted(kept, reports, |host| access.host(host), &access.trust().cloned().unwrap_or_default());
    let wanted = Vec::from_iter(wanted.into_iter().map(|frontend| Resource::Frontend(frontend.into())));
    let ids: BTreeSet<_> = wanted.iter().map(Resource::id).collect();
    let gone =
        state.by_kind(Kind::Frontend).map(|stored| stored.resource.id()).filter(|id| !ids.contains(id));
    let changed =
        wanted.into_iter().filter(|it| state.get(&it.id()).is_none_or(|stored| stored.resource != *it));
    gone.map(Operation::Delete).chain(changed.map(Operation::Put)).take(CHANGES_MAX).collect()
}

fn wanted<'a>(
    known: impl Iterator<Item = Frontend>,
    reports: &[Report<'_>],
    joined: impl Fn(&NodeKey) -> Option<&'a Host>,
    trust: &Trust,
) -> Vec<Frontend> {
    let is_gone = |role, name: &NodeKey| {
        let holder = |role| Holder::Process(role, name.clone());
        match joined(name) {
            Some(host) => {
                !host.roles.contains(&role) || trust.has_revoked(&holder(role), host.enrolled_unix_ms)
            }
            // The removal of a host always revokes its voter.
            None => [role, Role::ControlPlane].iter().any(|role| trust.revoked.contains_key(&holder(*role))),
        }
    };
    let mut all: BTreeMap<NodeKey, Frontend> =
        known.map(|frontend| (frontend.host.clone(), frontend)).collect();
    for Frontend { host, edge, dns, .. } in all.values_mut() {
        edge.retain(|_| !is_gone(Role::Edge, host));
        dns.retain(|_| !is_gone(Role::Dns, host));
    }
    // An address that led to two regions would break residency. The region that has it keeps it.
    let mut regions = BTreeMap::new();
    regions.extend(
        all.values().flat_map(|it| it.edge.iter().map(|address| (address.ip(), it.host.region.clone()))),
    );
    for (role, name, status) in
        reports.iter().copied().filter(|(role, ..)| matches!(role, Role::Edge | Role::Dns))
    {
        let mut addresses = addresses(status, joined(name));
        let none = || Frontend { host: name.clone(), edge: Vec::new(), tls: false, dns: Vec::new() };
        let frontend = all.entry(name.clone()).or_insert_with(none);
        if role == Role::Dns {
            frontend.dns = addresses;
        } else {
            addresses
                .retain(|it| *regions.entry(it.ip()).or_insert_with(|| name.region.clone()) == name.region);
            // A load balancer on the port of HTTPS speaks it, even if the edge behind it does not.
            let is_usual = addresses.iter().any(|address| address.port() == 443);
            (frontend.edge, frontend.tls) =
                (addresses, is_usual || status.public_certificate_end_unix_ms.is_some());
        }
    }
    all.into_values().filter(|it| !it.edge.is_empty() || !it.dns.is_empty()).collect()
}

fn addresses(status: &ProcessStatus, host: Option<&Host>) -> Vec<SocketAddr> {
    let host_address = host.and_then(|host| host.public_address.or_else(|| host.address.parse().ok()));
    let host_address: Option<IpAddr> = host_address.or_else(|| status.address.parse().ok());
    let complete = |text: &String| {
        let address: SocketAddr = text.parse().ok()?;
        let ip = if address.ip().is_unspecified() { host_address? } else { address.ip() };
        Some(SocketAddr::new(ip.to_canonical(), address.port()))
    };
    Vec::from_iter(BTreeSet::from_iter(
        status.public_addresses.iter().take(ADDRESSES_MAX).filter_map(complete),
    ))
}

/// An operator who has just set a domain up waits for its records.
const EAGER_FOR: Duration = Duration::from_secs(10);
const ASK_EVERY: Duration = Duration::from_secs(5);
/// As many as a role can be configured with.
const ADDRESSES_MAX: usize = 8;

#[cfg(test)]
mod tests {
    use super::*;
    use types::UnixMs;

    #[test]
    fn addresses_stay_while_a_process_is_silent_and_go_with_its_host() {
        let name = |text: &str| format!("eu/{text}").parse::<NodeKey>().unwrap();
        let host = Host {
            name: name("nat"),
            roles: [Role::Edge, Role::Dns].into(),
            address: "10.0.0.4".to_owned(),
            enrolled_unix_ms: UnixMs(5),
            claim: types::access::Digest::default(),
            public_address: "203.0.113.4".parse().ok(),
            token: None,
            silent_seconds: None,
        };
        let status = |public: &str| ProcessStatus {
            address: "10.0.0.9".to_owned(),
            public_addresses: vec![public.to_owned()],
            ..ProcessStatus::default()
        };
        let (nat, own, balanced) = (name("nat"), name("own"), name("balanced"));
        let (edge, dns, behind) = (status("0.0.0.0:8443"), status("0.0.0.0:53"), status("198.51.100.1:443"));
        let reports = [
            (Role::Edge, &nat, &edge),
            (Role::Dns, &nat, &dns),
            (Role::Edge, &own, &edge),
            (Role::Edge, &balanced, &behind),
        ];
        let (joined, mut trust) =
            (|name: &NodeKey| Some(&host).filter(|it| it.name == *name), Trust::default());
        let shown = |all: &[Frontend]| {
            Vec::from_iter(
                all.iter().map(|it| format!("{} {:?} {} {:?}", it.host.node, it.edge, it.tls, it.dns)),
            )
        };
        let first = wanted([].into_iter(), &reports, joined, &trust);
        let expected = [
            "balanced [198.51.100.1:443] true []",
            "nat [203.0.113.4:8443] false [203.0.113.4:53]",
            "own [10.0.0.9:8443] false []",
        ];
        assert_eq!(shown(&first), expected);
        let (other, taken) = ("ap/e1".parse().unwrap(), status("198.51.100.1:8443"));
        assert_eq!(wanted(first.clone().into_iter(), &[(Role::Edge, &other, &taken)], joined, &trust), first);
        trust.revoke(Holder::Process(Role::Dns, nat.clone()), UnixMs(5));
        assert_eq!(
            wanted(first.clone().into_iter(), &[], joined, &trust),
            first,
            "it has joined again since"
        );
        trust.revoke(Holder::Process(Role::Edge, nat.clone()), UnixMs(6));
        trust.revoke(Holder::Process(Role::ControlPlane, own), UnixMs(6));
        assert_eq!(
            shown(&wanted(first.into_iter(), &[], joined, &trust)),
            [expected[0], "nat [] false [203.0.113.4:53]"]
        );
    }
}
