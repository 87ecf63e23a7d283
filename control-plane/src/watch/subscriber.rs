//! Serves one subscriber: a full snapshot if it needs one, then every change, until it disconnects.
//!
//! There is no queue per subscriber. Each reads the recent changes at its own pace, and one that falls too far behind
//! gets a full snapshot again.

use super::barred::Barred;
use super::interest::Interest;
use super::updates;
use crate::edges;
use crate::grpc_errors::shutting_down;
use crate::metrics::{Metrics, Sent};
use crate::parts::Parts;
use identity::server::Peer;
use proto::v1;
use proto::v1::subscriber_message::Message;
use proto::v1::update::Content;
use raft::Raft;
use state::State;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::sync::CancellationToken;
use tonic::{Status, Streaming};
use tracing::{debug, warn};
use types::intent::{Incarnation, Kind, Position, Revision};

pub(super) struct Subscriber {
    pub(super) name: identity::Name,
    /// Only for edges: where this voter keeps track of what they use.
    pub(super) edge: Option<edges::Subscription>,
    pub(super) interest: Interest,
    pub(super) raft: Raft<State>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) snapshots: Arc<Semaphore>,
    pub(super) timeouts: Timeouts,
    pub(super) stop: CancellationToken,
    pub(super) peer: Option<Arc<Peer>>,
    pub(super) inbound: Streaming<v1::SubscriberMessage>,
    pub(super) is_inbound_open: bool,
    pub(super) sender: mpsc::Sender<Result<v1::Update, Status>>,
}

/// How long this voter waits for a subscriber, and lets it wait.
pub(super) struct Timeouts {
    /// For the subscriber to read one update.
    send: Duration,
    /// For the subscriber to read a full snapshot.
    snapshot: Duration,
    /// For a permit to send a snapshot.
    queue: Duration,
    /// For this voter to catch up with a subscriber that is ahead of it.
    ahead: Duration,
    /// Between two messages, if there are no changes to send.
    quiet: Duration,
    /// After this voter lost the leader, until subscribers are sent to another voter, which may know more.
    leaderless: Duration,
    /// The same if there has been no leader since the subscription began. Perhaps there is none, but another voter is
    /// worth a try now and then.
    never_led: Duration,
}

/// When this voter last had a leader, since the subscription began.
struct LeaderSeen {
    last: Instant,
    ever: bool,
}

/// What a subscriber has received.
struct Progress {
    incarnation: Incarnation,
    /// The last revision that was sent.
    sent_revision: Revision,
    /// The last revision that was checked for changes; at least `sent_revision`.
    checked: Revision,
    sent_at: Instant,
    /// Only for an edge that is too old to check all requests.
    barred: Option<Barred>,
}

/// Why a subscription ended.
enum Ended {
    /// The subscriber disconnected.
    Gone,
    NeverReads,
    Refused(Status),
}

enum Event {
    Changed,
    Quiet,
    Message(Result<Option<v1::SubscriberMessage>, Status>),
    Gone,
    Stopped,
}

impl Subscriber {
    pub(super) async fn run(mut self, resume: Option<Position>) {
        let name = self.name.clone();
        debug!(subscriber = %name, "subscriber connected");
        self.metrics.subscribers.inc();
        let ended = match self.follow(resume).await {
            Ok(never) => match never {},
            Err(ended) => ended,
        };
        self.metrics.subscribers.dec();
        match ended {
            Ended::Gone => {}
            Ended::NeverReads => {
                warn!(subscriber = %name, "subscriber disconnected because it does not read updates");
                self.metrics.subscribers_dropped.inc();
                // Otherwise its stream would hold the unread updates for as long as the connection lasts.
                if let Some(peer) = &self.peer {
                    peer.close();
                }
            }
            Ended::Refused(status) => {
                debug!(subscriber = %name, %status, "subscription ended");
                let _ = timeout(self.timeouts.send, self.sender.send(Err(status))).await;
            }
        }
        debug!(subscriber = %name, "subscriber disconnected");
    }

    async fn follow(&mut self, resume: Option<Position>) -> Result<std::convert::Infallible, Ended> {
        let mut newest = self.raft.recent().newest();
        let mut progress = match self.resumed(resume, &mut newest).await? {
            Some(progress) => progress,
            None => self.snapshot().await?,
        };
        let mut leader =
            LeaderSeen { last: Instant::now(), ever: self.raft.standing().borrow().leader.is_some() };
        loop {
            // After each write, the state is ahead of the recent changes for a moment.
            let is_remembered = *newest.borrow_and_update() >= progress.checked;
            if is_remembered && !self.catch_up(&mut progress).await? {
                progress = self.snapshot().await?;
                continue;
            }
            if let Some(edge) = &self.edge {
                edge.sent(progress.sent_revision, progress.checked);
            }
            match self.next(&mut newest, progress.sent_at + self.timeouts.quiet).await {
                Event::Changed => {}
                Event::Quiet => {
                    self.check_leader(&mut leader)?;
                    let previous = progress.sent_revision;
                    progress.sent_revision = progress.checked;
                    self.update(&mut progress, previous, Content::Bookmark(true)).await?;
                }
                Event::Message(Ok(Some(message))) => self.receive(message)?,
                Event::Message(Ok(None)) => self.is_inbound_open = false,
                Event::Message(Err(_)) | Event::Gone => return Err(Ended::Gone),
                Event::Stopped => return Err(stopped()),
            }
        }
    }

