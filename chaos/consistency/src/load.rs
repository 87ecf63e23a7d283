//! Writers, readers and subscribers, all with the client code of operators and edges.

use crate::cluster::{CLUSTER, Cluster};
use crate::record::Record;
use crate::resources::{observed, to_wire};
use anyhow::Context;
use client::{Changed, Dialer, Event, Follower, Interest, Operator, OperatorError, Snapshot, VoterAddress};
use fastrand::Rng;
use history::{Call, Change, Content, Key, Observed, Operation, Outcome, Selection, Update};
use identity::Role;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Runtime;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use types::intent::{Expect, Kind};

/// Running clients. Their order of voters differs, so that each voter has some that ask it first.
pub struct Load {
    runtime: Runtime,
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
    /// The voter that it asks first.
    voter: u64,
    record: Arc<Record>,
    rng: Rng,
    pause: Duration,
}

impl Load {
    /// Connects to voters at these addresses. `lasts` keeps the number of writes, and so of resources, within bounds.
    pub fn start(
        cluster: &Cluster,
        voters: &[VoterAddress],
        seed: u64,
        lasts: Duration,
    ) -> anyhow::Result<Self> {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
        let record = Arc::new(Record::new(voters.len()));
        let mut rng = Rng::with_seed(seed);
        let (stop, clients) = (CancellationToken::new(), TaskTracker::new());
        let (unsubscribe, subscribers) = (CancellationToken::new(), TaskTracker::new());
        let operator = cluster.dialer(Role::Operator)?;
        let from = |first: usize| {
            let (before, rest) = voters.split_at(first % voters.len());
            [rest, before].concat()
        };
        for number in 0..WRITERS + READERS {
            let is_writer = number < WRITERS;
            let first = number as usize % voters.len();
            let client = Client {
                number,
                operator: Operator::new(operator.clone(), from(first)),
                voter: first as u64 + 1,
                record: record.clone(),
                rng: rng.fork(),
                pause: if is_writer { PAUSE.max(lasts * WRITERS / WRITES_MAX) } else { PAUSE },
            };
            clients.spawn_on(client.run(is_writer, stop.clone()), runtime.handle());
        }
        let edge = cluster.dialer(Role::Edge)?;
        for first in 0..voters.len().max(SUBSCRIBERS) {
            let keep = cluster.home().join(format!("subscriber-{first}"));
            let follow = follow(record.clone(), keep, edge.clone(), from(first), unsubscribe.clone());
            subscribers.spawn_on(follow.context("cannot start a subscriber")?, runtime.handle());
        }
        Ok(Self { runtime, record, stop, clients, unsubscribe, subscribers })
    }

    pub fn record(&self) -> &Arc<Record> {
        &self.record
    }

    /// Ends writers and readers once they have their answers. Subscribers continue.
    pub fn stop(&self) {
        self.stop.cancel();
        self.clients.close();
        self.runtime.block_on(self.clients.wait());
    }

    pub fn unsubscribe(&self) {
        self.unsubscribe.cancel();
        self.subscribers.close();
        self.runtime.block_on(self.subscribers.wait());
    }

    /// Reads everything from one voter, and returns the index of that read and all fields as text.
    pub fn read_all(&self, dialer: Dialer, voter: &VoterAddress) -> Result<Read, OperatorError> {
        let operator = Operator::new(dialer, vec![voter.clone()]);
        let began = self.record.now();
        let (position, stored) = self.runtime.block_on(operator.read(&["tenant"]))?;
        let resources: Vec<Observed> = stored.iter().map(observed).collect();
        let text = |(seen, stored): (&Observed, _)| (seen.key.clone(), format!("{stored:?}"));
        let texts = resources.iter().zip(&stored).map(text).collect();
        let call = Call::Read { selection: Selection::Everything, position, resources };
        let operation = Operation { client: WRITERS + READERS, began, ended: self.record.now(), call };
        Ok(Read { operation: self.record.add(operation), texts })
    }
}

/// A read of everything.
pub struct Read {
    pub operation: usize,
    pub texts: std::collections::BTreeMap<Key, String>,
}

impl Client {
    async fn run(mut self, is_writer: bool, stop: CancellationToken) {
        // An operation is never cancelled, because the end of its answer belongs to the history.
        while !stop.is_cancelled() {
            if is_writer {
                self.write().await;
            } else {
                self.read().await;
            }
            stop.run_until_cancelled(tokio::time::sleep(self.pause.mul_f64(2.0 * self.rng.f64()))).await;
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
        let own = format!("tenant/w{}-{value}", self.number).into();
        let changes = vec![
            Change { key: shared, put, expect },
            Change { key: own, put: Some(value), expect: Expect::Anything },
        ];
        let wire = changes.iter().map(to_wire).collect();
        let began = self.record.now();
        self.record.write_began(self.voter);
        // Some clients give up early, as if they were killed. Their writes may still be applied.
        let gives_up = self.rng.u8(..8) == 0;
        let patience = if gives_up { Duration::from_millis(self.rng.u64(1..300)) } else { PATIENCE };
        let answer = tokio::time::timeout(patience, self.operator.write(wire, false)).await;
        self.record.write_ended(self.voter);
        let outcome = match answer {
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
        let what: Vec<&str> = keys.iter().map(|key| &**key).collect();
        let began = self.record.now();
        let Ok((position, stored)) = self.operator.read(&what).await else { return };
        let resources = stored.iter().map(observed).collect();
        let call = Call::Read { selection: Selection::These(keys), position, resources };
        self.record.add(Operation { client: self.number, began, ended: self.record.now(), call });
    }

    fn shared(&mut self) -> Key {
        format!("tenant/shared-{}", self.rng.u32(..SHARED)).into()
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
                Content::Snapshot(snapshot.resources().map(|stored| observed(stored)).collect())
            }
            Changed::These(events) => {
                let put = events.iter().filter_map(|event| match event {
                    Event::Put(stored) => Some(observed(stored)),
                    Event::Delete(_) => None,
                });
                let deleted = events.iter().filter_map(|event| match event {
                    Event::Put(_) => None,
                    Event::Delete(id) => Some(id.to_string().into()),
                });
                Content::Changes { put: put.collect(), deleted: deleted.collect() }
            }
        };
        record.update(subscriber, Update { at: record.now(), position: snapshot.position(), content });
        Ok(())
    };
    let interest = Interest {
        name: "drill",
        cluster: CLUSTER.to_owned(),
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
/// More than the client code takes to give up by itself.
const PATIENCE: Duration = Duration::from_secs(30);
/// Each write leaves one resource behind, which every voter and subscriber holds.
const WRITES_MAX: u32 = 50_000;
