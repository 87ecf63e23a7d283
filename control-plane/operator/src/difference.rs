//! Compares resources with the cluster's, and turns the differences into changes that fail if someone else changes the
//! same resources first. Pure.

use crate::document::Document;
use crate::moment;
use crate::resources::Resources;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use types::UnixMs;
use types::intent::{
    Change, Comeback, Expect, Kind, Operation, Removal, Resource, ResourceId, Revision, Stored,
};

/// One resource that differs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Difference {
    pub id: ResourceId,
    pub action: Action,
    /// The fields that differ, for a change.
    pub fields: Vec<Field>,
    /// The earlier removal, if this addition brings back what was removed; otherwise null.
    pub removed: Option<RemovedBefore>,
    #[serde(skip)]
    pub(crate) change: Change,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, JsonSchema)]
pub struct RemovedBefore {
    pub revision: Revision,
    pub unix_ms: UnixMs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Action {
    Add,
    Change,
    Remove,
}

/// Null = absent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Field {
    pub field: String,
    pub before: Value,
    pub after: Value,
}

/// All differences. With `prune`, resources that the file leaves out are removed, for the kinds it has.
pub(crate) fn between(known: &Resources, wanted: &Document, prune: bool) -> Vec<Difference> {
    let mut differences: Vec<Difference> =
        wanted.resources.values().filter_map(|resource| Difference::new(known, resource)).collect();
    if prune {
        let left_out = known
            .iter()
            .filter(|(id, _)| wanted.kinds.contains(&id.kind()) && !wanted.resources.contains_key(*id));
        differences.extend(left_out.map(|(_, stored)| Difference::removal(stored)));
    }
    differences
}

/// Changes to resources that were also changed by others after revision `since`, one line each.
pub(crate) fn overtaken(known: &Resources, differences: &[Difference], since: Revision) -> Vec<String> {
    let newer = |difference: &Difference| {
        let changed = known.get(&difference.id)?.revision;
        let id = &difference.id;
        (changed > since).then(|| {
            format!("{id}: was changed at revision {changed}, but the file is from revision {since}")
        })
    };
    differences.iter().filter_map(newer).collect()
}

/// The additions of kinds whose removals the control plane may remember.
pub(crate) fn added(differences: &[Difference]) -> Vec<ResourceId> {
    let is_asked = |it: &&Difference| it.action == Action::Add && it.writes_permissions();
    differences.iter().filter(is_asked).map(|difference| difference.id.clone()).collect()
}

/// Marks additions that bring back what was removed. Returns those that the file must not bring back, one line each:
/// keys, all that were removed after its revision and, without a revision, issuers and tools. With `restore` it may bring
/// back everything.
pub(crate) fn restored(
    differences: &mut [Difference],
    removals: &[Removal],
    since: Option<Revision>,
    restore: bool,
) -> Vec<String> {
    let removals: BTreeMap<&ResourceId, &Removal> =
        removals.iter().map(|removal| (&removal.id, removal)).collect();
    let mut refused = Vec::new();
    for difference in differences {
        let Some(Removal { id, revision, removed_unix_ms, .. }) = removals.get(&difference.id) else {
            continue;
        };
        let removed = RemovedBefore { revision: *revision, unix_ms: *removed_unix_ms };
        let age = match since {
            Some(since) if since < *revision => Some(format!("the file is from revision {since}")),
            None if lets_clients_in(id.kind()) => {
                Some("the file has no revision that shows its age".to_owned())
            }
            // The file may be that of another cluster, or its revision may have been raised by hand.
            Some(_) if id.kind().comeback() == Some(Comeback::OnlyByRestore) => {
                Some("the file still has it".to_owned())
            }
            Some(_) | None => None,
        };
        match age.filter(|_| !restore) {
            Some(age) => refused.push(format!("{id}: was {}, but {age}", removed.shown(id.kind()))),
            None => {
                difference.removed = Some(removed);
                difference.allow_removed();
            }
        }
    }
    refused
}

