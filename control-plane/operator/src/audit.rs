//! Who changed what.

use crate::cluster::{Cluster, call};
use types::access::{AuditEntry, BrokenChain};

#[derive(Debug, thiserror::Error)]
pub enum NotIntact {
    #[error("the export is not intact")]
    Export(#[source] BrokenChain),
    #[error("the cluster's audit log is not intact")]
    Log(#[source] BrokenChain),
    #[error(
        "the export ends with entry {export}, but the cluster's log with {log}: entries were removed, or it was restored"
    )]
    Shorter { export: u64, log: u64 },
    #[error(
        "entry {0} differs between the export and the cluster: its log was rewritten, or it was restored"
    )]
    Differs(u64),
    #[error("the cluster's audit log does not continue the export")]
    Gap(#[source] BrokenChain),
}

/// The newest `last` entries after this number, oldest first; all if `last` is 0.
pub async fn read(cluster: &Cluster, after: u64, last: u64) -> crate::Result<Vec<AuditEntry>> {
    call(cluster.operator().audit(after, last)).await
}

/// The latest entry that has this among its changes. It tells a removal that is repeated from a name that is mistyped.
pub async fn find(cluster: &Cluster, is_meant: impl Fn(&str) -> bool) -> Option<AuditEntry> {
    let entries = read(cluster, 0, 0).await.ok()?;
    entries.into_iter().rfind(|entry| entry.what.split([';', ',']).map(str::trim).any(&is_meant))
}

/// Checks an earlier export and the cluster's log, and joins them to one chain.
pub fn verify(mut export: Vec<AuditEntry>, log: Vec<AuditEntry>) -> Result<Vec<AuditEntry>, NotIntact> {
    AuditEntry::verify(&export).map_err(NotIntact::Export)?;
    AuditEntry::verify(&log).map_err(NotIntact::Log)?;
    let Some(last) = export.last().cloned() else { return Ok(log) };
    let newest = log.last().map_or(0, |entry| entry.number);
    if newest < last.number {
        return Err(NotIntact::Shorter { export: last.number, log: newest });
    }
    if log.iter().any(|entry| entry.number == last.number && *entry != last) {
        return Err(NotIntact::Differs(last.number));
    }
    export.extend(log.into_iter().filter(|entry| entry.number > last.number));
    AuditEntry::verify(&export).map_err(NotIntact::Gap)?;
    Ok(export)
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::UnixMs;

    fn log(whats: &str) -> Vec<AuditEntry> {
        whats.chars().fold(Vec::new(), |mut log, what| {
            log.push(AuditEntry::after(log.last(), UnixMs(1), "operator/ada".parse().unwrap(), what.into()));
            log
        })
    }

    #[test]
    fn log_that_was_rewritten_as_a_whole_is_found_by_an_export() {
        let problem = |current: &[AuditEntry]| {
            let error = verify(log("abc"), current.to_vec()).err()?;
            Some(std::error::Error::source(&error).map_or(error.to_string(), ToString::to_string))
        };
        assert_eq!(
            [problem(&log("abc")), problem(&log("abcde")[1..]), problem(&log("abcde")[3..])],
            [None, None, None]
        );
        assert!(problem(&log("aXcd")).unwrap().contains("was rewritten"));
        assert!(problem(&log("aXcd")[3..]).unwrap().contains("was replaced"));
        assert!(problem(&log("ab")).unwrap().contains("were removed"));
        assert!(problem(&log("abcde")[4..]).unwrap().contains("entry 5 follows entry 3"));
    }
}
