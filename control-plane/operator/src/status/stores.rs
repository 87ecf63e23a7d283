//! What is wrong with the stores of regions, and with what is in them. Pure.

use super::Finding;
use crate::moment;
use crate::names::{NAMED_MAX, listed};
use std::collections::BTreeMap;
use std::time::Duration;
use telemetry::FindingKind;
use types::UnixMs;
use types::admin::stores::{DamagedJob, ErasureState, StoreState, Stores};

pub(super) fn findings(
    Stores { stores, erasures, older_edges, damaged_jobs }: &Stores,
    now: UnixMs,
) -> Vec<Finding> {
    let mut found = Vec::from_iter(stores.iter().filter_map(failing));
    found.extend(damaged_jobs.iter().map(damaged));
    let mut unknown = BTreeMap::<_, u64>::new();
    for hidden in stores.iter().flat_map(|store| &store.content.hidden).filter(|it| it.is_unknown) {
        *unknown.entry(&hidden.owner).or_default() += hidden.items;
    }
    for (owner, items) in unknown.into_iter().take(NAMED_MAX) {
        let problem = format!(
            "stores have {items} files, batches or responses of {owner}, a tenant that was lost by a restore or removed by a file"
        );
        let next = format!(
            "create tenant {} again and run `rhumb store adopt {owner}`, or run `rhumb store erase {owner}`",
            owner.tenant
        );
        found.push(Finding::warning(problem, next).about(FindingKind::UnknownOwner, owner));
    }
    let is_late = |it: &&ErasureState| it.ended_unix_ms.is_none() && it.ordered_unix_ms + LATE_AFTER < now;
    for ErasureState { name, ordered_unix_ms, waits_for, .. } in
        erasures.iter().filter(is_late).take(NAMED_MAX)
    {
        let problem = format!(
            "the erasure of the data of {}, ordered on {}, has not ended in {}",
            name.owner,
            moment::shown(*ordered_unix_ms),
            listed(&Vec::from_iter(waits_for))
        );
        let next = "`rhumb store list` shows the edge that sweeps each store, and why it fails";
        found.push(Finding::warning(problem, next).about(FindingKind::LateErasure, name));
    }
    if let Some(edge) = older_edges.first()
        && stores.iter().any(|store| store.content.items > Some(0))
    {
        let problem =
            format!("the edge {edge} runs an older release, which erases files without a grace period");
        let next = "upgrade it before you restore the cluster, or change a store or what tenants keep";
        found.push(Finding::warning(problem, next).about(FindingKind::OlderSweeper, ""));
    }
    found
}

fn damaged(DamagedJob { id, tenant, region, directory }: &DamagedJob) -> Finding {
    let problem =
        format!("{id} of tenant {tenant} cannot run, because it is damaged in the store of {region}");
    let next = format!("restore {directory} from a copy, or delete its `order` and `log` to give the job up");
    Finding::warning(problem, next).about(FindingKind::DamagedJob, id).in_region(region)
}

fn failing(StoreState { region, url, is_former, content, .. }: &StoreState) -> Option<Finding> {
    let problem = format!("expired or erased data may stay in a store: {}", content.problem.as_ref()?);
    let url = url.as_deref().unwrap_or("none");
    let next = if *is_former {
        format!("let edges reach it again; if it is gone for good, run `rhumb store forget {region} '{url}'`")
    } else {
        "let edges list and delete there, and lift any hold on its objects".to_owned()
    };
    Some(
        Finding::warning(problem, next)
            .about(FindingKind::Store, format!("{region} {url}"))
            .in_region(region),
    )
}

/// Far longer than the largest tenant takes.
const LATE_AFTER: Duration = Duration::from_mins(15);

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{from_value, json};

    #[test]
    fn unknown_owners_and_late_erasures_are_findings_and_a_grace_period_is_none() {
        let hidden = |owner, is_unknown| json!({"owner": owner, "is_unknown": is_unknown, "items": 2, "erased_unix_ms": 9});
        let erasure = |name, ended| json!({"name": name, "ordered_unix_ms": 0, "ended_unix_ms": ended, "items_left": 1, "waits_for": ["us"]});
        let stores = from_value(json!({
            "stores": [{"region": "us", "is_former": false, "items": 4, "hidden": [hidden("lost.1", true), hidden("acme.1", false)]}],
            "erasures": [erasure("a.1/all/1", None), erasure("b.1/all/1", Some(5))],
        }));
        let stores = stores.unwrap();
        let subjects = |minutes: u64| {
            Vec::from_iter(findings(&stores, UnixMs(minutes * 60_000)).into_iter().map(|it| it.subject))
        };
        assert_eq!(subjects(14), ["lost.1"]);
        assert_eq!(subjects(16), ["lost.1", "a.1/all/1"]);
    }
}