/// The permissions that a file from before a restore must not write, one line each. Leaves out those that [`restored`]
/// has refused.
///
/// The restored cluster knows of no removal or restriction after its backup. Edges do, but they accept whatever is
/// written later.
pub(crate) fn possibly_undone(differences: &[Difference], known_removals: &[Removal]) -> Vec<String> {
    let known: BTreeSet<&ResourceId> = known_removals.iter().map(|removal| &removal.id).collect();
    let is_refused = |it: &Difference| known.contains(&it.id) && it.removed.is_none();
    let why = "may have been removed or restricted after the backup, and the file is from before the restore";
    let written = differences.iter().filter(|it| it.writes_permissions() && !is_refused(it));
    written.map(|it| format!("{}: {why}", it.id)).collect()
}

fn lets_clients_in(kind: Kind) -> bool {
    kind.comeback().is_some_and(|it| it != Comeback::AlsoFromUndatedFile)
}

impl From<Change> for Difference {
    fn from(change: Change) -> Self {
        let action = if matches!(change.operation, Operation::Put(_)) { Action::Add } else { Action::Remove };
        Self { id: change.operation.id(), action, fields: Vec::new(), removed: None, change }
    }
}

impl Difference {
    /// The change that makes one resource as wanted; none if it is already.
    pub(crate) fn new(known: &Resources, wanted: &Resource) -> Option<Self> {
        let put = |expect| Self::from(Change { expect, operation: Operation::Put(wanted.clone()) });
        let Some(kept) = known.get(&wanted.id()) else { return Some(put(Expect::Absent)) };
        (kept.resource != *wanted).then(|| Self {
            action: Action::Change,
            fields: fields(&kept.resource, wanted),
            ..put(Expect::Revision(kept.revision))
        })
    }

    pub(crate) fn removal(stored: &Stored) -> Self {
        let operation = Operation::Delete(stored.resource.id());
        Change { expect: Expect::Revision(stored.revision), operation }.into()
    }

    /// Whether it adds or changes a right, or something else that can forbid requests.
    fn writes_permissions(&self) -> bool {
        let Operation::Put(resource) = &self.change.operation else { return false };
        resource.kind().is_right() || resource.restriction().is_some()
    }

    /// Lets an addition succeed although the resource was removed before.
    pub(crate) fn allow_removed(&mut self) {
        if self.change.expect == Expect::Absent {
            self.change.expect = Expect::AbsentOrRemoved;
        }
    }
}

impl RemovedBefore {
    /// `revoked at revision 7 (2026-11-20 15:04 UTC)`.
    fn shown(&self, kind: Kind) -> String {
        let removed = if kind == Kind::Key { "revoked" } else { "removed" };
        format!("{removed} at revision {} ({})", self.revision, moment::shown(self.unix_ms))
    }
}

impl fmt::Display for Difference {
    /// One line per field: `~ tenant/acme  limits.requests_per_minute: 10 -> 20`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { id, action, fields, removed, .. } = self;
        match action {
            Action::Add => match removed {
                Some(removed) => write!(f, "+ {id}  was {}, comes back", removed.shown(id.kind())),
                None => write!(f, "+ {id}"),
            },
            Action::Remove => write!(f, "- {id}"),
            Action::Change => {
                for (at, Field { field, before, after }) in fields.iter().enumerate() {
                    let line =
                        format!("~ {id}  {field}: {} -> {}", shown(field, before), shown(field, after));
                    write!(f, "{}{line}", if at > 0 { "\n" } else { "" })?;
                }
                Ok(())
            }
        }
    }
}

/// The value of a field. A date, and a number of seconds that is hard to read, are explained behind it.
fn shown(field: &str, value: &Value) -> String {
    match value.as_u64() {
        _ if value.is_null() => "(none)".to_owned(),
        Some(at) if field.ends_with("_unix_ms") => format!("{at} ({})", moment::shown(UnixMs(at))),
        Some(seconds @ 1..) if field.ends_with("_seconds") && seconds.is_multiple_of(86_400) => {
            format!("{seconds} ({}d)", seconds / 86_400)
        }
        Some(seconds @ 1..) if field.ends_with("_seconds") && seconds.is_multiple_of(3_600) => {
            format!("{seconds} ({}h)", seconds / 3_600)
        }
        _ => value.to_string(),
    }
}

