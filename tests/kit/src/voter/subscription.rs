//! Subscriptions, and the updates that are sent on them.

use super::{Change, Voter};
use crate::ca::CLUSTER;
use crate::intent::{INCARNATION, stored};
use crate::soon;
use identity::{Name, Role};
use proto::v1;
use proto::v1::subscriber_message::Message;
use proto::v1::update::Content;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};
use types::ClusterVersion;
use types::intent::{Kind, Resource};

/// Its stream ends when it is dropped.
pub struct Subscription {
    pub subscribe: v1::Subscribe,
    pub updates: mpsc::Sender<Result<v1::Update, Status>>,
    pub(super) kinds: Vec<Kind>,
    pub(super) replies: Streaming<v1::SubscriberMessage>,
}

impl Voter {
    /// The next subscription, which the test serves.
    pub async fn subscription(&mut self) -> Subscription {
        soon(self.subscriptions.recv()).await.unwrap()
    }

    pub(super) fn on_subscription(&self, serve: impl Fn(Subscription) + Clone + Send + 'static) {
        self.on_stream("Watch/Subscribe", move |caller, mut replies: Streaming<v1::SubscriberMessage>| {
            let serve = serve.clone();
            async move {
                let first = replies.message().await?.and_then(|first| first.message);
                let Some(Message::Subscribe(subscribe)) = first else {
                    return Err(Status::invalid_argument("the first message must be `subscribe`"));
                };
                let kinds = check(&caller, &subscribe)?;
                let (updates, sent) = mpsc::channel(1);
                serve(Subscription { subscribe, updates, kinds, replies });
                Ok(ReceiverStream::new(sent))
            }
        });
    }
}

/// Rejects what `control-plane/src/watch.rs` rejects, and kinds that the first release would reject.
fn check(caller: &Name, subscribe: &v1::Subscribe) -> Result<Vec<Kind>, Status> {
    if subscribe.cluster != CLUSTER {
        return Err(Status::failed_precondition("cluster: this is another one"));
    }
    let kind = |text: &String| Kind::ALL.into_iter().find(|kind| kind.as_str() == text);
    let is_original = |text| kind(text).is_some_and(|kind| kind.since() == ClusterVersion::FIRST);
    let asked = || subscribe.kinds.iter().chain(&subscribe.newer_kinds);
    if asked().next().is_none() || !subscribe.kinds.iter().all(is_original) {
        return Err(Status::invalid_argument("kinds: none, or an unknown one"));
    }
    let kinds: Vec<Kind> = asked().filter_map(kind).collect();
    let is_own_region = subscribe.region.as_deref() == Some(caller.region.as_str());
    let has_tenants = kinds.iter().any(|kind| kind.rules().is_private);
    if caller.role == Role::RegionAgent && (!is_own_region || has_tenants) {
        return Err(Status::permission_denied("an agent may only subscribe to what its region runs"));
    }
    Ok(kinds)
}

impl Subscription {
    pub async fn send(&self, update: v1::Update) {
        self.updates.send(Ok(update)).await.unwrap();
    }

    pub async fn acked(&mut self, revision: u64) {
        assert_eq!(self.reply().await, Message::Ack(revision));
    }

    /// Returns the subscriber's reason.
    pub async fn nacked(&mut self, revision: u64) -> String {
        match self.reply().await {
            Message::Nack(nack) if nack.revision == revision => nack.error,
            other => panic!("no nack of {revision}: {other:?}"),
        }
    }

    /// Waits until the subscriber has left.
    pub async fn left(self) {
        soon(self.updates.closed()).await;
    }

    pub fn resumes_at(&self) -> Option<u64> {
        self.subscribe.resume.map(|position| position.revision)
    }

    async fn reply(&mut self) -> Message {
        soon(self.replies.message()).await.unwrap().unwrap().message.unwrap()
    }
}

/// A snapshot in one part.
pub fn snapshot(revision: u64, resources: &[Resource]) -> v1::Update {
    let all = resources.iter().map(|resource| (&stored(resource.clone(), 1)).into()).collect();
    snapshot_part(revision, all, Some(resources.len() as u64))
}

/// Only the last part has a total.
pub fn snapshot_part(revision: u64, resources: Vec<v1::Stored>, total: Option<u64>) -> v1::Update {
    update(0, revision, Content::Snapshot(v1::Snapshot { resources, total, ..v1::Snapshot::default() }))
}

pub fn delta(prev_revision: u64, revision: u64, changes: &[Change]) -> v1::Update {
    let event = |change: &Change| match change {
        Change::Put(resource) => v1::event::Event::Put((&stored(resource.clone(), revision)).into()),
        Change::Delete(id) => v1::event::Event::Delete(id.to_string()),
    };
    let events = changes.iter().map(|change| v1::Event { event: Some(event(change)) }).collect();
    update(prev_revision, revision, Content::Delta(v1::Delta { events, expects_shrink: false }))
}

pub fn bookmark(prev_revision: u64, revision: u64) -> v1::Update {
    update(prev_revision, revision, Content::Bookmark(true))
}

fn update(prev_revision: u64, revision: u64, content: Content) -> v1::Update {
    v1::Update {
        incarnation: INCARNATION,
        prev_revision,
        revision,
        content: Some(content),
        ..Default::default()
    }
}
