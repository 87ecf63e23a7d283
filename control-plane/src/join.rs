//! Receives hosts and operators that have no valid certificate.
//!
//! A host joins in this order, so that a failure leaves nothing that running the same command again does not complete:
//! the voter connects back to each of its ports; one write uses the token up and adds the host with its node; its voter
//! becomes a member; its certificates are signed.

use crate::cluster::Cluster;
use futures_util::future::join_all;
use identity::bootstrap::UnauthenticatedPeer;
use identity::{Name, Subject};
use proto::v1;
use proto::v1::change_members_request::Change as MemberChange;
use state::access::Denied;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use time::OffsetDateTime;
use tonic::{Code, Status};
use tracing::{debug, info};
use types::access::join::{
    Applicant, Application, Credentials, DIALLED, Member, Outcome, Question, Reply, Surroundings, Welcome,
    port,
};
use types::access::{Action, Enrolment, Grant, Invitation, Record, Role};
use types::intent::{Agent, Change, Expect, Node, NodeKind, Operation, Resource, ResourceId};
use types::{HostPort, NodeKey, RegionName, ZoneName};

impl Cluster {
    pub(crate) async fn receive(&self, peer: UnauthenticatedPeer, question: Question) -> Reply {
        let answered = match question {
            Question::Time => Ok(Outcome::Time),
            Question::Look(credentials) => {
                self.invitation(&credentials).await.map(|invitation| Outcome::Offer {
                    cluster: self.cluster.clone(),
                    surroundings: Some(self.surroundings(&invitation.grant)),
                    grant: invitation.grant,
                    is_for_group: invitation.uses > 1,
                })
            }
            Question::Join(application) => self.join(&peer, application).await.map(Outcome::Welcome),
            Question::Return(request) => self.readmit(&peer, &request).await.map(Outcome::Renewed),
        };
        let outcome = answered.unwrap_or_else(|status| {
            debug!(from = %peer.from, why = status.message(), "caller without a valid certificate rejected");
            match status.code() {
                Code::FailedPrecondition | Code::InvalidArgument => {
                    Outcome::Refused(status.message().to_owned())
                }
                _ => Outcome::Unavailable(status.message().to_owned()),
            }
        });
        Reply { unix_ms: raft::now(), outcome }
    }

    async fn invitation(&self, Credentials { token, claim }: &Credentials) -> Result<Invitation, Status> {
        self.access_control.catch_up().await?;
        let (token, claim) = (token.digest(), claim.digest());
        let usable = self.raft.state().access().usable(&token, &claim, raft::now()).cloned();
        let invitation = usable.map_err(|denied| match denied {
            Denied::JustClaimed { .. } | Denied::GroupFull(_) => Status::unavailable(denied.to_string()),
            denied => refused(denied),
        })?;
        let is_again = self.raft.state().access().claimant(&token, &claim).is_some();
        // A token that was renewed has forgotten its uses, but its hosts remember it.
        let hosts = self.raft.state().access().hosts().filter(|host| host.token == Some(token)).count();
        if !invitation.is_reusable() && hosts >= invitation.uses as usize && !is_again {
            return Err(Status::unavailable(Denied::GroupFull(invitation.uses).to_string()));
        }
        if let Grant::Host { region, name: Some(node), .. } = invitation.grant.clone()
            && invitation.is_reusable()
            && (invitation.last_use.is_some() || hosts > 0)
            && !is_again
        {
            let host = NodeKey { region, node };
            // It may be about to terminate, so the caller should try again.
            if let Some(running) = self.processes().await.into_iter().find(|process| process.host == host) {
                return Err(Status::unavailable(format!("{host} still runs, at {}", running.status.address)));
            }
        }
        Ok(invitation)
    }

    fn surroundings(&self, grant: &Grant) -> Surroundings {
        let cluster_version = self.raft.state().version().number();
        let Grant::Host { region, .. } = grant else {
            return Surroundings { cluster_version, ..Default::default() };
        };
        let responds = |member: &v1::ClusterMember| member.lag.is_some();
        Surroundings {
            cluster_version,
            members: self.listed(Some(region), responds),
            edges: self.edges_from(region),
        }
    }

