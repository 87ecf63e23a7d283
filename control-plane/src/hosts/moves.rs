//! Follows a host to its new address: one that its processes report, or one to which its host name leads.

use crate::cluster::Cluster;
use client::VoterAddress;
use identity::Name;
use std::net::{IpAddr, SocketAddr};
use tracing::{info, warn};
use types::ClusterVersion;
use types::access::{Action, Host, Role};
use types::intent::{Agent, Change, Expect, Node, NodeKind, Operation, Resource, ResourceId};

impl Cluster {
    /// `from` is the source of the process's connection, and `own` the address that it reports.
    pub(crate) async fn follow_move(self, name: Name, from: IpAddr, own: Option<IpAddr>) {
        let host = self.raft.state().access().host(&name.host()).cloned();
        let Some(host) =
            host.filter(|_| self.access_control.require(ClusterVersion::RUNS_UNATTENDED).is_ok())
        else {
            return;
        };
        let known: Option<IpAddr> = host.address.parse().ok();
        let own = own.filter(|own| known.is_some_and(|known| known != *own));
        let (address, changes) = match self.agent(&host.name).filter(|agent| !agent.dials_out) {
            Some(agent) if name.role == Role::RegionAgent => {
                let wanted = if known.is_some() { own } else { resolved(&host, agent.ingress).await };
                let Some(ingress) = wanted.map(|wanted| SocketAddr::new(wanted, agent.ingress.port())) else {
                    return;
                };
                if !self.has_moved(&host, &agent, ingress).await {
                    return;
                }
                (ingress.ip(), Vec::from_iter(self.with_ingress(&host, Agent { ingress, ..agent })))
            }
            // Otherwise the agent speaks for its host, because its claim can be checked.
            None if own == Some(from) => (from, Vec::new()),
            _ => return,
        };
        let action = match known {
            Some(_) => Action::Move { host: host.name.clone(), address },
            None => Action::Note(format!("follow {} to {address}", host.address)),
        };
        match self.access_control.commit(name.holder(), action, changes, None).await {
            Ok(()) => info!(host = %host.name, %address, "a host has moved"),
            Err(status) => {
                warn!(host = %host.name, %address, why = status.message(), "cannot record that a host has moved");
            }
        }
    }

    /// Only the agent itself has a certificate for its name, so it cannot claim the address of another.
    async fn has_moved(&self, host: &Host, agent: &Agent, to: SocketAddr) -> bool {
        let is_at = async |address: SocketAddr| {
            self.dialer
                .finds(&VoterAddress { address: address.into(), server_name: agent.server_name.clone() })
                .await
        };
        match agent.public_ingress.filter(|_| host.name.region != self.own_region()) {
            // Private addresses cannot be tried from here. Edges check the certificate in any case.
            Some(public) => is_at(public).await,
            None if is_at(agent.ingress).await => false,
            None if is_at(to).await => true,
            None => {
                let agent = Name::on_host(&self.cluster, Role::RegionAgent, &host.name);
                self.access_control.refused(&agent, &format!("it is not at its new address {to}"));
                false
            }
        }
    }

    fn with_ingress(&self, host: &Host, agent: Agent) -> Option<Change> {
        let state = self.raft.state();
        let stored = state.get(&ResourceId::Node(host.name.clone()))?;
        let Resource::Node(node) = &stored.resource else { return None };
        let node = Box::new(Node { kind: NodeKind::Agent(agent), ..(**node).clone() });
        Some(Change {
            expect: Expect::Revision(stored.revision),
            operation: Operation::Put(Resource::Node(node)),
        })
    }
}

/// Where the host's name leads, unless that includes `ingress`.
async fn resolved(host: &Host, ingress: SocketAddr) -> Option<IpAddr> {
    let found = Vec::from_iter(tokio::net::lookup_host((host.address.as_str(), ingress.port())).await.ok()?);
    let likeliest = found.iter().min_by_key(|address| address.is_ipv4() != ingress.is_ipv4());
    likeliest.filter(|_| !found.contains(&ingress)).map(SocketAddr::ip)
}
