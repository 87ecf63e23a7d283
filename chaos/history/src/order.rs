//! Compares the order of revisions with real time: what begins after something has ended must not be before it.

use crate::contradiction::{Broken, Contradiction, Part};
use crate::record::{Call, History, Outcome};
use crate::timeline::Timeline;
use types::Monotonic;
use types::intent::Revision;

/// For any time, which revisions were known before it, and which writes began after it.
pub(crate) struct Order {
    /// Ends of responses and updates, each with the newest revision until then and who saw it.
    known: Vec<(Monotonic, Revision, Part)>,
    /// Begins of writes that took effect, each with the oldest revision of this write and all later ones.
    begun: Vec<(Monotonic, Revision)>,
}

impl Order {
    pub(crate) fn new(history: &History, timeline: &Timeline) -> Self {
        let responses = history.operations.iter().enumerate().filter_map(|(at, operation)| {
            Some((operation.ended, operation.position()?.revision, Part::Operation(at)))
        });
        let updates = history.subscribers.iter().enumerate().flat_map(|(subscriber, all)| {
            let updates = all.updates.iter().enumerate();
            updates.map(move |(at, update)| {
                (update.at, update.position.revision, Part::Update { subscriber, update: at })
            })
        });
        let mut known: Vec<_> = responses.chain(updates).collect();
        known.sort_unstable();
        for at in 1..known.len() {
            let (before, now) = (known[at - 1], known[at]);
            if before.1 >= now.1 {
                known[at] = (now.0, before.1, before.2);
            }
        }
        let begins = timeline.writes().iter();
        let mut begun: Vec<_> =
            begins.map(|(revision, write)| (history.operations[*write].began, *revision)).collect();
        begun.sort_unstable();
        for at in (1..begun.len()).rev() {
            begun[at - 1].1 = begun[at - 1].1.min(begun[at].1);
        }
        Self { known, begun }
    }

    /// The newest revision that was seen before this time.
    pub(crate) fn known_before(&self, time: Monotonic) -> Option<(Revision, Part)> {
        let (_, revision, part) = self.known[..self.known.partition_point(|known| known.0 < time)].last()?;
        Some((*revision, *part))
    }

    /// The oldest revision of all writes that began after this time.
    pub(crate) fn begun_after(&self, time: Monotonic) -> Option<Revision> {
        let after = self.begun.partition_point(|begun| begun.0 <= time);
        self.begun.get(after).map(|(_, revision)| *revision)
    }

    pub(crate) fn check(&self, history: &History, timeline: &Timeline, found: &mut Vec<Contradiction>) {
        check_incarnations(history, found);
        for (at, operation) in history.operations.iter().enumerate() {
            let Some((known, by)) = self.known_before(operation.began) else { continue };
            let broken = match &operation.call {
                Call::Read { position, .. } if position.revision < known => {
                    Broken::Stale { known, revision: position.revision }
                }
                Call::Write { .. } => match timeline.revision(at) {
                    Some(revision) if revision <= known => Broken::WentBack { known, revision },
                    _ => continue,
                },
                Call::Read { .. } => continue,
            };
            found.push(match operation.call {
                Call::Write { .. } => timeline.prove(broken, [at], [by]),
                Call::Read { .. } => Contradiction::new(broken, [by, Part::Operation(at)]),
            });
        }
        check_turns(history, timeline, found);
    }
}

/// Another incarnation means that the voters have founded the cluster again, with nothing in it.
fn check_incarnations(history: &History, found: &mut Vec<Contradiction>) {
    let positions = history.operations.iter().enumerate();
    let mut positions = positions.filter_map(|(at, operation)| Some((operation.position()?, at)));
    let Some((first, before)) = positions.next() else { return };
    if let Some((_, after)) = positions.find(|(other, _)| other.incarnation != first.incarnation) {
        found.push(Contradiction::new(Broken::Refounded, [before, after].map(Part::Operation)));
    }
}

/// A client's write without a response may be applied late, but not after the client's next one.
fn check_turns(history: &History, timeline: &Timeline, found: &mut Vec<Contradiction>) {
    let turn = |write: usize| (history.operations[write].client, history.operations[write].began);
    let mut writes = timeline.writes().to_vec();
    writes.sort_by_key(|(_, write)| std::cmp::Reverse(turn(*write)));
    // The oldest revision among the later writes of the same client.
    let mut next: Option<(Revision, usize)> = None;
    for (revision, write) in writes {
        match next.filter(|(_, next)| turn(*next).0 == turn(write).0) {
            Some((next, by)) if revision > next => {
                // An acknowledged write was compared with real time before.
                if matches!(&history.operations[write].call, Call::Write { outcome: Outcome::Unknown, .. }) {
                    let broken = Broken::OutOfTurn { revision, next };
                    found.push(timeline.prove(broken, [write, by], []));
                }
            }
            _ => next = Some((revision, write)),
        }
    }
}
