//! The running processes of a cluster, for operators. Each is reached through the voter that it attends.

use super::{Channel, MESSAGE_BYTES_MAX, Operator, OperatorError, too_late};
use futures_util::future::join_all;
use proto::v1;
use proto::v1::processes_client::ProcessesClient;
pub use proto::v1::{ProcessAnswer, ProcessStatus};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::timeout;
use tonic::{Code, Response, Status};
use types::access::{Holder, Role};
use types::admin::store_call::StoreCall;
use types::crashes::SuspensionFilter;
use types::{ModelName, NodeKey, UnixMs};

#[derive(Clone)]
pub struct Process {
    pub role: Role,
    pub host: NodeKey,
    pub status: ProcessStatus,
    client: ProcessesClient<Channel>,
}

/// What all members together know of processes. Processes of older releases are missing.
#[derive(Default)]
pub struct Attendance {
    /// By host and role.
    pub processes: Vec<Process>,
    /// When a process of a host last reported to a voter that it has left since.
    pub departures: BTreeMap<NodeKey, UnixMs>,
}

impl Operator {
    pub async fn processes(&self) -> Vec<Process> {
        self.attendance().await.processes
    }

    /// Also asks members without a vote, because they attend themselves, and so do the roles of their hosts.
    pub async fn attendance(&self) -> Attendance {
        let learners = self.learn_voters().await;
        let voters = self.voters.now();
        let list = async |voter| {
            let mut client =
                ProcessesClient::new(self.channel(voter)).max_decoding_message_size(MESSAGE_BYTES_MAX);
            let listed = timeout(LISTED_WITHIN, list_processes(&mut client)).await.ok()?.ok()?;
            Some((listed, client))
        };
        let mut all = Attendance::default();
        for (listed, client) in join_all(voters.iter().chain(&learners).map(list)).await.into_iter().flatten()
        {
            all.processes.extend(listed.processes.into_iter().filter_map(
                |status| match status.name.parse() {
                    Ok(Holder::Process(role, host)) => {
                        Some(Process { role, host, status, client: client.clone() })
                    }
                    _ => None,
                },
            ));
            for (host, at) in
                listed.departures.iter().filter_map(|it| Some((it.host.parse().ok()?, it.unix_ms)))
            {
                let last = all.departures.entry(host).or_insert(UnixMs(at));
                *last = UnixMs(at).max(*last);
            }
        }
        // One that has just moved to another voter is listed by both.
        let processes = &mut all.processes;
        processes.sort_by_key(|it| {
            (it.host.clone(), it.role, it.status.run, std::cmp::Reverse(it.status.unix_ms))
        });
        processes.dedup_by_key(|process| process.status.run);
        all
    }
}

impl Process {
    /// A page of its admin port.
    pub async fn page(&self, path: &str) -> Result<ProcessAnswer, OperatorError> {
        answered(self.client.clone().page(v1::PageRequest { run: self.status.run, path: path.to_owned() }))
            .await
    }

    /// Its log from a position on, or the end of the logs of its engines.
    pub async fn log(&self, from: u64, engines: bool) -> Result<ProcessAnswer, OperatorError> {
        answered(self.client.clone().log(v1::LogRequest { run: self.status.run, from, engines })).await
    }

    /// Asks an edge to test a server if `id` is 0, and otherwise for the result of that test. The status is 404 if it or
    /// its voter is too old for that.
    pub async fn test_server(
        &self,
        node: &NodeKey,
        model: &ModelName,
        id: u64,
    ) -> Result<ProcessAnswer, OperatorError> {
        let (node, model) = (node.to_string(), model.to_string());
        let request = v1::TestServerRequest { run: self.status.run, node, model, id, forget: false };
        match answered(self.client.clone().test_server(request)).await {
            Err(OperatorError::NoVoter(status)) if status.code() == Code::Unimplemented => {
                Ok(ProcessAnswer { status: 404, ..ProcessAnswer::default() })
            }
            answered => answered,
        }
    }

    /// Asks an edge to forget what it has learned of a server's dialect.
    pub async fn forget_lessons(&self, node: &NodeKey) -> Result<ProcessAnswer, OperatorError> {
        let (run, node) = (self.status.run, node.to_string());
        let request = v1::TestServerRequest { run, node, forget: true, ..Default::default() };
        answered(self.client.clone().test_server(request)).await
    }

    /// Asks an edge to end suspensions.
    pub async fn lift(&self, filter: &SuspensionFilter) -> Result<ProcessAnswer, OperatorError> {
        let request = v1::LiftRequest { run: self.status.run, json: proto::json::text(filter) };
        answered(self.client.clone().lift(request)).await
    }

    /// Asks an edge to do something in a store.
    pub async fn store(&self, call: &StoreCall) -> Result<ProcessAnswer, OperatorError> {
        let request = v1::StoreRequest { run: self.status.run, json: proto::json::text(call) };
        answered(self.client.clone().store(request)).await
    }

    /// Asks its host to install a version. The outcome appears in its status, with this id.
    pub async fn upgrade(&self, id: u64, version: &str) -> Result<ProcessAnswer, OperatorError> {
        let request = v1::UpgradeRequest { run: self.status.run, id, version: version.to_owned() };
        answered(self.client.clone().upgrade(request)).await
    }

    /// Asks its host to follow a fault of a drill, or with 0 which faults it accepts. The status is 404 if it is too old
    /// for that.
    pub async fn fault(&self, fault: u64) -> Result<ProcessAnswer, OperatorError> {
        answered(self.client.clone().fault(v1::FaultRequest { run: self.status.run, fault })).await
    }
}

/// Asks a second time after an error: a voter closes its connections when the CA changes, and all its processes would
/// look stopped.
async fn list_processes(client: &mut ProcessesClient<Channel>) -> Result<v1::ProcessStatuses, Status> {
    let listed = match client.list(v1::ListProcessesRequest {}).await {
        Ok(listed) => listed,
        Err(_) => client.list(v1::ListProcessesRequest {}).await?,
    };
    Ok(listed.into_inner())
}

pub(crate) async fn answered(
    call: impl Future<Output = Result<Response<ProcessAnswer>, Status>>,
) -> Result<ProcessAnswer, OperatorError> {
    let asked = timeout(ANSWERED_WITHIN, call).await.unwrap_or_else(|_| Err(too_late()));
    asked.map(Response::into_inner).map_err(|status| match status.code() {
        Code::PermissionDenied | Code::FailedPrecondition => OperatorError::Denied(status),
        _ => OperatorError::NoVoter(status),
    })
}

const LISTED_WITHIN: Duration = Duration::from_secs(2);
const ANSWERED_WITHIN: Duration = Duration::from_secs(10);
