//! What each call of Terraform gets, once the provider is configured.

use crate::api::Api;
use crate::protocol::{Diagnostic, Result};
use crate::settings::Settings;
use std::io::Write;
use std::sync::OnceLock;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

pub struct Provider {
    pub settings: Settings,
    api: OnceLock<Result<Api>>,
    stop: CancellationToken,
}

impl Provider {
    pub fn new(settings: Settings, stop: CancellationToken) -> Self {
        Self { settings, api: OnceLock::new(), stop }
    }

    /// Does not connect. Fails if a setting is missing, unknown or invalid.
    pub fn api(&self) -> Result<&Api> {
        self.api
            .get_or_init(|| Api::new(&self.settings, self.stop.clone()))
            .as_ref()
            .map_err(Diagnostic::clone)
    }

    /// Fails as soon as Terraform is interrupted. Every long wait is made of these.
    pub async fn pause(&self, duration: Duration) -> Result<()> {
        let paused = self.stop.run_until_cancelled(tokio::time::sleep(duration)).await;
        paused.ok_or_else(|| crate::api::Error::Interrupted.into())
    }
}

/// Says what a running apply waits for. The protocol has no call for that, so the line goes to Terraform's log
/// (`TF_LOG=warn`), and to the terminal if there is one.
pub fn tell(line: &str) {
    let _ = writeln!(std::io::stderr(), "[WARN] {line}");
    let terminal = std::fs::File::options().write(true).open("/dev/tty");
    let _ = terminal.and_then(|mut terminal| writeln!(terminal, "rhumb: {line}"));
}
