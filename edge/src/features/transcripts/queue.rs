//! The transcripts that wait for their store, by tenant. What does not fit is dropped and counted.

use crate::base::metrics::Metrics;
use batch::transcript::{Head, Recording};
use bytes::Bytes;
use openai::Usage;
use parking_lot::Mutex;
use prometheus::IntCounterVec;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::Notify;
use types::intent::Revision;
use types::{Monotonic, Owner, TenantName};

pub(crate) struct TranscriptQueue {
    state: Mutex<QueueState>,
    fates: IntCounterVec,
    /// Notified when a tenant has enough for an object, and when a flush begins.
    pub(super) is_due: Notify,
}

pub(super) struct Transcript {
    pub(super) head: Head,
    /// The intent that the edge had when its request began. A later erasure covers it.
    pub(super) revision: Revision,
    pub(super) request: Bytes,
    pub(super) response: Recording,
    pub(super) usage: Usage,
}

/// What has become of a transcript.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fate {
    Stored,
    QueueFull,
    TooLarge,
    Unreadable,
    StoreFailed,
    /// Its tenant has too much in the store.
    StoreFull,
    /// No allowed region has a store that this edge reaches.
    NoStore,
    /// It was erased or switched off while it waited.
    Withdrawn,
}

types::text_enum! { Fate {
    Stored: "stored",
    QueueFull: "queue_full",
    TooLarge: "too_large",
    Unreadable: "unreadable",
    StoreFailed: "store_failed",
    StoreFull: "store_full",
    NoStore: "no_store",
    Withdrawn: "withdrawn",
} }

#[derive(Default)]
struct QueueState {
    tenants: BTreeMap<Owner, Lane>,
    bytes: usize,
}

struct Lane {
    waiting: Vec<Transcript>,
    waiting_bytes: usize,
    /// Those that are being written. Only one object of a tenant is, so a slow store does not hold up those of others.
    writing_bytes: usize,
    due: Monotonic,
    /// It grows while the tenant sends little, so that its objects stay few.
    pause: Duration,
    /// How many of the waiting ones a flush has asked for. Later ones keep their pause, or each would get an object.
    to_flush: usize,
    /// A flush waits for those that are being written.
    is_write_awaited: bool,
}

impl Transcript {
    fn bytes(&self) -> usize {
        self.request.len() + self.response.bytes() + OVERHEAD_BYTES
    }
}

impl TranscriptQueue {
    pub(crate) fn new(metrics: &Metrics) -> Self {
        Self { state: Mutex::default(), fates: metrics.transcripts.clone(), is_due: Notify::new() }
    }

    pub(super) fn count(&self, fate: Fate, transcripts: usize) {
        if transcripts > 0 {
            self.fates.with_label_values(&[fate.as_str()]).inc_by(transcripts as u64);
        }
    }

    pub(super) fn push(&self, owner: Owner, transcript: Transcript, now: Monotonic) {
        let pushed = self.state.lock().push(owner, transcript, now);
        match pushed {
            Some(true) => self.is_due.notify_one(),
            Some(false) => {}
            None => self.count(Fate::QueueFull, 1),
        }
    }

    /// The transcripts for one object of each tenant that is due. Call [`Self::written`] after each.
    pub(super) fn take_due(&self, now: Monotonic) -> Vec<(Owner, Vec<Transcript>)> {
        self.state.lock().take_due(now)
    }

    pub(super) fn written(&self, owner: &Owner) {
        let QueueState { tenants, bytes } = &mut *self.state.lock();
        if let Some(lane) = tenants.get_mut(owner) {
            *bytes -= std::mem::take(&mut lane.writing_bytes);
            lane.is_write_awaited = false;
        }
    }

    /// Makes the transcripts that one tenant has now due, or those of all.
    pub(super) fn flush(&self, tenant: Option<&TenantName>) {
        for lane in self.state.lock().lanes(tenant) {
            lane.to_flush = lane.waiting.len();
            lane.is_write_awaited = lane.writing_bytes > 0;
        }
        self.is_due.notify_one();
    }

    pub(super) fn is_flushed(&self, tenant: Option<&TenantName>) -> bool {
        self.state.lock().lanes(tenant).all(|lane| lane.to_flush == 0 && !lane.is_write_awaited)
    }
}

impl Lane {
    fn bytes(&self) -> usize {
        self.waiting_bytes + self.writing_bytes
    }
}

impl QueueState {
    fn lanes(&mut self, tenant: Option<&TenantName>) -> impl Iterator<Item = &mut Lane> {
        let lanes = self.tenants.iter_mut();
        lanes.filter(move |(owner, _)| tenant.is_none_or(|it| *it == owner.tenant)).map(|(_, lane)| lane)
    }

