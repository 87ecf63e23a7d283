//! A subscriber that checks every update against the protocol before it applies it.

use crate::world::World;
use identity::Name;
use kit::ca::CLUSTER;
use proto::v1;
use proto::v1::event::Event;
use proto::v1::subscriber_message::Message;
use proto::v1::update::Content;
use proto::v1::watch_client::WatchClient;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};
use types::intent::{ResourceId, Stored};

pub struct Subscriber {
    pub incarnation: u64,
    pub revision: u64,
    pub snapshot: BTreeMap<ResourceId, Stored>,
    /// Parts of an incomplete snapshot.
    parts: Option<BTreeMap<ResourceId, Stored>>,
    pub sender: mpsc::Sender<v1::SubscriberMessage>,
    updates: Streaming<v1::Update>,
}

/// The kind of an update.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Got {
    Part,
    Snapshot,
    /// The ids of the events, with a minus for deletions.
    Delta(Vec<String>),
    Bookmark,
}

#[derive(Default, Clone)]
pub struct Options {
    pub kinds: Vec<&'static str>,
    pub region: Option<&'static str>,
    pub resume: Option<(u64, u64)>,
}

pub fn message(message: Message) -> v1::SubscriberMessage {
    v1::SubscriberMessage { message: Some(message) }
}

pub fn subscribe(options: &Options) -> v1::SubscriberMessage {
    let resume = options.resume.map(|(incarnation, revision)| v1::Position { incarnation, revision });
    message(Message::Subscribe(v1::Subscribe {
        cluster: CLUSTER.to_owned(),
        resume,
        kinds: options.kinds.iter().map(ToString::to_string).collect(),
        region: options.region.map(ToOwned::to_owned),
        ..v1::Subscribe::default()
    }))
}

impl Subscriber {
    pub async fn new(world: &World, at: usize, name: &Name, options: Options) -> Result<Self, Status> {
        Self::with_messages(world, at, name, vec![subscribe(&options)], options.resume).await
    }

    pub async fn with_messages(
        world: &World,
        at: usize,
        name: &Name,
        first: Vec<v1::SubscriberMessage>,
        has: Option<(u64, u64)>,
    ) -> Result<Self, Status> {
        let (sender, sent) = mpsc::channel(16);
        for message in first {
            sender.try_send(message).unwrap();
        }
        let mut client = WatchClient::new(world.channel(at, name));
        let updates = client.subscribe(ReceiverStream::new(sent)).await?.into_inner();
        let (incarnation, revision) = has.unwrap_or_default();
        Ok(Self { incarnation, revision, snapshot: BTreeMap::new(), parts: None, sender, updates })
    }

    /// The next update, checked and applied.
    pub async fn next(&mut self) -> Result<Got, Status> {
        let update = tokio::time::timeout(Duration::from_secs(20), self.updates.message());
        let update = update.await.expect("voters send something every 5 s")?;
        let update = update.ok_or_else(|| Status::ok("the voter closed the stream"))?;
        Ok(self.take(update))
    }

    /// The next update that is not a bookmark.
    pub async fn next_change(&mut self) -> Result<Got, Status> {
        for _ in 0..BOOKMARKS_MAX {
            match self.next().await? {
                Got::Bookmark => {}
                got => return Ok(got),
            }
        }
        panic!("only bookmarks come");
    }

    /// Applies updates up to this revision.
    pub async fn until(&mut self, revision: u64) -> Vec<Got> {
        let mut all = Vec::new();
        while self.revision < revision || self.parts.is_some() {
            all.push(self.next().await.unwrap());
        }
        all
    }

    fn take(&mut self, update: v1::Update) -> Got {
        let content = update.content.unwrap();
        if let Content::Snapshot(snapshot) = content {
            let is_first = self.parts.is_none();
            assert_eq!(update.prev_revision == 0, is_first, "only the first part follows nothing");
            let parts = self.parts.get_or_insert_default();
            assert!(snapshot.resources.len() <= 500);
            for stored in snapshot.resources {
                let stored = Stored::try_from(stored).unwrap();
                assert!(stored.revision.0 <= update.revision, "nothing is newer than the snapshot");
                assert!(parts.insert(stored.resource.id(), stored).is_none(), "each resource once");
            }
            if !is_first {
                assert_eq!(update.revision, self.revision, "all parts are of one revision");
            }
            let is_same = self.incarnation == update.incarnation;
            assert!(!is_same || update.revision >= self.revision, "never back in time");
            (self.incarnation, self.revision) = (update.incarnation, update.revision);
            let Some(total) = snapshot.total else { return Got::Part };
            self.snapshot = self.parts.take().unwrap();
            assert_eq!(self.snapshot.len() as u64, total);
            return Got::Snapshot;
        }
        assert!(self.parts.is_none(), "nothing comes between the parts of a snapshot");
        assert_eq!(update.incarnation, self.incarnation);
        assert_eq!(update.prev_revision, self.revision, "no gap and no overlap");
        let before = std::mem::replace(&mut self.revision, update.revision);
        let delta = match content {
            Content::Delta(delta) => delta,
            Content::Bookmark(is_so) => {
                assert!(is_so && update.revision >= before);
                return Got::Bookmark;
            }
            Content::Snapshot(_) => unreachable!("was taken above"),
        };
        assert!(update.revision > before, "revisions rise with each change");
        let mut touched = BTreeSet::new();
        let mut texts = Vec::new();
        for event in delta.events {
            let id = match event.event.unwrap() {
                Event::Put(stored) => {
                    let stored = Stored::try_from(stored).unwrap();
                    let id = stored.resource.id();
                    assert!(
                        (before + 1..=update.revision).contains(&stored.revision.0),
                        "of these writes alone"
                    );
                    texts.push(id.to_string());
                    self.snapshot.insert(id.clone(), stored);
                    id
                }
                Event::Delete(id) => {
                    texts.push(format!("-{id}"));
                    let id = id.parse().unwrap();
                    self.snapshot.remove(&id);
                    id
                }
            };
            assert!(touched.insert(id), "each resource at most once");
        }
        assert!(!touched.is_empty());
        Got::Delta(texts)
    }
}

/// Half a minute without changes.
const BOOKMARKS_MAX: usize = 6;
