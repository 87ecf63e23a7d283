//! Removes the hosts of a group that have been silent for as long as their token allows.
//!
//! Silence counts from when this leader first noticed it, so an outage of the control plane removes nobody.

use crate::cluster::Cluster;
use crate::jobs::{Done, Job, JobError};
use state::plan;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};
use types::NodeKey;
use types::access::{Action, Host, Order};

#[derive(Clone)]
pub(crate) struct HostExpiry {
    cluster: Cluster,
    silences: Silences,
}

/// Since when each host that can expire has been silent.
#[derive(Clone, Default)]
struct Silences(BTreeMap<NodeKey, Instant>);

/// A host, and the silence after which it expires.
type Term = (NodeKey, Option<Duration>);

impl HostExpiry {
    pub(crate) fn new(cluster: Cluster) -> Self {
        Self { cluster, silences: Silences::default() }
    }

    fn terms(&self) -> Vec<Term> {
        let state = self.cluster.raft.state();
        state
            .access()
            .hosts()
            .map(|Host { name, silent_seconds, .. }| (name.clone(), silent_seconds.map(Duration::from_secs)))
            .collect()
    }
}

impl Job for HostExpiry {
    const NAME: &'static str = "host-expiry";
    const PERIOD: Duration = Duration::from_secs(5);

    async fn run(&mut self) -> Result<Done, JobError> {
        let terms = self.terms();
        if terms.iter().all(|(_, term)| term.is_none()) {
            return Ok(Done::default());
        }
        let heard = self.cluster.processes().await.into_iter().map(|process| process.host).collect();
        let expired = self.silences.expired(&terms, &heard, Instant::now());
        let Cluster { raft, access_control, dialer, .. } = &self.cluster;
        for host in &expired {
            let (by, changes) =
                (dialer.identity().current().name().holder(), plan::remove_nodes_of(&raft.state(), host));
            access_control.commit(by, Action::Order(Order::RemoveHost(host.clone())), changes, None).await?;
            tracing::info!(%host, "removed a host of a group that has been silent for too long");
        }
        Ok(Done::new(if expired.is_empty() {
            String::new()
        } else {
            format!("silent hosts removed: {}", expired.len())
        }))
    }
}

impl Silences {
    fn expired(&mut self, terms: &[Term], heard: &BTreeSet<NodeKey>, now: Instant) -> Vec<NodeKey> {
        // If even the hosts that stay are silent, the region is more likely cut off, and still serves its clients.
        let mut cut_off = BTreeSet::from_iter(
            terms.iter().filter(|(_, term)| term.is_none()).map(|(host, _)| &host.region),
        );
        cut_off.retain(|region| !heard.iter().any(|host| host.region == **region));
        let is_silent =
            |host: &NodeKey| !heard.is_empty() && !heard.contains(host) && !cut_off.contains(&host.region);
        let (before, mut expired) = (std::mem::take(&mut self.0), Vec::new());
        for (host, term) in
            terms.iter().filter_map(|(host, term)| Some((host, term.filter(|_| is_silent(host))?)))
        {
            let since = before.get(host).copied().unwrap_or(now);
            self.0.insert(host.clone(), since);
            expired.extend((now - since >= term).then(|| host.clone()));
        }
        expired
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unbroken_silence_in_a_region_that_is_reached_counts() {
        let host = |name: &str| name.parse::<NodeKey>().unwrap();
        let minute = Some(Duration::from_secs(60));
        let terms =
            [("us/voter", None), ("us/a", minute), ("eu/voter", None), ("eu/b", minute), ("gpu/c", minute)];
        let (terms, began, mut silences) =
            (terms.map(|(name, term)| (host(name), term)), Instant::now(), Silences::default());
        let mut expired = |second, heard: &[&str]| {
            let heard = heard.iter().copied().map(host).collect();
            let expired = silences.expired(&terms, &heard, began + Duration::from_secs(second));
            expired.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ")
        };
        assert_eq!([expired(0, &[]), expired(99, &[])], ["", ""], "the leader reaches no voter");
        assert_eq!([expired(100, &["us/voter"]), expired(130, &["us/voter", "us/a"])], ["", ""]);
        assert_eq!(expired(160, &["us/voter"]), "gpu/c");
        assert_eq!(expired(220, &["us/voter", "eu/voter"]), "us/a gpu/c");
        assert_eq!(expired(280, &["us/a", "eu/voter", "gpu/c"]), "eu/b");
    }
}
