//! What each API key or subject does at an edge, for the voters that look for [abuse](crate::abuse).

use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use types::Principal;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Activity {
    /// Ten bits of a hash of each client's /24 or /48. They reveal no address, and yet a network that reaches several
    /// edges counts once.
    networks: BTreeSet<u16>,
    tokens: u64,
    blocked: u64,
}

/// What a key is measured by.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Measure {
    /// The /24 or /48 networks of its clients.
    Networks,
    /// The prompts that a guard has blocked.
    Blocked,
    Tokens,
}

types::text_enum! { Measure {
    Networks: "networks",
    Blocked: "blocked",
    Tokens: "tokens",
} }

/// The keys of one edge, or its subjects. It reports each of them once in a period, spread over the slices of the next one.
#[derive(Default)]
pub(crate) struct Activities {
    counted: BTreeMap<Principal, Activity>,
    /// The most notable come last.
    unreported: Vec<(Principal, Activity)>,
}

impl Measure {
    /// Less than this is never suspicious.
    pub const fn floor(self) -> u64 {
        match self {
            Self::Networks => 20,
            Self::Blocked => 50,
            Self::Tokens => 1_000_000,
        }
    }
}

impl Activity {
    pub(crate) fn add(&mut self, more: &Self) {
        self.networks.extend(more.networks.range(..FINGERPRINTS));
        self.tokens = self.tokens.saturating_add(more.tokens);
        self.blocked = self.blocked.saturating_add(more.blocked);
    }

    pub(crate) fn amount(&self, measure: Measure) -> u64 {
        match measure {
            // Linear counting allows for networks that share a fingerprint.
            Measure::Networks => {
                let all = f64::from(FINGERPRINTS);
                (all * (all / (all - self.networks.len() as f64).max(1.0)).ln()).round() as u64
            }
            Measure::Blocked => self.blocked,
            Measure::Tokens => self.tokens,
        }
    }
}

impl Activities {
    pub(crate) fn count(&mut self, sender: Principal, client: Option<IpAddr>, tokens: u64, is_blocked: bool) {
        if self.counted.len() >= COUNTED_MAX && !self.counted.contains_key(&sender) {
            return;
        }
        let activity = self.counted.entry(sender).or_default();
        if let Some(client) = client {
            activity.networks.insert(fingerprint(client));
        }
        activity.tokens = activity.tokens.saturating_add(tokens);
        activity.blocked += u64::from(is_blocked);
    }

    /// If a period has too many keys, those that are furthest from a floor are left out.
    pub(crate) fn report(&mut self, slice: u64) -> BTreeMap<Principal, Activity> {
        if slice.is_multiple_of(PERIOD_SLICES) {
            self.unreported = std::mem::take(&mut self.counted).into_iter().collect();
            self.unreported.sort_by_cached_key(|(_, activity)| {
                Measure::ALL
                    .map(|it| activity.amount(it).saturating_mul(1_000) / it.floor())
                    .into_iter()
                    .max()
            });
        }
        self.unreported.split_off(self.unreported.len().saturating_sub(REPORTED_MAX)).into_iter().collect()
    }
}

/// The same at all edges, of all releases.
fn fingerprint(client: IpAddr) -> u16 {
    let network = match client.to_canonical() {
        IpAddr::V4(address) => u64::from(address.to_bits() >> 8),
        IpAddr::V6(address) => (address.to_bits() >> 80) as u64 | 1 << 48,
    };
    let mixed = network.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    ((mixed ^ mixed >> 32).wrapping_mul(0xd6e8_feb8_6659_fd93) >> 54) as u16
}

const FINGERPRINTS: u16 = 1 << 10;
/// A slice lasts a second.
const PERIOD_SLICES: u64 = 20;
/// In one slice, so 2,000 keys in a period.
const REPORTED_MAX: usize = 100;
/// In one period.
const COUNTED_MAX: usize = 100_000;
