//! Recent changes of intent, for subscribers.
//!
//! All subscribers read from one buffer: with a queue for each, memory would grow with the slowest one. A subscriber
//! that is too far behind receives the whole state again. The buffer is not on disk, so after a restart of a voter, its
//! subscribers receive a full snapshot unless they are up to date.

use crate::replicated::Feed;
use parking_lot::Mutex;
use prost::Message;
use proto::v1;
use state::{State, Written};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use tokio::sync::watch;
use types::intent::{Event, Revision};

#[derive(Default)]
pub struct Recent {
    ring: Mutex<Ring>,
    newest: watch::Sender<Revision>,
}

#[derive(Default)]
struct Ring {
    /// The revision before the first write.
    from: Revision,
    /// Each with the size of its resources, as they are sent.
    writes: VecDeque<(Arc<Written>, usize)>,
    events: usize,
    bytes: usize,
}

impl Feed<State> for Recent {
    fn add(&self, written: Written) {
        let size = |event: &Event| match event {
            Event::Put(stored) => v1::Stored::from(&**stored).encoded_len(),
            Event::Delete(_) => 0,
        };
        // Subscribers need neither, and each revocation of a certificate has a copy of all others.
        let written = Written { access: Vec::new(), removals: BTreeMap::new(), ..written };
        let (revision, bytes) = (written.revision, written.events.iter().map(size).sum::<usize>());
        {
            let mut ring = self.ring.lock();
            ring.events += written.events.len();
            ring.bytes += bytes;
            ring.writes.push_back((Arc::new(written), bytes));
            while ring.events > EVENTS_MAX || ring.writes.len() > WRITES_MAX || ring.bytes > BYTES_MAX {
                let Some((oldest, bytes)) = ring.writes.pop_front() else { break };
                ring.bytes -= bytes;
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
        let newest = ring.writes.back().map_or(ring.from, |(written, _)| written.revision);
        if revision < ring.from || revision > newest {
            return None;
        }
        let first = ring.writes.partition_point(|(written, _)| written.revision <= revision);
        Some(ring.writes.range(first..).map(|(written, _)| written.clone()).collect())
    }

    /// Follows the newest revision.
    pub fn newest(&self) -> watch::Receiver<Revision> {
        self.newest.subscribe()
    }
}

/// A write keeps a whole copy of each resource that it changes, and some have a megabyte. In memory they take a few times
/// as much as this.
const BYTES_MAX: usize = 8 << 20;
/// That is minutes of a busy cluster, so a short interruption costs no full snapshot.
const EVENTS_MAX: usize = 50_000;
const WRITES_MAX: usize = 20_000;

#[cfg(test)]
mod tests {
    use super::*;
    use state::Session;
    use types::intent::{ClientId, Freeze, Resource, Stored};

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
    fn large_resources_are_kept_for_fewer_writes() {
        let (recent, until_unix_ms) = (Recent::default(), types::UnixMs(1));
        for revision in 1..=40 {
            let resource = Resource::Freeze(Freeze { reason: "x".repeat(BYTES_MAX / 10), until_unix_ms });
            let stored = Stored { resource, revision: Revision(revision), created_unix_ms: until_unix_ms };
            recent.add(Written { events: vec![Event::Put(Arc::new(stored))], ..written(revision) });
        }
        assert_eq!((revisions(&recent, 30), revisions(&recent, 31).map(|all| all.len())), (None, Some(9)));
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
