//! Calls about who belongs to the cluster: orders of admins, approvals, the audit log, changes of the authority.

mod console_link;

use crate::authorise::caller;
use crate::cluster::Cluster;
use futures_util::stream::{self, BoxStream, StreamExt};
use identity::trusted::pin_of;
use identity::{Authority, Name, Role};
use proto::json;
use proto::v1::change_members_request::Change;
use proto::v1::{self, RotationStep};
use state::plan;
use std::time::Duration;
use time::OffsetDateTime;
use tokio::time::timeout;
use tonic::{Request, Response, Status};
use types::access::{Action, Level, Order, Record};
use types::intent::ClientId;
use types::{ClusterVersion, NodeKey};

type Records = BoxStream<'static, Result<v1::Records, Status>>;
type Done = Result<Response<v1::Done>, Status>;

pub(crate) struct AccessService(pub(crate) Cluster);

impl AccessService {
    pub(crate) fn service(self) -> v1::access_server::AccessServer<Self> {
        v1::access_server::AccessServer::new(self).max_decoding_message_size(MESSAGE_BYTES_MAX)
    }

    async fn obey(&self, caller: &Name, order: Order, session: Option<(ClientId, u64)>) -> Done {
        let Cluster { raft, access_control, .. } = &self.0;
        let mut changes = Vec::new();
        if let Order::RemoveHost(host) = &order {
            // First, because it may be refused. If the rest fails, the same order completes it.
            for id in self.0.members_on(host) {
                let remove =
                    v1::ChangeMembersRequest { change: Some(Change::Remove(id)), is_forwarded: false };
                self.0.pass_on_or_change(remove).await?;
            }
            changes = plan::remove_nodes_of(&raft.state(), host);
        }
        access_control.commit(caller.holder(), Action::Order(order), changes, session).await?;
        Ok(Response::new(v1::Done {}))
    }

    /// The endorsements with one for `next`. `None` if there is one, or if this voter cannot make it.
    fn endorsing(&self, next: &Authority) -> Option<Vec<String>> {
        let Cluster { raft, access_control, renew, dialer, .. } = &self.0;
        access_control.require(ClusterVersion::RUNS_UNATTENDED).ok()?;
        let (signer, mut all) = (renew.authority()?, raft.state().access().current_trust().endorsements);
        let is_next = |pem: &str| pin_of(pem) == pin_of(next.certificate());
        if is_next(signer.certificate()) || all.last().is_some_and(|last| is_next(last)) {
            return None;
        }
        // A change that was broken off before it signed anything must not push out an earlier one.
        if all.len() >= 2 && all[all.len() - 2] == signer.certificate() {
            all.truncate(all.len() - 2);
        }
        let endorsement =
            signer.endorse(next, dialer.identity().current().name(), OffsetDateTime::now_utc()).ok()?;
        all.extend([signer.certificate().to_owned(), endorsement]);
        Some(all.split_off(all.len().saturating_sub(2 * identity::bootstrap::CHANGES_MAX)))
    }

    /// The list of authorities after a step. The first one signs.
    fn authorities_after(&self, step: RotationStep, new: String) -> Result<Vec<String>, Status> {
        let listed = self.0.raft.state().access().trust().map(|trust| trust.authorities.clone());
        let mut list = match listed.filter(|listed| !listed.is_empty()) {
            Some(listed) => listed,
            None => vec![self.0.renew.signer()?.certificate().to_owned()],
        };
        let at = list.iter().position(|listed| *listed == new);
        match (step, at) {
            (RotationStep::Trust, None) if list.len() >= AUTHORITIES_MAX => {
                // From changes that were broken off before they signed anything.
                list.pop();
                list.push(new);
            }
            (RotationStep::Trust, None) => list.push(new),
            (RotationStep::Trust, Some(_)) => {}
            (RotationStep::Sign, Some(at)) => list[..=at].rotate_right(1),
            (RotationStep::Finish, Some(0)) => list.truncate(1),
            _ => {
                return Err(Status::failed_precondition("another operator is rotating the CA"));
            }
        }
        Ok(list)
    }
}

#[tonic::async_trait]
impl v1::access_server::Access for AccessService {
    type ListStream = Records;
    type AuditStream = Records;

    async fn order(&self, request: Request<v1::OrderRequest>) -> Done {
        let caller = caller(&request)?;
        let v1::OrderRequest { client, sequence, order } = request.into_inner();
        let client =
            client.as_ref().try_into().map_err(|_| Status::invalid_argument("client: must have 16 bytes"))?;
        let order: Order = json::parse("order", order.as_bytes())
            .map_err(|bad| Status::invalid_argument(bad.to_string()))?;
        self.0.access_control.catch_up().await?;
        self.0.access_control.require(order.since())?;
        if caller.is_invited() {
            let checked = self.0.raft.state().access().check_lockout(&order);
            checked.map_err(|lockout| Status::failed_precondition(lockout.to_string()))?;
        }
        if !order.is_urgent() {
            self.0.access_control.approve_admin(&caller, &order.to_string()).await?;
        }
        self.obey(&caller, order, Some((ClientId(client), sequence))).await
    }

