//! Checks whether writes were accepted and refused rightly, by what each expected of its resources.

use crate::contradiction::{Broken, Contradiction, Part};
use crate::order::Order;
use crate::record::{Call, Change, History, Outcome};
use crate::timeline::Timeline;
use types::intent::{Expect, Fault, Reason, Revision};

pub(crate) fn check(history: &History, timeline: &Timeline, order: &Order, found: &mut Vec<Contradiction>) {
    for (at, operation) in history.operations.iter().enumerate() {
        let Call::Write { changes, outcome } = &operation.call else { continue };
        match (outcome, timeline.revision(at)) {
            (Outcome::Refused(faults), _) => {
                // The response does not say in which state the write was checked: in any that it could have met.
                let from = order.known_before(operation.began).map_or(Revision(0), |(known, _)| known);
                let upto = order.begun_after(operation.ended).map_or(Revision(u64::MAX), before);
                if !is_right(timeline, changes, faults, from, upto) {
                    let fault = texts(faults);
                    let newest = changes.iter().filter_map(|change| timeline.version(&change.key, upto));
                    let against = newest.max_by_key(|version| version.revision).map(|version| version.write);
                    let broken = Broken::WronglyRefused { fault };
                    found.push(timeline.prove(broken, against, [Part::Operation(at)]));
                }
            }
            (Outcome::Written(_) | Outcome::Unknown, Some(revision)) => {
                let fault = changes
                    .iter()
                    .find_map(|change| Some((change, fault(timeline, change, before(revision))?)));
                let Some((change, reason)) = fault else { continue };
                let against = timeline.version(&change.key, before(revision)).map(|version| version.write);
                let broken = Broken::WronglyAccepted { fault: format!("{}: {reason}", change.key) };
                found.push(timeline.prove(broken, against.into_iter().chain([at]), []));
            }
            (Outcome::Written(_) | Outcome::Unknown, None) => {}
        }
    }
}

/// Whether there is a state between two revisions in which the write has exactly these faults.
fn is_right(
    timeline: &Timeline,
    changes: &[Change],
    faults: &[Fault],
    from: Revision,
    upto: Revision,
) -> bool {
    // Only writes to the same resources can make a difference.
    let versions = changes.iter().flat_map(|change| timeline.versions(&change.key));
    let between = versions.map(|version| version.revision).filter(|at| (from..=upto).contains(at));
    [from].into_iter().chain(between).any(|at| {
        let mut expected =
            changes.iter().filter_map(|change| Some((&change.key, fault(timeline, change, at)?)));
        let mut faults = faults.iter();
        faults.all(|fault| {
            expected.next().is_some_and(|(key, reason)| **key == *fault.subject && reason == fault.reason)
        }) && expected.next().is_none()
    })
}

/// What is wrong with a change in the state at a revision.
fn fault(timeline: &Timeline, change: &Change, at: Revision) -> Option<Reason> {
    let version = timeline.version(&change.key, at).filter(|version| version.value.is_some());
    match (change.expect, version) {
        (Expect::Absent | Expect::AbsentOrRemoved, Some(_)) => Some(Reason::Exists),
        (Expect::Revision(expected), Some(version)) if version.revision != expected => {
            Some(Reason::Stale { expected, actual: version.revision })
        }
        (Expect::Revision(_), None) => Some(Reason::NotFound),
        (Expect::Anything | Expect::Absent | Expect::AbsentOrRemoved, None) if change.put.is_none() => {
            Some(Reason::NotFound)
        }
        (Expect::Anything | Expect::Absent | Expect::AbsentOrRemoved | Expect::Revision(_), _) => None,
    }
}

fn before(revision: Revision) -> Revision {
    Revision(revision.0.saturating_sub(1))
}

fn texts(faults: &[Fault]) -> String {
    faults.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
}
