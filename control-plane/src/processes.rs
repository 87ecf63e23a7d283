//! Holds the streams of the processes that attend this voter, and passes the questions of operators on to them.

mod audited;
mod trust;

use crate::authorise::{caller, peer};
use crate::cluster::Cluster;
use crate::drills::Drills;
use crate::grpc_errors::shutting_down;
use crate::restored;
use client::process_stream::TRUST_HEADER;
use identity::Name;
use identity::server::Peer;
use parking_lot::Mutex;
use proto::v1::{self, from_process, to_process};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};
use trust::Announcer;
use types::access::{Digest, Holder, Role, Trust};
use types::admin::dns::ROUND_TRIPS_PATH;
use types::admin::store_call::StoreCall;
use types::crashes::SuspensionFilter;
use types::{ClusterVersion, ModelName, NodeKey, UnixMs};

type Answered = Result<Response<v1::ProcessAnswer>, Status>;
type Question = (to_process::Message, oneshot::Sender<v1::ProcessAnswer>);

/// Cheap to clone.
#[derive(Clone)]
pub(crate) struct Processes {
    attending: Arc<Mutex<Attending>>,
    announcer: Announcer,
    audited: Arc<audited::Audited>,
    drills: Drills,
    cluster: Cluster,
    stop: CancellationToken,
}

#[derive(Default)]
struct Attending {
    /// By a number for each stream. The status is `None` until the first one has arrived.
    streams: BTreeMap<u64, (Holder, Option<v1::ProcessStatus>, mpsc::Sender<Question>)>,
    next: u64,
    departures: BTreeMap<NodeKey, UnixMs>,
}

impl Processes {
    pub(crate) fn new(cluster: Cluster, stop: CancellationToken) -> Self {
        Self {
            attending: Arc::default(),
            announcer: Announcer::default(),
            audited: Arc::default(),
            drills: Drills::new(cluster.clone()),
            cluster,
            stop,
        }
    }

    pub(crate) fn service(self) -> v1::processes_server::ProcessesServer<Self> {
        v1::processes_server::ProcessesServer::new(self)
    }

    /// Serves one process until its stream ends. Returns why. `told` is the digest of the trust that it has.
    async fn converse(
        &self,
        (stream, peer): (u64, &Peer),
        mut told: Digest,
        mut received: Streaming<v1::FromProcess>,
        mut questions: mpsc::Receiver<Question>,
        send: &mpsc::Sender<Result<v1::ToProcess, Status>>,
    ) -> Result<(), Status> {
        let send = |number, message| {
            let sent = send.try_send(Ok(v1::ToProcess { number, message: Some(message) }));
            sent.map_err(|_| Status::resource_exhausted("the process does not read"))
        };
        let (cluster, name, from) = (&self.cluster, &peer.subject.name, peer.from.ip().to_canonical());
        let identity = cluster.dialer.identity();
        if restored::is_recalling(&cluster.raft) {
            send(RECALL, to_process::Message::Recall(v1::RecallRequest {}))?;
        }
        let (mut edges, mut follows_at) = (None, Instant::now());
        let mut changes = identity.changes();
        changes.mark_changed();
        let (mut asked, mut number) = (BTreeMap::<u64, oneshot::Sender<_>>::new(), 0);
        let mut heard = Instant::now();
        loop {
            tokio::select! {
                () = self.stop.cancelled() => return Err(shutting_down()),
                () = sleep_until(heard + SILENCE_MAX) => return Err(Status::deadline_exceeded("no status for too long")),
                Ok(()) = changes.changed() => {
                    let version = cluster.raft.state().version();
                    if let Some(news) = self.announcer.news(identity.current().trusted(), &mut told, version) {
                        send(0, to_process::Message::Trust(news))?;
                    }
                }
                Some((question, response)) = questions.recv() => {
                    number += 1;
                    asked.retain(|_, response| !response.is_closed());
                    asked.insert(number, response);
                    send(number, question)?;
                }
                next = received.message() => match next? {
                    None => return Ok(()),
                    Some(v1::FromProcess { number: RECALL, message: Some(from_process::Message::Answer(response)) }) => {
                        restored::recall(&cluster.raft, identity, name, &response.body);
                    }
                    Some(v1::FromProcess { number, message: Some(from_process::Message::Answer(response)) }) => {
                        // The operator may have left.
                        let _ = asked.remove(&number).map(|asker| asker.send(response));
                    }
                    Some(v1::FromProcess { message: Some(from_process::Message::Status(status)), .. }) => {
                        if prost::Message::encoded_len(&status) > STATUS_BYTES_MAX {
                            return Err(Status::invalid_argument("status: is too large"));
                        }
                        heard = Instant::now();
                        let clock_ahead_ms = status.unix_ms.checked_signed_diff(raft::now().0).unwrap_or(i64::MAX);
                        if heard >= follows_at {
                            follows_at = heard + FOLLOW_EVERY;
                            let own = status.own_address.as_ref().and_then(|own| own.parse().ok());
                            tokio::spawn(cluster.clone().follow_move(name.clone(), from, own));
                        }
                        if let Some(now) = self.edges_to_dial(name).filter(|now| edges.as_ref() != Some(now)) {
                            send(0, to_process::Message::Edges(edges.insert(now).clone()))?;
                        }
                        let status = v1::ProcessStatus { name: name.holder().to_string(), address: from.to_string(), clock_ahead_ms, ..status };
                        self.attending.lock().streams.entry(stream).and_modify(|(_, known, _)| *known = Some(status));
                    }
                    Some(_) => {}
                },
            }
        }
    }

