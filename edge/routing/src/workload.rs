//! What a replica has done for clients, beyond what a greeting tests. Its successor must do the same before it goes.
//!
//! It has only what was completed, and no text. So no tenant can set a test that a sound replica fails.

use crate::Adapter;
use std::sync::Arc;
use std::time::Duration;
use types::Monotonic;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Workload {
    /// The tokens of the longest prompt, by the server's own count.
    prompt_tokens: u64,
    /// The latest adapter of each of a few tenants, the newest last.
    adapters: Vec<Arc<Adapter>>,
    /// It serves nothing unless a KV cache moves between its two roles.
    pub needs_transfer: bool,
    /// When each [`Feature`] was last used.
    used: [Option<Monotonic>; Feature::ALL.len()],
    /// When this edge began to watch the replica, if the replica is older than the edge.
    pub missed_until: Option<Monotonic>,
}

/// Something in a request that an engine's flags or release can break by itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Feature {
    Stream,
    Tools,
}

impl Feature {
    const ALL: [Self; 2] = [Self::Stream, Self::Tools];
}

impl Workload {
    /// A shorter prompt tests no more than a greeting.
    pub const PROMPT_TOKENS_MIN: u64 = 128;
    /// Each has to be fetched and loaded.
    pub const ADAPTERS_MAX: usize = 3;

    /// Whether clients may use more than this edge has seen so far.
    pub fn is_incomplete(&self, now: Monotonic) -> bool {
        self.missed_until.is_some_and(|at| now.since(at) < INCOMPLETE_FOR)
    }

    pub fn note_prompt(&mut self, tokens: u64) {
        self.prompt_tokens = self.prompt_tokens.max(tokens);
    }

    pub fn note_adapter(&mut self, adapter: &Arc<Adapter>) {
        self.adapters.retain(|known| known.tenant != adapter.tenant);
        if self.adapters.len() == Self::ADAPTERS_MAX {
            self.adapters.remove(0);
        }
        self.adapters.push(adapter.clone());
    }

    pub fn note_feature(&mut self, feature: Feature, now: Monotonic) {
        self.used[feature as usize] = Some(now);
    }

    pub fn features(&self, now: Monotonic) -> Vec<Feature> {
        let is_in_use = |it: &Feature| self.used[*it as usize].is_some_and(|at| now.since(at) < IN_USE_FOR);
        Feature::ALL.into_iter().filter(|it| self.is_incomplete(now) || is_in_use(it)).collect()
    }

    pub fn add(&mut self, Self { prompt_tokens, adapters, needs_transfer, used, missed_until }: &Self) {
        for (own, other) in self.used.iter_mut().zip(used) {
            *own = (*own).max(*other);
        }
        self.note_prompt(*prompt_tokens);
        adapters.iter().for_each(|adapter| self.note_adapter(adapter));
        self.needs_transfer |= needs_transfer;
        self.missed_until = self.missed_until.max(*missed_until);
    }

    pub fn is_empty(&self, now: Monotonic) -> bool {
        !self.is_incomplete(now) && *self == Self { missed_until: self.missed_until, ..Self::default() }
    }

    pub fn adapters(&self) -> &[Arc<Adapter>] {
        &self.adapters
    }

    /// A text somewhat shorter than the longest prompt. Its word is one token in all usual vocabularies.
    pub fn long_prompt(&self) -> Option<String> {
        let words = (self.prompt_tokens * 3 / 4).min(WORDS_MAX);
        (words > 0).then(|| " the".repeat(words as usize))
    }
}

/// Two steps of vLLM, and less than a second on a GPU.
const WORDS_MAX: u64 = 4096;
/// After that, an operator can switch a feature off.
const IN_USE_FOR: Duration = Duration::from_secs(3600);
/// How long a new edge assumes that every feature is in use. An operator who switches one off must wait for that.
const INCOMPLETE_FOR: Duration = Duration::from_secs(600);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::at_ms;

    #[test]
    fn a_new_edge_assumes_all_features_until_it_has_seen_enough() {
        let mut inherited = Workload::default();
        assert!(inherited.is_empty(at_ms(0)));
        inherited.add(&Workload { missed_until: Some(at_ms(1_000)), ..Workload::default() });
        inherited.add(&Workload::default());
        let (before, after) = (at_ms(600_999), at_ms(601_000));
        assert_eq!([inherited.is_empty(before), inherited.is_empty(after)], [false, true]);
        inherited.note_feature(Feature::Stream, at_ms(2_000));
        assert_eq!(inherited.features(before), [Feature::Stream, Feature::Tools]);
        assert_eq!(inherited.features(after), [Feature::Stream]);
    }
}
