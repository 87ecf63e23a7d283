//! How full each replica is, and which of them can take a request.

use std::collections::BTreeMap;
use types::ReplicaId;

/// The slots and the memory of one replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Occupancy {
    pub slots: u32,
    pub running: u32,
    /// Tokens that fit into its KV cache; 0 = unknown.
    pub kv_tokens: u64,
    /// Estimated tokens that the running requests need of it.
    pub kv_held: u64,
    /// False while it drains, and after a connection to it broke until it answers a probe. Otherwise a dead engine,
    /// whose slots are all free, would fail the whole queue before its exit is noticed.
    pub is_usable: bool,
}

/// Whether a replica can take a request now.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Fit {
    /// The least occupied of the replicas that can.
    On(ReplicaId),
    /// A slot is free, but the KV cache may run full before the response ends.
    NoMemory,
    /// All suitable replicas are full.
    NoSlot,
    /// No replica is suitable, and waiting does not help.
    NoReplica,
}

impl Occupancy {
    pub(super) fn has_free_slot(&self) -> bool {
        self.is_usable && self.running < self.slots
    }

    /// The estimated tokens that a request needs of the KV cache. The length of a prompt is ignored if it exceeds the
    /// whole cache: either the estimate is too high, or the engine refuses the prompt.
    pub(super) fn kv_needed(&self, prompt_tokens: u64, output_tokens: u64) -> u64 {
        let is_possible = self.kv_tokens == 0 || prompt_tokens <= self.kv_tokens;
        output_tokens.saturating_add(if is_possible { prompt_tokens } else { 0 })
    }

    /// An idle replica always has: the engine itself decides whether the request can finish.
    fn has_memory(&self, kv_needed: u64) -> bool {
        let total = self.kv_held.saturating_add(kv_needed);
        self.kv_tokens == 0 || self.running == 0 || total <= self.kv_tokens
    }
}

/// Finds a replica for a request with these estimated lengths.
pub(super) fn fit(
    replicas: &BTreeMap<ReplicaId, Occupancy>,
    tried: &[ReplicaId],
    prompt_tokens: u64,
    output_tokens: u64,
) -> Fit {
    let mut fit = Fit::NoReplica;
    let mut best: Option<(&ReplicaId, &Occupancy)> = None;
    for (id, replica) in replicas {
        if !replica.is_usable || tried.contains(id) {
            continue;
        }
        // Compares running/slots without division.
        let share = |of: &Occupancy, by: &Occupancy| u64::from(of.running) * u64::from(by.slots);
        let kv_needed = replica.kv_needed(prompt_tokens, output_tokens);
        match (replica.has_free_slot(), replica.has_memory(kv_needed)) {
            (true, true) if best.is_none_or(|(_, best)| share(replica, best) < share(best, replica)) => {
                best = Some((id, replica));
            }
            (true, true) => {}
            (true, false) => fit = Fit::NoMemory,
            (false, _) if fit == Fit::NoReplica => fit = Fit::NoSlot,
            (false, _) => {}
        }
    }
    best.map_or(fit, |(id, _)| Fit::On(id.clone()))
}
