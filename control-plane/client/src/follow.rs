//! Keeps one subscriber's snapshot of the intent up to date: loaded from disk at start, then updated live by any voter.

use crate::addresses::{Tour, VoterAddress, random};
use crate::dial::Dialer;
use crate::interest::{Interest, Timeouts};
use crate::last_good::{LastGood, Trial};
use crate::load::load;
use crate::restored::keep_rights;
use crate::save::{Current, Saver, save_delay};
use crate::snapshot::{Changed, Snapshot};
use crate::validate::{Accepted, Refusal, Remedy, Validator};
use crate::voter_list::VoterList;
use proto::v1;
use proto::v1::watch_client::WatchClient;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::Code;
use types::error::chain;
use types::intent::{Position, Revision};
use types::{Backoff, ClusterVersion, UnixMs};

/// Follows one interest for one consumer, which is called with every new snapshot.
pub struct Follower<C> {
    interest: Interest,
    timeouts: Timeouts,
    consumer: C,
    last_good: LastGood,
    current: Current,
    /// The snapshot that was loaded at start, until the process has run long enough with it.
    trial: Option<Trial>,
    state: watch::Sender<FollowerState>,
    /// Consecutive updates that were rejected.
    refusals: u32,
}

/// The state of a follower, for readiness, metrics and operators.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct FollowerState {
    /// None until there is a snapshot.
    pub position: Option<Position>,
    /// Whether a voter is sending updates.
    pub is_live: bool,
    /// Whether it has all that this voter has sent, which is not so after a rejected update or a part of a snapshot.
    pub is_current: bool,
    /// What came with the last update that was accepted. It changes without a notification.
    pub voter: Option<VoterState>,
}

/// A voter's clock and the version of its cluster. Releases before cluster version 24 send neither.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VoterState {
    pub sent: UnixMs,
    pub received: Instant,
    pub version: ClusterVersion,
}

impl VoterState {
    fn from_update(update: &v1::Update) -> Option<Self> {
        let version = ClusterVersion::new(update.cluster_version).unwrap_or(ClusterVersion::NEWEST);
        (update.unix_ms > 0).then(|| Self { sent: UnixMs(update.unix_ms), received: Instant::now(), version })
    }

    /// The time by the voter's clock, less the time that its update has taken.
    pub fn now(&self) -> UnixMs {
        self.sent + self.received.elapsed()
    }
}

/// Why a follower cannot start.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("cannot use directory {} for saved snapshots of {interest}", path.display())]
    Directory { interest: &'static str, path: PathBuf, source: std::io::Error },
}

