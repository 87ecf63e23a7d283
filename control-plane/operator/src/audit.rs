//! Who changed what.

use crate::cluster::{Cluster, call};
use std::collections::BTreeMap;
use telemetry::Entity;
use types::access::{AuditEntry, BrokenChain, Effect, Touched};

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

/// `what` for people: `revoked key ID of tenant acme` instead of `delete key/ID`, as far as the entry knows.
pub fn in_words(entry: &AuditEntry) -> String {
    let in_words = |part: &str| {
        let text = part.trim_end_matches([',', ';', ' ']);
        let id = text.strip_prefix("put ").or_else(|| text.strip_prefix("delete "));
        match entry.changes.iter().find(|touched| Some(touched.id.as_str()) == id) {
            Some(touched) => sentence(touched) + &part[text.len()..],
            None => part.to_owned(),
        }
    };
    entry.what.split_inclusive("; ").flat_map(|part| part.split_inclusive(", ")).map(in_words).collect()
}

/// What a change is about; nothing for a kind of a newer release.
pub(crate) fn entities(touched: &Touched) -> Vec<Entity> {
    touched.id.parse().map(|id| Entity::changed_with(&id, &touched.fields)).unwrap_or_default()
}

fn sentence(Touched { id, effect, tenant, fields }: &Touched) -> String {
    let (kind, name) = id.split_once('/').unwrap_or((id, ""));
    // Commands take the beginning of a digest too.
    let name = name.strip_prefix("sha256:").and_then(|digits| digits.get(..12)).unwrap_or(name);
    let owner = tenant.as_ref().map(|tenant| format!(" of tenant {tenant}")).unwrap_or_default();
    let subject = format!("{kind} {name}{owner}");
    match (effect, kind) {
        (Effect::Added, "drain") => format!("drained {name}"),
        (Effect::Removed, "drain") => format!("undrained {name}"),
        (Effect::Added, "freeze") => "froze rollouts".to_owned(),
        (Effect::Removed, "freeze") => "ended the freeze".to_owned(),
        (Effect::Added, "rollout") => format!("started a rollout of {name}"),
        (Effect::Removed, "key") => format!("revoked {subject}"),
        (Effect::Added, _) => format!("added {subject}"),
        (Effect::Removed, _) => format!("removed {subject}"),
        (Effect::Unchanged, _) => format!("left {subject} as it was"),
        (Effect::Changed, _) if fields.is_empty() => format!("replaced the secret of {subject}"),
        (Effect::Changed, _) => format!("changed {subject} ({})", fields.join(", ")),
    }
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
    if log.iter().any(|entry| entry.number == last.number && entry.hash != last.hash) {
        return Err(NotIntact::Differs(last.number));
    }
    // No hash covers them, and an export by an earlier release has none.
    let described = BTreeMap::from_iter(
        export.iter().filter(|it| !it.changes.is_empty()).map(|it| (it.number, &it.changes)),
    );
    if let Some(other) =
        log.iter().find(|it| described.get(&it.number).is_some_and(|known| **known != it.changes))
    {
        return Err(NotIntact::Differs(other.number));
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

    fn described(what: &str, changes: serde_json::Value) -> AuditEntry {
        let entry = AuditEntry::after(None, UnixMs(1), "operator/ada".parse().unwrap(), what.to_owned());
        AuditEntry { changes: serde_json::from_value(changes).unwrap(), ..entry }
    }

    #[test]
    fn changes_are_put_in_words_as_far_as_they_are_described() {
        let entry = described(
            "remove host eu/a; delete key/k, put tenant/acme, put tenant/acme2, and 3 more",
            serde_json::json!([
                {"id": "key/k", "effect": "removed", "tenant": "acme"},
                {"id": "tenant/acme", "effect": "changed", "fields": ["limits", "policy"]},
            ]),
        );
        let expected = "remove host eu/a; revoked key k of tenant acme, changed tenant acme (limits, policy), \
                        put tenant/acme2, and 3 more";
        assert_eq!(in_words(&entry), expected);
    }

    #[test]
    fn an_export_also_vouches_for_the_descriptions_that_it_has() {
        let owned_by = |tenant| {
            described("put key/k", serde_json::json!([{"id": "key/k", "effect": "added", "tenant": tenant}]))
        };
        assert!(matches!(
            verify(vec![owned_by("acme")], vec![owned_by("globex")]),
            Err(NotIntact::Differs(1))
        ));
        assert!(
            verify(vec![AuditEntry { changes: Vec::new(), ..owned_by("acme") }], vec![owned_by("acme")])
                .is_ok()
        );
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
