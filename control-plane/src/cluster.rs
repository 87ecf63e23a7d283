//! The control plane itself: the version of the cluster, the members and their certificates. Also what it knows of
//! edges. Any voter answers.

use crate::access_control::AccessControl;
use crate::api_host::{Address, Api};
use crate::authorise::{caller, peer};
use crate::backup::{BackupStream, Backups};
use crate::edges::Edges;
use crate::renew::Renew;
use crate::restored;
use client::{Dialer, Operator};
use futures_util::future::join_all;
use identity::{Name, Role, Subject};
use metering::Ledger;
use proto::v1;
use raft::{Raft, Unavailable};
use state::State;
use tonic::{Request, Response, Status};
use tracing::info;
use types::access::Holder;
use types::{ClusterVersion, NodeKey};

#[derive(Clone)]
pub(crate) struct Cluster {
    pub(crate) raft: Raft<State>,
    pub(crate) metering: Raft<Ledger>,
    /// The name of the cluster.
    pub(crate) cluster: String,
    /// The id of this voter.
    pub(crate) id: u64,
    pub(crate) dialer: Dialer,
    pub(crate) renew: Renew,
    pub(crate) access_control: AccessControl,
    pub(crate) edges: Edges,
    pub(crate) backups: Backups,
    pub(crate) console: Option<(Address, Api)>,
}

/// The outcome of raising the version.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Raised {
    pub(crate) before: ClusterVersion,
    pub(crate) now: ClusterVersion,
    /// Names of voters that support no newer version, if another voter does.
    pub(crate) held_back_by: Vec<String>,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum NotRaised {
    #[error(
        "voter {name} does not respond ({why}); all voters must run, because each must support the new version"
    )]
    Silent { name: String, why: String },
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
}

impl Cluster {
    pub(crate) fn service(self) -> v1::cluster_server::ClusterServer<Self> {
        v1::cluster_server::ClusterServer::new(self)
    }

    /// The edges that this voter knows, without those whose hosts were removed.
    pub(crate) fn known_edges(&self) -> Vec<proto::edges::EdgeStatus> {
        let hour = u32::try_from(raft::now().0 / MS_AN_HOUR).unwrap_or(u32::MAX);
        let mut edges = self.edges.status(self.metering.state().logs().iter(), hour);
        let state = self.raft.state();
        // Groups lose edges all the time. The removal of a host always revokes its voter.
        edges.retain(|it| {
            let host = NodeKey { region: it.edge.region.clone(), node: it.edge.name.clone() };
            let revoked = state.access().trust().map(|trust| &trust.revoked);
            state.access().host(&host).is_some()
                || !revoked.is_some_and(|it| it.contains_key(&Holder::Process(Role::ControlPlane, host)))
        });
        edges
    }

    /// Makes both groups use the newest version that all members support.
    pub(crate) async fn raise(&self) -> Result<Raised, NotRaised> {
        let members = self.raft.members();
        let replies = members.all.iter().map(|(id, member)| async move {
            // A member may be at one of several addresses.
            let asked = Operator::new(self.dialer.clone(), self.raft.places(*id)).status().await;
            (member.full_name(), asked.into_iter().reduce(Result::or))
        });
        let mut supported = Vec::new();
        for (name, reply) in join_all(replies).await {
            match reply {
                // Voters of the first release do not say what they support.
                Some(Ok(status)) => {
                    supported.push((name, status.newest_version.max(ClusterVersion::FIRST.number())));
                }
                Some(Err(status)) => {
                    return Err(NotRaised::Silent { name, why: status.message().to_owned() });
                }
                None => {
                    return Err(NotRaised::Silent { name, why: "its address is not known yet".to_owned() });
                }
            }
        }
        let (to, held_back_by) = common(&supported);
        let before = self.raft.state().version();
        if to > before {
            // The ledger first: if this is interrupted, the version that operators see says that it is not done.
            self.metering.raise_version(to).await?;
            self.raft.raise_version(to).await?;
            info!(%before, now = %to, "cluster uses a newer version");
        }
        Ok(Raised { before, now: to.max(before), held_back_by })
    }
}

/// The newest version that all voters support, and the names of those that support no newer one, unless all are equal.
fn common(supported: &[(String, u32)]) -> (ClusterVersion, Vec<String>) {
    let least = supported.iter().map(|(_, newest)| *newest).min().unwrap_or_default();
    let most = supported.iter().map(|(_, newest)| *newest).max().unwrap_or_default();
    let behind = supported.iter().filter(|(_, newest)| *newest == least && least < most);
    // This voter is one of them, so it knows the version.
    (ClusterVersion::new(least).unwrap_or_default(), behind.map(|(name, _)| name.clone()).collect())
}

#[tonic::async_trait]
impl v1::cluster_server::Cluster for Cluster {
    type BackupStream = BackupStream;

    async fn backup(
        &self,
        request: Request<v1::BackupRequest>,
    ) -> Result<Response<Self::BackupStream>, Status> {
        let (caller, what) = (caller(&request)?, "make a backup, with the key of the certificate authority");
        self.access_control.approve_admin(&caller, what).await?;
        self.access_control.record(&caller, what.to_owned()).await?;
        self.backups.stream(&caller).await.map(Response::new)
    }

