//! Saves the snapshot in use to disk, in the background: the newest one at most once a second, and one that proved
//! itself as the last resort. Changes of a large snapshot are appended to a journal, which is folded into a whole
//! snapshot now and then, and at the end. Those that take no right back are gathered for longer.

use crate::interest::Timeouts;
use crate::last_good::{LastGood, Tail, Trial};
use crate::snapshot::{Changed, Snapshot, Undo};
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};
use types::Backoff;
use types::intent::{Event, ResourceId};

/// The snapshot in use, shared by the follower and its saver.
pub(crate) struct Current {
    snapshot: Arc<Mutex<Option<Snapshot>>>,
    due: Due,
    unsaved: Unsaved,
    changed: watch::Sender<()>,
}

pub(crate) struct Saver {
    interest: &'static str,
    last_good: LastGood,
    snapshot: Arc<Mutex<Option<Snapshot>>>,
    due: Due,
    unsaved: Unsaved,
    changed: watch::Receiver<()>,
    /// `None` if the next write must be whole.
    tail: Option<Tail>,
    /// Set while the newest file is a journal.
    fold_at: Option<Instant>,
    trial: Option<Trial>,
    timeouts: Timeouts,
}

/// When to write the changes that the saver has not heard of yet.
type Due = Arc<Mutex<Option<Instant>>>;

/// The resources that have changed since the last write; `None` if any may have. It changes only while the snapshot is
/// locked, or a write could name a revision and lack its changes.
type Unsaved = Arc<Mutex<Option<BTreeSet<ResourceId>>>>;

/// How long the changes that were just applied may stay off the disk. If they take no right back, a second for each
/// thousand resources, so that the rate of writing does not grow with their number. After a crash, voters send them again.
pub(crate) fn save_delay(snapshot: &Snapshot, applied: &Undo) -> Duration {
    if snapshot.may_restrict(applied) {
        return Duration::ZERO;
    }
    Duration::from_secs(snapshot.resources.len() as u64 / 1_000).min(DELAY_MAX)
}

impl Current {
    pub(crate) fn new(snapshot: Option<Snapshot>) -> Self {
        Self {
            snapshot: Arc::new(Mutex::new(snapshot)),
            due: Due::default(),
            unsaved: Arc::new(Mutex::new(Some(BTreeSet::new()))),
            changed: watch::Sender::new(()),
        }
    }

    /// Held while one update is applied; never across an await.
    pub(crate) fn lock(&self) -> MutexGuard<'_, Option<Snapshot>> {
        // Every holder leaves the snapshot consistent before anything that could panic.
        self.snapshot.lock()
    }

    /// Tells the saver that the snapshot has changed. The caller still holds its lock.
    pub(crate) fn save_within(&self, delay: Duration, changed: Changed<'_>) {
        match (&mut *self.unsaved.lock(), changed) {
            (Some(ids), Changed::These(events)) => ids.extend(events.iter().map(Event::id)),
            (unsaved, _) => *unsaved = None,
        }
        let mut due = self.due.lock();
        *due = due.iter().copied().chain([Instant::now() + delay]).min();
        self.changed.send_replace(());
    }
}

impl Saver {
    pub(crate) fn new(
        interest: &'static str,
        last_good: LastGood,
        current: &Current,
        trial: Option<Trial>,
        timeouts: Timeouts,
    ) -> Self {
        let (snapshot, changed) = (current.snapshot.clone(), current.changed.subscribe());
        let (due, unsaved) = (current.due.clone(), current.unsaved.clone());
        let is_newest = trial.as_ref().is_some_and(|trial| trial.is_of_newest(&last_good));
        let tail = current.lock().as_ref().filter(|_| is_newest).and_then(|loaded| last_good.tail(loaded));
        let fold_at = (is_newest && last_good.ends_in_journal()).then(|| Instant::now() + timeouts.fold);
        Self { interest, last_good, snapshot, due, unsaved, changed, tail, fold_at, trial, timeouts }
    }

    /// Runs until the follower is dropped and its last snapshot is written.
    ///
    /// A failed write is retried even if nothing changes any more. Otherwise a disk that was full for a minute could
    /// bring revoked keys back at a start days later.
    pub(crate) async fn run(mut self) {
        let start = Instant::now();
        let (mut is_copied, mut is_golden) = (false, false);
        // Set while a change is not on disk.
        let mut due: Option<Instant> = None;
        let (mut write_at, mut copy_at) = (start, start + self.timeouts.copy);
        let mut golden_at = start + self.timeouts.golden;
        let mut passed_at = start + self.timeouts.trial;
        let (backoff, mut failures) = (Backoff { first: self.timeouts.write, max: PAUSE_MAX }, 0);
        loop {
            tokio::select! {
                changed = self.changed.changed() => match changed {
                    Ok(()) => {
                        let asked = self.due.lock().take();
                        due = due.into_iter().chain(asked).min();
                        (is_copied, is_golden) = (false, false);
                        copy_at = Instant::now() + self.timeouts.copy;
                        golden_at = Instant::now() + self.timeouts.golden;
                    }
                    Err(_) => break,
                },
                () = sleep_until(write_at.max(due.unwrap_or(start))), if due.is_some() => {
                    if self.save().await {
                        due = None;
                    }
                    failures = if due.is_some() { failures + 1 } else { 0 };
                    write_at = Instant::now() + backoff.delay(failures);
                }
                () = sleep_until(self.fold_at.unwrap_or(start)), if self.fold_at.is_some() && due.is_none() => {
                    (self.tail, due, is_copied) = (None, Some(Instant::now()), false);
                }
                () = sleep_until(copy_at), if !is_copied && due.is_none() => {
                    is_copied = self.write(LastGood::store_copy).await;
                    copy_at = Instant::now() + self.timeouts.copy;
                }
                () = sleep_until(golden_at), if !is_golden && self.fold_at.is_none() => {
                    is_golden = self.write(LastGood::store_golden).await;
                    golden_at = Instant::now() + self.timeouts.golden;
                }
                () = sleep_until(passed_at), if self.trial.is_some() => {
                    self.passed().await;
                    passed_at = Instant::now() + self.timeouts.trial;
                }
            }
        }
        if due.is_some() || self.fold_at.is_some() {
            self.tail = None;
            self.save().await;
        }
        // A regular shutdown does not count as a crash.
        self.passed().await;
    }

