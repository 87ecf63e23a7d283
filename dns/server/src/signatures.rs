//! Signs sets of records, and keeps the signatures between builds, so that a build signs only what has changed.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::data::BadZone;
use crate::key::{ALGORITHM, Key};
use crate::name::Name;
use crate::wire::{self, kind};

/// The signatures that the last build of each zone used.
///
/// A signature lasts 14 days, and a build replaces it after 7. So a zone must be built again at least once a week.
#[derive(Default)]
pub struct Signatures {
    zones: HashMap<Vec<u8>, ByContent>,
}

/// Signs for one build of one zone.
pub(crate) struct Signer<'a> {
    cache: &'a mut Signatures,
    origin: &'a Name,
    keys: Vec<&'a Key>,
    now_seconds: u64,
    used: ByContent,
}

/// By the public key and the records that it has signed.
type ByContent = HashMap<Vec<u8>, Signature>;

#[derive(Clone)]
struct Signature {
    record: Vec<u8>,
    made_seconds: u64,
}

impl<'a> Signer<'a> {
    pub fn new(cache: &'a mut Signatures, origin: &'a Name, keys: &'a [Arc<Key>], now: SystemTime) -> Self {
        let mut keys: Vec<&Key> = keys.iter().map(Arc::as_ref).collect();
        keys.sort_by_key(|key| key.public_key());
        keys.dedup_by_key(|key| key.public_key());
        let now_seconds = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        Self { cache, origin, keys, now_seconds, used: ByContent::new() }
    }

    pub fn keys(&self) -> &[&'a Key] {
        &self.keys
    }

    /// One RRSIG record for each key. The records are in canonical order and have no owner name.
    pub fn sign(
        &mut self,
        owner: &Name,
        kind: u16,
        ttl_seconds: u32,
        records: &[Vec<u8>],
    ) -> Result<Vec<Vec<u8>>, BadZone> {
        let parts: Vec<&[u8]> = records.iter().flat_map(|record| [owner.wire(), record]).collect();
        let set = parts.concat();
        let previous = self.cache.zones.get(self.origin.key());
        let mut signatures = Vec::new();
        for key in &self.keys {
            let content = [key.public_key(), &set].concat();
            let signature = match self.used.get(&content).or_else(|| previous?.get(&content)) {
                Some(known) if known.is_fresh(self.now_seconds) => known.clone(),
                _ => {
                    let mut data = self.fields(key, owner, kind, ttl_seconds);
                    data.extend(key.sign(&[&data[..], &set].concat())?.as_ref());
                    let record = wire::record(kind::RRSIG, ttl_seconds, &data);
                    Signature { record, made_seconds: self.now_seconds }
                }
            };
            signatures.push(signature.record.clone());
            self.used.insert(content, signature);
        }
        Ok(signatures)
    }

    /// Keeps the signatures of this build, and returns when the first of them expires.
    pub fn finish(self) -> Option<SystemTime> {
        let oldest_seconds = self.used.values().map(|signature| signature.made_seconds).min();
        let zones = &mut self.cache.zones;
        zones.insert(self.origin.key().to_vec(), self.used);
        // This forgets zones that are no longer built.
        zones.retain(|_, zone| zone.values().any(|signature| signature.is_fresh(self.now_seconds)));
        UNIX_EPOCH.checked_add(Duration::from_secs(oldest_seconds? + LIFETIME_SECONDS))
    }

    /// The data of an RRSIG record up to the signature (RFC 4034, 3.1). Its times wrap around at 32 bits.
    fn fields(&self, key: &Key, owner: &Name, kind: u16, ttl_seconds: u32) -> Vec<u8> {
        let expiration = (self.now_seconds + LIFETIME_SECONDS) as u32;
        let inception = self.now_seconds.saturating_sub(BACKDATED_SECONDS) as u32;
        [
            &kind.to_be_bytes()[..],
            &[ALGORITHM, owner.label_count()],
            &ttl_seconds.to_be_bytes(),
            &expiration.to_be_bytes(),
            &inception.to_be_bytes(),
            &key.tag().to_be_bytes(),
            self.origin.wire(),
        ]
        .concat()
    }
}

impl Signature {
    /// One from the future is not fresh: the clock was wrong when it was made.
    fn is_fresh(&self, now_seconds: u64) -> bool {
        now_seconds.checked_sub(self.made_seconds).is_some_and(|age| age < LIFETIME_SECONDS / 2)
    }
}

const LIFETIME_SECONDS: u64 = 14 * 24 * 60 * 60;
/// For a clock here or at a resolver that is set to the wrong time zone.
const BACKDATED_SECONDS: u64 = 24 * 60 * 60;