    /// A voter without a leader learns of no changes, so its subscribers must find another voter.
    fn check_leader(&self, leader: &mut LeaderSeen) -> Result<(), Ended> {
        if self.raft.standing().borrow().leader.is_some() {
            *leader = LeaderSeen { last: Instant::now(), ever: true };
        }
        let timeout = if leader.ever { self.timeouts.leaderless } else { self.timeouts.never_led };
        if leader.last.elapsed() < timeout {
            return Ok(());
        }
        Err(Ended::Refused(Status::unavailable(
            "this voter has no connection to a leader; connect to another one",
        )))
    }

    /// Resumes where the subscriber left off; None if it needs a full snapshot.
    async fn resumed(
        &self,
        resume: Option<Position>,
        newest: &mut watch::Receiver<Revision>,
    ) -> Result<Option<Progress>, Ended> {
        let Some(Position { incarnation, revision }) = resume else { return Ok(None) };
        let (ours, restore) = {
            let state = self.raft.state();
            (state.position().incarnation, state.restored().cloned())
        };
        if restore.is_some_and(|restore| restore.keeps_waiting(revision)) {
            return Err(Ended::Refused(Status::failed_precondition(UNCONFIRMED)));
        }
        if ours != incarnation {
            return Ok(None);
        }
        if self.raft.state().position().revision < revision {
            self.wait_for(revision, newest).await?;
        }
        let is_remembered = *newest.borrow() >= revision;
        if is_remembered && self.raft.recent().after(revision).is_none() {
            return Ok(None);
        }
        let (version, barred) = {
            let state = self.raft.state();
            (state.version(), self.barred(&state))
        };
        // Who was barred at its revision is not known.
        if barred.as_ref().is_some_and(|barred| barred.is_possible_at(version)) {
            return Ok(None);
        }
        // Makes the first message due at once, so that the subscriber learns that it is up to date.
        let sent_at = Instant::now().checked_sub(self.timeouts.quiet).unwrap_or_else(Instant::now);
        Ok(Some(Progress { incarnation, sent_revision: revision, checked: revision, sent_at, barred }))
    }

    fn barred(&self, state: &State) -> Option<Barred> {
        let Interest { kinds, newest_version, .. } = &self.interest;
        let accepts_keys = self.edge.is_some() && kinds.contains(&Kind::Key);
        accepts_keys.then(|| Barred::new(state, &self.name.region, *newest_version)).flatten()
    }

    /// Waits until this voter has caught up with a subscriber that got newer updates elsewhere. Going back in time
    /// could restore revoked keys, so after a moment the subscriber is sent to another voter.
    async fn wait_for(
        &self,
        revision: Revision,
        newest: &mut watch::Receiver<Revision>,
    ) -> Result<(), Ended> {
        let reached = timeout(self.timeouts.ahead, newest.wait_for(|newest| *newest >= revision));
        let is_reached = tokio::select! {
            () = self.stop.cancelled() => return Err(stopped()),
            () = self.sender.closed() => return Err(Ended::Gone),
            reached = reached => reached.is_ok_and(|known| known.is_ok()),
        };
        if is_reached {
            return Ok(());
        }
        let text = format!("this voter has not reached revision {revision} yet; connect to another one");
        Err(Ended::Refused(Status::unavailable(text)))
    }

    /// Sends all recent changes. Returns false if the subscriber needs a snapshot instead.
    async fn catch_up(&self, progress: &mut Progress) -> Result<bool, Ended> {
        let Some(changes) = self.raft.recent().after(progress.checked) else { return Ok(false) };
        let changes = match &progress.barred {
            Some(barred) => changes.iter().map(|written| barred.filter(written)).collect(),
            None => Some(changes),
        };
        let Some(mut changes) = changes.as_deref() else { return Ok(false) };
        while let Some(update) = updates::next(changes, &self.interest) {
            changes = &changes[update.covers..];
            progress.checked = update.revision;
            if let Some(delta) = update.delta {
                let previous = progress.sent_revision;
                progress.sent_revision = update.revision;
                self.update(progress, previous, Content::Delta(delta)).await?;
            }
        }
        Ok(true)
    }

    async fn update(
        &self,
        progress: &mut Progress,
        previous: Revision,
        content: Content,
    ) -> Result<(), Ended> {
        let sent = match content {
            Content::Bookmark(_) => Sent::Bookmark,
            Content::Delta(_) | Content::Snapshot(_) => Sent::Delta,
        };
        let update = v1::Update {
            incarnation: progress.incarnation.0,
            prev_revision: previous.0,
            revision: progress.sent_revision.0,
            content: Some(content),
            unix_ms: raft::now().0,
            cluster_version: self.raft.state().version().number(),
        };
        self.send(update).await?;
        self.metrics.count_sent(sent);
        progress.sent_at = Instant::now();
        Ok(())
    }

