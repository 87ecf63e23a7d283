//! Waits for a condition, and fails the test instead of hanging.

use std::fmt::Debug;
use std::panic::Location;
use std::time::Duration;

/// What a probe returns: `true`, `Some` and `Ok` end the wait. The last `Err` is printed if the test fails.
pub trait Outcome {
    type Value;

    fn into_result(self) -> Result<Self::Value, String>;
}

impl Outcome for bool {
    type Value = ();

    fn into_result(self) -> Result<(), String> {
        self.then_some(()).into_result()
    }
}

impl<T> Outcome for Option<T> {
    type Value = T;

    fn into_result(self) -> Result<T, String> {
        self.ok_or_else(String::new)
    }
}

impl<T, E: Debug> Outcome for Result<T, E> {
    type Value = T;

    fn into_result(self) -> Result<T, String> {
        self.map_err(|seen| format!("; last seen: {seen:?}"))
    }
}

/// Repeats `probe` until it succeeds.
pub async fn eventually<O: Outcome>(what: &str, probe: impl AsyncFnMut() -> O) -> O::Value {
    eventually_within(what, TIMEOUT, probe).await
}

/// The same, where the time is part of the test's claim.
pub async fn eventually_within<O: Outcome>(
    what: &str,
    timeout: Duration,
    mut probe: impl AsyncFnMut() -> O,
) -> O::Value {
    let (mut seen, mut pause) = (String::new(), Duration::ZERO);
    let probes = async {
        loop {
            match probe().await.into_result() {
                Ok(value) => return value,
                Err(now) => (seen, pause) = (now, longer(pause)),
            }
            tokio::time::sleep(pause).await;
        }
    };
    let value = tokio::time::timeout(timeout, probes).await;
    value.unwrap_or_else(|_| panic!("not within {timeout:?}: {what}{seen}"))
}

/// Awaits a future that would never end if the code under test were broken.
#[track_caller]
pub fn soon<T>(future: impl Future<Output = T>) -> impl Future<Output = T> {
    let caller = Location::caller();
    async move {
        let value = tokio::time::timeout(SOON, future).await;
        value.unwrap_or_else(|_| panic!("not within {SOON:?}: {caller}"))
    }
}

/// For tests without a runtime.
pub mod blocking {
    use super::{Outcome, TIMEOUT, longer};
    use std::time::{Duration, Instant};

    #[track_caller]
    pub fn eventually<O: Outcome>(what: &str, probe: impl FnMut() -> O) -> O::Value {
        eventually_within(what, TIMEOUT, probe)
    }

    #[track_caller]
    pub fn eventually_within<O: Outcome>(
        what: &str,
        timeout: Duration,
        mut probe: impl FnMut() -> O,
    ) -> O::Value {
        let (began, mut pause) = (Instant::now(), Duration::ZERO);
        loop {
            match probe().into_result() {
                Ok(value) => return value,
                Err(seen) => assert!(began.elapsed() < timeout, "not within {timeout:?}: {what}{seen}"),
            }
            pause = longer(pause);
            std::thread::sleep(pause);
        }
    }
}

/// Short waits end promptly, and long ones leave the CPU to the code under test.
fn longer(pause: Duration) -> Duration {
    (2 * pause).clamp(Duration::from_millis(1), Duration::from_millis(50))
}

/// Enough for several elections on a busy machine, and less than the minute that tests use for "never".
const TIMEOUT: Duration = Duration::from_secs(45);
const SOON: Duration = Duration::from_secs(20);
