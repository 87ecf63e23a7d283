//! A correct control plane with random clients and subscribers, as a source of histories.

use fastrand::Rng;
use history::{
    Call, Change, Content, History, Key, Observed, Operation, Outcome, Selection, Subscriber, Update, Value,
    VoterState,
};
use std::collections::{BTreeMap, BTreeSet};
use types::Monotonic;
use types::intent::{Expect, Fault, Incarnation, Position, Reason, Revision};

pub type State = BTreeMap<Key, (Value, Revision)>;

pub struct World {
    pub history: History,
    /// The state after each write that took effect.
    pub log: Vec<(Revision, Vec<Change>)>,
    /// Writes without a response that took effect.
    pub applied_unanswered: BTreeSet<usize>,
    pub state: State,
    rng: Rng,
    now: u64,
    /// When each client is free again.
    free: [u64; CLIENTS],
    /// How much of the log each subscriber has.
    received: [Option<usize>; SUBSCRIBERS],
}

impl World {
    /// Runs until there is this number of operations, and ends with a read of everything from each voter.
    pub fn run(seed: u64, operations: usize) -> Self {
        let mut world = Self {
            history: History::default(),
            log: Vec::new(),
            applied_unanswered: BTreeSet::new(),
            state: State::new(),
            rng: Rng::with_seed(seed),
            now: 100,
            free: [0; CLIENTS],
            received: [None; SUBSCRIBERS],
        };
        world.history.subscribers = vec![Subscriber::default(); SUBSCRIBERS];
        while world.history.operations.len() < operations {
            world.step();
        }
        world.end();
        world
    }

    fn step(&mut self) {
        self.now += self.rng.u64(1..20);
        let client = self.rng.usize(..CLIENTS);
        if self.free[client] < self.now {
            // It takes effect now, which is somewhere between its begin and its end.
            let began = self.rng.u64(self.free[client]..self.now);
            let ended = self.now + self.rng.u64(1..60);
            self.free[client] = ended + 1;
            let call = if self.rng.u8(..3) == 0 { self.read() } else { self.write() };
            let [began, ended] = [began, ended].map(Monotonic::from_micros);
            self.history.operations.push(Operation { client: client as u32, began, ended, call });
        }
        let subscriber = self.rng.usize(..SUBSCRIBERS);
        self.update(subscriber);
    }

    /// Reads everything from each voter, and lets all subscribers catch up.
    pub fn end(&mut self) {
        self.history.voters.clear();
        (0..SUBSCRIBERS).for_each(|subscriber| self.update(subscriber));
        for voter in 1..=3 {
            self.now += 100;
            let call = self.answer(Selection::Everything);
            let [began, ended] = [self.now, self.now + 10].map(Monotonic::from_micros);
            let read = self.history.operations.len();
            self.history.operations.push(Operation { client: CLIENTS as u32, began, ended, call });
            let text = |(key, seen): (&Key, &(Value, Revision))| (key.clone(), format!("{seen:?}"));
            let resources = self.state.iter().map(text).collect();
            self.history.voters.push(VoterState { voter, read, resources });
        }
    }

    pub fn position(&self) -> Position {
        Position { incarnation: Incarnation(7), revision: self.log.last().map_or(Revision(0), |last| last.0) }
    }

    fn read(&mut self) -> Call {
        let keys = (0..self.rng.usize(1..4)).map(|_| self.register()).collect::<BTreeSet<_>>();
        self.answer(Selection::These(keys.into_iter().collect()))
    }

    fn answer(&self, selection: Selection) -> Call {
        let resources = select(&self.state, &selection);
        Call::Read { selection, position: self.position(), resources }
    }

