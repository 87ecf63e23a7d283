//! Recent changes of intent, for subscribers.
//!
//! All subscribers read from one buffer: with a queue for each, memory would grow with the slowest one. A subscriber
//! that is too far behind receives the whole state again. The buffer is not on disk, so after a restart of a voter, its
//! subscribers receive a full snapshot unless they are up to date.

use crate::replicated::Feed;
use parking_lot::Mutex;
use state::{State, Written};
use std::collections::VecDeque;
use std::sync::Arc;
use tokio::sync::watch;
use types::intent::Revision;

#[derive(Default)]
pub struct Recent {
    ring: Mutex<Ring>,
    newest: watch::Sender<Revision>,
}

#[derive(Default)]
struct Ring {
    /// The revision before the first write.
    from: Revision,
    writes: VecDeque<Arc<Written>>,
    events: usize,
}

impl Feed<State> for Recent {
    fn add(&self, written: Written) {
        let revision = written.revision;
        {
            let mut ring = self.ring.lock();
            ring.events += written.events.len();
            ring.writes.push_back(Arc::new(written));
            while ring.events > EVENTS_MAX || ring.writes.len() > WRITES_MAX {
                let Some(oldest) = ring.writes.pop_front() else { break };
                ring.events -= oldest.events.len();
                ring.from = oldest.revision;
            }
        }
        self.newest.send_replace(revision);
    }

    fn restart_at(&self, state: &State) {
        self.reset(state.position().revision);
    }
}

impl Recent {
    fn reset(&self, revision: Revision) {
        *self.ring.lock() = Ring { from: revision, ..Ring::default() };
        self.newest.send_replace(revision);
    }

    /// All writes after `revision`. `None` if the buffer does not reach back so far, or if `revision` is newer than the
    /// state.
    pub fn after(&self, revision: Revision) -> Option<Vec<Arc<Written>>> {
        let ring = self.ring.lock();
        let newest = ring.writes.back().map_or(ring.from, |written| written.revision);
        if revision < ring.from || revision > newest {
            return None;
        }
        let first = ring.writes.partition_point(|written| written.revision <= revision);
        Some(ring.writes.range(first..).cloned().collect())
    }

    /// Follows the newest revision.
    pub fn newest(&self) -> watch::Receiver<Revision> {
        self.newest.subscribe()
    }
}

/// A few tens of megabytes at most. That is minutes of a busy cluster, so a short interruption costs no full snapshot.
const EVENTS_MAX: usize = 50_000;
const WRITES_MAX: usize = 20_000;

#[cfg(test)]
mod tests {
    use super::*;
    use state::Session;
    use std::collections::BTreeMap;
    use types::intent::{ClientId, Event};

    fn written(revision: u64) -> Written {
        let revision = Revision(revision);
        Written {
            access: Vec::new(),
            revision,
            events: vec![Event::Delete("tenant/acme".parse().unwrap())],
            expects_shrink: false,
            session: Session { client: ClientId([1; 16]), sequence: revision.0, revision },
            forgotten: None,
            removals: BTreeMap::new(),
        }
    }

    fn revisions(recent: &Recent, after: u64) -> Option<Vec<u64>> {
        Some(recent.after(Revision(after))?.iter().map(|written| written.revision.0).collect())
    }

    #[test]
    fn changes_are_returned_only_if_complete() {
        let recent = Recent::default();
        recent.reset(Revision(10));
        assert_eq!(revisions(&recent, 10), Some(vec![]));
        assert_eq!(revisions(&recent, 9), None, "the buffer starts at 10");
        assert_eq!(revisions(&recent, 11), None, "a newer revision belongs to another history");
        recent.add(written(12));
        recent.add(written(15));
        assert_eq!(revisions(&recent, 10), Some(vec![12, 15]));
        assert_eq!(revisions(&recent, 13), Some(vec![15]), "a subscriber may be between two writes");
        assert_eq!(revisions(&recent, 15), Some(vec![]));
        recent.reset(Revision(20));
        assert_eq!(revisions(&recent, 15), None);
        assert_eq!(revisions(&recent, 20), Some(vec![]));
    }

    #[test]
    fn buffer_is_bounded() {
        let recent = Recent::default();
        for revision in 1..=WRITES_MAX as u64 + 5 {
            recent.add(written(revision));
        }
        assert_eq!(revisions(&recent, 4), None);
        assert_eq!(revisions(&recent, 5).unwrap().len(), WRITES_MAX);
    }
}
