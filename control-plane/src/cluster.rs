//! The parts of a voter that its services and jobs share, the edges that it knows, and how it raises the cluster
//! version.

use crate::access_control::AccessControl;
use crate::api_host::{Address, Api};
use crate::backup::Backups;
use crate::edges::Edges;
use crate::renew::Renew;
use client::{Dialer, Operator};
use futures_util::future::join_all;
use metering::Ledger;
use raft::{Raft, Unavailable};
use state::State;
use tracing::info;
use types::spending::MS_AN_HOUR;
use types::{ClusterVersion, NodeKey};

#[derive(Clone)]
pub(crate) struct Cluster {
    pub(crate) raft: Raft<State>,
    pub(crate) metering: Raft<Ledger>,
    /// The name of the cluster.
    pub(crate) cluster: String,
    /// The id of this voter.
    pub(crate) id: u64,
    pub(crate) dialer: Dialer,
    pub(crate) renew: Renew,
    pub(crate) access_control: AccessControl,
    pub(crate) edges: Edges,
    pub(crate) backups: Backups,
    pub(crate) console: Option<(Address, Api)>,
}

/// The outcome of raising the version.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Raised {
    pub(crate) before: ClusterVersion,
    pub(crate) now: ClusterVersion,
    /// Names of voters that support no newer version, if another voter does.
    pub(crate) held_back_by: Vec<String>,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum NotRaised {
    #[error(
        "voter {name} does not respond ({why}); all voters must run, because each must support the new version"
    )]
    Silent { name: String, why: String },
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
}

impl Cluster {
    /// The edges that this voter knows, without those whose hosts were removed.
    pub(crate) fn known_edges(&self) -> Vec<proto::edges::EdgeStatus> {
        let hour = u32::try_from(raft::now().0 / MS_AN_HOUR).unwrap_or(u32::MAX);
        let mut edges = self.edges.status(self.metering.state().logs().iter(), hour);
        let state = self.raft.state();
        // Groups lose edges all the time.
        edges.retain(|it| {
            !state
                .access()
                .is_removed(&NodeKey { region: it.edge.region.clone(), node: it.edge.name.clone() })
        });
        edges
    }

    /// Makes both groups use the newest version that all members support.
    pub(crate) async fn raise(&self) -> Result<Raised, NotRaised> {
        let members = self.raft.members();
        let replies = members.all.iter().map(|(id, member)| async move {
            // A member may be at one of several addresses.
            let asked = Operator::new(self.dialer.clone(), self.raft.places(*id)).status().await;
            (member.full_name(), asked.into_iter().reduce(Result::or))
        });
        let mut supported = Vec::new();
        for (name, reply) in join_all(replies).await {
            match reply {
                // Voters of the first release do not say what they support.
                Some(Ok(status)) => {
                    supported.push((name, status.newest_version.max(ClusterVersion::FIRST.number())));
                }
                Some(Err(status)) => {
                    return Err(NotRaised::Silent { name, why: status.message().to_owned() });
                }
                None => {
                    return Err(NotRaised::Silent { name, why: "its address is not known yet".to_owned() });
                }
            }
        }
        let (to, held_back_by) = common(&supported);
        let before = self.raft.state().version();
        if to > before {
            // The ledger first: if this is interrupted, the version that operators see says that it is not done.
            self.metering.raise_version(to).await?;
            self.raft.raise_version(to).await?;
            info!(%before, now = %to, "cluster uses a newer version");
        }
        Ok(Raised { before, now: to.max(before), held_back_by })
    }
}

/// The newest version that all voters support, and the names of those that support no newer one, unless all are equal.
fn common(supported: &[(String, u32)]) -> (ClusterVersion, Vec<String>) {
    let least = supported.iter().map(|(_, newest)| *newest).min().unwrap_or_default();
    let most = supported.iter().map(|(_, newest)| *newest).max().unwrap_or_default();
    let behind = supported.iter().filter(|(_, newest)| *newest == least && least < most);
    // This voter is one of them, so it knows the version.
    (ClusterVersion::new(least).unwrap_or_default(), behind.map(|(name, _)| name.clone()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oldest_release_decides() {
        let voters = |newest: &[u32]| -> Vec<(String, u32)> {
            newest.iter().zip(["a", "b", "c"]).map(|(newest, name)| (name.to_owned(), *newest)).collect()
        };
        let (first, newest) = (ClusterVersion::FIRST, ClusterVersion::NEWEST);
        assert_eq!(common(&voters(&[newest.number(); 3])), (newest, vec![]));
        let mixed = [newest.number(), 1, newest.number() + 1];
        assert_eq!(common(&voters(&mixed)), (first, vec!["b".to_owned()]));
    }
}