    async fn join(&self, peer: &UnauthenticatedPeer, application: Application) -> Result<Welcome, Status> {
        let Application { credentials, requests, host: applicant } = application;
        let Invitation { digest: token, grant, .. } = self.invitation(&credentials).await?;
        let authority = self.renew.signer()?;
        let (claim, mut changes) = (credentials.claim.digest(), Vec::new());
        let names: Vec<Name> = match (&grant, &applicant) {
            (Grant::Operator { name, .. }, None) => vec![Name::invited(&self.cluster, name.clone())],
            (Grant::Host { region, zone, name, roles }, Some(applicant)) => {
                let host = NodeKey { region: region.clone(), node: applicant.name.clone() };
                let is_again = self.raft.state().access().claimant(&token, &claim).is_some();
                if name.is_none() && !is_again && self.is_in_use(&host) {
                    return Err(refused(Denied::NameTaken(host)));
                }
                let ingress = self.connect_back(applicant, region, roles).await?;
                changes.extend(ingress.map(|ingress| self.node(&host, zone, ingress, applicant)));
                roles.iter().map(|role| Name::on_host(&self.cluster, *role, &host)).collect()
            }
            _ => return Err(refused(Denied::OtherGrant(grant))),
        };
        let public = applicant.as_ref().filter(|_| names.iter().any(|name| name.role == Role::Edge));
        let public = public.and_then(|host| Some((host, host.public_request.as_ref()?)));
        let public_certificate = public.map(|(host, request)| {
            authority.sign_public(&host.address, host.public_address, request, OffsetDateTime::now_utc())
        });
        let public_certificate = public_certificate.transpose().map_err(refused)?;
        let (Some(first), true) = (names.first(), names.iter().map(|name| &name.role).eq(requests.keys()))
        else {
            return Err(refused(Denied::OtherGrant(grant)));
        };

        let address = applicant.as_ref().map(|host| host.address.clone()).unwrap_or_default();
        let from = peer.from.ip().to_canonical().to_string();
        let public_address = applicant.as_ref().and_then(|host| host.public_address);
        let enrolment = Enrolment { invitation: token, claim, address, from, public_address };
        if let Err(status) =
            self.access_control.commit(first.holder(), Action::Enrol(enrolment), changes, None).await
        {
            // Another host may have been faster.
            return Err(self.invitation(&credentials).await.err().unwrap_or(status));
        }
        let voter = match &applicant {
            Some(applicant) if first.role == Role::ControlPlane => {
                Some(self.seat(&first.host(), applicant).await?)
            }
            _ => None,
        };
        let (enrolled, trust) = {
            let state = self.raft.state();
            let enrolled = match state.access().claimant(&token, &claim) {
                Some(Record::Host(host)) => host.enrolled_unix_ms,
                Some(Record::Operator(operator)) => operator.enrolled_unix_ms,
                _ => return Err(refused("an admin has just removed this host or operator")),
            };
            (enrolled, state.access().trust().map(|trust| (**trust).clone()).unwrap_or_default())
        };
        let mut certificates = BTreeMap::new();
        for (name, request) in names.iter().zip(requests.values()) {
            let signed = self.renew.sign(&Subject { name: name.clone(), enrolled }, request).await?;
            certificates.insert(name.role, signed.certificate);
        }
        info!(name = %first, from = %peer.from, token = token.short(), "joined");
        let members =
            self.listed(applicant.as_ref().map(|_| &first.region), |member| Some(member.id) != voter);
        let authority = authority.certificate().to_owned();
        Ok(Welcome { authority, trust, certificates, public_certificate, members, voter })
    }

    /// Hosts that were set up by hand have no record, but may have a member or a node.
    fn is_in_use(&self, host: &NodeKey) -> bool {
        !self.members_on(host).is_empty() || self.raft.state().get(&ResourceId::Node(host.clone())).is_some()
    }

    /// Checks from each region with a voter that the address leads to the host, on each port that others will dial.
    /// Returns where its agent is.
    async fn connect_back(
        &self,
        host: &Applicant,
        region: &RegionName,
        roles: &BTreeSet<Role>,
    ) -> Result<Option<SocketAddr>, Status> {
        let address_of = |role, from: &RegionName| {
            let address = host.address_of(role, from != region);
            address.ok_or_else(|| refused("the address must be an IP address or a host name, without a port"))
        };
        address_of(Role::Edge, region)?;
        let own = self.own_region();
        let others =
            self.listed(None, |member| member.lag.is_some()).into_iter().filter(|it| it.name.region != own);
        let others = BTreeMap::from_iter(others.map(|member| (member.name.region, member.id)));
        let mut found = None;
        for role in DIALLED.into_iter().filter(|role| roles.contains(role)) {
            if role == Role::RegionAgent && host.dials_out {
                continue;
            }
            let proof = host.proofs.get(&role).map_or(&[][..], |proof| &proof.0);
            let failed = |from: &RegionName, address: &HostPort, why: String| {
                let option = if from == region { "--address" } else { "--public-address" };
                let or = if role == Role::RegionAgent {
                    ", or let the agent connect to the edges with --dial-out"
                } else {
                    ""
                };
                refused(format!(
                    "the voter in {from} cannot reach this host at {address}: {why}; open that port in firewalls, or give \
                     another address with {option}{or}"
                ))
            };
            let address = address_of(role, &own)?;
            found = Some(self.reach_host(&address, proof).await.map_err(|why| failed(&own, &address, why))?);
            let tried = others.iter().map(async |(from, id)| {
                let address = address_of(role, from)?;
                self.reach_host_from(*id, &address, proof)
                    .await
                    .map_or(Ok(()), |why| Err(failed(from, &address, why)))
            });
            join_all(tried).await.into_iter().collect::<Result<(), Status>>()?;
        }
        if !roles.contains(&Role::RegionAgent) {
            return Ok(None);
        }
        match (address_of(Role::RegionAgent, region)?, found) {
            (HostPort::Address(ingress), _) => Ok(Some(ingress)),
            (_, Some(ingress)) if host.public_address.is_none() && !host.dials_out => Ok(Some(ingress)),
            _ => Err(refused("with --public-address or --dial-out, --address must be an IP address")),
        }
    }

