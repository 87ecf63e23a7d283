//! Which certificates the processes of a cluster accept.

use super::{Digest, Holder};
use crate::cluster_version::ClusterVersion;
use crate::time::UnixMs;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Every process keeps a copy on its disk. Copies only move forward, so a revoked certificate stays revoked when a voter
/// is behind, or was restored from a backup.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trust {
    /// Certificates in PEM; the first one signs. Empty until the authority is changed for the first time.
    pub authorities: Vec<String>,
    /// Grows with each change of `authorities`.
    pub generation: u64,
    /// Certificates of these holders are refused if they were enrolled before this time.
    pub revoked: BTreeMap<Holder, UnixMs>,
    /// In PEM: former authorities, each followed by its certificate for the key of the next. They lead from the pin in an
    /// older token to the authority that signs now.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub endorsements: Vec<String>,
}

impl Trust {
    pub fn has_revoked(&self, holder: &Holder, enrolled: UnixMs) -> bool {
        self.revoked.get(holder).is_some_and(|before| enrolled < *before)
    }

    pub fn revoke(&mut self, holder: Holder, before: UnixMs) {
        self.add(holder, before);
        self.forget_oldest(ClusterVersion::NEWEST);
    }

    /// How many revocations the voters of a cluster keep. The larger number is a week in which each of 10,000 hosts is
    /// replaced twice, and still fits into one message with the longest names.
    pub fn revoked_max(version: ClusterVersion) -> usize {
        if version < ClusterVersion::HOLDS_LARGE_FLEETS { 5_000 } else { 20_000 }
    }

    /// Forgets what a cluster of this version has no room for.
    pub fn forget_oldest(&mut self, version: ClusterVersion) {
        let surplus = self.revoked.len().saturating_sub(Self::revoked_max(version));
        if surplus == 0 {
            return;
        }
        // Certificates of processes live for days. Those of operators may have been made for years.
        let processes = self.revoked.iter().filter(|(holder, _)| matches!(holder, Holder::Process(..)));
        let mut processes = Vec::from_iter(processes.map(|(holder, before)| (*before, holder)));
        processes.sort_unstable();
        let oldest = Vec::from_iter(processes.into_iter().take(surplus).map(|(_, holder)| holder.clone()));
        for holder in oldest {
            self.revoked.remove(&holder);
        }
    }

    /// Equal for equal trust, in any process.
    pub fn digest(&self) -> Digest {
        Digest::from_content(&serde_json::to_vec(self).expect("the keys of its map are text"))
    }

    /// This trust, with all that `other` has added.
    pub fn merged(&self, other: &Self) -> Self {
        let (newer, older) = if other.generation >= self.generation { (other, self) } else { (self, other) };
        let mut merged = newer.clone();
        for (holder, before) in &older.revoked {
            merged.add(holder.clone(), *before);
        }
        merged.forget_oldest(ClusterVersion::NEWEST);
        merged
    }

    fn add(&mut self, holder: Holder, before: UnixMs) {
        let revoked = self.revoked.entry(holder).or_insert(before);
        *revoked = before.max(*revoked);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn holder(text: &str) -> Holder {
        text.parse().unwrap()
    }

    #[test]
    fn older_trust_takes_nothing_back() {
        let edge = holder("edge/us-east/e1");
        let mut older = Trust { authorities: vec!["old".to_owned()], generation: 1, ..Trust::default() };
        older.revoke(edge.clone(), UnixMs(10));
        let mut newer = Trust { authorities: vec!["new".to_owned()], generation: 2, ..Trust::default() };
        newer.revoke(edge.clone(), UnixMs(20));
        assert_eq!((newer.merged(&older), older.merged(&newer)), (newer.clone(), newer.clone()));
        assert!(newer.has_revoked(&edge, UnixMs(19)) && !newer.has_revoked(&edge, UnixMs(20)));
    }

    #[test]
    fn oldest_process_is_forgotten_but_no_operator() {
        let mut trust = Trust::default();
        trust.revoke(holder("operator/ada"), UnixMs(1));
        for number in 0..Trust::revoked_max(ClusterVersion::NEWEST) as u64 {
            trust.revoke(holder(&format!("edge/us-east/e{number}")), UnixMs(2 + number));
        }
        let is_revoked = |text| trust.has_revoked(&holder(text), UnixMs(0));
        assert!(
            is_revoked("operator/ada") && !is_revoked("edge/us-east/e0") && is_revoked("edge/us-east/e1")
        );
    }
}
