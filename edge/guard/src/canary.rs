//! Remembers which servers of a guard's model have flagged its canary, and decides when they are tested again.

use std::collections::BTreeMap;
use std::time::Duration;
use types::{ModelVersion, Monotonic, NodeKey};

/// A version, and a hash of its servers.
pub type ModelIdentity = (ModelVersion, u128);

#[derive(Debug, Default)]
pub struct CanaryResults {
    last_test: Option<(ModelIdentity, Monotonic)>,
    /// Whether each has flagged it.
    flags: BTreeMap<NodeKey, bool>,
    is_used: bool,
    generation: u64,
}

impl CanaryResults {
    /// A request needs the model.
    pub fn note_use(&mut self) {
        self.is_used = true;
    }

    pub fn is_due(&self, identity: ModelIdentity, is_scaled: bool, now: Monotonic) -> bool {
        let Some((_, tested)) = self.last_test.filter(|(tested, _)| *tested == identity) else { return true };
        // A test must not keep it from scaling to zero.
        if is_scaled && !self.is_used && !self.flags.is_empty() {
            return false;
        }
        let pause = if self.flags.is_empty() || self.blind_nodes().next().is_some() {
            IN_DOUBT
        } else if self.is_used {
            IN_USE
        } else {
            IDLE
        };
        now.since(tested) >= pause
    }

    /// A server that has given no verdict keeps its earlier result, while it `exists`.
    pub fn record(
        &mut self,
        identity: ModelIdentity,
        flags: BTreeMap<NodeKey, bool>,
        exists: impl Fn(&NodeKey) -> bool,
        now: Monotonic,
    ) {
        let before = Vec::from_iter(self.blind_nodes().cloned());
        let is_same = self.knows(identity);
        self.flags.retain(|node, _| is_same && exists(node));
        self.flags.extend(flags);
        self.generation += u64::from(self.blind_nodes().ne(&before));
        self.last_test = Some((identity, now));
        self.is_used = false;
    }

    /// Adds the results of servers that the last test has not reached. None of their verdicts has counted so far.
    pub fn add(&mut self, flags: BTreeMap<NodeKey, bool>) {
        self.flags.extend(flags);
    }

    /// Whether a server of this model has given a verdict.
    pub fn knows(&self, identity: ModelIdentity) -> bool {
        !self.flags.is_empty() && self.last_test.is_some_and(|(tested, _)| tested == identity)
    }

    pub fn was_tested_since(&self, identity: ModelIdentity, since: Monotonic) -> bool {
        self.last_test.is_some_and(|(tested, at)| tested == identity && since <= at)
    }

    /// `None` if it has given no verdict on the canary.
    pub fn has_flagged(&self, node: &NodeKey) -> Option<bool> {
        self.flags.get(node).copied()
    }

    pub fn has_reader(&self) -> bool {
        self.flags.values().any(|has_flagged| *has_flagged)
    }

    pub fn blind_nodes(&self) -> impl Iterator<Item = &NodeKey> {
        self.flags.iter().filter(|(_, has_flagged)| !**has_flagged).map(|(node, _)| node)
    }

    /// It changes when a server begins or ceases to miss the canary. Earlier verdicts then prove nothing.
    pub fn generation(&self) -> u64 {
        self.generation
    }
}

const IN_DOUBT: Duration = Duration::from_secs(10);
const IN_USE: Duration = Duration::from_secs(30);
const IDLE: Duration = Duration::from_mins(10);