    /// Returns whether its tenant now has enough for an object, or `None` if there is no room.
    fn push(&mut self, owner: Owner, transcript: Transcript, now: Monotonic) -> Option<bool> {
        let bytes = transcript.bytes();
        let new = || Lane {
            waiting: Vec::new(),
            waiting_bytes: 0,
            writing_bytes: 0,
            due: now + FIRST_PAUSE,
            pause: FIRST_PAUSE,
            to_flush: 0,
            is_write_awaited: false,
        };
        let lane = self.tenants.entry(owner).or_insert_with(new);
        // No tenant gets more than is left afterwards, so those with a slow store cannot take it all.
        if lane.bytes() + 2 * bytes > BYTES_MAX.saturating_sub(self.bytes) {
            return None;
        }
        lane.waiting.push(transcript);
        lane.waiting_bytes += bytes;
        self.bytes += bytes;
        Some(lane.waiting_bytes >= OBJECT_BYTES && lane.writing_bytes == 0)
    }

    fn take_due(&mut self, now: Monotonic) -> Vec<(Owner, Vec<Transcript>)> {
        // An empty lane remembers its pause for a while, so that sparse chats share objects too.
        self.tenants.retain(|_, lane| lane.bytes() > 0 || now < lane.due + PAUSE_MAX);
        let is_crowded = self.bytes > BYTES_MAX / 2;
        let mut due = Vec::new();
        for (owner, lane) in &mut self.tenants {
            let is_due =
                lane.due <= now || lane.to_flush > 0 || lane.waiting_bytes >= OBJECT_BYTES || is_crowded;
            if !is_due || lane.writing_bytes > 0 || lane.waiting.is_empty() {
                continue;
            }
            let mut count = 0;
            while count < lane.waiting.len() && lane.writing_bytes < 2 * OBJECT_BYTES {
                lane.writing_bytes += lane.waiting[count].bytes();
                count += 1;
            }
            let later = lane.waiting.split_off(count);
            due.push((owner.clone(), std::mem::replace(&mut lane.waiting, later)));
            lane.waiting_bytes -= lane.writing_bytes;
            lane.is_write_awaited = lane.to_flush > 0;
            lane.to_flush = lane.to_flush.saturating_sub(count);
            if lane.waiting.is_empty() {
                lane.pause = (2 * lane.pause).min(PAUSE_MAX);
                lane.due = now + lane.pause;
            }
        }
        due
    }
}

/// For all tenants.
const BYTES_MAX: usize = 64 << 20;
const OBJECT_BYTES: usize = 2 << 20;
/// Its head, in memory and as JSON.
const OVERHEAD_BYTES: usize = 400;
const FIRST_PAUSE: Duration = Duration::from_secs(5);
/// An edge that crashes loses what it has not written.
const PAUSE_MAX: Duration = Duration::from_mins(5);

#[cfg(test)]
mod tests {
    use super::*;

    fn push(state: &mut QueueState, tenant: &str, now: Monotonic) -> bool {
        let head = r#"{"id": "00000000000000000000000000000000", "unix_ms": 1, "model": "m", "key": "aaaaaaaaaaaaaaaa", "outcome": "complete"}"#;
        let transcript = Transcript {
            head: serde_json::from_str(head).unwrap(),
            revision: Revision(1),
            request: Bytes::from_static(&[0; 1024]),
            response: Recording::Whole(vec![0; 500]),
            usage: Usage::new(1, 1),
        };
        state.push(format!("{tenant}.1").parse().unwrap(), transcript, now).is_some()
    }

    #[test]
    fn ten_thousand_chats_make_few_objects_however_fast_they_come() {
        for apart in [1, 10, 100, 1000].map(Duration::from_millis) {
            let mut state = QueueState::default();
            let mut objects = 0;
            for number in 0..10_000 {
                let now = Monotonic::default() + apart * number;
                assert!(push(&mut state, "a", now));
                for (owner, _) in state.take_due(now) {
                    state.bytes -= std::mem::take(&mut state.tenants.get_mut(&owner).unwrap().writing_bytes);
                    objects += 1;
                }
            }
            // Each takes two writes.
            assert!((9..50).contains(&objects), "{objects} at {apart:?}");
        }
    }

    #[test]
    fn sparse_chats_share_objects() {
        let mut state = QueueState::default();
        let mut objects = 0;
        for second in 0..3600 {
            let now = Monotonic::default() + Duration::from_secs(second);
            assert!(second % 18 > 0 || push(&mut state, "a", now));
            for (owner, _) in state.take_due(now) {
                state.bytes -= std::mem::take(&mut state.tenants.get_mut(&owner).unwrap().writing_bytes);
                objects += 1;
            }
        }
        assert!((12..20).contains(&objects), "{objects}");
    }

    #[test]
    fn tenants_whose_stores_hang_leave_room_for_others() {
        let mut state = QueueState::default();
        for tenant in ["a", "b", "c"] {
            while push(&mut state, tenant, Monotonic::default()) {}
        }
        assert!(state.bytes <= BYTES_MAX && push(&mut state, "quiet", Monotonic::default()));
    }
}
