//! Finds the changes of a write by which more chats are kept, or by which an export is read. Only an admin may make them. Pure.

use state::State;
use std::collections::BTreeMap;
use types::intent::{Change, ExportName, Operation, Policy, Resource, ResourceId, Tenant, Transcripts};

/// Each policy and tenant of which more is kept afterwards, and each rollout with a new export, in words for the audit log.
pub(crate) fn raised(state: &State, changes: &[Change]) -> Vec<String> {
    let stored = |id: &ResourceId| state.get(id).map(|stored| &stored.resource);
    let written = || {
        changes.iter().filter_map(|change| match &change.operation {
            Operation::Put(resource) => Some(resource),
            Operation::Delete(_) => None,
        })
    };
    let by_id = BTreeMap::from_iter(written().map(|resource| (resource.id(), resource)));
    let after = |id: &ResourceId| by_id.get(id).copied().or_else(|| stored(id));
    let raise = |new: &Resource| {
        let id = new.id();
        let (before, after) = match new {
            Resource::Policy(_) => (of_policy(stored(&id)), of_policy(Some(new))?),
            // A tenant may also get a policy that has transcripts already.
            Resource::Tenant(Tenant { policy: Some(name), .. }) => {
                let policy = ResourceId::Policy(name.clone());
                let former = stored(&id).and_then(Resource::granted_by);
                if former.as_ref() == Some(&policy) {
                    return None;
                }
                (former.and_then(|former| of_policy(stored(&former))), of_policy(after(&policy))?)
            }
            Resource::Rollout(_) => {
                let export = export_of(Some(new)).filter(|it| Some(*it) != export_of(stored(&id)))?;
                return Some(format!("evaluate {id} on {export}"));
            }
            _ => return None,
        };
        let (percent, seconds) = (after.percent(), after.keep_seconds);
        after
            .exceeds(before)
            .then(|| format!("keep transcripts of {id}: {percent} % of the chats, for {seconds} s"))
    };
    written().filter_map(raise).collect()
}

fn export_of(resource: Option<&Resource>) -> Option<&ExportName> {
    match resource? {
        Resource::Rollout(rollout) => rollout.evaluation.as_ref()?.export.as_ref(),
        _ => None,
    }
}

fn of_policy(resource: Option<&Resource>) -> Option<Transcripts> {
    match resource? {
        Resource::Policy(Policy { transcripts, .. }) => **transcripts,
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, from_value, json};
    use state::{Head, Record};
    use types::intent::Expect;

    fn policy(name: &str, keep_seconds: u32, per_million: u32) -> Value {
        json!({"policy": {"name": name, "transcripts": {"keep_seconds": keep_seconds, "per_million": per_million}}})
    }

    #[test]
    fn every_way_to_keep_more_is_found_and_no_other_change() {
        let tenant = |name, policy| json!({"tenant": {"name": name, "policy": policy}});
        let plain = json!({"policy": {"name": "plain"}});
        let known = [policy("kept", 7200, 10), plain, tenant("on", "kept"), tenant("off", "plain")];
        let record = |json| Record::Resource(kit::intent::stored(from_value(json).unwrap(), 1).into());
        let state = State::restore(Head::default(), known.map(record));
        for (written, expected) in [
            (vec![policy("plain", 3600, 1)], 1),
            (vec![policy("kept", 7201, 1)], 1),
            (vec![policy("kept", 3600, 11)], 1),
            (vec![tenant("off", "kept")], 1),
            (vec![tenant("new", "kept")], 1),
            (vec![policy("new", 3600, 1), tenant("off", "new")], 2),
            (vec![policy("kept", 3600, 10), tenant("on", "kept")], 0),
            (vec![json!({"policy": {"name": "kept"}}), tenant("off", "kept")], 0),
            (vec![tenant("on", "plain")], 0),
        ] {
            let put = |json: &Value| Change {
                expect: Expect::Anything,
                operation: Operation::Put(from_value(json.clone()).unwrap()),
            };
            assert_eq!(
                raised(&state, &Vec::from_iter(written.iter().map(put))).len(),
                expected,
                "{written:?}"
            );
        }
    }
}
