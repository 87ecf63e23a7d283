//! Repeats a call of the library while its error is likely to pass.

use crate::Error;
use std::time::Duration;

/// Awaits `$call` until it succeeds, `$pause` returns nothing for its error, or the attempts are used up.
///
/// It is a macro because the future of an async closure that borrows mutably cannot be declared `Send`.
macro_rules! retry {
    ($pause:path, $call:expr) => {{
        let mut attempts = 1;
        loop {
            let error = match $call.await {
                Ok(value) => break Ok(value),
                Err(error) => $crate::Error::from_library(error),
            };
            match $pause(&error).filter(|_| attempts < $crate::retry::ATTEMPTS_MAX) {
                Some(pause) => tokio::time::sleep(pause).await,
                None => break Err(error),
            }
            attempts += 1;
        }
    }};
}
pub(crate) use retry;

/// The CA has not acted on a request whose nonce it rejects, so any request may be repeated.
pub(crate) fn bad_nonce(error: &Error) -> Option<Duration> {
    error.is_bad_nonce().then_some(Duration::ZERO)
}

/// For reads in the middle of an order. A certificate that is issued but not fetched counts against the CA's limits.
pub(crate) fn outage(error: &Error) -> Option<Duration> {
    let pause = error.is_unreachable().then(|| error.retry_after().unwrap_or(OUTAGE_PAUSE));
    bad_nonce(error).or(pause.filter(|pause| *pause <= OUTAGE_PAUSE_MAX))
}

/// The library tries three nonces in each. If a CA rejects every second one, one request in 16 million fails.
pub(crate) const ATTEMPTS_MAX: u32 = 8;
const OUTAGE_PAUSE: Duration = Duration::from_secs(2);
/// The caller handles a longer one.
const OUTAGE_PAUSE_MAX: Duration = Duration::from_secs(15);
