//! Tells systemd how this process is. Without systemd, nothing happens.

use sd_notify::NotifyState;

/// The process listens. It must not wait for a leader or an intent: the first host of a cluster would never start.
pub fn ready() {
    notify(&[NotifyState::Ready]);
}

/// This process replaces the one that systemd has started, which must not end before this call.
pub fn takes_over() {
    notify(&[NotifyState::MainPid(std::process::id())]);
}

/// systemd kills a process that does not say this within `WatchdogSec`.
pub fn is_alive() {
    notify(&[NotifyState::Watchdog]);
}

pub fn is_listening() -> bool {
    std::env::var_os("NOTIFY_SOCKET").is_some()
}

fn notify(state: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(state) {
        tracing::warn!(%error, "cannot notify systemd");
    }
}