/// Why a subscription ended.
#[derive(Debug, thiserror::Error)]
enum Ended {
    #[error("{0}")]
    Status(#[from] tonic::Status),
    #[error("the voter closed the stream")]
    Closed,
    #[error("no message for {} ms", .0.as_millis())]
    Silent(Duration),
    #[error("update rejected: {0}")]
    Refused(#[from] Refusal),
    #[error("requesting a new snapshot after a rejected update")]
    Retry(Remedy),
}

/// A rejected update, while its subscription stays open.
struct Refused {
    revision: Revision,
    /// The newest revision that the voter has sent since.
    newest: Revision,
    remedy: Remedy,
    retry_at: Instant,
}

impl Refused {
    /// Whether a retry can bring something different.
    fn can_retry(&self) -> bool {
        self.remedy == Remedy::Elsewhere || self.newest > self.revision
    }
}

impl<C> Follower<C>
where
    C: FnMut(&Snapshot, Changed<'_>) -> Result<(), String> + Send,
{
    /// Loads the newest good snapshot from disk, if there is one, and gives it to the consumer.
    ///
    /// The consumer accepts a snapshot or returns why it cannot. After a rejection the previous snapshot stays in use,
    /// and the voter is told why.
    pub fn open(interest: Interest, mut consumer: C) -> Result<Self, OpenError> {
        let unusable =
            |source| OpenError::Directory { interest: interest.name, path: interest.keep.clone(), source };
        let last_good = LastGood::open(&interest.keep, &interest).map_err(unusable)?;
        let read = || load(&last_good, interest.name, |it| offer(&mut consumer, it, Changed::Whole));
        let found = (!daemon::sabotage::is_off("saved-state")).then(read).transpose();
        let (snapshot, trial) = found.map_err(unusable)?.flatten().unzip();
        let position = snapshot.as_ref().map(Snapshot::position);
        Ok(Self {
            interest,
            timeouts: Timeouts::default(),
            consumer,
            last_good,
            current: Current::new(snapshot),
            trial,
            state: watch::Sender::new(FollowerState { position, ..FollowerState::default() }),
            refusals: 0,
        })
    }

    /// For tests.
    #[must_use]
    pub fn with_timeouts(self, timeouts: Timeouts) -> Self {
        Self { timeouts, ..self }
    }

    pub fn state(&self) -> watch::Receiver<FollowerState> {
        self.state.subscribe()
    }

    /// Follows until `stop`, with or without reachable voters.
    pub async fn run(mut self, dialer: Dialer, voters: impl Into<VoterList>, stop: CancellationToken) {
        let voters = voters.into();
        let saver = Saver::new(
            self.interest.name,
            self.last_good.clone(),
            &self.current,
            self.trial.take(),
            self.timeouts,
        );
        let follow = async move {
            let _not_live = NotLiveAnymore(self.state.clone());
            stop.run_until_cancelled(self.follow(dialer, voters)).await;
            // This tells the saver that no further changes follow.
            drop(self);
        };
        tokio::join!(follow, saver.run());
    }

    async fn follow(&mut self, dialer: Dialer, voters: VoterList) {
        let mut tour = Tour::new(voters);
        let mut resume = true;
        let mut warned: Option<Instant> = None;
        while let Some(voter) = tour.voter() {
            let began = Instant::now();
            let ended = self.subscription(&dialer, &voter, resume).await;
            let lasted = match &ended {
                // It ended without service, however long it lasted, so the nearest voter is not tried again at once.
                Ended::Retry(Remedy::Elsewhere) | Ended::Silent(_) => Duration::ZERO,
                _ if self.state.borrow().is_live => began.elapsed(),
                _ => Duration::ZERO,
            };
            if self.set_live(false) {
                tracing::info!(
                    interest = self.interest.name, voter = %voter.address, reason = %ended,
                    "live updates lost; the last good snapshot stays in use"
                );
            } else {
                tracing::debug!(
                    interest = self.interest.name, voter = %voter.address, reason = %ended,
                    "voter sends no updates"
                );
            }
            if let Ended::Status(status) = &ended
                && status.code() == Code::ResourceExhausted
            {
                self.stall(&dialer, "gets no updates of", status.message());
            }
            // Other voters may answer the same until an operator acts, for example after a restore.
            if let Ended::Status(status) = &ended
                && matches!(status.code(), Code::FailedPrecondition | Code::ResourceExhausted)
                && warned.is_none_or(|warned| warned.elapsed() >= WARN_EVERY)
            {
                warned = Some(Instant::now());
                tracing::warn!(
                    interest = self.interest.name, voter = %voter.address, reason = status.message(),
                    "voter rejects the subscription; the last good snapshot stays in use"
                );
            }
            // After a rejected update, changes are no help: the next voter is asked for a full snapshot.
            resume = match &ended {
                Ended::Refused(refusal) => refusal.remedy() == Remedy::Resume,
                Ended::Retry(_) => false,
                Ended::Status(status) => !is_about_content(status),
                Ended::Closed | Ended::Silent(_) => true,
            };
            let wait = tour.ended(lasted, random());
            tokio::time::sleep(wait).await;
        }
        // Without voters, only the snapshot from disk is available.
        std::future::pending::<()>().await;
    }

    /// One subscription, from its first message to its last.
    async fn subscription(&mut self, dialer: &Dialer, voter: &VoterAddress, resume: bool) -> Ended {
        match self.subscribed(dialer, voter, resume).await {
            Ok(never) => match never {},
            Err(ended) => ended,
        }
    }

    async fn subscribed(
        &mut self,
        dialer: &Dialer,
        voter: &VoterAddress,
        resume: bool,
    ) -> Result<std::convert::Infallible, Ended> {
        let (send, sent) = mpsc::channel(ACKS_MAX);
        let _ = send.try_send(self.subscribe(resume));
        let mut client =
            WatchClient::new(dialer.shared_channel(voter)).max_decoding_message_size(UPDATE_BYTES_MAX);
        let silent = |_| Ended::Silent(self.timeouts.silence);
        let answered =
            tokio::time::timeout(self.timeouts.silence, client.subscribe(ReceiverStream::new(sent)));
        let mut updates = answered.await.map_err(silent)??.into_inner();
        let mut validator = Validator::new(&self.interest.kinds);
        let mut refused: Option<Refused> = None;
        loop {
            // After a rejected update, only a snapshot from another voter or a newer one from this voter can help.
            let retry = refused.as_ref().filter(|refused| refused.can_retry());
            let wait = retry.map_or(self.timeouts.silence, |refused| {
                refused.retry_at.saturating_duration_since(Instant::now())
            });
            let update = match (tokio::time::timeout(wait, updates.message()).await, retry) {
                (Ok(update), _) => update?.ok_or(Ended::Closed)?,
                (Err(_), Some(refused)) => return Err(Ended::Retry(refused.remedy)),
                (Err(_), None) => return Err(Ended::Silent(wait)),
            };
            let revision = Revision(update.revision);
            if let Some(refused) = &mut refused {
                // Changes that build on a rejected update cannot be applied.
                refused.newest = refused.newest.max(revision);
                if refused.can_retry() && Instant::now() >= refused.retry_at {
                    return Err(Ended::Retry(refused.remedy));
                }
                continue;
            }
            let accepted = self.accept(&mut validator, update);
            if !matches!(accepted, Ok(Some(_))) {
                self.note_behind();
            }
            let is_served = accepted.as_ref().err().is_none_or(Refusal::is_from_its_cluster);
            if is_served && self.set_live(true) {
                tracing::info!(interest = self.interest.name, voter = %voter.address, "receiving live updates");
            }
            match accepted {
                // A voter that reads acks slowly may still send: the next ack covers this one.
                Ok(Some(revision)) => {
                    dialer.stalls.lock().remove(self.interest.name);
                    let _ = send.try_send(message(v1::subscriber_message::Message::Ack(revision.0)));
                }
                Ok(None) => {}
                Err(refusal) if refusal.remedy() == Remedy::Resume => return Err(refusal.into()),
                Err(refusal) => {
                    tracing::warn!(
                        interest = self.interest.name, voter = %voter.address, %revision, reason = %refusal,
                        "update rejected; the last good snapshot stays in use"
                    );
                    self.stall(dialer, "has rejected an update of", &refusal.to_string());
                    let error = refusal.to_string().chars().take(NACK_CHARS_MAX).collect();
                    let nack = v1::Nack { revision: revision.0, error };
                    let _ = send.try_send(message(v1::subscriber_message::Message::Nack(nack)));
                    let backoff = Backoff { first: self.timeouts.refused, max: REFUSED_WAIT_MAX };
                    let retry_at = Instant::now() + backoff.jittered(self.refusals, random());
                    self.refusals = self.refusals.saturating_add(1);
                    refused =
                        Some(Refused { revision, newest: revision, remedy: refusal.remedy(), retry_at });
                }
            }
        }
    }

    /// Validates and applies an update. Returns the revision in use afterwards, or None if more parts of a snapshot
    /// follow.
    fn accept(&mut self, validator: &mut Validator, update: v1::Update) -> Result<Option<Revision>, Refusal> {
        let voter = VoterState::from_update(&update);
        let mut current = self.current.lock();
        match validator.accept(current.as_ref(), update)? {
            Accepted::Part => return Ok(None),
            Accepted::Unchanged(revision) => {
                if let Some(snapshot) = current.as_mut() {
                    snapshot.position.revision = revision;
                }
            }
            Accepted::Snapshot(mut snapshot) => {
                if let (Some(has), Some(restore)) = (current.as_ref(), &validator.restore) {
                    // A partial snapshot may also lack rights that were never removed. The file has them.
                    let whole = has.is_partial.then(|| self.last_good.newest()).transpose();
                    let whole = whole.map_err(|bad| {
                        Refusal::Consumer(format!(
                            "cannot read the newest saved permissions: {}",
                            chain(&bad)
                        ))
                    })?;
                    let has = whole.as_ref().unwrap_or(has);
                    keep_rights(has, &mut snapshot, restore).log(self.interest.name);
                }
                offer(&mut self.consumer, &snapshot, Changed::Whole).map_err(Refusal::Consumer)?;
                *current = Some(snapshot);
                self.current.save_within(Duration::ZERO, Changed::Whole);
            }
            Accepted::Changes(changes) => {
                let snapshot = current.as_mut().expect("the validator accepts changes only to a snapshot");
                let undo = snapshot.apply(&changes);
                if let Err(refused) = offer(&mut self.consumer, snapshot, Changed::These(&changes.events)) {
                    snapshot.undo(undo);
                    return Err(Refusal::Consumer(refused));
                }
                if !changes.events.is_empty() {
                    self.current.save_within(save_delay(snapshot, &undo), Changed::These(&changes.events));
                }
            }
        }
        let position = current.as_ref().map(Snapshot::position);
        drop(current);
        self.refusals = 0;
        self.state.send_if_modified(|state| {
            let is_new = state.position != position;
            state.position = position;
            state.voter = voter;
            state.is_current = true;
            is_new
        });
        Ok(position.map(|position| position.revision))
    }

    fn subscribe(&self, resume: bool) -> v1::SubscriberMessage {
        let resumable = |snapshot: &&Snapshot| resume && !snapshot.is_partial;
        let position = self.current.lock().as_ref().filter(resumable).map(Snapshot::position);
        let (kinds, newer_kinds) = crate::versions::split(&self.interest.kinds);
        message(v1::subscriber_message::Message::Subscribe(v1::Subscribe {
            cluster: self.interest.cluster.clone(),
            resume: position.map(|position| v1::Position {
                incarnation: position.incarnation.0,
                revision: position.revision.0,
            }),
            kinds,
            newer_kinds,
            newest_version: ClusterVersion::NEWEST.number(),
            region: self.interest.region.as_ref().map(ToString::to_string),
        }))
    }

    /// Makes it a finding, until the next update is accepted.
    fn stall(&self, dialer: &Dialer, what: &str, why: &str) {
        let interest = self.interest.name;
        dialer.stalls.lock().insert(interest, format!("{what} {interest}: {why}"));
    }

    /// Returns whether this changed anything.
    fn set_live(&self, is_live: bool) -> bool {
        if !is_live {
            self.note_behind();
        }
        self.state.send_if_modified(|state| std::mem::replace(&mut state.is_live, is_live) != is_live)
    }

    fn note_behind(&self) {
        self.state.send_if_modified(|state| std::mem::take(&mut state.is_current));
    }
}

/// A panic of the consumer counts as a rejection, so that the follower survives it.
fn offer<C>(consumer: &mut C, snapshot: &Snapshot, changed: Changed<'_>) -> Result<(), String>
where
    C: FnMut(&Snapshot, Changed<'_>) -> Result<(), String>,
{
    catch_unwind(AssertUnwindSafe(|| consumer(snapshot, changed)))
        .unwrap_or_else(|_| Err("the consumer panicked".to_owned()))
}

/// Clears `is_live` when the follower ends, in whatever way.
struct NotLiveAnymore(watch::Sender<FollowerState>);

impl Drop for NotLiveAnymore {
    fn drop(&mut self) {
        self.0.send_if_modified(|state| std::mem::take(&mut state.is_live));
    }
}

/// Whether the voter rejected the resume position itself, so that sending it again would fail again.
fn is_about_content(status: &tonic::Status) -> bool {
    matches!(status.code(), Code::OutOfRange | Code::DataLoss | Code::Internal | Code::InvalidArgument)
}

fn message(message: v1::subscriber_message::Message) -> v1::SubscriberMessage {
    v1::SubscriberMessage { message: Some(message) }
}

/// Unsent acks to a voter that reads slowly.
const ACKS_MAX: usize = 16;
/// Several times the largest update that voters send.
const UPDATE_BYTES_MAX: usize = 16 << 20;
const NACK_CHARS_MAX: usize = 1000;
const REFUSED_WAIT_MAX: Duration = Duration::from_secs(60);
const WARN_EVERY: Duration = Duration::from_secs(600);