    async fn confirm_restore(
        &self,
        request: Request<v1::ConfirmRestoreRequest>,
    ) -> Result<Response<v1::ConfirmRestoreReply>, Status> {
        // Without approval: after a restore, the second operator may have no credentials.
        let caller = caller(&request)?;
        let reply = restored::confirm(&self.raft, &caller).await?;
        self.access_control.record_done(&caller, "confirm the restore".to_owned()).await;
        Ok(Response::new(reply))
    }

    async fn voters(&self, request: Request<v1::VotersRequest>) -> Result<Response<v1::VotersReply>, Status> {
        let peer = peer(&request)?;
        Ok(Response::new(match &peer.subject.name {
            Name { role: Role::Operator, .. } => self.members_for_operator(peer.from),
            Name { region, .. } => self.members_from(region),
        }))
    }

    async fn reach(&self, request: Request<v1::ReachRequest>) -> Result<Response<v1::ReachReply>, Status> {
        let v1::ReachRequest { address, proof } = request.into_inner();
        let address = address.parse().map_err(|_| Status::invalid_argument("address: is malformed"))?;
        Ok(Response::new(v1::ReachReply {
            problem: self.reach_host(&address, &proof).await.err().unwrap_or_default(),
        }))
    }

    async fn change_members(
        &self,
        request: Request<v1::ChangeMembersRequest>,
    ) -> Result<Response<v1::ChangeMembersReply>, Status> {
        let (caller, request) = (caller(&request)?, request.into_inner());
        let what = request.change.as_ref().map(|change| self.describe(change)).unwrap_or_default();
        self.access_control.approve_admin(&caller, &what).await?;
        self.pass_on_or_change(request).await?;
        if caller.role == Role::Operator {
            self.access_control.record_done(&caller, what).await;
        }
        Ok(Response::new(v1::ChangeMembersReply {}))
    }

    async fn issue(&self, request: Request<v1::IssueRequest>) -> Result<Response<v1::IssueReply>, Status> {
        let operator = caller(&request)?;
        let v1::IssueRequest { region, name, request } = request.into_inner();
        let name = self.member_name(&region, &name)?;
        self.renew.signer()?;
        let what = format!("issue a certificate for {}", name.holder());
        self.access_control.approve_admin(&operator, &what).await?;
        self.access_control.record(&operator, what).await?;
        let subject = Subject { name: name.clone(), enrolled: raft::now() };
        let v1::RenewReply { certificate, authority } = self.renew.sign(&subject, &request).await?;
        info!(%name, %operator, "certificate issued for a new member");
        Ok(Response::new(v1::IssueReply { certificate, authority }))
    }

    async fn authority(
        &self,
        request: Request<v1::AuthorityRequest>,
    ) -> Result<Response<v1::AuthorityReply>, Status> {
        let name = caller(&request)?;
        let host_name = name.host_name();
        // The certificate of a member that was removed may still be valid.
        if !self.raft.members().all.values().any(|member| member.server_name == host_name) {
            return Err(Status::permission_denied("only members of the control plane get the CA"));
        }
        let authority = self.renew.signer()?;
        self.access_control.record(&name, "copy the key of the certificate authority".to_owned()).await?;
        info!(to = %name, "another voter copies the CA");
        let (certificate, key) = (authority.certificate().to_owned(), authority.key());
        Ok(Response::new(v1::AuthorityReply { certificate, key }))
    }

    async fn raise_version(
        &self,
        request: Request<v1::RaiseVersionRequest>,
    ) -> Result<Response<v1::RaiseVersionReply>, Status> {
        let caller = caller(&request)?;
        self.access_control.approve_admin(&caller, "raise the version of the cluster").await?;
        let raised = self.raise().await.map_err(|error| match &error {
            NotRaised::Silent { .. } => Status::failed_precondition(error.to_string()),
            NotRaised::Unavailable(_) => Status::unavailable(error.to_string()),
        })?;
        if raised.now > raised.before {
            // Only then does this voter know that there is an audit log.
            let _ = self.raft.catch_up().await;
            self.access_control
                .record_done(&caller, format!("raise the version of the cluster to {}", raised.now))
                .await;
        }
        Ok(Response::new(v1::RaiseVersionReply {
            before: raised.before.number(),
            now: raised.now.number(),
            held_back_by: raised.held_back_by,
        }))
    }

    async fn edges(&self, _request: Request<v1::EdgesRequest>) -> Result<Response<v1::EdgesReply>, Status> {
        Ok(Response::new(v1::EdgesReply { edges: self.known_edges().iter().map(Into::into).collect() }))
    }
}

const MS_AN_HOUR: u64 = 3_600_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oldest_release_decides() {
        let voters = |newest: &[u32]| -> Vec<(String, u32)> {
            newest.iter().zip(["a", "b", "c"]).map(|(newest, name)| (name.to_owned(), *newest)).collect()
        };
        let (first, newest) = (ClusterVersion::FIRST, ClusterVersion::NEWEST);
        assert_eq!(common(&voters(&[newest.number(); 3])), (newest, vec![]));
        let mixed = [newest.number(), 1, newest.number() + 1];
        assert_eq!(common(&voters(&mixed)), (first, vec!["b".to_owned()]));
    }
}