    /// Appends what has changed if that is possible, and stores the whole snapshot otherwise. Returns whether nothing is
    /// left to write.
    async fn save(&mut self) -> bool {
        let (snapshot, changed) = {
            let snapshot = self.snapshot.lock();
            (complete(snapshot.as_ref()), self.unsaved.lock().replace(BTreeSet::new()))
        };
        let (last_good, tail) = (self.last_good.clone(), self.tail.take());
        let Some(snapshot) = snapshot else {
            self.fold_at = None;
            return true;
        };
        let save = move || {
            if let Some((tail, changed)) = tail.zip(changed)
                && let Some(tail) = last_good.append(tail, &snapshot, &changed)?
            {
                return Ok((Some(tail), true));
            }
            last_good.store(&snapshot).map(|()| (last_good.tail(&snapshot), false))
        };
        let Some((tail, is_appended)) = self.result(tokio::task::spawn_blocking(save).await) else {
            return false;
        };
        self.tail = tail;
        self.fold_at = is_appended.then(|| self.fold_at.unwrap_or(Instant::now() + self.timeouts.fold));
        true
    }

    /// Returns whether nothing is left to write.
    async fn write(&self, store: fn(&LastGood, &Snapshot) -> io::Result<()>) -> bool {
        let Some(snapshot) = complete(self.snapshot.lock().as_ref()) else { return true };
        let last_good = self.last_good.clone();
        self.result(tokio::task::spawn_blocking(move || store(&last_good, &snapshot)).await).is_some()
    }

    async fn passed(&mut self) {
        let Some(trial) = self.trial.clone() else { return };
        if self.result(tokio::task::spawn_blocking(move || trial.passed()).await).is_some() {
            self.trial = None;
        }
    }

    fn result<T>(&self, written: Result<io::Result<T>, tokio::task::JoinError>) -> Option<T> {
        let error = match written {
            Ok(Ok(result)) => return Some(result),
            Ok(Err(error)) => error,
            Err(error) => io::Error::other(error),
        };
        tracing::warn!(
            interest = self.interest, %error,
            "cannot save the snapshot; retrying"
        );
        None
    }
}

/// Without what was left out of it, a partial snapshot must not become the newest one on disk.
fn complete(snapshot: Option<&Snapshot>) -> Option<Snapshot> {
    snapshot.filter(|snapshot| !snapshot.is_partial).cloned()
}

/// The longest wait between two attempts to write.
const PAUSE_MAX: Duration = Duration::from_secs(60);
const DELAY_MAX: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::snapshot::Changes;
    use types::UnixMs;
    use types::intent::{Limits, Position, Resource, Revision, Stored, Tenant};

    fn stored(tenant: Tenant) -> Stored {
        Stored { resource: Resource::Tenant(tenant), revision: Revision(1), created_unix_ms: UnixMs(1) }
    }

    fn tenant(number: u32) -> Tenant {
        Tenant::named(format!("t{number}").parse().unwrap())
    }

    #[test]
    fn in_a_large_snapshot_only_what_takes_rights_back_is_due_at_once() {
        let tenants = (0..20_000).map(|number| stored(tenant(number)));
        let mut snapshot = Snapshot::new(Position::default(), Revision(0), tenants);
        let put = |tenant| Event::Put(Arc::new(stored(tenant)));
        let limits = Limits { requests_per_minute: Some(5), ..Limits::NONE }.into();
        let delete = Event::Delete(Resource::Tenant(tenant(2)).id());
        for (events, seconds) in [
            (vec![put(tenant(20_000))], 20),
            (vec![put(Tenant { limits, ..tenant(1) })], 20),
            (vec![put(Tenant { policy: Some("eu-only".parse().unwrap()), ..tenant(1) })], 0),
            (vec![put(Tenant { suspended: true, ..tenant(3) })], 0),
            (vec![put(Tenant { models: Some(vec!["small".parse().unwrap()]).into(), ..tenant(4) })], 0),
            (vec![put(tenant(20_001)), delete], 0),
        ] {
            let changes = Changes { revision: Revision(2), events, expects_shrink: false };
            let applied = snapshot.apply(&changes);
            assert_eq!(save_delay(&snapshot, &applied).as_secs(), seconds, "{changes:?}");
        }
    }

    #[test]
    fn a_change_that_can_wait_does_not_delay_one_that_cannot() {
        let current = Current::new(None);
        for seconds in [60, 0, 60] {
            current.save_within(Duration::from_secs(seconds), Changed::Whole);
        }
        assert!(current.due.lock().is_some_and(|due| due <= Instant::now()));
    }
}
