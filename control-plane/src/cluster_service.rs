//! The gRPC service for the control plane itself: its version, its members and their certificates, backups, and what it
//! knows of edges. Any voter answers.

use crate::authorise::{caller, peer};
use crate::backup::BackupStream;
use crate::cluster::{Cluster, NotRaised};
use crate::restored;
use identity::{Name, Role, Subject};
use proto::v1;
use tonic::{Request, Response, Status};
use tracing::info;

pub(crate) struct ClusterService(pub(crate) Cluster);

impl ClusterService {
    pub(crate) fn service(self) -> v1::cluster_server::ClusterServer<Self> {
        v1::cluster_server::ClusterServer::new(self)
    }
}

#[tonic::async_trait]
impl v1::cluster_server::Cluster for ClusterService {
    type BackupStream = BackupStream;

    async fn backup(
        &self,
        request: Request<v1::BackupRequest>,
    ) -> Result<Response<Self::BackupStream>, Status> {
        let (caller, what) = (caller(&request)?, "make a backup, with the key of the certificate authority");
        self.0.access_control.approve_admin(&caller, what).await?;
        self.0.access_control.record(&caller, what.to_owned()).await?;
        self.0.backups.stream(&caller).await.map(Response::new)
    }

    async fn confirm_restore(
        &self,
        request: Request<v1::ConfirmRestoreRequest>,
    ) -> Result<Response<v1::ConfirmRestoreReply>, Status> {
        // Without approval: after a restore, the second operator may have no credentials.
        let caller = caller(&request)?;
        let reply = restored::confirm(&self.0.raft, &caller).await?;
        self.0.access_control.record_done(&caller, "confirm the restore".to_owned()).await;
        Ok(Response::new(reply))
    }

    async fn voters(&self, request: Request<v1::VotersRequest>) -> Result<Response<v1::VotersReply>, Status> {
        let peer = peer(&request)?;
        Ok(Response::new(match &peer.subject.name {
            Name { role: Role::Operator, .. } => self.0.members_for_operator(peer.from),
            Name { region, .. } => self.0.members_from(region),
        }))
    }

    async fn reach(&self, request: Request<v1::ReachRequest>) -> Result<Response<v1::ReachReply>, Status> {
        let v1::ReachRequest { address, proof } = request.into_inner();
        let address = address.parse().map_err(|_| Status::invalid_argument("address: is malformed"))?;
        Ok(Response::new(v1::ReachReply {
            problem: self.0.reach_host(&address, &proof).await.err().unwrap_or_default(),
        }))
    }

    async fn change_members(
        &self,
        request: Request<v1::ChangeMembersRequest>,
    ) -> Result<Response<v1::ChangeMembersReply>, Status> {
        let (caller, request) = (caller(&request)?, request.into_inner());
        let what = request.change.as_ref().map(|change| self.0.describe(change)).unwrap_or_default();
        self.0.access_control.approve_admin(&caller, &what).await?;
        self.0.pass_on_or_change(request).await?;
        if caller.role == Role::Operator {
            self.0.access_control.record_done(&caller, what).await;
        }
        Ok(Response::new(v1::ChangeMembersReply {}))
    }

    async fn issue(&self, request: Request<v1::IssueRequest>) -> Result<Response<v1::IssueReply>, Status> {
        let operator = caller(&request)?;
        let v1::IssueRequest { region, name, request } = request.into_inner();
        let name = self.0.member_name(&region, &name)?;
        self.0.renew.signer()?;
        let what = format!("issue a certificate for {}", name.holder());
        self.0.access_control.approve_admin(&operator, &what).await?;
        self.0.access_control.record(&operator, what).await?;
        let subject = Subject { name: name.clone(), enrolled: raft::now() };
        let v1::RenewReply { certificate, authority } = self.0.renew.sign(&subject, &request).await?;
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
        if !self.0.raft.members().all.values().any(|member| member.server_name == host_name) {
            return Err(Status::permission_denied("only members of the control plane get the CA"));
        }
        let authority = self.0.renew.signer()?;
        self.0.access_control.record(&name, "copy the key of the certificate authority".to_owned()).await?;
        info!(to = %name, "another voter copies the CA");
        let (certificate, key) = (authority.certificate().to_owned(), authority.key());
        Ok(Response::new(v1::AuthorityReply { certificate, key }))
    }

    async fn raise_version(
        &self,
        request: Request<v1::RaiseVersionRequest>,
    ) -> Result<Response<v1::RaiseVersionReply>, Status> {
        let caller = caller(&request)?;
        self.0.access_control.approve_admin(&caller, "raise the version of the cluster").await?;
        let raised = self.0.raise().await.map_err(|error| match &error {
            NotRaised::Silent { .. } => Status::failed_precondition(error.to_string()),
            NotRaised::Unavailable(_) => Status::unavailable(error.to_string()),
        })?;
        if raised.now > raised.before {
            // Only then does this voter know that there is an audit log.
            let _ = self.0.raft.catch_up().await;
            self.0
                .access_control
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
        Ok(Response::new(v1::EdgesReply { edges: self.0.known_edges().iter().map(Into::into).collect() }))
    }
}
