//! Where hosts are, as each region has to dial them. [`moves`] follows their addresses, and [`expiry`] removes those of
//! groups that have vanished.

pub(crate) mod expiry;
mod moves;

use crate::cluster::Cluster;
use client::Operator;
use client::operator::processes::Process;
use proto::v1;
use proto::v1::cluster_client::ClusterClient;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::time::timeout;
use types::access::join::port;
use types::access::{Host, Role};
use types::intent::{Agent, NodeKind, Resource, ResourceId};
use types::{HostPort, NodeKey, RegionName};

impl Cluster {
    pub(crate) fn own_region(&self) -> RegionName {
        self.dialer.identity().current().name().region.clone()
    }

    /// An operator whose connection has passed no NAT is in the private network of this voter's region.
    pub(crate) fn members_for_operator(&self, from: SocketAddr) -> v1::VotersReply {
        let is_near = match from.ip().to_canonical() {
            IpAddr::V4(ip) => ip.is_private() || ip.is_loopback(),
            IpAddr::V6(ip) => ip.is_unique_local() || ip.is_loopback(),
        };
        if is_near { self.members_from(&self.own_region()) } else { self.known_members() }
    }

    /// Members announce their public address. Their own region may have no route to it.
    pub(crate) fn members_from(&self, region: &RegionName) -> v1::VotersReply {
        let (mut reply, state) = (self.known_members(), self.raft.state());
        for member in reply.members.iter_mut().filter(|member| member.region == region.as_str()) {
            let host = member.name.parse().ok().map(|node| NodeKey { region: region.clone(), node });
            let host =
                host.and_then(|host| state.access().host(&host)).filter(|it| it.public_address.is_some());
            if let Some(private) =
                host.and_then(|host| HostPort::from_parts(&host.address, port(Role::ControlPlane)))
            {
                member.address = private.to_string();
            }
        }
        reply
    }

    /// Lets this voter dial the others of its region at their private addresses. Never returns.
    pub(crate) async fn keep_nearby(self) {
        let (region, mut writes) = (self.own_region(), self.raft.recent().newest());
        let entry = |host: &Host| {
            let is_near = host.name.region == region && host.roles.contains(&Role::ControlPlane);
            Some((host.public_address.filter(|_| is_near)?, host.address.parse().ok()?))
        };
        loop {
            self.dialer.set_nearby(self.raft.state().access().hosts().filter_map(entry));
            tokio::time::sleep(NEARBY_EVERY).await;
            // The sender is part of `raft`.
            let _ = writes.changed().await;
        }
    }

    /// The ports for clients of the edges that have joined.
    pub(crate) fn edges_from(&self, region: &RegionName) -> Vec<HostPort> {
        let state = self.raft.state();
        let edges = state.access().hosts().filter(|host| host.roles.contains(&Role::Edge));
        edges.filter_map(|host| HostPort::from_parts(&host.address_from(region), port(Role::Edge))).collect()
    }

    pub(crate) fn agent(&self, host: &NodeKey) -> Option<Agent> {
        let state = self.raft.state();
        let Resource::Node(node) = &state.get(&ResourceId::Node(host.clone()))?.resource else { return None };
        if let NodeKind::Agent(agent) = &node.kind { Some(agent.clone()) } else { None }
    }

    /// The processes that have a stream to any member.
    pub(crate) async fn processes(&self) -> Vec<Process> {
        Operator::new(self.dialer.clone(), self.raft.places(self.id)).processes().await
    }

    /// Connects to a host that joins. Returns the address that has worked, or why none has.
    pub(crate) async fn reach_host(&self, address: &HostPort, proof: &[u8]) -> Result<SocketAddr, String> {
        let mut stream = self.dialer.open(address).await.map_err(|error| error.to_string())?;
        let (peer, mut response) =
            (stream.peer_addr().map_err(|error| error.to_string())?, vec![0; proof.len()]);
        let read = timeout(PROOF_WITHIN, stream.read_exact(&mut response)).await;
        if !matches!(read, Ok(Ok(_))) || response != proof {
            return Err("another host or process listens there".to_owned());
        }
        Ok(if let HostPort::Address(address) = address { *address } else { peer })
    }

    /// Why another member cannot do the same. `None` also if it does not respond, or is too old to try.
    pub(crate) async fn reach_host_from(
        &self,
        member: u64,
        address: &HostPort,
        proof: &[u8],
    ) -> Option<String> {
        let request = v1::ReachRequest { address: address.to_string(), proof: proof.to_vec().into() };
        let mut client = ClusterClient::new(self.dialer.channel(self.raft.places(member).first()?));
        let reply = timeout(2 * PROOF_WITHIN, client.reach(request)).await.ok()?.ok()?;
        Some(reply.into_inner().problem).filter(|problem| !problem.is_empty())
    }
}

const PROOF_WITHIN: Duration = Duration::from_secs(3);
const NEARBY_EVERY: Duration = Duration::from_secs(1);