fn fields(before: &Resource, after: &Resource) -> Vec<Field> {
    let (before, after) = (flat(before), flat(after));
    let names: BTreeSet<&String> = before.keys().chain(after.keys()).collect();
    let value = |of: &BTreeMap<String, Value>, name: &str| of.get(name).cloned().unwrap_or(Value::Null);
    names
        .into_iter()
        .map(|name| Field { field: name.clone(), before: value(&before, name), after: value(&after, name) })
        .filter(|field| field.before != field.after)
        .collect()
}

/// Fields by path, as in errors: `engine.slots`, `placements[0].region`.
fn flat(resource: &Resource) -> BTreeMap<String, Value> {
    fn add(path: String, value: Value, into: &mut BTreeMap<String, Value>) {
        match value {
            Value::Object(fields) => {
                for (name, value) in fields {
                    let path = if path.is_empty() { name } else { format!("{path}.{name}") };
                    add(path, value, into);
                }
            }
            Value::Array(items) if items.iter().any(Value::is_object) => {
                for (at, item) in items.into_iter().enumerate() {
                    add(format!("{path}[{at}]"), item, into);
                }
            }
            plain => {
                into.insert(path, plain);
            }
        }
    }
    let mut fields = BTreeMap::new();
    add(String::new(), inner(resource), &mut fields);
    fields
}