    /// `None` for all but agents whose node this voter knows.
    fn edges_to_dial(&self, name: &Name) -> Option<v1::EdgeAddresses> {
        let agent = self.cluster.agent(&name.host()).filter(|_| name.role == Role::RegionAgent)?;
        let edges = if agent.dials_out { self.cluster.edges_from(&name.region) } else { Vec::new() };
        Some(v1::EdgeAddresses { addresses: edges.into_iter().map(String::from).collect() })
    }

    fn depart(&self, stream: u64, host: NodeKey) {
        let (state, mut attending) = (self.cluster.raft.state(), self.attending.lock());
        if let Some((_, Some(last), _)) = attending.streams.remove(&stream)
            && state.access().host(&host).is_some()
        {
            let at = last.unix_ms.saturating_add_signed(last.clock_ahead_ms.saturating_neg());
            attending.departures.insert(host, UnixMs(at));
        }
    }

    async fn ask(&self, run: u64, question: to_process::Message) -> Answered {
        let gone = || Status::unavailable("the process has left this voter, or is too busy");
        let (response, answered) = oneshot::channel();
        self.find(run).ok_or_else(gone)?.1.try_send((question, response)).map_err(|_| gone())?;
        let answered = timeout(RESPONSE_TIMEOUT, answered).await;
        answered
            .map_err(|_| Status::deadline_exceeded("the process did not respond in time"))?
            .map(Response::new)
            .map_err(|_| gone())
    }

    fn find(&self, run: u64) -> Option<(Holder, mpsc::Sender<Question>)> {
        let attending = self.attending.lock();
        let mut newest_first = attending.streams.values().rev();
        let (holder, _, questions) =
            newest_first.find(|(_, status, _)| status.as_ref().is_some_and(|it| it.run == run))?;
        Some((holder.clone(), questions.clone()))
    }
}

#[tonic::async_trait]
impl v1::processes_server::Processes for Processes {
    type AttendStream = ReceiverStream<Result<v1::ToProcess, Status>>;

    async fn attend(
        &self,
        request: Request<Streaming<v1::FromProcess>>,
    ) -> Result<Response<Self::AttendStream>, Status> {
        let peer = peer(&request)?.clone();
        let holder = peer.subject.name.holder();
        let ((ask, questions), (send, sent)) = (mpsc::channel(QUEUED_MAX), mpsc::channel(2 * QUEUED_MAX));
        let stream = {
            let mut attending = self.attending.lock();
            if attending.streams.values().filter(|(other, ..)| *other == holder).count() >= SAME_NAME_MAX {
                return Err(Status::resource_exhausted("too many processes have this name"));
            }
            attending.next += 1;
            let stream = attending.next;
            attending.streams.insert(stream, (holder.clone(), None, ask));
            stream
        };
        let told = request.metadata().get(TRUST_HEADER).and_then(|digest| digest.to_str().ok()?.parse().ok());
        let told = told.unwrap_or_else(|| Trust::default().digest());
        let (processes, received) = (self.clone(), request.into_inner());
        tokio::spawn(async move {
            let ended = processes.converse((stream, &peer), told, received, questions, &send).await;
            processes.depart(stream, peer.subject.name.host());
            // The process notices the end of the stream in any case.
            let _ = ended.map_err(|status| send.try_send(Err(status)));
        });
        Ok(Response::new(ReceiverStream::new(sent)))
    }

    async fn list(
        &self,
        _: Request<v1::ListProcessesRequest>,
    ) -> Result<Response<v1::ProcessStatuses>, Status> {
        let (state, mut attending) = (self.cluster.raft.state(), self.attending.lock());
        attending.departures.retain(|host, _| state.access().host(host).is_some());
        drop(state);
        let processes = attending.streams.values().filter_map(|(_, status, _)| status.clone()).collect();
        let departure =
            |(host, at): (&NodeKey, &UnixMs)| v1::Departure { host: host.to_string(), unix_ms: at.0 };
        Ok(Response::new(v1::ProcessStatuses {
            processes,
            departures: attending.departures.iter().map(departure).collect(),
        }))
    }

    async fn page(&self, request: Request<v1::PageRequest>) -> Answered {
        if caller(&request)?.role == Role::Dns && request.get_ref().path != ROUND_TRIPS_PATH {
            return Err(Status::permission_denied(format!("a name server may only read {ROUND_TRIPS_PATH}")));
        }
        self.ask(request.get_ref().run, to_process::Message::Page(request.into_inner())).await
    }

