//! Keeps a stream open to a voter. Through it, operators see this process and reach its pages, its log and its host's
//! upgrades and faults, and the process learns which certificates to accept.

use crate::addresses::{Tour, VoterAddress, random};
use crate::dial::Dialer;
use crate::drill::{Contact, Offer};
use crate::own_address::Joined;
use crate::preflight::{self, Job, Preflight};
use crate::voter_list::VoterList;
use bytes::Bytes;
use daemon::{package, recent_log};
use futures_util::future::BoxFuture;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt, Collected, Empty};
use hyper::body::Body;
use identity::tls::unix_ms;
use proto::v1::processes_client::ProcessesClient;
use proto::v1::{self, from_process, to_process};
use std::convert::Infallible;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use time::OffsetDateTime;
use tokio::sync::{mpsc, watch};
use tokio::time::{MissedTickBehavior, interval, sleep};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Code, Status};
use tower::{Service, ServiceExt};
use types::HostPort;
use types::admin::preflight::PREFLIGHT_PATH;
use types::admin::store_call::StoreCall;
use types::crashes::{Suspension, SuspensionFilter};

/// What a role shows of itself.
pub struct Process {
    page: Box<dyn Fn(Request<Empty<Bytes>>) -> Page + Send + Sync>,
    test_server: Option<TestServer>,
    lift: Option<Lift>,
    store: Option<Store>,
    preflight: Preflight,
    admin: SocketAddr,
    data: PathBuf,
    identity: PathBuf,
    complete: Box<dyn Fn(&mut v1::ProcessStatus) + Send + Sync>,
    run: u64,
    joined: Option<Joined>,
    edges: Option<watch::Sender<Vec<HostPort>>>,
}

type Page = BoxFuture<'static, (StatusCode, Bytes)>;
type Lift = Box<dyn Fn(&SuspensionFilter) -> Vec<Suspension> + Send + Sync>;
type Store = Box<dyn Fn(StoreCall) -> BoxFuture<'static, Result<Bytes, String>> + Send + Sync>;
type TestServer = Box<dyn Fn(&v1::TestServerRequest) -> v1::ProcessAnswer + Send + Sync>;

/// The page of an agent with the logs of its engines. It needs the rights for logs.
pub const ENGINE_LOGS: &str = "/engine-logs";

/// The digest of the trust that a process has, so that a voter need not send it the same.
pub const TRUST_HEADER: &str = "rhumb-trust";

impl Process {
    /// `pages` are those of its `admin` port; `data` and `identity` are its directories.
    pub fn new<S, B>(pages: S, admin: SocketAddr, data: PathBuf, identity: &Path) -> Self
    where
        S: Service<Request<Empty<Bytes>>, Response = Response<B>, Error = Infallible, Future: Send>,
        S: Clone + Send + Sync + 'static,
        B: Body<Data: Send> + Send,
    {
        let page = move |request| -> Page {
            let answered = pages.clone().oneshot(request);
            Box::pin(async move {
                let Ok(response) = answered.await;
                let (head, body) = response.into_parts();
                (head.status, body.collect().await.map(Collected::to_bytes).unwrap_or_default())
            })
        };
        let run = u64::from(random()) << 32 | u64::from(random());
        let (page, complete, joined) = (Box::new(page), Box::new(|_: &mut _| {}), Joined::read(identity));
        Self {
            page,
            test_server: None,
            lift: None,
            store: None,
            preflight: Preflight::new(Vec::new),
            admin,
            data,
            identity: identity.to_owned(),
            complete,
            run,
            joined,
            edges: None,
        }
    }

    /// `edges` gets those to which an agent is to dial out.
    pub fn with_edges(self, edges: watch::Sender<Vec<HostPort>>) -> Self {
        Self { edges: Some(edges), ..self }
    }

    /// `complete` adds to each status what only this role has.
    pub fn with_status(self, complete: impl Fn(&mut v1::ProcessStatus) + Send + Sync + 'static) -> Self {
        Self { complete: Box::new(complete), ..self }
    }

    /// `test` starts the test of a server, or tells how far it is. It must not wait.
    pub fn with_server_tests(
        self,
        test: impl Fn(&v1::TestServerRequest) -> v1::ProcessAnswer + Send + Sync + 'static,
    ) -> Self {
        Self { test_server: Some(Box::new(test)), ..self }
    }

    /// `lift` ends suspensions, and returns them.
    pub fn with_lifts(
        self,
        lift: impl Fn(&SuspensionFilter) -> Vec<Suspension> + Send + Sync + 'static,
    ) -> Self {
        Self { lift: Some(Box::new(lift)), ..self }
    }

