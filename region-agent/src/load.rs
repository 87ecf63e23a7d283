//! Combines the loads of engines and the node's own queue into one load frame per model version.
//!
//! The node's own counts are exact. What only engines know is up to a second old. Where both know a value, the node's
//! counts.

use crate::dispatch::QueueStatus;
use std::collections::BTreeMap;
use types::{LoadFrame, LoadState, ReplicaId};

/// Adds up the loads of the engines. The caller fills in `boot` and `sequence`.
pub fn sum(queue: &QueueStatus, engines: &BTreeMap<ReplicaId, LoadFrame>, is_draining: bool) -> LoadFrame {
    let mut frame = LoadFrame {
        queued: queue.waiting,
        queued_prefill_tokens: queue.waiting_prompt_tokens,
        ..Default::default()
    };
    let (mut steps_us, mut prefill_rates) = (Vec::new(), Vec::new());
    for (id, replica) in &queue.replicas {
        if !replica.is_usable {
            // It gets no new requests, but some still run on it.
            frame.running = frame.running.saturating_add(replica.running);
            continue;
        }
        let engine = engines.get(id).copied().unwrap_or_default();
        // An engine that is short of KV cache lets some of its requests wait.
        let waits_inside = engine.queued.min(replica.running);
        frame.replicas += 1;
        frame.slots = frame.slots.saturating_add(replica.slots);
        frame.running = frame.running.saturating_add(replica.running - waits_inside);
        frame.queued = frame.queued.saturating_add(waits_inside);
        frame.queued_prefill_tokens =
            frame.queued_prefill_tokens.saturating_add(engine.queued_prefill_tokens);
        frame.kv_free_tokens = frame.kv_free_tokens.saturating_add(engine.kv_free_tokens);
        frame.gpu_free_mib = frame.gpu_free_mib.saturating_add(engine.gpu_free_mib);
        frame.decode_tokens_per_s = frame.decode_tokens_per_s.saturating_add(engine.decode_tokens_per_s);
        steps_us.push(engine.step_us);
        prefill_rates.push(engine.prefill_tokens_per_s);
    }
    frame.step_us = mean_of_measured(&steps_us);
    // An engine that has had only short prompts is as fast as the others.
    frame.prefill_tokens_per_s = mean_of_measured(&prefill_rates).saturating_mul(frame.replicas);
    frame.state = match (is_draining, frame.replicas) {
        (true, _) => LoadState::Draining,
        (false, 0) => LoadState::Starting,
        (false, _) => LoadState::Serving,
    };
    frame
}

/// Zero stands for a value that is not measured yet.
fn mean_of_measured(values: &[u32]) -> u32 {
    let measured = || values.iter().copied().filter(|value| *value > 0).map(u64::from);
    measured().sum::<u64>().checked_div(measured().count() as u64).unwrap_or(0) as u32
}

/// Engines and agents report their load at the same path.
pub const PATH: &str = "/rhumb/v1/load";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dispatch::Occupancy;

    fn replica(number: u16) -> ReplicaId {
        format!("us-east/n1/{number}-0").parse().unwrap()
    }

    fn queue(running: &[u32]) -> QueueStatus {
        let replica = |(number, running): (usize, &u32)| {
            (
                replica(number as u16),
                Occupancy { slots: 4, running: *running, kv_tokens: 0, kv_held: 0, is_usable: true },
            )
        };
        QueueStatus {
            waiting: 3,
            waiting_by_class: [0, 3, 0],
            waiting_prompt_tokens: 100,
            waiting_tenants: 2,
            replicas: running.iter().enumerate().map(replica).collect(),
            is_deployed: true,
        }
    }

    #[test]
    fn loads_add_up_and_step_times_average() {
        let reading = |step_us| LoadFrame {
            state: LoadState::Serving,
            queued_prefill_tokens: 10,
            kv_free_tokens: 1000,
            step_us,
            decode_tokens_per_s: 50,
            ..Default::default()
        };
        let readings = BTreeMap::from([(replica(0), reading(100)), (replica(1), reading(300))]);
        let frame = sum(&queue(&[4, 2]), &readings, false);
        assert_eq!(frame.state, LoadState::Serving);
        assert_eq!((frame.replicas, frame.slots, frame.running, frame.queued), (2, 8, 6, 3));
        assert_eq!((frame.queued_prefill_tokens, frame.kv_free_tokens), (120, 2000));
        assert_eq!((frame.step_us, frame.decode_tokens_per_s), (200, 100));
    }

    #[test]
    fn an_engine_without_a_prefill_rate_counts_like_the_others() {
        let readings =
            BTreeMap::from([(replica(0), LoadFrame { prefill_tokens_per_s: 700, ..Default::default() })]);
        assert_eq!(sum(&queue(&[0, 0, 0]), &readings, false).prefill_tokens_per_s, 2_100);
    }

    #[test]
    fn what_waits_inside_an_engine_is_not_running() {
        // The second engine's load is old: it reports more requests than it has now.
        let reading = |queued| LoadFrame { queued, ..Default::default() };
        let readings = BTreeMap::from([(replica(0), reading(1)), (replica(1), reading(9))]);
        let frame = sum(&queue(&[4, 2]), &readings, false);
        assert_eq!((frame.running, frame.queued), (3, 3 + 1 + 2));
    }

    #[test]
    fn a_replica_without_a_load_has_free_slots_and_a_suspended_one_has_none() {
        let mut queue = queue(&[1, 1]);
        queue.replicas.get_mut(&replica(1)).unwrap().is_usable = false;
        let frame = sum(&queue, &BTreeMap::new(), false);
        assert_eq!((frame.replicas, frame.slots, frame.running), (1, 4, 2));
    }

    #[test]
    fn the_state_says_whether_requests_are_accepted() {
        let none = BTreeMap::new();
        assert_eq!(sum(&queue(&[]), &none, false).state, LoadState::Starting);
        assert_eq!(sum(&queue(&[]), &none, true).state, LoadState::Draining);
        assert_eq!(sum(&queue(&[0]), &none, true).state, LoadState::Draining);
    }
}
