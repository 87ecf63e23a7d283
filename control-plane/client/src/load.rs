//! Chooses the saved snapshot that a process starts with: the newest that can be read, is accepted, and is not suspected
//! of crashes. If there is none, suspected ones are better than nothing.

use crate::last_good::{BadFile, LastGood, Trial};
use crate::snapshot::Snapshot;
use std::io;
use std::path::PathBuf;
use types::error::chain;

/// Returns the first snapshot that `offer` accepts. Otherwise, `offer` returns the reason.
pub(crate) fn load(
    last_good: &LastGood,
    interest: &'static str,
    mut offer: impl FnMut(&Snapshot) -> Result<(), String>,
) -> io::Result<Option<(Snapshot, Trial)>> {
    let candidates = last_good.candidates()?;
    // Crashes may have had another cause, such as an operator who killed the process.
    let regular = candidates.iter().map(|path| (path, false));
    let in_order = regular.chain(candidates.iter().map(|path| (path, true)));
    let mut newest = None;
    for (path, is_last_resort) in in_order {
        let newer = newest.filter(|newest| *newest != path);
        let reason = match last_good.attempt(path, newer.map(PathBuf::as_path), is_last_resort) {
            Ok((snapshot, trial)) => match offer(&snapshot) {
                Ok(()) => {
                    report(interest, &snapshot, newer.is_some(), last_good.has_rights);
                    return Ok(Some((snapshot, trial)));
                }
                Err(refused) => {
                    let _ = trial.withdraw();
                    refused
                }
            },
            // It says nothing about this cluster.
            Err(bad @ BadFile::Foreign) => {
                tracing::warn!(interest, file = %path.display(), reason = %bad, "saved snapshot ignored");
                continue;
            }
            Err(bad) => chain(&bad),
        };
        assert!(!daemon::sabotage::is_off("damaged-state"), "{reason}");
        newest.get_or_insert(path);
        tracing::warn!(interest, file = %path.display(), reason, "saved snapshot skipped");
    }
    if newest.is_some() {
        tracing::warn!(interest, "no saved snapshot can be used; waiting for a voter");
    }
    Ok(None)
}

fn report(interest: &'static str, snapshot: &Snapshot, is_older: bool, has_rights: bool) {
    let revision = snapshot.position.revision;
    if is_older && has_rights {
        tracing::warn!(
            interest, %revision,
            "the newest permissions may be what crashes this process: keys, tenants, policies and guards that changed recently \
             are rejected until a voter responds; nothing that was revoked or restricted is allowed again"
        );
    } else if is_older {
        tracing::warn!(
            interest, %revision,
            "an older snapshot is in use until a voter responds; this concerns routes and deployments, not the permissions \
             of tenants, which are never older"
        );
    } else {
        tracing::info!(interest, %revision, "intent loaded from disk");
    }
}
