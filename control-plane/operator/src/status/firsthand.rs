//! What a sandbox knows without its voters, which notice a dead process only after seconds, and may be dead themselves.
//! Pure.

use super::{Finding, State};
use std::collections::BTreeMap;
use types::RegionName;
use types::access::Role;

#[derive(Debug, Default)]
pub struct Firsthand {
    pub regions: BTreeMap<RegionName, State>,
    /// Each with the roles of its region whose silence it explains.
    pub findings: Vec<(Finding, Vec<Role>)>,
}

impl Firsthand {
    /// Its findings take the place, and the date, of those that only describe their effect.
    pub fn merge(&self, mut reported: Vec<Finding>) -> Vec<Finding> {
        let explain = |(own, roles): &(Finding, Vec<Role>)| {
            let is_effect = |it: &mut Finding| {
                it.region == own.region && roles.iter().any(|role| silence_of(*role).contains(&&*it.kind))
            };
            let replaced = Vec::from_iter(reported.extract_if(.., is_effect));
            for cause in reported.iter_mut().filter_map(|it| it.caused_by.as_mut()) {
                if replaced.iter().any(|it| it.id() == *cause) {
                    *cause = own.id();
                }
            }
            own.clone().since(replaced.iter().filter_map(|it| it.since_unix_ms).min())
        };
        let mut all = Vec::from_iter(self.findings.iter().map(explain));
        all.splice(..0, reported.extract_if(.., |it| it.kind == "regions"));
        all.extend(reported);
        all.sort_by_key(|finding| !finding.is_fault);
        all
    }
}

/// The kinds of findings that voters have when they do not hear a process.
fn silence_of(role: Role) -> &'static [&'static str] {
    match role {
        Role::ControlPlane => &["voter"],
        Role::RegionAgent => &["agent", "region", "unreachable"],
        Role::Edge => &["edges"],
        _ => &["name-servers"],
    }
}

/// The kinds that say little at a voter without a majority.
pub(super) const FROM_SILENCE: [&str; 6] = ["agent", "region", "regions", "edges", "host", "name-servers"];
