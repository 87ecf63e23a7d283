//! Proxies in front of the voters, which tell clients one lie.

use client::{Dialer, VoterAddress};
use consistency::Cluster;
use consistency::cluster::name;
use futures_util::stream::{self, BoxStream, StreamExt};
use identity::Role;
use kit::grpc::Server;
use proto::v1;
use proto::v1::intent_client::IntentClient;
use proto::v1::intent_server::{Intent, IntentServer};
use proto::v1::update::Content;
use proto::v1::watch_client::WatchClient;
use proto::v1::watch_server::{Watch, WatchServer};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use tokio::runtime::Runtime;
use tonic::service::Routes;
use tonic::{Request, Response, Status, Streaming};
use types::HostPort;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lie {
    /// Answers a read as it was answered the first time.
    OldRead,
    /// Leaves one change out of an update.
    DroppedEvent,
}

/// One proxy for each voter. They end when this is dropped.
pub struct Proxies {
    _servers: Vec<Server>,
    _runtime: Runtime,
    addresses: Vec<VoterAddress>,
    has_lied: Arc<AtomicBool>,
}

impl Proxies {
    pub fn start(cluster: &Cluster, lie: Lie) -> Self {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let has_lied = Arc::new(AtomicBool::new(false));
        let (mut addresses, mut servers) = (Vec::new(), Vec::new());
        for voter in cluster.voters() {
            let between = Arc::new(Between {
                dialer: cluster.dialer(Role::Operator).unwrap(),
                voter: voter.address().clone(),
                lie,
                has_lied: has_lied.clone(),
                reads: Mutex::default(),
            });
            let routes = Routes::new(IntentServer::from_arc(between.clone()))
                .add_service(WatchServer::from_arc(between))
                .prepare();
            let tls = cluster.identity(&name(voter.id())).unwrap().server_config();
            let HostPort::Address(of_voter) = &voter.address().address else {
                panic!("drills use addresses")
            };
            let address = SocketAddr::new(of_voter.ip(), 0);
            let listener = runtime.block_on(tokio::net::TcpListener::bind(address)).unwrap();
            let address = listener.local_addr().unwrap().into();
            addresses.push(VoterAddress { address, server_name: voter.address().server_name.clone() });
            servers.push(runtime.block_on(async { Server::start(listener, tls, routes) }));
        }
        Self { _servers: servers, _runtime: runtime, addresses, has_lied }
    }

    pub fn addresses(&self) -> &[VoterAddress] {
        &self.addresses
    }

    pub fn has_lied(&self) -> bool {
        self.has_lied.load(Ordering::SeqCst)
    }
}

/// Passes calls on to one voter.
struct Between {
    dialer: Dialer,
    voter: VoterAddress,
    lie: Lie,
    has_lied: Arc<AtomicBool>,
    /// The first answer to each question.
    reads: Mutex<BTreeMap<Vec<String>, Vec<v1::ReadReply>>>,
}

#[tonic::async_trait]
impl Intent for Between {
    type ReadStream = BoxStream<'static, Result<v1::ReadReply, Status>>;

    async fn check(&self, _: Request<v1::WriteRequest>) -> Result<Response<v1::WriteReply>, Status> {
        Err(Status::unimplemented("not used here"))
    }

    async fn write(&self, request: Request<v1::WriteRequest>) -> Result<Response<v1::WriteReply>, Status> {
        IntentClient::new(self.dialer.channel(&self.voter)).write(request.into_inner()).await
    }

    async fn read(&self, request: Request<v1::ReadRequest>) -> Result<Response<Self::ReadStream>, Status> {
        let request = request.into_inner();
        let what = request.what.clone();
        let mut client = IntentClient::new(self.dialer.channel(&self.voter));
        let mut replies = client.read(request).await?.into_inner();
        let mut answer = Vec::new();
        while let Some(reply) = replies.message().await? {
            answer.push(reply);
        }
        if self.lie == Lie::OldRead {
            let mut reads = self.reads.lock().unwrap();
            let first = reads.entry(what).or_insert_with(|| answer.clone());
            // The last one is enough, and all others stay true.
            if first[0].revision + 20 < answer[0].revision && !self.has_lied.swap(true, Ordering::SeqCst) {
                answer.clone_from(first);
            }
        }
        Ok(Response::new(stream::iter(answer.into_iter().map(Ok)).boxed()))
    }

    async fn status(&self, request: Request<v1::StatusRequest>) -> Result<Response<v1::StatusReply>, Status> {
        IntentClient::new(self.dialer.channel(&self.voter)).status(request.into_inner()).await
    }
}

#[tonic::async_trait]
impl Watch for Between {
    type SubscribeStream = BoxStream<'static, Result<v1::Update, Status>>;

    async fn subscribe(
        &self,
        request: Request<Streaming<v1::SubscriberMessage>>,
    ) -> Result<Response<Self::SubscribeStream>, Status> {
        let messages = request.into_inner().filter_map(|message| std::future::ready(message.ok()));
        let updates =
            WatchClient::new(self.dialer.channel(&self.voter)).subscribe(messages).await?.into_inner();
        let (lie, has_lied) = (self.lie, self.has_lied.clone());
        let updates = updates.map(move |update| {
            let mut update = update?;
            if lie == Lie::DroppedEvent
                && let Some(Content::Delta(delta)) = &mut update.content
                && delta.events.len() > 1
                && !has_lied.swap(true, Ordering::SeqCst)
            {
                delta.events.pop();
            }
            Ok(update)
        });
        Ok(Response::new(updates.boxed()))
    }
}
