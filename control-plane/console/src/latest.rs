//! One thing that the console knows, read again when a visitor finds it too old.
//!
//! However many visitors there are, one read runs at a time. They wait for it only briefly, and a failed read keeps the
//! last value: a cluster in trouble is slow, and that is when the console is needed.

use operator::moment;
use parking_lot::Mutex;
use serde::Serialize;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use types::UnixMs;

pub(crate) struct Latest<T> {
    known: watch::Sender<ReadState<T>>,
    /// From the start of one read to that of the next.
    every: Duration,
    is_large: bool,
}

/// One [`Latest`] for each question that visitors have.
pub(crate) struct LatestBy<K, T>(Mutex<BTreeMap<K, Arc<Latest<T>>>>, Duration);

/// The last value and the last error, and when the next read is due.
struct ReadState<T> {
    value: Option<(Arc<T>, Instant, UnixMs)>,
    error: Option<String>,
    next_read: Instant,
    is_reading: bool,
}

/// The result of the last successful read, and why it is out of date, if it is.
pub(crate) struct CachedValue<T> {
    /// `None` until a read has succeeded.
    pub(crate) value: Option<Arc<T>>,
    /// `None` if the value is current.
    pub(crate) staleness: Option<Staleness>,
}

#[derive(Debug, Serialize)]
pub(crate) struct Staleness {
    /// `None` without a value.
    read_at: Option<UnixMs>,
    /// The error of the last read.
    pub(crate) error: Option<String>,
}

impl<T: Send + Sync + 'static> Latest<T> {
    pub(crate) fn new(every: Duration) -> Self {
        let known = ReadState { value: None, error: None, next_read: Instant::now(), is_reading: false };
        Self { known: watch::Sender::new(known), every, is_large: false }
    }

    /// For what grows with the number of tenants. A read may take long, and is followed by a far longer pause, so that an
    /// open page does not keep a voter busy.
    pub(crate) fn large(every: Duration) -> Self {
        Self { is_large: true, ..Self::new(every) }
    }

    pub(crate) async fn get(
        &self,
        read_timeout: Duration,
        read: impl Future<Output = operator::Result<T>> + Send + 'static,
    ) -> CachedValue<T> {
        let is_due = self.known.send_if_modified(|known| {
            let is_due = !known.is_reading && known.next_read <= Instant::now();
            if is_due {
                (known.is_reading, known.next_read) = (true, Instant::now() + self.every);
            }
            is_due
        });
        if is_due {
            tokio::spawn(keep(self.known.clone(), self.is_large, read));
        }
        let _ = timeout(read_timeout, self.known.subscribe().wait_for(|known| !known.is_reading)).await;
        let ReadState { value, error, .. } = &*self.known.borrow();
        let is_current =
            error.is_none() && value.as_ref().is_some_and(|it| it.1.elapsed() < self.every + LATE);
        CachedValue {
            value: value.as_ref().map(|(value, ..)| value.clone()),
            staleness: (!is_current)
                .then(|| Staleness { read_at: value.as_ref().map(|it| it.2), error: error.clone() }),
        }
    }

    /// Makes the next visitor read it again.
    pub(crate) fn expire(&self) {
        self.known.send_modify(|known| known.next_read = Instant::now());
    }
}

impl<K: Ord, T: Send + Sync + 'static> LatestBy<K, T> {
    pub(crate) fn new(every: Duration) -> Self {
        Self(Mutex::default(), every)
    }

    pub(crate) fn about(&self, question: K) -> Arc<Latest<T>> {
        let mut all = self.0.lock();
        if all.len() >= QUESTIONS_MAX && !all.contains_key(&question) {
            all.clear();
        }
        all.entry(question).or_insert_with(|| Arc::new(Latest::new(self.1))).clone()
    }
}

async fn keep<T: Send + 'static>(
    known: watch::Sender<ReadState<T>>,
    is_large: bool,
    read: impl Future<Output = operator::Result<T>> + Send + 'static,
) {
    let (began, within) = (Instant::now(), if is_large { LARGE_READ_MAX } else { READ_MAX });
    // In a task of its own, so that a panic does not leave it reading for ever.
    let read = match tokio::spawn(timeout(within, read)).await {
        Ok(Ok(read)) => read.map_err(|error| error.to_string()),
        _ => Err(format!("no response from the control plane within {within:?}")),
    };
    known.send_modify(|known| {
        known.is_reading = false;
        if is_large && read.is_ok() {
            known.next_read = known.next_read.max(began + began.elapsed() * LARGE_PERIOD);
        }
        known.error =
            read.map(|value| known.value = Some((Arc::new(value), Instant::now(), moment::now()))).err();
    });
}

impl<T> CachedValue<T> {
    pub(crate) fn value(&self) -> Option<&T> {
        self.value.as_deref()
    }
}

impl<T> CachedValue<Vec<T>> {
    pub(crate) fn rows(&self) -> &[T] {
        self.value().map_or(&[], Vec::as_slice)
    }
}

/// A status takes several timeouts in a row if a voter hangs.
const READ_MAX: Duration = Duration::from_secs(12);
const LARGE_READ_MAX: Duration = Duration::from_secs(120);
/// A large read takes a tenth of the time at most.
const LARGE_PERIOD: u32 = 10;
const QUESTIONS_MAX: usize = 64;
const LATE: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::{pending, ready};

    #[tokio::test(start_paused = true)]
    async fn visitors_share_one_read_and_outlast_one_that_hangs() {
        let (second, latest) = (Duration::from_secs(1), Latest::new(Duration::from_secs(1)));
        let seen = |seen: CachedValue<u8>| {
            (seen.value().copied(), seen.staleness.map(|staleness| staleness.error.is_some()))
        };
        assert_eq!(seen(latest.get(second, ready(Ok(1))).await), (Some(1), None));
        assert_eq!(seen(latest.get(second, ready(Ok(2))).await), (Some(1), None), "it is not due");
        latest.expire();
        assert_eq!(seen(latest.get(second, pending()).await), (Some(1), None));
        assert_eq!(seen(latest.get(LATE + second, ready(Ok(3))).await), (Some(1), Some(false)), "old");
        assert_eq!(seen(latest.get(READ_MAX, ready(Ok(4))).await), (Some(1), Some(true)), "failed");
        assert_eq!(seen(latest.get(second, ready(Ok(5))).await), (Some(5), None));
    }

    #[tokio::test(start_paused = true)]
    async fn a_large_read_may_take_long_and_is_repeated_rarely() {
        let (took, latest) = (2 * READ_MAX, Latest::large(Duration::from_secs(1)));
        let read = |value: u8| async move {
            tokio::time::sleep(took).await;
            Ok(value)
        };
        assert_eq!(latest.get(2 * took, read(1)).await.value(), Some(&1));
        tokio::time::advance(8 * took).await;
        let seen = latest.get(2 * took, read(2)).await;
        assert!(seen.value() == Some(&1) && seen.staleness.is_some(), "the page shows its age");
        tokio::time::advance(took).await;
        assert_eq!(latest.get(2 * took, read(3)).await.value(), Some(&3));
    }
}
