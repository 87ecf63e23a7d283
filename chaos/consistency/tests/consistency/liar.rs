//! A proxy in front of a voter, which tells clients one lie.

use client::{Dialer, VoterAddress};
use futures_util::stream::{self, BoxStream, StreamExt};
use identity::{Identity, Live};
use kit::grpc::Server;
use proto::v1;
use proto::v1::intent_client::IntentClient;
use proto::v1::intent_server::{Intent, IntentServer};
use proto::v1::update::Content;
use proto::v1::watch_client::WatchClient;
use proto::v1::watch_server::{Watch, WatchServer};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use tonic::service::Routes;
use tonic::{Request, Response, Status, Streaming};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lie {
    /// Answers a read as it was answered the first time.
    OldRead,
    /// Leaves one change out of an update.
    DroppedEvent,
}

/// It ends when this is dropped.
pub struct Proxy {
    pub address: VoterAddress,
    has_lied: Arc<AtomicBool>,
    _server: Server,
}

impl Proxy {
    /// `identity` is the directory with the voter's certificate.
    pub async fn start(dialer: Dialer, voter: &VoterAddress, identity: &Path, lie: Lie) -> Self {
        let (has_lied, reads) = (Arc::new(AtomicBool::new(false)), Mutex::default());
        let between =
            Arc::new(Between { dialer, voter: voter.clone(), lie, has_lied: has_lied.clone(), reads });
        let routes = Routes::new(IntentServer::from_arc(between.clone()))
            .add_service(WatchServer::from_arc(between))
            .prepare();
        let tls = Live::new(Identity::load(identity).unwrap()).server_config();
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = VoterAddress { address: listener.local_addr().unwrap().into(), ..voter.clone() };
        Self { address, has_lied, _server: Server::start(listener, tls, routes) }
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
    /// The first response to each question.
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
        let mut response = Vec::new();
        while let Some(reply) = replies.message().await? {
            response.push(reply);
        }
        if self.lie == Lie::OldRead {
            let mut reads = self.reads.lock().unwrap();
            let first = reads.entry(what).or_insert_with(|| response.clone());
            // The last one is enough, and all others stay true.
            if first[0].revision + 20 < response[0].revision && !self.has_lied.swap(true, Ordering::SeqCst) {
                response.clone_from(first);
            }
        }
        Ok(Response::new(stream::iter(response.into_iter().map(Ok)).boxed()))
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
