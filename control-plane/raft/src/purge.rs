//! Keeps a log within a number of bytes. openraft counts only entries, and one may have megabytes.

use crate::replicated::Replicated;
use crate::{Inner, Raft};
use std::sync::Weak;
use std::time::Duration;

/// Whenever the log is longer than `bytes_max`, takes a snapshot and purges all but half as much. Ends with the voter.
pub(crate) async fn keep_short<S: Replicated>(inner: Weak<Inner<S>>, bytes_max: u64) {
    let Some(mut applied) = inner.upgrade().map(|inner| inner.machine.next()) else { return };
    while let Some(voter) = inner.upgrade().map(Raft) {
        if !begin_purge(voter, bytes_max).await && applied.changed().await.is_err() {
            return;
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Returns false if there is nothing to do. Only what is in a snapshot is purged, so it may take a second call.
async fn begin_purge<S: Replicated>(voter: Raft<S>, bytes_max: u64) -> bool {
    let Inner { log, raft, .. } = &*voter.0;
    if log.bytes() <= bytes_max {
        return false;
    }
    let Some(last) = log.last_before(bytes_max / 2) else { return false };
    let has_snapshot = voter.progress().snapshot >= last;
    raft.trigger().purge_log(last).await.is_ok() && (has_snapshot || raft.trigger().snapshot().await.is_ok())
}

const PAUSE: Duration = Duration::from_secs(1);
