//! The difference between a layout and what Route 53 has. It is pure.

use super::checks::{HealthCheck, Target};
use super::layout::Layout;
use super::owner::{Owner, is_within};
use super::records::{Change, Key, RecordSet};
use crate::Error;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// The record sets at the domain and below it, ours and others.
pub(super) type Present = BTreeMap<Key, RecordSet>;

#[derive(Debug, Default)]
pub(super) struct Checks {
    pub ids: BTreeMap<Target, String>,
    pub missing: Vec<Target>,
    /// The ids of those that no edge needs, and of duplicates from calls that overlapped.
    pub stale: Vec<String>,
}

/// Fails if a record of the user would answer for one of our names, or delegate it to other name servers.
pub(super) fn check_clashes(layout: &Layout, present: &Present, owner: &Owner) -> Result<(), Error> {
    let is_apex = |name: &str| present.contains_key(&(name.to_owned(), "SOA".to_owned(), None));
    let clash = present.values().filter(|set| !owner.owns_set(set)).find(|set| match set.kind.as_str() {
        "A" | "AAAA" | "CNAME" => layout.names.contains(&set.name),
        "NS" => !is_apex(&set.name) && layout.names.iter().any(|name| is_within(name, &set.name)),
        _ => false,
    });
    clash.map_or(Ok(()), |set| {
        Err(Error::Clash { name: set.name.trim_end_matches('.').to_owned(), kind: set.kind.clone() })
    })
}

pub(super) fn checks(layout: &Layout, mut present: Vec<HealthCheck>, owner: &Owner) -> Checks {
    present.retain(|check| owner.owns_check(check));
    // So that every leader keeps the same one of two duplicates.
    present.sort_by(|one, other| one.id.cmp(&other.id));
    let mut checks = Checks::default();
    for target in layout.sets.values().filter_map(|(_, target)| *target).collect::<BTreeSet<_>>() {
        match present.iter().position(|check| target.is_checked_by(&check.health_check_config)) {
            Some(index) => drop(checks.ids.insert(target, present.remove(index).id)),
            None => checks.missing.push(target),
        }
    }
    checks.stale = present.into_iter().map(|check| check.id).collect();
    checks
}

/// Route 53 validates a batch in order, so no alias may lack its target at any step.
pub(super) fn changes(
    layout: &Layout,
    ids: &BTreeMap<Target, String>,
    present: &Present,
    owner: &Owner,
) -> Vec<Change> {
    let wanted = layout.sets.values().map(|(set, target)| RecordSet {
        health_check_id: target.and_then(|target| ids.get(&target).cloned()),
        ..set.clone()
    });
    let changed = wanted.filter(|set| present.get(&set.key()).is_none_or(|old| essence(old) != essence(set)));
    let stale = present.values().filter(|set| owner.owns_set(set) && !layout.sets.contains_key(&set.key()));
    let (new_aliases, new_edges): (Vec<_>, Vec<_>) = changed.partition(RecordSet::is_alias);
    let (old_aliases, old_edges): (Vec<_>, Vec<_>) = stale.cloned().partition(RecordSet::is_alias);
    [("DELETE", old_aliases), ("UPSERT", new_edges), ("UPSERT", new_aliases), ("DELETE", old_edges)]
        .into_iter()
        .flat_map(|(action, sets)| {
            sets.into_iter().map(move |set| Change { action, resource_record_set: set })
        })
        .collect()
}

/// Without the spelling of addresses, and without the location: the identifier stands for that, so an operator's bias
/// stays.
fn essence(set: &RecordSet) -> RecordSet {
    let mut set = RecordSet { geo_proximity_location: None, ..set.clone() };
    for record in &mut set.resource_records.resource_record {
        if let Ok(address) = record.value.parse::<IpAddr>() {
            record.value = address.to_string();
        }
    }
    set
}

#[cfg(test)]
mod tests;