    /// `store` carries out a call in a store, or says why not. Voters wait only a few seconds for it.
    pub fn with_stores(
        self,
        store: impl Fn(StoreCall) -> BoxFuture<'static, Result<Bytes, String>> + Send + Sync + 'static,
    ) -> Self {
        Self { store: Some(Box::new(store)), ..self }
    }

    /// `plan` lists what this role relies on, besides the voters.
    pub fn with_preflight(self, plan: impl Fn() -> Vec<Job> + Send + Sync + 'static) -> Self {
        Self { preflight: Preflight::new(plan), ..self }
    }

    /// Attends one voter after another, until `stop`.
    pub fn attend(
        self,
        dialer: Dialer,
        voters: VoterList,
        stop: CancellationToken,
    ) -> BoxFuture<'static, ()> {
        let attending = async move {
            let mut tour = Tour::new(voters.clone());
            while let Some(voter) = tour.voter() {
                let began = Instant::now();
                let Err(ended) = self.attend_one(&dialer, &voter, &voters).await;
                tracing::debug!(voter = %voter.address, %ended, "not attending this voter");
                let pause = tour.ended(began.elapsed(), random());
                sleep(if ended.code() == Code::Unimplemented { OLDER_RELEASE_PAUSE } else { pause }).await;
            }
        };
        Box::pin(async move { stop.run_until_cancelled(attending).await.unwrap_or_default() })
    }

    async fn attend_one(
        &self,
        dialer: &Dialer,
        voter: &VoterAddress,
        voters: &VoterList,
    ) -> Result<Infallible, Status> {
        let (send, sent) = mpsc::channel(QUEUED_MAX);
        let send = |number, message| {
            let sent = send.try_send(v1::FromProcess { number, message: Some(message) });
            sent.map_err(|_| Status::unavailable("the voter does not read"))
        };
        let mut client = ProcessesClient::new(dialer.shared_channel(voter));
        let mut request = tonic::Request::new(ReceiverStream::new(sent));
        let digest = dialer.identity().current().trusted().trust().digest().to_string();
        request.metadata_mut().insert(TRUST_HEADER, digest.parse().expect("it has only hexadecimal digits"));
        let mut received = client.attend(request).await?.into_inner();
        let mut tick = interval(STATUS_EVERY);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = tick.tick() => send(0, from_process::Message::Status(self.status(dialer).await))?,
                next = received.message() => {
                    let v1::ToProcess { number, message } = next?.ok_or_else(|| Status::unavailable("the voter closed the stream"))?;
                    if let Some(response) = self.answer(dialer, voters, message).await {
                        send(number, from_process::Message::Answer(response))?;
                    }
                }
            }
        }
    }

    async fn answer(
        &self,
        dialer: &Dialer,
        voters: &VoterList,
        message: Option<to_process::Message>,
    ) -> Option<v1::ProcessAnswer> {
        let mut next = 0;
        let (status, body) = match message {
            Some(to_process::Message::Trust(trust)) => {
                learn(dialer, &trust);
                return None;
            }
            Some(to_process::Message::Edges(told)) => {
                let told = Vec::from_iter(told.addresses.iter().filter_map(|address| address.parse().ok()));
                self.edges.as_ref()?.send_replace(told);
                return None;
            }
            Some(to_process::Message::Recall(_)) => {
                (StatusCode::OK, proto::json::text(dialer.identity().current().trusted().trust()).into())
            }
            Some(to_process::Message::Page(ref page))
                if let Some(rest) = page.path.strip_prefix(PREFLIGHT_PATH) =>
            {
                let number = rest.strip_prefix('/').and_then(|number| number.parse().ok());
                return Some(self.preflight.answer(number, || preflight::voters(dialer, voters)));
            }
            Some(to_process::Message::Page(page)) if !page.path.contains(ENGINE_LOGS) => {
                self.get(&page.path).await
            }
            Some(to_process::Message::Log(log)) if log.engines => self.get(ENGINE_LOGS).await,
            Some(to_process::Message::Log(log)) => {
                let lines;
                (lines, next) = recent_log::since(log.from);
                (StatusCode::OK, lines.into())
            }
            Some(to_process::Message::Upgrade(upgrade)) => {
                match package::request_upgrade(upgrade.id, &upgrade.version) {
                    Ok(()) => (StatusCode::OK, Bytes::new()),
                    Err(error) => (StatusCode::CONFLICT, error.to_string().into()),
                }
            }
            Some(to_process::Message::Fault(v1::FaultRequest { fault: 0, .. })) => {
                (StatusCode::OK, proto::json::text(&Offer::read()).into())
            }
            Some(to_process::Message::Fault(v1::FaultRequest { fault, .. })) => {
                let contact = Contact { identity: self.identity.clone(), voters: voters.now().to_vec() };
                match contact.leave(fault) {
                    Ok(()) => (StatusCode::OK, Bytes::new()),
                    Err(error) => (StatusCode::CONFLICT, error.to_string().into()),
                }
            }
            Some(to_process::Message::TestServer(request)) if let Some(test) = &self.test_server => {
                return Some(test(&request));
            }
            Some(to_process::Message::Lift(request)) if let Some(lift) = &self.lift => {
                match proto::json::parse("json", request.json.as_bytes()) {
                    Ok(filter) => (StatusCode::OK, proto::json::text(&lift(&filter)).into()),
                    Err(error) => (StatusCode::BAD_REQUEST, error.to_string().into()),
                }
            }
            Some(to_process::Message::Store(request)) if let Some(store) = &self.store => {
                match proto::json::parse("json", request.json.as_bytes()).map(store) {
                    Ok(done) => done
                        .await
                        .map_or_else(|why| (StatusCode::CONFLICT, why.into()), |body| (StatusCode::OK, body)),
                    Err(error) => (StatusCode::BAD_REQUEST, error.to_string().into()),
                }
            }
            Some(
                to_process::Message::Page(_)
                | to_process::Message::TestServer(_)
                | to_process::Message::Lift(_)
                | to_process::Message::Store(_),
            )
            | None => (StatusCode::NOT_FOUND, Bytes::new()),
        };
        Some(v1::ProcessAnswer {
            status: status.as_u16().into(),
            body: body.slice(..body.len().min(BODY_BYTES_MAX)),
            next,
        })
    }

    async fn get(&self, path: &str) -> (StatusCode, Bytes) {
        match Request::get(path).body(Empty::new()) {
            Ok(request) => (self.page)(request).await,
            Err(_) => (StatusCode::BAD_REQUEST, Bytes::new()),
        }
    }

    async fn status(&self, dialer: &Dialer) -> v1::ProcessStatus {
        let own = dialer.identity().current();
        let (code, why) = self.get("/readyz").await;
        let why = String::from_utf8_lossy(&why).trim_end().replace('\n', "; ");
        let pins = own.trusted().pins();
        // To find the issuer costs a signature check, which is only worth it while the authority changes.
        let issuer = if pins.len() == 1 { pins.first().copied() } else { own.issuer() };
        let mut status = v1::ProcessStatus {
            run: self.run,
            admin_address: self.admin.to_string(),
            release: package::release(),
            waits_for: if code == StatusCode::OK {
                String::new()
            } else {
                why.chars().take(REASON_CHARS_MAX).collect()
            },
            unix_ms: unix_ms(OffsetDateTime::now_utc()).0,
            certificate_end_unix_ms: unix_ms(own.not_after()).0,
            authority_end_unix_ms: unix_ms(own.trusted().ends()).0,
            issuer: issuer.map(String::from).unwrap_or_default(),
            trusted: pins.into_iter().map(String::from).collect(),
            free_bytes: daemon::free_bytes(&self.data),
            upgrade: package::last_upgrade().map(|(id, outcome)| v1::Upgrade { id, outcome }),
            own_address: self.joined.and_then(Joined::now).map(|address| address.to_string()),
            stalled: dialer
                .stalls
                .lock()
                .values()
                .next()
                .map(|why| why.chars().take(REASON_CHARS_MAX).collect()),
            ..v1::ProcessStatus::default()
        };
        (self.complete)(&mut status);
        // Voters limit the size of a status.
        status.problems.truncate(PROBLEMS_MAX);
        status.problems.iter_mut().for_each(|it| it.truncate(it.floor_char_boundary(PROBLEM_BYTES_MAX)));
        status
    }
}

fn learn(dialer: &Dialer, trust: &str) {
    let trust = proto::json::parse("trust", trust.as_bytes()).map_err(|bad| bad.to_string());
    if let Err(error) = trust.and_then(|trust| dialer.identity().learn(&trust).map_err(|bad| bad.to_string()))
    {
        tracing::error!(error, "cannot read which certificates to accept; the previous ones stay");
    }
}

const STATUS_EVERY: Duration = Duration::from_secs(2);
const OLDER_RELEASE_PAUSE: Duration = Duration::from_secs(10);
const QUEUED_MAX: usize = 32;
/// Below the 4 MiB that gRPC accepts by default.
const BODY_BYTES_MAX: usize = 3 << 20;
const REASON_CHARS_MAX: usize = 300;
const PROBLEMS_MAX: usize = 4;
const PROBLEM_BYTES_MAX: usize = 400;
