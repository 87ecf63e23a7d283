//! All writes that took effect, in the order of their revisions.
//!
//! Acknowledged writes name their revision. A write without a response took effect if one of its values was seen; the
//! revision of that resource is the write's.

use crate::contradiction::{Broken, Contradiction, Part};
use crate::record::{Call, History, Key, Observed, Outcome, Value};
use std::collections::{BTreeMap, BTreeSet};
use types::intent::Revision;

pub(crate) struct Timeline {
    keys: BTreeMap<Key, usize>,
    names: Vec<Key>,
    /// The versions of each resource, in order.
    versions: Vec<Vec<Version>>,
    /// The write that puts a value into a resource.
    writers: BTreeMap<(usize, Value), usize>,
    /// All writes that took effect, in order.
    writes: Vec<(Revision, usize)>,
    /// When each operation took effect, if it is a write that did.
    revisions: Vec<Option<Revision>>,
    /// Who saw the values of writes without a response.
    witnesses: BTreeSet<(usize, Part)>,
}

/// What one write made of one resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Version {
    pub revision: Revision,
    pub write: usize,
    /// `None` if the write deleted the resource.
    pub value: Option<Value>,
}

impl Timeline {
    pub(crate) fn new(history: &History, found: &mut Vec<Contradiction>) -> Self {
        let mut timeline = Self {
            keys: BTreeMap::new(),
            names: Vec::new(),
            versions: Vec::new(),
            writers: BTreeMap::new(),
            writes: Vec::new(),
            revisions: vec![None; history.operations.len()],
            witnesses: BTreeSet::new(),
        };
        timeline.list_writers(history);
        timeline.date_writes(history, found);
        timeline.list_versions(history, found);
        timeline
    }

    fn list_writers(&mut self, history: &History) {
        for (write, operation) in history.operations.iter().enumerate() {
            let Call::Write { changes, outcome } = &operation.call else { continue };
            if let Outcome::Written(position) = outcome {
                self.revisions[write] = Some(position.revision);
            }
            for change in changes {
                let key = self.key_or_new(&change.key);
                let Some(value) = change.put else { continue };
                let other = self.writers.insert((key, value), write);
                assert!(other.is_none(), "two writes put {value} into {}", change.key);
            }
        }
    }

    /// Compares the revision of each resource that was seen with the write that put it there.
    fn date_writes(&mut self, history: &History, found: &mut Vec<Contradiction>) {
        let mut accused = BTreeSet::new();
        for (witness, observed) in observations(history) {
            let Observed { key, value, revision } = observed;
            let Some(write) = self.writer(key, *value) else {
                let broken = Broken::NeverWritten { key: key.clone(), value: *value };
                found.push(Contradiction::new(broken, [witness]));
                continue;
            };
            let Call::Write { outcome, .. } = &history.operations[write].call else { continue };
            if matches!(outcome, Outcome::Unknown) {
                self.revisions[write].get_or_insert(*revision);
                self.witnesses.insert((write, witness));
            }
            let broken = match (outcome, self.revisions[write]) {
                (_, Some(known)) if known == *revision => continue,
                (Outcome::Refused(_), _) => Broken::RefusedButApplied { key: key.clone() },
                (_, known) => Broken::AppliedTwice {
                    key: key.clone(),
                    first: known.unwrap_or_default(),
                    second: *revision,
                },
            };
            // Everybody who sees the same value would repeat this.
            if accused.insert((write, *revision)) {
                found.push(self.prove(broken, [write], [witness]));
            }
        }
    }

    fn list_versions(&mut self, history: &History, found: &mut Vec<Contradiction>) {
        self.writes = (0..).zip(&self.revisions).filter_map(|(write, at)| Some(((*at)?, write))).collect();
        self.writes.sort_unstable();
        for pair in self.writes.windows(2) {
            if pair[0].0 == pair[1].0 {
                let broken = Broken::SharedRevision { revision: pair[0].0 };
                found.push(self.prove(broken, [pair[0].1, pair[1].1], []));
            }
        }
        for (revision, write) in &self.writes {
            let Call::Write { changes, .. } = &history.operations[*write].call else { continue };
            for change in changes {
                let version = Version { revision: *revision, write: *write, value: change.put };
                self.versions[self.keys[&change.key]].push(version);
            }
        }
    }

    fn key_or_new(&mut self, name: &Key) -> usize {
        if let Some(key) = self.keys.get(name) {
            return *key;
        }
        let key = self.names.len();
        self.names.push(name.clone());
        self.versions.push(Vec::new());
        self.keys.insert(name.clone(), key);
        key
    }

    /// All resources that any write names.
    pub(crate) fn keys(&self) -> &[Key] {
        &self.names
    }

    /// The write that puts this value there, whether it took effect or not.
    pub(crate) fn writer(&self, key: &Key, value: Value) -> Option<usize> {
        self.writers.get(&(*self.keys.get(key)?, value)).copied()
    }

    /// When a write took effect, if it did.
    pub(crate) fn revision(&self, write: usize) -> Option<Revision> {
        self.revisions[write]
    }

    pub(crate) fn versions(&self, key: &Key) -> &[Version] {
        self.keys.get(key).map_or(&[], |key| &self.versions[*key])
    }

    /// The newest version of a resource at a revision. `None` if no write had touched it.
    pub(crate) fn version(&self, key: &Key, at: Revision) -> Option<Version> {
        let versions = self.versions(key);
        versions[..versions.partition_point(|version| version.revision <= at)].last().copied()
    }

    /// All writes after one revision, up to another.
    pub(crate) fn between(&self, after: Revision, upto: Revision) -> &[(Revision, usize)] {
        let end = |at| self.writes.partition_point(|(revision, _)| *revision <= at);
        &self.writes[end(after)..end(upto).max(end(after))]
    }

    pub(crate) fn writes(&self) -> &[(Revision, usize)] {
        &self.writes
    }

    /// A contradiction between writes that took effect and other parts. A write without a response needs a witness; if
    /// possible, that is one of the parts.
    pub(crate) fn prove(
        &self,
        broken: Broken,
        writes: impl IntoIterator<Item = usize>,
        parts: impl IntoIterator<Item = Part>,
    ) -> Contradiction {
        let parts: Vec<Part> = parts.into_iter().collect();
        let mut between = Vec::new();
        for write in writes {
            between.push(Part::Operation(write));
            if !parts.iter().any(|part| self.witnesses.contains(&(write, *part))) {
                let first = (write, Part::Operation(0));
                let witness = self.witnesses.range(first..).next().filter(|(of, _)| *of == write);
                between.extend(witness.map(|(_, witness)| *witness));
            }
        }
        Contradiction::new(broken, between.into_iter().chain(parts))
    }

    pub(crate) fn applied_unanswered(&self) -> BTreeSet<usize> {
        self.witnesses.iter().map(|(write, _)| *write).collect()
    }
}

/// Every resource that anybody saw.
fn observations(history: &History) -> impl Iterator<Item = (Part, &Observed)> {
    let reads = history.operations.iter().enumerate().flat_map(|(at, operation)| {
        let resources = match &operation.call {
            Call::Read { resources, .. } => resources.as_slice(),
            Call::Write { .. } => &[],
        };
        resources.iter().map(move |observed| (Part::Operation(at), observed))
    });
    let updates = history.subscribers.iter().enumerate().flat_map(|(subscriber, all)| {
        all.updates.iter().enumerate().flat_map(move |(update, content)| {
            content.observed().iter().map(move |observed| (Part::Update { subscriber, update }, observed))
        })
    });
    reads.chain(updates)
}
