//! Serves an intent and its changes to all subscribers. Unlike a real voter, it does not validate changes, so that
//! tests can see subscribers reject them.

use super::{Subscription, Voter, bookmark, delta, snapshot_part};
use crate::intent::stored;
use proto::v1;
use proto::v1::subscriber_message::Message;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::watch;
use types::intent::{Kind, Resource, ResourceId};

#[derive(Debug, Clone)]
pub enum Change {
    Put(Resource),
    Delete(ResourceId),
}

/// Generates the additional resources of a kind, which would take too much memory to store.
pub type Crowd = fn(Kind) -> Box<dyn Iterator<Item = Resource> + Send>;

#[derive(Default)]
pub(super) struct History {
    log: watch::Sender<Log>,
    /// Acks and nacks, by each kind of the subscription and by revision.
    replies: watch::Sender<BTreeMap<(Kind, u64), Result<(), String>>>,
}

#[derive(Default, Clone)]
struct Log {
    /// Revision `n` is the state after `n` writes.
    writes: Vec<Vec<Change>>,
    /// A subscriber with an older revision gets a snapshot.
    compacted: u64,
    crowd: Option<Crowd>,
}

impl Voter {
    /// From now on the voter serves subscriptions itself, with these resources as revision 1.
    pub fn serve(&self, resources: Vec<Resource>) {
        let history = self.history.clone();
        history.log.send_modify(|log| log.writes = vec![resources.into_iter().map(Change::Put).collect()]);
        self.on_subscription(move |subscription| drop(tokio::spawn(history.clone().serve(subscription))));
    }

    /// Writes changes, and returns the verdict of the subscriber that gets the first of them.
    pub async fn change(&self, changes: Vec<Change>) -> Result<(), String> {
        let mut key = (changes[0].id().kind(), 0);
        self.history.log.send_modify(|log| {
            log.writes.push(changes);
            key.1 = log.writes.len() as u64;
        });
        let mut replies = self.history.replies.subscribe();
        replies.wait_for(|replies| replies.contains_key(&key)).await.unwrap()[&key].clone()
    }

    /// Sends the next change as a snapshot, which also has the resources of `crowd`.
    pub fn compact(&self, crowd: Crowd) {
        self.history.log.send_if_modified(|log| {
            (log.compacted, log.crowd) = (log.writes.len() as u64 + 1, Some(crowd));
            false
        });
    }
}

impl History {
    async fn serve(self: Arc<Self>, subscription: Subscription) -> Option<()> {
        let mut has = subscription.resumes_at();
        let Subscription { updates, kinds, mut replies, .. } = subscription;
        let (verdicts, subscribed) = (self.replies.clone(), kinds.clone());
        tokio::spawn(async move {
            while let Ok(Some(reply)) = replies.message().await {
                let (revision, verdict) = match reply.message.unwrap() {
                    Message::Ack(revision) => (revision, Ok(())),
                    Message::Nack(nack) => (nack.revision, Err(nack.error)),
                    Message::Subscribe(again) => panic!("subscribed twice: {again:?}"),
                };
                let by_kind = subscribed.iter().map(|kind| ((*kind, revision), verdict.clone()));
                verdicts.send_modify(|verdicts| verdicts.extend(by_kind));
            }
        });
        let mut logs = self.log.subscribe();
        loop {
            let log = logs.borrow_and_update().clone();
            let now = log.writes.len() as u64;
            let due: Box<dyn Iterator<Item = v1::Update> + Send + '_> = match has.replace(now) {
                Some(had) if had >= log.compacted => Box::new((had..now).map(|had| log.after(had, &kinds))),
                _ => Box::new(log.snapshot(&kinds)),
            };
            for update in due {
                updates.send(Ok(update)).await.ok()?;
            }
            logs.changed().await.ok()?;
        }
    }
}

impl Log {
    fn snapshot(&self, kinds: &[Kind]) -> impl Iterator<Item = v1::Update> + Send + use<> {
        let mut resources = BTreeMap::new();
        for (revision, changes) in (1..).zip(&self.writes) {
            for change in changes.iter().filter(|change| kinds.contains(&change.id().kind())) {
                match change {
                    Change::Put(resource) => {
                        resources.insert(resource.id(), stored(resource.clone(), revision))
                    }
                    Change::Delete(id) => resources.remove(id),
                };
            }
        }
        let crowds: Vec<_> = kinds.iter().filter_map(|kind| Some(self.crowd?(*kind))).collect();
        let crowd = crowds.into_iter().flatten().map(|resource| stored(resource, 1));
        let mut all = crowd.chain(resources.into_values());
        let (revision, mut sent) = (self.writes.len() as u64, Some(0));
        std::iter::from_fn(move || {
            let before = sent?;
            let part: Vec<v1::Stored> = all.by_ref().take(PART).map(|stored| (&stored).into()).collect();
            let (total, is_last) = (before + part.len() as u64, part.len() < PART);
            sent = (!is_last).then_some(total);
            Some(snapshot_part(revision, part, is_last.then_some(total)))
        })
    }

    fn after(&self, revision: u64, kinds: &[Kind]) -> v1::Update {
        let mut changes = self.writes[revision as usize].clone();
        changes.retain(|change| kinds.contains(&change.id().kind()));
        if changes.is_empty() {
            bookmark(revision, revision + 1)
        } else {
            delta(revision, revision + 1, &changes)
        }
    }
}

impl Change {
    fn id(&self) -> ResourceId {
        match self {
            Self::Put(resource) => resource.id(),
            Self::Delete(id) => id.clone(),
        }
    }
}

/// The size of the parts of a real voter's snapshots.
const PART: usize = 500;
