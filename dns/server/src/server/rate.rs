//! Limits UDP responses to each network, so that forged queries cannot turn the server against a victim.
//!
//! A bucket is one number: the time until which the responses so far are paid for (the generic cell rate algorithm).
//! Networks are hashed into a fixed table without eviction, so forging many addresses cannot reset a bucket. Networks
//! that collide share a budget; the hash has a random key, so a collision cannot be arranged.

use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use crate::limits::{Limits, Network};
use crate::response::Code;

pub struct RateLimiter {
    /// `None` if there is no limit.
    budgets: Option<Budgets>,
    slip: u32,
    hasher: RandomState,
    start: Instant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Send,
    Slip,
    Drop,
}

struct Budgets {
    /// Includes missing types: every client asks for AAAA and HTTPS, whether the name has them or not.
    existing_names: Buckets,
    errors: Buckets,
}

struct Buckets {
    paid_until_ns: Box<[AtomicU64]>,
    cost_ns: u64,
}

impl RateLimiter {
    pub fn new(limits: &Limits) -> Self {
        let budgets = (limits.responses_per_second > 0).then(|| Budgets {
            existing_names: Buckets::new(limits.responses_per_second),
            errors: Buckets::new(limits.responses_per_second.div_ceil(ERROR_DIVISOR)),
        });
        Self { budgets, slip: limits.slip, hasher: RandomState::new(), start: Instant::now() }
    }

    pub fn now(&self) -> Duration {
        self.start.elapsed()
    }

    /// Slips are random, since a fixed rhythm could miss the same client every time.
    pub fn admit(&self, network: Network, code: Code, now: Duration, random: u32) -> Verdict {
        let Some(budgets) = &self.budgets else { return Verdict::Send };
        let buckets = if code == Code::NoError { &budgets.existing_names } else { &budgets.errors };
        if buckets.take(self.hasher.hash_one(network), now.as_nanos() as u64) {
            Verdict::Send
        } else if random.checked_rem(self.slip) == Some(0) {
            Verdict::Slip
        } else {
            Verdict::Drop
        }
    }
}

impl Buckets {
    fn new(per_second: u32) -> Self {
        let paid_until_ns = (0..BUCKETS).map(|_| AtomicU64::new(0)).collect();
        Self { paid_until_ns, cost_ns: SECOND_NS / u64::from(per_second) }
    }

    /// A burst may take the budget of one second.
    fn take(&self, hash: u64, now_ns: u64) -> bool {
        let pay =
            |until: u64| Some(until.max(now_ns) + self.cost_ns).filter(|until| *until <= now_ns + SECOND_NS);
        self.paid_until_ns[hash as usize % BUCKETS].try_update(Relaxed, Relaxed, pay).is_ok()
    }
}

/// 512 KiB for each budget. A flood against 100 networks limits 0.15 % of the others too.
const BUCKETS: usize = 1 << 16;
/// Resolvers rarely ask for names that do not exist, and signed denials are the largest common responses.
const ERROR_DIVISOR: u32 = 10;
const SECOND_NS: u64 = 1_000_000_000;

#[cfg(test)]
mod tests {
    use super::*;

    fn sent(limiter: &RateLimiter, client: &str, code: Code, now_ms: u64) -> usize {
        let (network, now) = (Network::containing(client.parse().unwrap()), Duration::from_millis(now_ms));
        (0..1000).filter(|random| limiter.admit(network, code, now, *random) == Verdict::Send).count()
    }

    #[test]
    fn budget_belongs_to_a_network_and_refills() {
        let limiter = RateLimiter::new(&Limits { responses_per_second: 100, ..Limits::default() });
        assert_eq!(sent(&limiter, "192.0.2.1", Code::NxDomain, 0), 10);
        assert_eq!(sent(&limiter, "192.0.2.1", Code::FormErr, 0), 0);
        assert_eq!(sent(&limiter, "192.0.2.1", Code::NoError, 0), 100);
        assert_eq!(sent(&limiter, "192.0.2.200", Code::NoError, 0), 0);
        assert_eq!(sent(&limiter, "192.0.2.1", Code::NoError, 250), 25);
        assert_eq!(sent(&limiter, "192.0.2.1", Code::NoError, 60_000), 100);
        // Any one of them may collide with the first.
        let others = ["192.0.3.1", "192.0.4.1", "192.0.5.1"];
        assert!(others.iter().any(|other| sent(&limiter, other, Code::NoError, 60_000) == 100));
    }

    #[test]
    fn network_of_ipv6_has_56_bits() {
        let network = |address: &str| Network::containing(address.parse().unwrap());
        assert_eq!(network("2001:db8:0:100::1"), network("2001:db8:0:1ff::2"));
        assert_ne!(network("2001:db8:0:100::1"), network("2001:db8::1"));
    }

    #[test]
    fn slip_is_a_share_of_what_is_limited() {
        for (slip, expected) in [(0, 0), (1, 100), (4, 25)] {
            let limiter = RateLimiter::new(&Limits { responses_per_second: 1, slip, ..Limits::default() });
            let network = Network::containing([192, 0, 2, 1].into());
            let verdicts =
                (0..=100).map(|random| limiter.admit(network, Code::NoError, Duration::ZERO, random));
            assert_eq!(verdicts.filter(|verdict| *verdict == Verdict::Slip).count(), expected);
        }
    }
}
