//! Writers, readers and subscribers, all with the client code of operators and edges.

use crate::record::Record;
use crate::resources::{PREFIX, observed, own, to_wire};
use anyhow::Context;
use client::{Changed, Dialer, Event, Follower, Interest, Operator, OperatorError, Snapshot, VoterAddress};
use fastrand::Rng;
use history::{Call, Change, Content, History, Key, Operation, Outcome, Selection, Update, VoterState};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use types::intent::{Expect, Kind, ResourceId, Revision};

/// Running clients, which end when this is dropped. Their order of voters differs, so that each voter has some that ask
/// it first.
pub struct Load {
    dialer: Dialer,
    voters: Vec<VoterAddress>,
    record: Arc<Record>,
    /// Ends writers and readers.
    stop: CancellationToken,
    clients: TaskTracker,
    /// Ends subscribers, which must first receive the last write.
    unsubscribe: CancellationToken,
    subscribers: TaskTracker,
}

/// One writer or reader.
struct Client {
    number: u32,
    operator: Operator,
    record: Arc<Record>,
    rng: Rng,
    pause: Duration,
}

/// What a voter has at the end.
struct Read {
    state: VoterState,
    revision: Revision,
    /// The revision of the last write of this load.
    written: Revision,
}

impl Load {
    /// Subscribers keep their files in `home`. `lasts` keeps the number of writes, and so of resources, within bounds.
    pub fn start(
        dialer: Dialer,
        voters: Vec<VoterAddress>,
        home: &Path,
        seed: u64,
        lasts: Duration,
    ) -> anyhow::Result<Self> {
        let (stop, clients, unsubscribe, subscribers) = Default::default();
        let load =
            Self { dialer, voters, record: Arc::new(Record::new()), stop, clients, unsubscribe, subscribers };
        let Self { dialer, voters, record, .. } = &load;
        let mut rng = Rng::with_seed(seed);
        let from = |first: usize| {
            let (before, rest) = voters.split_at(first % voters.len());
            [rest, before].concat()
        };
        for number in 0..WRITERS + READERS {
            let is_writer = number < WRITERS;
            let client = Client {
                number,
                operator: Operator::new(dialer.clone(), from(number as usize)),
                record: record.clone(),
                rng: rng.fork(),
                pause: if is_writer { PAUSE.max(lasts * WRITERS / WRITES_MAX) } else { PAUSE },
            };
            load.clients.spawn(client.run(is_writer, load.stop.clone()));
        }
        for first in 0..voters.len().max(SUBSCRIBERS) {
            let keep = home.join(format!("subscriber-{first}"));
            let follow = follow(record.clone(), keep, dialer.clone(), from(first), load.unsubscribe.clone());
            load.subscribers.spawn(follow.context("cannot start a subscriber")?);
        }
        Ok(load)
    }

    pub fn record(&self) -> &Record {
        &self.record
    }

    /// Ends all clients. Also returns whether voters and subscribers have reached the same revision within `timeout`.
    pub async fn finish(&self, timeout: Duration) -> (History, anyhow::Result<Revision>) {
        self.stop.cancel();
        self.clients.close();
        self.clients.wait().await;
        let (deadline, mut voters) = (Instant::now() + timeout, Vec::new());
        let converged = loop {
            let converged = self.compare(&mut voters).await;
            if converged.is_ok() || Instant::now() > deadline {
                break converged;
            }
            sleep(COMPARE_EVERY).await;
        };
        self.unsubscribe.cancel();
        self.subscribers.close();
        self.subscribers.wait().await;
        let (operations, subscribers) = self.record.take();
        (History { operations, subscribers, voters }, converged)
    }

    /// Replaces `states` by those of the voters that respond.
    async fn compare(&self, states: &mut Vec<VoterState>) -> anyhow::Result<Revision> {
        let (mut revisions, mut written, mut silent) = (BTreeSet::new(), Revision::default(), Ok(()));
        states.clear();
        for (voter, number) in self.voters.iter().zip(1..) {
            match self.read_all(voter, number).await {
                Ok(read) => {
                    revisions.insert(read.revision);
                    written = written.max(read.written);
                    states.push(read.state);
                }
                Err(error) => {
                    silent = Err(error).with_context(|| format!("cannot read from {}", voter.server_name));
                }
            }
        }
        silent?;
        anyhow::ensure!(revisions.len() == 1, "the voters are at different revisions");
        for (subscriber, has) in self.record.subscribers().into_iter().enumerate() {
            anyhow::ensure!(has >= written, "subscriber {subscriber} stays at revision {has} of {written}");
        }
        Ok(written)
    }

    async fn read_all(&self, voter: &VoterAddress, number: u64) -> Result<Read, OperatorError> {
        let operator = Operator::new(self.dialer.clone(), vec![voter.clone()]);
        let began = self.record.now();
        let (position, stored) = operator.read(&[], &[Kind::Tenant]).await?;
        let resources = Vec::from_iter(stored.iter().filter_map(observed));
        let written = resources.iter().map(|it| it.revision).max().unwrap_or_default();
        let texts = stored.iter().map(|it| (it.resource.id().to_string().into(), format!("{it:?}")));
        let call = Call::Read { selection: Selection::Everything, position, resources };
        let read =
            self.record.add(Operation { client: WRITERS + READERS, began, ended: self.record.now(), call });
        let state = VoterState { voter: number, read, resources: texts.collect() };
        Ok(Read { state, revision: position.revision, written })
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.stop.cancel();
        self.unsubscribe.cancel();
    }
}

