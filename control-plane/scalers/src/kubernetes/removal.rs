//! Which number makes Kubernetes remove the pods that have drained, and no others.

use super::pods::{Pod, Progress};
use crate::desired::Goal;
use std::cmp::Reverse;

/// The number to set now.
///
/// It is above `wanted` while Kubernetes would remove a pod that must stay. It is below `wanted` until a stopping pod
/// that is to be replaced is terminating, since a lower number is the only way to remove it.
pub(super) fn number(pods: &[Pod], goal: &Goal, wanted: u32, current: u32) -> u32 {
    let is_stopping = |pod: &Pod| goal.stopping.contains(&pod.unit.id);
    // A pod without a node loses nothing, and may be waiting for the GPU of the one that has drained.
    let must_stay = |pod: &Pod| !is_stopping(pod) && pod.progress != Progress::Unscheduled;
    // In a rollout, a Deployment spreads a change over its ReplicaSets, and costs count only within each.
    if pods.iter().any(|pod| pod.replica_set != pods[0].replica_set) && pods.iter().any(must_stay) {
        return wanted.max(current);
    }
    // The ReplicaSet controller looks at costs only among pods that have come equally far.
    let mut ranked: Vec<_> = pods.iter().collect();
    ranked.sort_by_key(|pod| Reverse((pod.progress, cost(pod, goal).unwrap_or(0), !must_stay(pod))));
    // A pod stays while the number is above its place.
    let places = || ranked.iter().zip(0..).map(|(pod, rank)| (*pod, pod.group.unwrap_or(rank)));
    let floor = places()
        .filter(|(pod, _)| must_stay(pod))
        .map(|(_, place)| place.saturating_add(1))
        .max()
        .unwrap_or(0);
    let removable =
        places().filter(|(pod, place)| is_stopping(pod) && *place >= floor).map(|(_, place)| place);
    removable.fold(wanted.max(floor.min(current)), u32::min)
}

/// The deletion cost that a pod should have. An active pod keeps one that is not ours.
pub(super) fn cost(pod: &Pod, goal: &Goal) -> Option<i32> {
    if goal.stopping.contains(&pod.unit.id) {
        Some(COST_STOPPING)
    } else if goal.draining.contains(&pod.unit.id) {
        Some(COST_DRAINING)
    } else {
        pod.cost.filter(|cost| ![COST_STOPPING, COST_DRAINING].contains(cost))
    }
}

pub(super) const COST_STOPPING: i32 = -2_000_000_000;
/// If KEDA or another writer lowers the number, these go before the pods that still get requests.
const COST_DRAINING: i32 = -1_000_000_000;

#[cfg(test)]
mod tests {
    use super::*;
    use types::fleet::Unit;

    /// Each word is a pod. Its first letter is its state: active, draining or stopping. Then `u` is unscheduled, `n` is
    /// not ready, `r` is of another ReplicaSet, and a digit is its group.
    fn number_for(words: &str, wanted: u32, current: u32) -> u32 {
        let pod = |word: &str| Pod {
            name: word.to_owned(),
            unit: Unit { id: word.to_owned(), ..Unit::default() },
            progress: match word {
                _ if word.contains('u') => Progress::Unscheduled,
                _ if word.contains('n') => Progress::Running,
                _ => Progress::Ready,
            },
            cost: None,
            group: word[1..].parse().ok(),
            replica_set: word.contains('r').then(String::new),
        };
        let ids =
            |state| words.split(' ').filter(|word| word.starts_with(state)).map(str::to_owned).collect();
        let goal = Goal { wanted: Some(wanted), draining: ids('D'), stopping: ids('S') };
        number(&words.split_whitespace().map(pod).collect::<Vec<_>>(), &goal, wanted, current)
    }

    #[test]
    fn only_stopping_pods_are_removed() {
        for (pods, wanted, current, expected, why) in [
            ("", 3, 0, 3, "it grows"),
            ("S A D", 2, 3, 2, "the stopping pod goes before the draining one"),
            ("S S", 0, 2, 0, "it shrinks to zero"),
            ("A A A", 1, 3, 3, "no pod has drained"),
            ("A", 1, 4, 1, "the other pods do not exist"),
            ("A A A", 1, 2, 2, "a number that was already lower is not raised"),
            ("S A A", 3, 3, 2, "a pod is replaced by way of a lower number"),
            ("S A An", 2, 3, 3, "the pod that is not ready would go"),
            ("S A An", 5, 3, 5, "a removal that must wait does not delay growth"),
            ("Sn S An", 1, 3, 2, "only one stopping pod is ahead of the pod that is not ready"),
            ("S A Au", 2, 3, 1, "an unscheduled pod does not hold up a removal"),
            ("A Au", 2, 2, 2, "an unscheduled pod that is wanted stays"),
            ("S A Ar", 2, 3, 3, "a rollout could remove any pod"),
            ("S Sr", 0, 2, 0, "a rollout does not matter if all pods go"),
            ("A0 A1 S2", 2, 3, 2, "the last group goes"),
            ("A0 S1 A2", 2, 3, 3, "a group in the middle cannot go"),
            ("A0 A2", 2, 3, 3, "a group that is being recreated does not make room"),
        ] {
            assert_eq!(number_for(pods, wanted, current), expected, "{pods}: {why}");
        }
    }
}
