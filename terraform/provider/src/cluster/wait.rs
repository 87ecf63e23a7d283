//! Waits for a cluster that is being founded, repaired or upgraded.

use crate::api::Error;
use crate::protocol::{Diagnostic, Result};
use crate::provider::{Provider, tell};
use std::time::{Duration, Instant};

pub(super) struct Wait<'a> {
    provider: &'a Provider,
    timeout: Duration,
    began: Instant,
    untrusted_since: Option<Instant>,
    told: String,
}

impl<'a> Wait<'a> {
    pub(super) fn new(provider: &'a Provider, timeout: Duration) -> Self {
        Self { provider, timeout, began: Instant::now(), untrusted_since: None, told: String::new() }
    }

    /// Repeats a request until a voter serves it.
    pub(super) async fn reach<T, F>(&mut self, request: impl Fn() -> F) -> Result<T>
    where
        F: Future<Output = std::result::Result<T, Error>>,
    {
        loop {
            let cause = match request().await {
                Err(Error::Unreachable(cause)) => cause,
                Err(Error::Untrusted(cause))
                    if self.untrusted_since.get_or_insert_with(Instant::now).elapsed() < UNTRUSTED_MAX =>
                {
                    cause
                }
                result => return Ok(result?),
            };
            self.pause(format!("no voter responds:\n{cause}")).await?;
        }
    }

    /// Fails with what is `missing` if the time is up.
    pub(super) async fn pause(&mut self, missing: String) -> Result<()> {
        if self.began.elapsed() >= self.timeout {
            return Err(Diagnostic::new(
                format!("the cluster is not ready after {} s", self.timeout.as_secs()),
                format!(
                    "{missing}\n\nThe boot log of a host and `rhumb doctor` on it say why. Apply again to go on."
                ),
            ));
        }
        if missing != self.told {
            tell(&format!("waiting: {}", missing.replace('\n', " ")));
            self.told = missing;
        }
        self.provider.pause(INTERVAL).await
    }
}

/// Instances boot and install the package in a few minutes.
pub(super) const TIMEOUT: Duration = Duration::from_secs(30 * 60);
const INTERVAL: Duration = Duration::from_secs(1);
/// A new voter has no certificate for its address until it has copied the CA's key. After that, the CA is a wrong one.
const UNTRUSTED_MAX: Duration = Duration::from_secs(60);