    fn node(&self, host: &NodeKey, zone: &ZoneName, ingress: SocketAddr, applicant: &Applicant) -> Change {
        let agent = Agent {
            ingress,
            server_name: Name::on_host(&self.cluster, Role::RegionAgent, host).host_name(),
            public_ingress: applicant.public_address.map(|public| (public, port(Role::RegionAgent)).into()),
            dials_out: applicant.dials_out,
        };
        let node = Node { key: host.clone(), zone: zone.clone(), kind: NodeKind::Agent(agent) };
        Change { expect: Expect::Anything, operation: Operation::Put(Resource::Node(Box::new(node))) }
    }

    /// Makes the host a member, unless it has the data of one. Returns its id.
    async fn seat(&self, host: &NodeKey, applicant: &Applicant) -> Result<u64, Status> {
        let (known, members) = (self.members_on(host), self.raft.members());
        if let Some(id) = applicant.voter.filter(|id| known.contains(id)) {
            return Ok(id);
        }
        // Another change may be under way, which ends within seconds.
        let change = async |change| {
            let changed = self
                .pass_on_or_change(v1::ChangeMembersRequest { change: Some(change), is_forwarded: false })
                .await;
            changed.map_err(|status| Status::unavailable(status.message()))
        };
        // A learner of this name has lost its data, or never got the response to its join. Its id is not used again.
        for id in known.iter().filter(|id| !members.is_voter(**id)) {
            change(MemberChange::Remove(*id)).await?;
        }
        let replaces = known.into_iter().find(|id| members.is_voter(*id)).unwrap_or(0);
        self.access_control.catch_up().await?;
        let id = self.raft.next_id();
        change(MemberChange::Add(v1::AddMember {
            id,
            region: host.region.to_string(),
            name: host.node.to_string(),
            address: applicant.address_of(Role::ControlPlane, true).map(String::from).unwrap_or_default(),
            // The leader gives votes to two at a time.
            stays_learner: replaces == 0,
            replaces,
        }))
        .await?;
        Ok(id)
    }

    /// Some members, as a region has to dial them, or as operators have to.
    fn listed(
        &self,
        from: Option<&RegionName>,
        is_wanted: impl Fn(&v1::ClusterMember) -> bool,
    ) -> Vec<Member> {
        let member = |member: v1::ClusterMember| {
            let name = format!("{}/{}", member.region, member.name).parse().ok()?;
            Some(Member { id: member.id, name, address: member.address.parse().ok()?, votes: member.votes })
        };
        let all = from.map_or_else(|| self.known_members(), |region| self.members_from(region));
        all.members.into_iter().filter(is_wanted).filter_map(member).collect()
    }

    /// Renews a certificate that is not valid yet, or one that has expired if an admin has just allowed that for its host.
    async fn readmit(&self, peer: &UnauthenticatedPeer, request: &str) -> Result<String, Status> {
        let was = peer.was.as_ref().filter(|was| was.name.cluster == self.cluster);
        if let Some(was) = was.filter(|_| !peer.has_expired) {
            self.access_control.level(&was.name).map_err(|status| refused(status.message()))?;
            return Ok(self.renew.sign(was, request).await?.certificate);
        }
        let was = was.filter(|was| was.name.role != Role::Operator);
        let was = was.ok_or_else(|| refused("only the roles of this cluster's hosts can come back"))?;
        let host = was.name.host();
        if !self.raft.state().access().is_readmitted(&host, raft::now()) {
            self.access_control.refused(&was.name, "its certificate has expired");
            return Err(refused(format!(
                "the certificate has expired; an admin can run `rhumb host readmit {host}`"
            )));
        }
        self.access_control
            .record(&was.name, format!("renew an expired certificate from {}", peer.from.ip().to_canonical()))
            .await?;
        Ok(self.renew.sign(was, request).await?.certificate)
    }
}

fn refused(why: impl std::fmt::Display) -> Status {
    Status::failed_precondition(why.to_string())
}
