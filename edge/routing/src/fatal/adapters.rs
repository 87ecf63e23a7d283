//! Suspends an adapter that crashes engines whatever the prompt. Each new text would get past the quarantine of requests.
//!
//! | What is suspended | After this many crashes in ten minutes |
//! |---|---|
//! | an adapter that has never completed a response | two |
//! | one that has, so that a prompt is the likelier cause | four |
//! | all adapters of a tenant that have completed none | four, with any of its adapters |

use crate::Adapter;
use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;
use types::{ModelVersion, Monotonic, NodeKey, TenantName};

#[derive(Debug, Default)]
pub struct AdapterCrashes {
    crashes: VecDeque<Crash>,
    served: BTreeSet<ModelVersion>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Suspension {
    #[error("engines have crashed with it in the last ten minutes")]
    Own,
    #[error(
        "it is untried, and other adapters of its tenant have crashed four engines in the last ten minutes"
    )]
    Tenant,
}

#[derive(Debug)]
struct Crash {
    adapter: ModelVersion,
    tenant: TenantName,
    node: NodeKey,
    at: Monotonic,
    /// No other request has arrived at the engine after the adapter's.
    was_last: bool,
}

impl AdapterCrashes {
    pub fn note_served(&mut self, adapter: ModelVersion) {
        if self.served.insert(adapter) && self.served.len() > SERVED_MAX {
            self.served.pop_first();
        }
    }

    /// Takes a crash before the first token of a request. Several requests may tell of the same one.
    pub fn note_crash(&mut self, adapter: &Adapter, node: &NodeKey, was_last: bool, at: Monotonic) {
        let is_same = |it: &&mut Crash| {
            it.adapter == adapter.version
                && it.node == *node
                && at.since(it.at).max(it.at.since(at)) < SAME_CRASH_WITHIN
        };
        if let Some(known) = self.crashes.iter_mut().find(is_same) {
            known.was_last |= was_last;
        } else if was_last || !self.served.contains(&adapter.version) {
            self.crashes.truncate(CRASHES_MAX - 1);
            self.crashes.push_front(Crash {
                adapter: adapter.version,
                tenant: adapter.tenant.clone(),
                node: node.clone(),
                at,
                was_last,
            });
        }
    }

    pub fn suspension(&mut self, adapter: &Adapter, now: Monotonic) -> Option<Suspension> {
        self.crashes.retain(|it| now.since(it.at) < REMEMBERED_FOR);
        let of_tenant = self.crashes.iter().filter(|it| it.tenant == adapter.tenant);
        let own = of_tenant.clone().filter(|it| it.adapter == adapter.version);
        let as_last = own.clone().filter(|it| it.was_last).count();
        if self.served.contains(&adapter.version) {
            return (as_last >= 4).then_some(Suspension::Own);
        }
        // A crash counts half if another request came later. At a busy engine, one usually does.
        if own.count() + as_last >= 4 {
            return Some(Suspension::Own);
        }
        (of_tenant.filter(|it| it.was_last).count() >= 4).then_some(Suspension::Tenant)
    }
}

const REMEMBERED_FOR: Duration = Duration::from_secs(600);
/// An engine fails all its requests at once.
const SAME_CRASH_WITHIN: Duration = Duration::from_secs(1);
const CRASHES_MAX: usize = 1_024;
/// Some 5 MB.
const SERVED_MAX: usize = 100_000;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::at_ms;

    fn adapter(tenant: &str, number: u8) -> Adapter {
        Adapter {
            name: "a".parse().unwrap(),
            version: ModelVersion::from_digest([number; 32]),
            base: "m".parse().unwrap(),
            tenant: tenant.parse().unwrap(),
            created: types::UnixMs(0),
        }
    }

    /// How many of ten engines it is at when they crash, with three requests each.
    fn crashes(all: &mut AdapterCrashes, adapter: &Adapter, was_last: bool) -> usize {
        let crash = |number: &u8| {
            let is_sent = all.suspension(adapter, at_ms(0)).is_none();
            for was_last in [false, was_last, false].into_iter().take(if is_sent { 3 } else { 0 }) {
                all.note_crash(adapter, &format!("us/n{number}").parse().unwrap(), was_last, at_ms(0));
            }
            is_sent
        };
        (0..10).filter(crash).count()
    }

    #[test]
    fn fifty_bad_adapters_end_four_engines_and_stop_none_that_works() {
        let mut all = AdapterCrashes::default();
        let good = adapter("a", 99);
        all.note_served(good.version);
        let ended = Vec::from_iter((0..50).map(|number| crashes(&mut all, &adapter("a", number), true)));
        assert_eq!((ended[0], ended.iter().sum()), (2, 4));
        assert_eq!(crashes(&mut all, &good, false), 10, "it is a bystander");
        assert_eq!(crashes(&mut all, &good, true), 4);
        assert_eq!(crashes(&mut all, &adapter("b", 98), false), 4);
        assert_eq!(all.suspension(&adapter("a", 0), at_ms(600_000)), None);
    }
}
