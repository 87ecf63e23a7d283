//! Free slots of replicas whose KV cache is full.

use super::*;

/// A node whose replica has a cache of 1000 tokens.
fn with_cache(slots: u32) -> (TestNode, Monotonic) {
    let mut node = TestNode::without_replicas();
    let now = node.now;
    node.dispatch.replica_ready(version(), &replica(0), Capacity { slots, kv_tokens: 1000 }, now);
    (node, now)
}

#[test]
fn a_request_that_does_not_fit_into_the_cache_waits_and_keeps_its_turn() {
    let (mut node, now) = with_cache(8);
    let long = |prompt_tokens| SlotRequest { prompt_tokens, ..request(&[]) };
    // No response has ended yet, so each is estimated at 256 tokens.
    let (first, _) = node.start(long(3000));
    assert_eq!(node.dispatch.release(version(), first, now), [], "a request may always try an idle replica");
    node.start(long(400));
    let (second, _) = node.start(long(300));
    let large = node.wait(long(600));
    let small = node.wait(long(1));
    assert_eq!(node.status().replicas[&replica(0)].kv_held, 700, "answers had no tokens so far");
    assert_eq!(node.dispatch.release(version(), second, now), starts(large, 0));
    node.relayed(large, 300);
    assert_eq!(node.status().replicas[&replica(0)].kv_held, 1300, "longer than estimated");
    assert_eq!(node.dispatch.set_kv_tokens(version(), &replica(0), 2000, now), starts(small, 0));
}

#[test]
fn a_prompt_estimated_longer_than_the_whole_cache_holds_up_no_others() {
    let (mut node, _) = with_cache(8);
    for prompt_tokens in [100, 1_000_000, 100] {
        node.start(SlotRequest { prompt_tokens, ..request(&[]) });
    }
}

#[test]
fn a_prompt_shorter_than_estimated_makes_room() {
    let (mut node, now) = with_cache(8);
    let (long, _) = node.start(SlotRequest { prompt_tokens: 700, ..request(&[]) });
    let waits = node.wait(request(&[]));
    assert_eq!(node.dispatch.prompt_counted(version(), long, 10, now), starts(waits, 0));
    assert_eq!(node.status().replicas[&replica(0)].kv_held, 10 + 5 + 2 * 256);
}

#[test]
fn a_refused_prompt_that_held_up_others_is_charged() {
    let (mut node, now) = with_cache(2);
    let (small, _) = node.start(request_from("other"));
    let refused = node.wait(SlotRequest { prompt_tokens: 900, ..request_from("careless") });
    assert_eq!(node.end(small), starts(refused, 0));
    node.dispatch.prompt_counted(version(), refused, 0, now);
    let (next, _) = node.start(request_from("other"));
    let _again = node.wait(SlotRequest { prompt_tokens: 900, ..request_from("careless") });
    let other = node.wait(request_from("other"));
    assert_eq!(node.end(refused), starts(other, 0));
    node.end(next);
}

#[test]
fn a_cancelled_request_keeps_no_memory_from_others() {
    let (mut node, now) = with_cache(8);
    let long = |prompt_tokens| SlotRequest { prompt_tokens, ..request(&[]) };
    node.start(long(400));
    let large = node.wait(long(600));
    let small = node.wait(long(1));
    assert_eq!(node.dispatch.cancel(version(), large, now), starts(small, 0));
}

proptest! {
    /// Scheduling again at the same moment changes nothing: what could start has started.
    #[test]
    fn no_request_waits_that_could_start(
        steps in prop::collection::vec((0..4u8, any::<prop::sample::Index>(), 1..900u64), 1..60),
    ) {
        let TestNode { mut dispatch, now, .. } = TestNode::without_replicas();
        // Too few slots for any to be reserved.
        dispatch.replica_ready(version(), &replica(0), Capacity { slots: 3, kv_tokens: 1000 }, now);
        let (mut queue, mut running) = (Vec::new(), Vec::new());
        for (step, which, prompt_tokens) in steps {
            let actions = match step {
                0 if !running.is_empty() => {
                    dispatch.release(version(), running.swap_remove(which.index(running.len())), now)
                }
                1 if !queue.is_empty() => {
                    dispatch.cancel(version(), queue.swap_remove(which.index(queue.len())), now)
                }
                _ => {
                    let (decision, actions) = dispatch.request(SlotRequest { prompt_tokens, ..request(&[]) }, now);
                    match decision {
                        Decision::Start(ticket, _) => running.push(ticket),
                        Decision::Wait(ticket, _) => queue.push(ticket),
                        Decision::Refused(_) => {}
                    }
                    actions
                }
            };
            for action in actions {
                let Action::Start { ticket, .. } = action else { panic!("{action:?}") };
                queue.retain(|waiting| *waiting != ticket);
                running.push(ticket);
            }
            prop_assert_eq!(dispatch.set_kv_tokens(version(), &replica(0), 1000, now), []);
        }
    }
}
