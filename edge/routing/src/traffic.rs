//! Divides the requests of a model between its versions: pins first, then shares, then the rollout.
//!
//! A draw depends only on the conversation. So all edges agree without any state, and a conversation that has come to
//! the new version stays there while the percentage rises.

use crate::hash::{bytes, mix};
use crate::health::Health;
use crate::table::Traffic;
use types::intent::{Rollout, Split};
use types::{ModelVersion, Monotonic, RegionName, TenantName};

/// The parts of a request that decide which version it gets.
#[derive(Debug, Clone, Copy)]
pub struct DrawInput<'a> {
    pub tenant: &'a TenantName,
    /// A hash that is the same for all its turns, at all edges.
    pub conversation: u64,
    /// The regions that the tenant may use; `None` for all.
    pub regions: Option<&'a [RegionName]>,
    pub here: &'a RegionName,
}

/// Why a request gets a version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Drawn {
    Deployed,
    Pinned(ModelVersion),
    Share(ModelVersion),
    /// By the percentage of this region.
    Rollout {
        region: RegionName,
        percent: u8,
        is_new: bool,
    },
}

impl Traffic {
    pub fn draw(&self, health: &mut Health, request: DrawInput<'_>, now: Monotonic) -> Drawn {
        match self.split.as_ref().and_then(|split| by_split(split, request)) {
            Some(Drawn::Share(version)) if health.is_failing(version, request.regions, now) => {
                return Drawn::Deployed;
            }
            Some(drawn) => return drawn,
            None => {}
        }
        let Some(rollout) = &self.rollout else { return Drawn::Deployed };
        let Some(region) = home(health, rollout, request, now) else { return Drawn::Deployed };
        match rollout.percent(&region) {
            0 => Drawn::Deployed,
            // Each rollout begins with other conversations.
            percent => {
                let is_new = percentile(request.conversation, rollout.started_unix_ms.0) < percent;
                Drawn::Rollout { region, percent, is_new }
            }
        }
    }

    /// The version that gets a copy. Whole conversations are copied, so that it sees realistic hits in its cache.
    pub fn shadow(&self, request: DrawInput<'_>) -> Option<ModelVersion> {
        let shadow = self.split.as_ref()?.shadow?;
        (percentile(request.conversation, SHADOW_SALT) < shadow.percent).then_some(shadow.version)
    }
}

fn by_split(split: &Split, request: DrawInput<'_>) -> Option<Drawn> {
    if let Some(version) = split.pins.get(request.tenant) {
        return Some(Drawn::Pinned(*version));
    }
    let tenant_hash = || bytes(&[request.tenant.as_str().as_bytes()]);
    let mut left = percentile(if split.by_tenant { tenant_hash() } else { request.conversation }, SHARE_SALT);
    for share in &split.shares {
        let Some(rest) = left.checked_sub(share.percent) else { return Some(Drawn::Share(share.version)) };
        left = rest;
    }
    None
}

/// The nearest region that may serve the request and has either version. When one is lost, its requests take part in the
/// step of the next.
fn home(
    health: &mut Health,
    rollout: &Rollout,
    request: DrawInput<'_>,
    now: Monotonic,
) -> Option<RegionName> {
    health.catch_up(rollout.from, now);
    health.catch_up(rollout.to, now);
    let (index, here) = (&health.index, health.index.region(request.here)?);
    let pools = index.pools(rollout.from).iter().zip(index.pools(rollout.to));
    let serving = index.regions.iter().zip(pools).filter(|(_, (old, new))| old.is_ready() || new.is_ready());
    let allowed = serving
        .map(|(region, _)| region)
        .filter(|it| request.regions.is_none_or(|all| all.contains(&it.name)));
    allowed.min_by_key(|it| (it.name != *request.here, it.rtt_us.get(here))).map(|region| region.name.clone())
}

/// From 0 to 99.
fn percentile(hash: u64, salt: u64) -> u8 {
    (mix(hash, salt) % 100) as u8
}

const SHARE_SALT: u64 = 1;
const SHADOW_SALT: u64 = 2;

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{from_value, json};
    use std::time::Duration;
    use types::intent::{Revision, Stored};
    use types::{LoadFrame, LoadState, UnixMs};

    const OLD: ModelVersion = ModelVersion::from_digest([1; 32]);
    const NEW: ModelVersion = ModelVersion::from_digest([2; 32]);

    /// The conversations of 10,000 that an edge in `near` gives to the new version, which has 80 % in `far`.
    fn drawn_new(near_percent: u8, serving: &[&str], residency: Option<&str>) -> Vec<u64> {
        let rollout = json!({
            "model": "m", "from": OLD, "to": NEW, "regions": ["far", "near"], "started_unix_ms": 7, "state": "running",
            "percents": {"near": near_percent, "far": 80},
        });
        let mut resources = vec![json!({ "rollout": rollout })];
        for (region, longitude_e6) in [("far", 90_000_000), ("near", 0)] {
            resources.extend([
                json!({"region": {"name": region, "latitude_e6": 0, "longitude_e6": longitude_e6}}),
                json!({"zone": {"region": region, "name": "a"}}),
                json!({"node": {"node": format!("{region}/n"), "zone": "a", "ingress": "[::1]:1", "server_name": "n"}}),
            ]);
        }
        let store = |json| Stored {
            resource: from_value(json).unwrap(),
            revision: Revision(1),
            created_unix_ms: UnixMs(1),
        };
        let (here, now) = ("near".parse().unwrap(), Monotonic::default());
        let table = crate::from_intent::build(Vec::from_iter(resources.into_iter().map(store)).iter(), &here)
            .unwrap();
        let mut health = Health::default();
        health.follow(&table);
        let frame = LoadFrame { state: LoadState::Serving, replicas: 1, ..LoadFrame::default() };
        for region in serving {
            health.probe_answered(
                &format!("{region}/n").parse().unwrap(),
                &[(OLD, frame)],
                Duration::ZERO,
                now,
            );
        }
        let (tenant, regions) = ("t".parse().unwrap(), residency.map(|region| [region.parse().unwrap()]));
        let is_new = |conversation: &u64| {
            let (conversation, regions) = (*conversation, regions.as_ref().map(|it| &it[..]));
            let request = DrawInput { tenant: &tenant, conversation, regions, here: &here };
            matches!(table.traffic["m"].draw(&mut health, request, now), Drawn::Rollout { is_new: true, .. })
        };
        (0..10_000).filter(is_new).collect()
    }

    #[test]
    fn the_nearest_allowed_region_that_serves_sets_the_percentage_and_no_conversation_moves_back() {
        let both = ["near", "far"];
        let percent = |drawn: Vec<u64>| (drawn.len() + 250) / 500 * 5;
        assert_eq!(percent(drawn_new(5, &both, None)), 5);
        assert_eq!(drawn_new(0, &both, None), [0; 0]);
        assert_eq!(percent(drawn_new(5, &both, Some("far"))), 80);
        assert_eq!(percent(drawn_new(5, &["far"], None)), 80);
        assert_eq!(drawn_new(5, &["far"], Some("near")), [0; 0]);
        let later = drawn_new(25, &both, None);
        assert!(drawn_new(5, &both, None).iter().all(|conversation| later.contains(conversation)));
    }
}