    async fn log(&self, request: Request<v1::LogRequest>) -> Answered {
        self.ask(request.get_ref().run, to_process::Message::Log(request.into_inner())).await
    }

    async fn test_server(&self, request: Request<v1::TestServerRequest>) -> Answered {
        let (caller, test) = (caller(&request)?, request.into_inner());
        let action = match (test.node.parse::<NodeKey>(), test.model.parse::<ModelName>()) {
            (Ok(node), _) if test.forget => format!("forget the lessons of node/{node}"),
            (Ok(node), Ok(model)) => format!("test model {model} of node/{node}"),
            _ => return Err(Status::invalid_argument("node or model: is malformed")),
        };
        if test.id == 0 || test.forget {
            self.cluster.access_control.record(&caller, action).await?;
        }
        self.ask(test.run, to_process::Message::TestServer(test)).await
    }

    async fn lift(&self, request: Request<v1::LiftRequest>) -> Answered {
        let caller = caller(&request)?;
        let lift = request.into_inner();
        let filter: SuspensionFilter = proto::json::parse("json", lift.json.as_bytes())
            .map_err(|bad| Status::invalid_argument(bad.to_string()))?;
        self.cluster.access_control.record(&caller, format!("lift {filter}")).await?;
        self.ask(lift.run, to_process::Message::Lift(lift)).await
    }

    async fn store(&self, request: Request<v1::StoreRequest>) -> Answered {
        let caller = caller(&request)?;
        let asked = request.into_inner();
        let call: StoreCall = parse(&asked.json, STATUS_BYTES_MAX)?;
        let access_control = &self.cluster.access_control;
        access_control.require(ClusterVersion::KEEPS_TRANSCRIPTS)?;
        if let Some(what) = call.for_audit() {
            if call.needs_approval() {
                access_control.approve_admin(&caller, &what).await?;
            }
            let entry = format!("{caller} {what}");
            if !call.is_repeated() || !self.audited.has(&entry) {
                access_control.record(&caller, what).await?;
                self.audited.insert(entry);
            }
        }
        self.ask(asked.run, to_process::Message::Store(asked)).await
    }

    async fn upgrade(&self, request: Request<v1::UpgradeRequest>) -> Answered {
        let (caller, upgrade) = (caller(&request)?, request.into_inner());
        let version = Some(&upgrade.version).filter(|version| daemon::package::is_version(version));
        let version = version.ok_or_else(|| Status::invalid_argument("version: is malformed"))?;
        let (holder, _) =
            self.find(upgrade.run).ok_or_else(|| Status::unavailable("the process has left this voter"))?;
        self.cluster.access_control.approve_admin(&caller, &format!("upgrade hosts to {version}")).await?;
        self.cluster
            .access_control
            .record(&caller, format!("upgrade the host of {holder} to {version}"))
            .await?;
        self.ask(upgrade.run, to_process::Message::Upgrade(upgrade)).await
    }

    async fn hold_drill(&self, request: Request<v1::DrillLease>) -> Answered {
        let lease = parse(&request.get_ref().json, LEASE_BYTES_MAX)?;
        as_json(&self.drills.hold(&caller(&request)?, lease).await?)
    }

    async fn fault(&self, request: Request<v1::FaultRequest>) -> Answered {
        let asked = request.into_inner();
        let is_ordered = |holder| matches!(holder, Holder::Process(_, host) if self.drills.order(&host, asked.fault).is_some());
        if asked.fault != 0 && !self.find(asked.run).is_some_and(|(holder, _)| is_ordered(holder)) {
            return Err(Status::unavailable("this voter has no such fault for that process"));
        }
        self.ask(asked.run, to_process::Message::Fault(asked)).await
    }

    async fn follow_fault(&self, request: Request<v1::FaultProgress>) -> Answered {
        let v1::FaultProgress { fault, json } = request.get_ref();
        as_json(&self.drills.follow(caller(&request)?.host(), *fault, parse(json, STATUS_BYTES_MAX)?))
    }
}

fn parse<T: serde::de::DeserializeOwned>(json: &str, bytes_max: usize) -> Result<T, Status> {
    if json.len() > bytes_max {
        return Err(Status::invalid_argument("json: is too large"));
    }
    proto::json::parse("json", json.as_bytes()).map_err(|bad| Status::invalid_argument(bad.to_string()))
}

fn as_json(value: &impl serde::Serialize) -> Answered {
    Ok(Response::new(v1::ProcessAnswer { status: 200, body: proto::json::text(value).into(), next: 0 }))
}

/// Processes send their status every two seconds.
const SILENCE_MAX: Duration = Duration::from_secs(10);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// It may take a DNS lookup and two connections.
const FOLLOW_EVERY: Duration = Duration::from_secs(10);
/// The number of that question. The others count from 1.
const RECALL: u64 = u64::MAX;
const QUEUED_MAX: usize = 8;
/// One that hands over, and copies of its host, which operators should see.
const SAME_NAME_MAX: usize = 8;
const STATUS_BYTES_MAX: usize = 4 << 10;
/// About 10,000 targets.
const LEASE_BYTES_MAX: usize = 1 << 20;