    /// Sends a full snapshot. Its resources and its revision are read together, so that the next changes follow
    /// exactly.
    async fn snapshot(&self) -> Result<Progress, Ended> {
        let exhausted =
            || Ended::Refused(Status::resource_exhausted("too many concurrent snapshots; retry in a moment"));
        let acquired = timeout(self.timeouts.queue, self.snapshots.acquire());
        let permit = tokio::select! {
            () = self.stop.cancelled() => return Err(stopped()),
            () = self.sender.closed() => return Err(Ended::Gone),
            permit = acquired => permit.map_err(|_| exhausted())?,
        };
        let (snapshot, barred) = {
            let state = self.raft.state();
            (updates::snapshot(&state, &self.interest), self.barred(&state))
        };
        let Some(mut snapshot) = snapshot else {
            return Err(Ended::Refused(Status::unavailable("this voter has no state yet")));
        };
        if let Some(barred) =
            barred.as_ref().filter(|barred| snapshot.resources.iter().any(|it| barred.covers(&it.resource)))
        {
            warn!(subscriber = %self.name, "edge is too old for guards, their rules or networks of keys, so it rejects the keys that have any; upgrade it");
            snapshot.resources.iter_mut().for_each(|stored| *stored = barred.shown(stored));
        }
        let Position { incarnation, revision } = snapshot.position;
        let total = snapshot.resources.len() as u64;
        let send_all = async {
            for (at, part) in Parts::new(snapshot.resources).enumerate() {
                let part = v1::Snapshot {
                    resources: part.resources,
                    total: part.is_last.then_some(total),
                    shrink_revision: if part.is_last { snapshot.shrink_revision.0 } else { 0 },
                    restore: snapshot.restore.clone(),
                    deleted: if part.is_last { snapshot.deleted.clone() } else { Vec::new() },
                };
                let update = v1::Update {
                    incarnation: incarnation.0,
                    prev_revision: if at == 0 { 0 } else { revision.0 },
                    revision: revision.0,
                    content: Some(Content::Snapshot(part)),
                    unix_ms: raft::now().0,
                    cluster_version: self.raft.state().version().number(),
                };
                self.send(update).await?;
            }
            Ok(())
        };
        timeout(self.timeouts.snapshot, send_all).await.unwrap_or(Err(Ended::NeverReads))?;
        drop(permit);
        self.metrics.count_sent(Sent::Snapshot);
        Ok(Progress {
            incarnation,
            sent_revision: revision,
            checked: revision,
            sent_at: Instant::now(),
            barred,
        })
    }

    async fn send(&self, update: v1::Update) -> Result<(), Ended> {
        tokio::select! {
            () = self.stop.cancelled() => Err(stopped()),
            sent = timeout(self.timeouts.send, self.sender.send(Ok(update))) => match sent {
                Ok(Ok(())) => Ok(()),
                Ok(Err(_)) => Err(Ended::Gone),
                Err(_) => Err(Ended::NeverReads),
            },
        }
    }

    async fn next(&mut self, newest: &mut watch::Receiver<Revision>, quiet_at: Instant) -> Event {
        tokio::select! {
            () = self.stop.cancelled() => Event::Stopped,
            () = self.sender.closed() => Event::Gone,
            changed = newest.changed() => if changed.is_ok() { Event::Changed } else { Event::Stopped },
            () = sleep_until(quiet_at) => Event::Quiet,
            message = self.inbound.message(), if self.is_inbound_open => Event::Message(message),
        }
    }

    fn receive(&mut self, message: v1::SubscriberMessage) -> Result<(), Ended> {
        match message.message {
            Some(Message::Ack(revision)) => {
                self.metrics.acks.inc();
                if let Some(edge) = &mut self.edge {
                    edge.acknowledged(Revision(revision));
                }
            }
            Some(Message::Nack(v1::Nack { revision, error })) => {
                self.metrics.nacks.inc();
                if let Some(edge) = &self.edge {
                    edge.rejected();
                }
                let error: String = error.chars().take(ERROR_SHOWN_MAX).collect();
                warn!(subscriber = %self.name, revision, error, "subscriber rejected an update");
            }
            Some(Message::Subscribe(_)) | None => {
                let text = "only `ack` and `nack` are allowed after the first message";
                return Err(Ended::Refused(Status::invalid_argument(text)));
            }
        }
        Ok(())
    }
}

impl Default for Timeouts {
    fn default() -> Self {
        Self {
            send: Duration::from_secs(30),
            // Some hundred megabytes over a slow link.
            snapshot: Duration::from_secs(120),
            queue: Duration::from_secs(10),
            ahead: Duration::from_secs(5),
            // Subscribers that receive nothing for three of these connect to another voter.
            quiet: Duration::from_secs(5),
            leaderless: Duration::from_secs(10),
            never_led: Duration::from_secs(60),
        }
    }
}

fn stopped() -> Ended {
    Ended::Refused(shutting_down())
}

const ERROR_SHOWN_MAX: usize = 500;
const UNCONFIRMED: &str = "the cluster was restored from a backup, and no operator has confirmed yet that subscribers \
                           follow; run `rhumb cluster confirm-restore`";
