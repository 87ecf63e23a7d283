//! A mock voter, for failures that a real one cannot be made to have.
//!
//! It renews certificates, takes load reports and counts usage. A test either serves each [`Subscription`] itself, or
//! has the voter [serve an intent](Voter::serve). [`Voter::on`] scripts any call; all others are unimplemented, as in
//! an older release.

mod history;
mod ledger;
mod subscription;

pub use history::{Change, Crowd};
pub use ledger::Counted;
pub use subscription::{Subscription, bookmark, delta, snapshot, snapshot_part};

use crate::ca::{Ca, name};
use crate::grpc::Server;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, Stream, StreamExt, stream};
use hyper::body::Incoming;
use identity::{Authority, Name};
use prost::Message;
use proto::signal::NodeReport;
use proto::v1;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use time::{Duration, OffsetDateTime};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tonic::body::Body;
use tonic::{Request, Response, Status, Streaming};
use tonic_prost::ProstCodec;

pub struct Voter {
    pub server: Server,
    /// The host name in its certificate.
    pub server_name: String,
    pub subscriptions: mpsc::UnboundedReceiver<Subscription>,
    authority: Arc<Authority>,
    handlers: Arc<Mutex<BTreeMap<String, Handler>>>,
    reports: Arc<Mutex<Vec<NodeReport>>>,
    snapshot: Arc<Mutex<v1::Picture>>,
    history: Arc<history::History>,
    ledger: Arc<Mutex<Counted>>,
}

type Handler = Box<dyn Fn(hyper::Request<Incoming>) -> BoxFuture<'static, hyper::Response<Body>> + Send>;

impl Voter {
    pub async fn start(ca: &Ca, number: u32) -> Self {
        let identity = ca.issue(&name(&format!("us-east/control-plane/m{number}")));
        let handlers = Arc::<Mutex<BTreeMap<String, Handler>>>::default();
        let routes = handlers.clone();
        let service = tower::service_fn(move |request: hyper::Request<Incoming>| {
            let response = match routes.lock().unwrap().get(request.uri().path()) {
                Some(handler) => handler(request),
                None => std::future::ready(Status::unimplemented("").into_http()).boxed(),
            };
            response.map(Ok::<_, Infallible>)
        });
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (subscribed, subscriptions) = mpsc::unbounded_channel();
        let voter = Self {
            server: Server::start(listener, identity.server_config(), service),
            server_name: identity.name().host_name(),
            subscriptions,
            authority: ca.authority.clone(),
            handlers,
            reports: Arc::default(),
            snapshot: Arc::default(),
            history: Arc::default(),
            ledger: Arc::default(),
        };
        voter.on_subscription(move |subscription| drop(subscribed.send(subscription)));
        voter.renew_for(Duration::DAY, Duration::ZERO);
        voter.serve_signals();
        voter.serve_ledger();
        voter
    }

    /// Sets the replies to a call with one request, such as `Intent/Read`. `reply` also gets the caller's name.
    pub fn on<Q: Message + Default + 'static, R: Message + 'static>(
        &self,
        method: &str,
        reply: impl Fn(Name, Q) -> Result<Vec<R>, Status> + Clone + Send + 'static,
    ) {
        self.on_stream(method, move |caller, mut requests: Streaming<Q>| {
            let reply = reply.clone();
            async move {
                let request = requests.message().await?.ok_or_else(|| Status::internal("no request"))?;
                Ok(stream::iter(reply(caller, request)?).map(Ok))
            }
        });
    }

    /// Any call is a stream in both directions on the wire.
    pub fn on_stream<Q, R, F, S>(
        &self,
        method: &str,
        reply: impl Fn(Name, Streaming<Q>) -> F + Clone + Send + 'static,
    ) where
        Q: Message + Default + 'static,
        R: Message + 'static,
        F: Future<Output = Result<S, Status>> + Send + 'static,
        S: Stream<Item = Result<R, Status>> + Send + 'static,
    {
        let service = tower::service_fn(move |request: Request<Streaming<Q>>| {
            let caller = request.extensions().get::<Name>().unwrap().clone();
            reply(caller, request.into_inner())
                .map(|replies| replies.map(|it| Response::new(it.boxed())))
                .boxed()
        });
        let handler: Handler = Box::new(move |request| {
            let (mut grpc, service) =
                (tonic::server::Grpc::new(ProstCodec::<R, Q>::default()), service.clone());
            async move { grpc.streaming(service, request).await }.boxed()
        });
        self.handlers.lock().unwrap().insert(format!("/rhumb.v1.{method}"), handler);
    }

    /// Sets the life of renewed certificates, and how far the voter's clock is ahead when it signs them.
    pub fn renew_for(&self, life: Duration, ahead: Duration) {
        let authority = self.authority.clone();
        self.on("Identity/Renew", move |caller, renew: v1::RenewRequest| {
            let signed =
                authority.sign_request(&caller, &renew.request, life, OffsetDateTime::now_utc() + ahead);
            let certificate = signed.map_err(|error| Status::invalid_argument(error.to_string()))?;
            Ok(vec![v1::RenewReply { certificate, authority: authority.certificate().to_owned() }])
        });
    }

    /// The load reports that have arrived.
    pub fn reports(&self) -> Vec<NodeReport> {
        self.reports.lock().unwrap().clone()
    }

    /// Sets the load reports that edges get, every 50 ms.
    pub fn relay(&self, reports: Vec<v1::NodeReport>) {
        self.snapshot.lock().unwrap().reports = reports;
    }

    fn serve_signals(&self) {
        let (reports, snapshot) = (self.reports.clone(), self.snapshot.clone());
        self.on_stream("Signal/Report", move |_, mut requests: Streaming<v1::NodeReport>| {
            let reports = reports.clone();
            async move {
                while let Some(report) = requests.message().await? {
                    reports.lock().unwrap().push(report.try_into().unwrap());
                }
                Ok(stream::iter([Ok(v1::ReportReply::default())]))
            }
        });
        self.on_stream("Signal/Pictures", move |_, _: Streaming<v1::PicturesRequest>| {
            let (ticks, snapshot) =
                (tokio::time::interval(std::time::Duration::from_millis(50)), snapshot.clone());
            let ticks = tokio_stream::wrappers::IntervalStream::new(ticks);
            std::future::ready(Ok(ticks.map(move |_| Ok(snapshot.lock().unwrap().clone()))))
        });
    }
}
