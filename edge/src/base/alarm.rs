//! Timers for timeouts that rarely expire.
//!
//! To set and cancel a timer of the runtime takes two locks and often a system call, and a request would do that four
//! times. So these stay set when a wait ends, and go back to their thread for the next request. A wait only resets its
//! timer if that is set too late, or has gone off too early.

use pin_project_lite::pin_project;
use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::task::coop::unconstrained;
use tokio::time::{Instant, Sleep, sleep_until};

#[derive(Default)]
pub(crate) struct Alarm {
    sleep: Option<Pin<Box<Sleep>>>,
    /// The waker of the task that the timer wakes.
    waker: Option<Waker>,
}

pin_project! {
    pub(crate) struct Timeout<F> {
        #[pin]
        work: F,
        time: Duration,
        due: Option<Instant>,
        alarm: Alarm,
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Elapsed;

thread_local! {
    /// `None` on threads that do not belong to one runtime for good.
    static SPARE: RefCell<Option<Vec<Pin<Box<Sleep>>>>> = const { RefCell::new(None) };
}

/// Lets alarms of this thread use each other's timers.
pub(crate) fn share_on_this_thread() {
    SPARE.set(Some(Vec::new()));
}

pub(crate) async fn sleep(time: Duration) {
    Alarm::default().at(Instant::now() + time).await;
}

/// The time begins when `work` first has to wait. If it never does, not even the clock is read.
pub(crate) fn timeout<F: Future>(time: Duration, work: F) -> Timeout<F> {
    Timeout { work, time, due: None, alarm: Alarm::default() }
}

impl Alarm {
    /// Waits until `due`.
    pub(crate) fn at(&mut self, due: Instant) -> impl Future<Output = ()> {
        poll_fn(move |cx| self.poll_at(due, cx))
    }

    /// Runs `work` until `due`. The caller can go on with it afterwards.
    pub(crate) fn timeout_at<F: Future>(
        &mut self,
        due: Instant,
        mut work: Pin<&mut F>,
    ) -> impl Future<Output = Result<F::Output, Elapsed>> {
        poll_fn(move |cx| match work.as_mut().poll(cx) {
            Poll::Ready(done) => Poll::Ready(Ok(done)),
            Poll::Pending => self.poll_at(due, cx).map(|()| Err(Elapsed)),
        })
    }

    fn poll_at(&mut self, due: Instant, cx: &mut Context<'_>) -> Poll<()> {
        let spare = || SPARE.with_borrow_mut(|spare| spare.as_mut()?.pop());
        let sleep = self.sleep.get_or_insert_with(|| spare().unwrap_or_else(|| Box::pin(sleep_until(due))));
        loop {
            if sleep.is_elapsed() || sleep.deadline() > due {
                if Instant::now() >= due {
                    return Poll::Ready(());
                }
                sleep.as_mut().reset(due);
            } else if self.waker.as_ref().is_some_and(|waker| waker.will_wake(cx.waker())) {
                return Poll::Pending;
            }
            self.waker = None;
            // Otherwise a task that has used up its turn would not be registered.
            if pin!(unconstrained(sleep.as_mut())).poll(cx).is_pending() {
                self.waker = Some(cx.waker().clone());
                return Poll::Pending;
            }
        }
    }
}

impl Drop for Alarm {
    fn drop(&mut self) {
        if let Some(sleep) = self.sleep.take() {
            // It fails while the thread ends.
            let _ = SPARE.try_with(|spare| {
                spare
                    .borrow_mut()
                    .as_mut()
                    .filter(|spare| spare.len() < SPARE_MAX)
                    .map(|spare| spare.push(sleep))
            });
        }
    }
}

impl<F: Future> Future for Timeout<F> {
    type Output = Result<F::Output, Elapsed>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.project();
        if let Poll::Ready(done) = this.work.poll(cx) {
            return Poll::Ready(Ok(done));
        }
        let due = *this.due.get_or_insert_with(|| Instant::now() + *this.time);
        this.alarm.poll_at(due, cx).map(|()| Err(Elapsed))
    }
}

/// For some hundred requests at once. Each keeps the memory of its last task until it goes off.
const SPARE_MAX: usize = 1024;

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    const STEP: Duration = Duration::from_millis(10);

    #[tokio::test]
    async fn earlier_waits_do_not_change_how_long_a_wait_takes() {
        let mut alarm = Alarm::default();
        for (left, waited) in [(1, 3), (9, 2), (0, 1)] {
            // This wait ends before its time, which is earlier or later than that of the next wait.
            let _ = alarm.at(Instant::now() + left * STEP).now_or_never();
            let due = Instant::now() + waited * STEP;
            alarm.at(due).await;
            let late = Instant::now().checked_duration_since(due);
            assert!(late.is_some_and(|late| late < 6 * STEP), "{left} then {waited}: {late:?}");
        }
    }

    #[tokio::test]
    async fn a_timer_of_another_request_ends_work_that_is_always_busy() {
        share_on_this_thread();
        let _ = sleep(Duration::from_secs(3600)).now_or_never();
        let (began, flood) = (Instant::now(), async {
            loop {
                tokio::task::consume_budget().await;
            }
        });
        assert_eq!(timeout(STEP, flood).await, Err::<(), _>(Elapsed));
        assert!(began.elapsed() >= STEP);
        assert_eq!(SPARE.take().map(|spare| spare.len()), Some(1));
    }
}