impl Client {
    async fn run(mut self, is_writer: bool, stop: CancellationToken) {
        // An operation is never cancelled, because the end of its response belongs to the history.
        while !stop.is_cancelled() {
            if is_writer {
                self.write().await;
            } else {
                self.read().await;
            }
            stop.run_until_cancelled(sleep(self.pause.mul_f64(2.0 * self.rng.f64()))).await;
        }
    }

    /// Changes one of a few resources that all clients share, and puts one that no other write touches.
    async fn write(&mut self) {
        let value = self.record.value();
        let shared = self.shared();
        let expect = match (self.rng.u8(..8), self.record.revision(&shared)) {
            (0 | 1, Some(revision)) => Expect::Revision(revision),
            (2, _) => Expect::Absent,
            _ => Expect::Anything,
        };
        // Never deleted: a tenant that was removed comes back only on purpose.
        let put = Some(value);
        let own = format!("{PREFIX}w{}-{value}", self.number).into();
        let changes = vec![
            Change { key: shared, put, expect },
            Change { key: own, put: Some(value), expect: Expect::Anything },
        ];
        let wire = changes.iter().map(to_wire).collect();
        let began = self.record.now();
        self.record.write_began();
        // Some clients give up early, as if they were killed. Their writes may still be applied.
        let gives_up = self.rng.u8(..8) == 0;
        let timeout = if gives_up { Duration::from_millis(self.rng.u64(1..300)) } else { TIMEOUT };
        let response = tokio::time::timeout(timeout, self.operator.write(wire, false)).await;
        self.record.write_ended();
        let outcome = match response {
            Ok(Ok(position)) => Outcome::Written(position),
            Ok(Err(OperatorError::Refused(faults))) => Outcome::Refused(faults),
            Ok(Err(_)) | Err(_) => Outcome::Unknown,
        };
        let call = Call::Write { changes, outcome };
        self.record.add(Operation { client: self.number, began, ended: self.record.now(), call });
    }

    async fn read(&mut self) {
        let mut keys: Vec<Key> = (0..self.rng.usize(1..4)).map(|_| self.shared()).collect();
        keys.sort();
        keys.dedup();
        let ids: Vec<ResourceId> =
            keys.iter().map(|key| key.parse().expect("a shared key is the id of a tenant")).collect();
        let began = self.record.now();
        let Ok((position, stored)) = self.operator.read(&Vec::from_iter(&ids), &[]).await else { return };
        let resources = stored.iter().filter_map(observed).collect();
        let call = Call::Read { selection: Selection::These(keys), position, resources };
        self.record.add(Operation { client: self.number, began, ended: self.record.now(), call });
    }

    fn shared(&mut self) -> Key {
        format!("{PREFIX}shared-{}", self.rng.u32(..SHARED)).into()
    }
}

/// Follows all tenants as an edge does.
fn follow(
    record: Arc<Record>,
    keep: PathBuf,
    dialer: Dialer,
    voters: Vec<VoterAddress>,
    stop: CancellationToken,
) -> anyhow::Result<impl Future<Output = ()> + Send + 'static> {
    let subscriber = record.subscriber();
    let consumer = move |snapshot: &Snapshot, changed: Changed<'_>| {
        let content = match changed {
            Changed::Whole => {
                Content::Snapshot(snapshot.resources().filter_map(|stored| observed(stored)).collect())
            }
            Changed::These(events) => {
                let put = events.iter().filter_map(|event| match event {
                    Event::Put(stored) => observed(stored),
                    Event::Delete(_) => None,
                });
                let deleted = events.iter().filter_map(|event| match event {
                    Event::Put(_) => None,
                    Event::Delete(id) => own(id),
                });
                Content::Changes { put: put.collect(), deleted: deleted.collect() }
            }
        };
        record.update(subscriber, Update { at: record.now(), position: snapshot.position(), content });
        Ok(())
    };
    let interest = Interest {
        name: "drill",
        cluster: dialer.identity().current().name().cluster.clone(),
        kinds: vec![Kind::Tenant],
        region: None,
        keep,
    };
    let follower = Follower::open(interest, consumer)?;
    Ok(follower.run(dialer, voters, stop))
}

const WRITERS: u32 = 8;
const READERS: u32 = 4;
const SUBSCRIBERS: usize = 4;
/// Resources that many writes change.
const SHARED: u32 = 8;
/// Between two operations of a client, on average. Two cores carry that with five voters.
const PAUSE: Duration = Duration::from_millis(40);
const COMPARE_EVERY: Duration = Duration::from_millis(200);
/// More than the client code takes to give up by itself.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Each write leaves one resource behind, which every voter and subscriber holds.
const WRITES_MAX: u32 = 50_000;
