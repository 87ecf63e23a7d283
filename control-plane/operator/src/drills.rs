//! The drills that have run against a cluster or a running sandbox, from what voters write into the audit log.

use crate::{Cluster, Result, audit};
use serde::Serialize;
use types::UnixMs;
use types::access::{AuditEntry, Holder};

/// One run of a drill.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Run {
    pub id: String,
    /// Earlier releases do not record it.
    pub name: Option<String>,
    pub title: String,
    pub by: Holder,
    pub began_unix_ms: UnixMs,
    /// Null while it runs, and if its runner has died or found no leader at the end.
    pub ended_unix_ms: Option<UnixMs>,
    pub verdict: Option<String>,
    /// Each with its targets. Only a cluster records them.
    pub faults: Vec<String>,
}

/// The latest, newest first.
pub async fn list(cluster: &Cluster) -> Result<Vec<Run>> {
    Ok(from_audit(&audit::read(cluster, 0, ENTRIES_MAX).await?))
}

/// `entries` are oldest first, and the result is newest first.
pub fn from_audit(entries: &[AuditEntry]) -> Vec<Run> {
    let mut runs = Vec::<Run>::new();
    for entry in entries {
        let Some((id, what)) = entry.what.strip_prefix("drill ").and_then(|it| it.split_once(": ")) else {
            continue;
        };
        let known = runs.iter_mut().rfind(|run| run.id == id && run.by == entry.by);
        match (what.split_once(' '), known) {
            (Some(("start", details)), None) => runs.push(Run::new(id, details, entry)),
            (Some(("fault", details)), Some(run)) => {
                run.faults.extend(details.split_once(' ').map(|(_number, fault)| fault.to_owned()));
            }
            (Some(("end", details)), Some(run)) => {
                run.ended_unix_ms = Some(entry.unix_ms);
                run.verdict = details.rsplit_once(": ").map(|(_, verdict)| verdict.to_owned());
            }
            _ => {}
        }
    }
    runs.into_iter().rev().take(RUNS_MAX).collect()
}

impl Run {
    /// `details` is `"TITLE", plan DIGEST, name "NAME"`.
    fn new(id: &str, details: &str, entry: &AuditEntry) -> Self {
        let (title, rest) = details.split_once("\", plan ").unwrap_or((details, ""));
        let name = rest.split_once(", name \"").and_then(|(_, name)| name.strip_suffix('"'));
        let plain = |text: &str| text.trim_start_matches('"').replace("\\\"", "\"");
        Self {
            id: id.to_owned(),
            name: name.map(plain),
            title: plain(title),
            by: entry.by.clone(),
            began_unix_ms: entry.unix_ms,
            ended_unix_ms: None,
            verdict: None,
            faults: Vec::new(),
        }
    }
}

/// About a megabyte.
const ENTRIES_MAX: u64 = 5_000;
const RUNS_MAX: usize = 50;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_is_put_together_from_its_entries() {
        let whats = [
            r#"drill 0a: start "Old", plan 77"#,
            r#"drill 0b: start "Say \"no\": now", plan 78, name "mine""#,
            "put tenant/acme",
            r#"drill 0b: fault 12 for 5s: {"kind":"kill"} edge/eu/e1"#,
            r#"drill 0b: end "mine": not reverted"#,
            r#"drill 0c: end "began before these entries": passed"#,
        ];
        let entry = |(what, at): (&str, u64)| {
            AuditEntry::after(None, UnixMs(at), "operator/ada".parse().unwrap(), what.into())
        };
        let runs = from_audit(&Vec::from_iter(whats.into_iter().zip(0..).map(entry)));
        let [new, old] = &runs[..] else { panic!("{runs:?}") };
        assert_eq!((&*old.title, &old.name, old.ended_unix_ms), ("Old", &None, None));
        assert_eq!((&*new.title, new.name.as_deref()), (r#"Say "no": now"#, Some("mine")));
        assert_eq!((new.verdict.as_deref(), new.ended_unix_ms), (Some("not reverted"), Some(UnixMs(4))));
        assert_eq!(new.faults, [r#"for 5s: {"kind":"kill"} edge/eu/e1"#]);
    }
}
