//! What guards have recently found in texts, by a hash of all that it depends on. No text is kept.

use guard::search::{ItemMatches, Memory};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;

pub(crate) struct GuardMemory {
    /// Of models: the category, unless the text has passed.
    pub(crate) verdicts: Recent<Option<Arc<str>>>,
    matches: Recent<Arc<ItemMatches>>,
}

pub(crate) type TextKey = [u8; 16];

/// When its newer half is full, the older one is forgotten.
pub(crate) struct Recent<T> {
    halves: Mutex<Halves<T>>,
    weigh: fn(&T) -> usize,
    weight_max: usize,
}

struct Halves<T> {
    newer: HashMap<TextKey, T>,
    newer_weight: usize,
    older: HashMap<TextKey, T>,
}

impl Default for GuardMemory {
    fn default() -> Self {
        Self {
            verdicts: Recent::new(|_| 1, VERDICTS_MAX),
            matches: Recent::new(|it| it.bytes(), MATCHES_BYTES_MAX),
        }
    }
}

impl Memory for GuardMemory {
    fn recall(&self, key: TextKey) -> Option<Arc<ItemMatches>> {
        self.matches.get(key)
    }

    fn remember(&self, key: TextKey, matches: Arc<ItemMatches>) {
        self.matches.insert(key, matches);
    }
}

impl<T: Clone> Recent<T> {
    fn new(weigh: fn(&T) -> usize, weight_max: usize) -> Self {
        let halves = Halves { newer: HashMap::new(), newer_weight: 0, older: HashMap::new() };
        Self { halves: Mutex::new(halves), weigh, weight_max }
    }

    pub(crate) fn get(&self, key: TextKey) -> Option<T> {
        let mut halves = self.halves.lock();
        if let Some(found) = halves.newer.get(&key) {
            return Some(found.clone());
        }
        let found = halves.older.remove(&key)?;
        drop(halves);
        self.insert(key, found.clone());
        Some(found)
    }

    pub(crate) fn insert(&self, key: TextKey, value: T) {
        let weight = (self.weigh)(&value);
        // Declared first, so that it is freed after the lock is released.
        let _forgotten;
        let Halves { newer, newer_weight, older } = &mut *self.halves.lock();
        if *newer_weight + weight > self.weight_max / 2 {
            _forgotten = std::mem::replace(older, std::mem::take(newer));
            *newer_weight = 0;
        }
        if newer.insert(key, value).is_none() {
            *newer_weight += weight;
        }
    }
}

/// They take 17 MB.
const VERDICTS_MAX: usize = 450_000;
/// Each half has 75,000 messages without a match.
const MATCHES_BYTES_MAX: usize = 32 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_used_outlasts_a_flood() {
        let recent = Recent::new(|weight: &usize| *weight, 20);
        for number in 0..100 {
            recent.insert([number; 16], 3);
            assert!(recent.get([0; 16]).is_some());
        }
        let halves = recent.halves.lock();
        assert!(halves.newer.len() + halves.older.len() <= 6);
    }
}