/// A resource's own fields, without its kind.
pub fn inner(resource: &Resource) -> Value {
    match serde_json::to_value(resource).expect("plain data serialises") {
        Value::Object(kinds) => kinds.into_iter().next().map_or(Value::Null, |(_, fields)| fields),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::document::tests::{WHOLE, known};

    fn lines(before: &str, after: &str, prune: bool) -> Vec<String> {
        let differences = between(&known(before), &Document::parse(after).unwrap(), prune);
        differences.iter().map(ToString::to_string).collect()
    }

    const TWO: &str = "[[model]]\nname = 'm'\n[[tenant]]\nname = 'acme'\nlimits.requests_per_minute = 10\n[[tenant]]\nname = 'beta'\n";

    #[test]
    fn equal_resources_have_no_difference() {
        assert_eq!(lines(TWO, TWO, true), Vec::<String>::new());
    }

    #[test]
    fn a_change_names_its_fields_and_prune_keeps_to_the_kinds_of_the_file() {
        let after = "[[tenant]]\nname = 'acme'\nlimits.requests_per_minute = 20\npolicy = 'gold'\n[[tenant]]\nname = 'new'\n";
        let changed =
            "~ tenant/acme  limits.requests_per_minute: 10 -> 20\n~ tenant/acme  policy: (none) -> \"gold\"";
        assert_eq!(lines(TWO, after, false), [changed, "+ tenant/new"]);
        assert_eq!(lines(TWO, after, true), [changed, "+ tenant/new", "- tenant/beta"]);
    }

    #[test]
    fn nested_fields_are_named_as_faults_name_them() {
        let deployment = |replicas: u32, slots: u32| {
            let version = format!("sha256:{}", "07".repeat(32));
            format!(
                "[[deployment]]\nmodel = 'm'\nversion = '{version}'\nplacements = [{{ region = 'a', replicas_per_node = \
                 {replicas} }}]\n[deployment.engine]\nslots = {slots}\n"
            )
        };
        assert_eq!(
            lines(&deployment(2, 8), &deployment(3, 4), false),
            ["~ deployment/m  engine.slots: 8 -> 4\n~ deployment/m  placements[0].replicas_per_node: 2 -> 3"]
        );
    }

    /// What `apply` refuses and shows for a file from revision `since`, if the key was revoked at revision 7 and the
    /// tenant removed at revision 5.
    fn apply_after_removals(since: Option<u64>, restore: bool) -> (Vec<String>, Vec<String>) {
        let file = format!(
            "[[key]]\nid = '{}'\ntenant = 'acme'\nhash = '{}'\n[[tenant]]\nname = 'acme'\n[[tenant]]\nname = 'new'\n",
            "a".repeat(16),
            "01".repeat(32)
        );
        let mut differences = between(&known(""), &Document::parse(&file).unwrap(), false);
        let added = added(&differences);
        let removals = [(&added[0], 5), (&added[2], 7)].map(|(id, revision)| Removal {
            id: id.clone(),
            revision: Revision(revision),
            removed_unix_ms: UnixMs(1_800_000_000_000),
            expires_unix_ms: None,
            created_unix_ms: None,
        });
        let refused = restored(&mut differences, &removals, since.map(Revision), restore);
        let shown = differences.iter().map(ToString::to_string).collect();
        let expects = differences.into_iter().map(|difference| difference.change.expect);
        let allowed = expects.filter(|expect| *expect == Expect::AbsentOrRemoved).count();
        assert_eq!(allowed, if restore { 2 } else { 2 - refused.len() });
        (refused, shown)
    }

    #[test]
    fn an_old_file_brings_back_nothing_that_was_removed() {
        let key = format!("key/{}", "a".repeat(16));
        let when = "(2027-01-15 08:00 UTC)";
        let refused = |since, restore| apply_after_removals(since, restore).0;
        let old = [
            format!("tenant/acme: was removed at revision 5 {when}, but the file is from revision 4"),
            format!("{key}: was revoked at revision 7 {when}, but the file is from revision 4"),
        ];
        assert_eq!(refused(Some(4), false), old);
        assert_eq!(refused(Some(6), false).len(), 1);
        assert_eq!(refused(None, false).len(), 1, "a tenant needs no revision");
        assert!(refused(None, false)[0].starts_with(&key));
        assert_eq!(refused(Some(4), true), [""; 0]);
        let shown = [
            "+ tenant/acme  was removed at revision 5 (2027-01-15 08:00 UTC), comes back".to_owned(),
            "+ tenant/new".to_owned(),
            format!("+ {key}  was revoked at revision 7 {when}, comes back"),
        ];
        assert_eq!(apply_after_removals(Some(7), true), (vec![], shown.to_vec()));
        let newer = format!("{key}: was revoked at revision 7 {when}, but the file still has it");
        assert_eq!(refused(Some(7), false), [newer], "its revision may be that of another cluster");
    }

    #[test]
    fn a_file_from_before_a_removal_brings_back_no_right_of_any_kind() {
        let file = Document::parse(WHOLE).unwrap();
        for kind in Kind::managed_by_operators() {
            let id = file.resources.keys().find(|id| id.kind() == kind).expect("a sample of each kind");
            let mut now = known(WHOLE);
            now.remove(id);
            let is_refused = |since: Option<u64>, restore| {
                let mut differences = between(&now, &file, false);
                let removal = |id| Removal {
                    id,
                    revision: Revision(8),
                    removed_unix_ms: UnixMs(1),
                    expires_unix_ms: None,
                    created_unix_ms: None,
                };
                let removals = Vec::from_iter(added(&differences).into_iter().map(removal));
                !restored(&mut differences, &removals, since.map(Revision), restore).is_empty()
            };
            let opens_edges = [Kind::Key, Kind::Issuer, Kind::Tool].contains(&kind);
            let is_right = opens_edges || [Kind::Policy, Kind::Tenant, Kind::Guard].contains(&kind);
            let can_forbid = [Kind::Model, Kind::Region].contains(&kind);
            assert_eq!(is_refused(Some(7), false), is_right || can_forbid, "{kind}: the file is older");
            assert_eq!(is_refused(None, false), opens_edges, "{kind}: the file has no revision");
            assert_eq!(is_refused(Some(8), false), kind == Kind::Key, "{kind}: the file is newer");
            assert!(!is_refused(Some(7), true), "{kind}: --restore");
            assert!(!is_refused(None, true), "{kind}: --restore without a revision");
        }
    }

    #[test]
    fn a_file_from_before_a_restore_writes_no_permission_of_any_kind() {
        let file = Document::parse(WHOLE).unwrap();
        let permissions = [
            Kind::Key,
            Kind::Issuer,
            Kind::Tool,
            Kind::Policy,
            Kind::Tenant,
            Kind::Guard,
            Kind::Model,
            Kind::Region,
        ];
        for kind in Kind::managed_by_operators() {
            let id = file.resources.keys().find(|id| id.kind() == kind).expect("a sample of each kind");
            let mut backup = known(WHOLE);
            backup.remove(id);
            // The backup may know of a removal before the file, or after it, but not of a second one.
            for removed_at in [None, Some(5), Some(9)] {
                let mut differences = between(&backup, &file, false);
                let removal = |id| {
                    Some(Removal {
                        id,
                        revision: Revision(removed_at?),
                        removed_unix_ms: UnixMs(1),
                        expires_unix_ms: None,
                        created_unix_ms: None,
                    })
                };
                let removals = Vec::from_iter(added(&differences).into_iter().filter_map(removal));
                let mut refused = restored(&mut differences, &removals, Some(Revision(7)), false);
                refused.extend(possibly_undone(&differences, &removals));
                assert_eq!(refused.len(), usize::from(permissions.contains(&kind)), "{kind}: {refused:?}");
            }
        }
    }

    #[test]
    fn a_file_from_before_a_restore_does_not_lift_a_later_suspension() {
        let file = Document::parse(&TWO.replace("= 10", "= 20")).unwrap();
        let [refused] = &possibly_undone(&between(&known(TWO), &file, false), &[])[..] else { panic!() };
        assert!(refused.starts_with("tenant/acme: may have been removed or restricted"), "{refused}");
    }

    #[test]
    fn an_old_file_loosens_no_restriction() {
        let restricted = |expires: &str, models: &str, regions: &str, limit: u32| {
            format!(
                "[[policy]]\nname = 'gold'\n{regions}[[tenant]]\nname = 'acme'\npolicy = 'gold'\n\
                 limits.requests_per_minute = {limit}\n[[key]]\nid = '{}'\ntenant = 'acme'\nhash = '{}'\n{expires}{models}",
                "a".repeat(16),
                "01".repeat(32)
            )
        };
        let now = known(&restricted("expires_unix_ms = 5\n", "models = ['m']\n", "regions = ['a']\n", 1));
        for (old, id) in [
            (restricted("", "models = ['m']\n", "regions = ['a']\n", 1), "key/"),
            (restricted("expires_unix_ms = 5\n", "", "regions = ['a']\n", 1), "key/"),
            (restricted("expires_unix_ms = 5\n", "models = ['m']\n", "", 1), "policy/gold"),
            (restricted("expires_unix_ms = 5\n", "models = ['m']\n", "regions = ['a']\n", 2), "tenant/acme"),
        ] {
            let differences = between(&now, &Document::parse(&old).unwrap(), false);
            let [refused] = &overtaken(&now, &differences, Revision(6))[..] else { panic!("{old}") };
            assert!(refused.starts_with(id), "{refused}");
            assert_eq!(overtaken(&now, &differences, Revision(7)), [""; 0], "it knows the restriction");
        }
    }

    #[test]
    fn changes_fail_if_others_changed_the_same_resource() {
        let known = known(TWO);
        let wanted = Document::parse("[[tenant]]\nname = 'acme'\n[[tenant]]\nname = 'new'\n").unwrap();
        let expects: Vec<Expect> =
            between(&known, &wanted, true).into_iter().map(|difference| difference.change.expect).collect();
        let kept = Expect::Revision(Revision(7));
        assert_eq!(expects, [kept, Expect::Absent, kept]);
    }
}