    /// Changes one of a few registers, and puts a resource that no other write touches.
    fn write(&mut self) -> Call {
        let number = self.history.operations.len() as u64 + 1;
        let key = self.register();
        let known = self.state.get(&key).map_or(Revision(1), |(_, revision)| *revision);
        // Sometimes it was changed in the meantime.
        let known = if self.rng.u8(..4) == 0 { Revision(known.0.saturating_sub(1)) } else { known };
        let expect = [Expect::Anything, Expect::Absent, Expect::Revision(known)][self.rng.usize(..3)];
        let put = (self.rng.u8(..4) > 0).then_some(number);
        let mark = Change { key: format!("w{number}").into(), put: Some(number), expect: Expect::Absent };
        let changes = vec![Change { key, put, expect }, mark];
        let is_answered = self.rng.u8(..8) > 0;
        let is_lost = !is_answered && self.rng.bool();
        let faults: Vec<Fault> = changes.iter().filter_map(|change| self.fault(change)).collect();
        if !is_lost && faults.is_empty() {
            self.apply(changes.clone());
            if !is_answered {
                self.applied_unanswered.insert(self.history.operations.len());
            }
        }
        let outcome = match (is_answered, faults.is_empty()) {
            (false, _) => Outcome::Unknown,
            (true, true) => Outcome::Written(self.position()),
            (true, false) => Outcome::Refused(faults),
        };
        Call::Write { changes, outcome }
    }

    pub fn apply(&mut self, changes: Vec<Change>) {
        let revision = Revision(self.position().revision.0 + self.rng.u64(1..4));
        apply(&mut self.state, revision, &changes);
        self.log.push((revision, changes));
    }

    fn fault(&self, change: &Change) -> Option<Fault> {
        let reason = match (change.expect, self.state.get(&change.key)) {
            (Expect::Absent, Some(_)) => Reason::Exists,
            (Expect::Revision(expected), Some((_, actual))) if expected != *actual => {
                Reason::Stale { expected, actual: *actual }
            }
            (Expect::Revision(_), None) => Reason::NotFound,
            (_, None) if change.put.is_none() => Reason::NotFound,
            _ => return None,
        };
        Some(Fault { subject: change.key.to_string(), field: String::new(), reason })
    }

    /// Sends a subscriber some of the next changes as one update, or everything.
    fn update(&mut self, subscriber: usize) {
        let Some(newest) = self.log.len().checked_sub(1) else { return };
        let before = self.received[subscriber];
        let from = before.map_or(0, |before| before + 1);
        if from > newest {
            return;
        }
        // Rarer in long histories, or these would consist of snapshots.
        let (upto, content) = if before.is_none() || self.rng.usize(..30 + self.log.len()) == 0 {
            (newest, Content::Snapshot(select(&self.state, &Selection::Everything)))
        } else {
            let upto = self.rng.usize(from..=newest);
            let mut last: BTreeMap<&Key, Option<Observed>> = BTreeMap::new();
            for (revision, changes) in &self.log[from..=upto] {
                last.extend(changes.iter().map(|Change { key, put, .. }| {
                    (key, put.map(|value| Observed { key: key.clone(), value, revision: *revision }))
                }));
            }
            let deleted =
                last.iter().filter(|(_, put)| put.is_none()).map(|(key, _)| (*key).clone()).collect();
            (upto, Content::Changes { put: last.into_values().flatten().collect(), deleted })
        };
        self.received[subscriber] = Some(upto);
        let position = Position { revision: self.log[upto].0, ..self.position() };
        let at = Monotonic::from_micros(self.now);
        self.history.subscribers[subscriber].updates.push(Update { at, position, content });
    }

    fn register(&mut self) -> Key {
        format!("r{}", self.rng.u8(..5)).into()
    }
}

pub fn apply(state: &mut State, revision: Revision, changes: &[Change]) {
    for Change { key, put, .. } in changes {
        match put {
            Some(value) => state.insert(key.clone(), (*value, revision)),
            None => state.remove(key),
        };
    }
}

pub fn select(state: &State, selection: &Selection) -> Vec<Observed> {
    let observed = |(key, (value, revision)): (&Key, &(Value, Revision))| Observed {
        key: key.clone(),
        value: *value,
        revision: *revision,
    };
    match selection {
        Selection::Everything => state.iter().map(observed).collect(),
        Selection::These(keys) => {
            keys.iter().filter_map(|key| state.get_key_value(key)).map(observed).collect()
        }
    }
}

const CLIENTS: usize = 8;
const SUBSCRIBERS: usize = 3;