    async fn approve(&self, request: Request<v1::ApproveRequest>) -> Done {
        let (caller, access_control) = (caller(&request)?, &self.0.access_control);
        let level = access_control.level(&caller)?.unwrap_or(Level::Viewer);
        access_control
            .commit(caller.holder(), Action::Approve { id: request.into_inner().id, level }, Vec::new(), None)
            .await?;
        Ok(Response::new(v1::Done {}))
    }

    async fn leave(&self, request: Request<v1::LeaveRequest>) -> Done {
        let caller = caller(&request)?;
        let host = caller.host();
        self.0.access_control.catch_up().await?;
        let has_joined = self
            .0
            .raft
            .state()
            .access()
            .host(&host)
            .is_some_and(|host| !host.roles.contains(&Role::ControlPlane));
        // Otherwise an edge could remove a voter, or the agent that has its name on another host.
        if !has_joined || !self.0.members_on(&host).is_empty() {
            return Err(Status::failed_precondition(format!(
                "only a host that has joined and has no voter can remove itself; an admin can run `rhumb host remove {host}`"
            )));
        }
        self.obey(&caller, Order::RemoveHost(host), None).await
    }

    async fn list(&self, request: Request<v1::RecordsRequest>) -> Result<Response<Records>, Status> {
        // Without a leader, what this voter knows is better than nothing.
        let _ = timeout(CATCH_UP_MAX, self.0.raft.catch_up()).await;
        let (state, client) =
            (self.0.raft.state(), ClusterVersion::from_client(request.get_ref().newest_version));
        Ok(in_parts(state.access().records().filter_map(|record| record.clone().as_of(client)).collect()))
    }

    async fn audit(&self, request: Request<v1::AuditRequest>) -> Result<Response<Records>, Status> {
        let v1::AuditRequest { after, last } = request.into_inner();
        self.0.access_control.catch_up().await?;
        let last = usize::try_from(last).ok().filter(|last| *last > 0).unwrap_or(usize::MAX);
        let state = self.0.raft.state();
        let mut newest: Vec<Record> =
            state.access().audit_after(after).rev().take(last).cloned().map(Record::Audit).collect();
        newest.reverse();
        Ok(in_parts(newest))
    }

    async fn link(&self, request: Request<v1::LinkRequest>) -> Result<Response<v1::LinkReply>, Status> {
        self.0.console_link(&request).map(|url| Response::new(v1::LinkReply { url }))
    }

    async fn rotate(&self, request: Request<v1::RotateRequest>) -> Done {
        let (caller, access_control) = (caller(&request)?, &self.0.access_control);
        let step = request.get_ref().step();
        let v1::RotateRequest { certificate, key, .. } = request.into_inner();
        // Every process reads it, and none must fail.
        let is_usable = identity::Trusted::new(&certificate, Default::default()).is_ok();
        let pin = pin_of(&certificate)
            .filter(|_| is_usable)
            .ok_or_else(|| Status::invalid_argument("certificate: is malformed"))?;
        access_control.catch_up().await?;
        access_control
            .approve_admin(&caller, &format!("change the certificate authority to the one with pin {pin}"))
            .await?;
        if step == RotationStep::Keep {
            let authority = Authority::from_pem(&certificate, &key, OffsetDateTime::now_utc());
            let authority = authority.map_err(|error| Status::invalid_argument(error.to_string()))?;
            self.0.renew.keep_next(&authority)?;
            if let Some(endorsements) = self.endorsing(&authority) {
                access_control
                    .commit(caller.holder(), Action::Endorse(endorsements), Vec::new(), None)
                    .await?;
            }
        } else {
            let authorities = self.authorities_after(step, certificate)?;
            access_control.commit(caller.holder(), Action::Trust(authorities), Vec::new(), None).await?;
        }
        Ok(Response::new(v1::Done {}))
    }
}

impl Cluster {
    /// The ids of the members with the name of this host, those without a vote first.
    pub(crate) fn members_on(&self, host: &NodeKey) -> Vec<u64> {
        let (members, name) = (self.raft.members(), host.to_string());
        let mut ids: Vec<u64> =
            members.all.iter().filter(|(_, it)| it.full_name() == name).map(|(id, _)| *id).collect();
        ids.sort_by_key(|id| members.is_voter(*id));
        ids
    }
}

/// Converts records only when they are sent.
fn in_parts(records: Vec<Record>) -> Response<Records> {
    let mut left = records.into_iter().map(|record| json::text(&record));
    let parts = std::iter::from_fn(move || {
        let (mut records, mut bytes) = (Vec::new(), 0);
        while bytes < crate::parts::PART_BYTES_MAX
            && let Some(record) = left.next()
        {
            bytes += record.len();
            records.push(record);
        }
        (!records.is_empty()).then_some(Ok(v1::Records { records }))
    });
    Response::new(stream::iter(parts).boxed())
}

const MESSAGE_BYTES_MAX: usize = 64 << 10;
const AUTHORITIES_MAX: usize = 8;
const CATCH_UP_MAX: Duration = Duration::from_secs(1);
