//! Receives the intent, which is what operators configured: first from disk, then live from the control plane.
//!
//! The routing table and the tenant table are updated separately. So a new key does not wait for a routing table, and a
//! rejected routing table does not keep a revoked key valid. Both know which models are private, so that a model is
//! private whichever of them is behind. Issuers, guards and tools come with the tenants, and so do the regions, for their guards and stores.

use crate::Edge;
use crate::base::config::Config;
use crate::base::network::tls::Certificates;
use client::follow::OpenError;
use client::{Changed, Dialer, Follower, FollowerState, Interest, Snapshot, VoterList};
use daemon::sabotage;
use routing::from_intent;
use std::sync::Arc;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use types::intent::Stored;
use types::intent::{IntentFollower, Kind};

/// The followers of both tables, before they connect to the control plane.
pub(crate) struct Followers {
    routing: Follower<Consumer>,
    tenants: Follower<Consumer>,
}

type Consumer = Box<dyn FnMut(&Snapshot, Changed<'_>) -> Result<(), String> + Send>;

/// The current revision of both followers, by the name of the interest.
pub(crate) type FollowerStates = [(&'static str, watch::Receiver<FollowerState>); 2];

/// Loads the last good snapshots from disk, if there are any.
pub(crate) fn open(
    edge: &Arc<Edge>,
    certificates: Option<Arc<Certificates>>,
    config: &Config,
    cluster: &str,
) -> Result<Followers, OpenError> {
    let interest = |name, follower: IntentFollower| Interest {
        name,
        cluster: cluster.to_owned(),
        kinds: follower.kinds(),
        // An edge sends requests to nodes of all regions.
        region: None,
        keep: config.data.join(name),
    };
    let routing = consumer(edge, ROUTING, move |edge, snapshot, _| {
        // First, so that a rejected routing table does not keep a certificate from being renewed.
        certificates.iter().for_each(|it| it.follow(snapshot.resources().map(|stored| &stored.resource)));
        // A new cluster has no regions until it is configured. That is no reason to reject anything.
        if snapshot.count(Kind::Region) == 0 && edge.routing_table.load().is_none() {
            return Ok(());
        }
        let counts = |it: &&Stored| !(sabotage::is_off("drains") && it.resource.id().kind() == Kind::Drain);
        let table = from_intent::build(snapshot.resources().map(AsRef::as_ref).filter(counts), &edge.region)?;
        edge.follow(table);
        Ok(())
    });
    let tenants = consumer(edge, TENANTS, |edge, snapshot, changed| {
        let changes_retention = edge.tenants.is_retention_changed_by(changed);
        edge.tenants.take(snapshot, changed).inspect(|()| {
            edge.quotas.follow(changed);
            edge.issuers.follow(snapshot, changed);
            edge.tools.follow(snapshot, changed);
            edge.stores.follow(snapshot, changed, changes_retention);
        })
    });
    let followers = Followers {
        routing: Follower::open(interest(ROUTING, IntentFollower::EdgeRouting), routing)?,
        tenants: Follower::open(interest(TENANTS, IntentFollower::EdgeTenants), tenants)?,
    };
    if sabotage::is_off("static-stability") {
        let (edge, mut state) = (edge.clone(), followers.routing.state());
        tokio::spawn(async move {
            while state.changed().await.is_ok() {
                let is_live = state.borrow().is_live;
                edge.is_revoked.store(!is_live, std::sync::atomic::Ordering::Relaxed);
                // A follower may be back before any request has met the fault.
                tokio::time::sleep(std::time::Duration::from_secs(if is_live { 0 } else { 2 })).await;
            }
        });
    }
    Ok(followers)
}

impl Followers {
    pub(crate) fn states(&self) -> FollowerStates {
        [(ROUTING, self.routing.state()), (TENANTS, self.tenants.state())]
    }

    /// Follows the control plane until `stop`, and reconnects after failures.
    pub(crate) fn go_live(
        self,
        dialer: &Dialer,
        voters: &VoterList,
        stop: &CancellationToken,
        tasks: &TaskTracker,
    ) {
        // An edge stays with the voter that answers first, so a drill might kill one that no edge follows.
        let voters = if sabotage::is_off("static-stability") {
            VoterList::from(Vec::from_iter(voters.now().first().cloned()))
        } else {
            voters.clone()
        };
        for follower in [self.routing, self.tenants] {
            tasks.spawn(follower.run(dialer.clone(), voters.clone(), stop.clone()));
        }
    }
}

/// The tables that this edge still needs before it can serve, one line each with the reason.
pub(crate) fn missing_tables(edge: &Edge) -> Vec<String> {
    let refused = edge.refusals.lock();
    let tables = [
        (ROUTING, "routing table", edge.routing_table.load().is_some()),
        (TENANTS, "tenant table", edge.tenants.is_loaded()),
    ];
    let missing = tables.into_iter().filter(|(_, _, is_loaded)| !is_loaded);
    missing
        .map(|(name, table, _)| match refused.get(name) {
            Some(problem) => format!("waiting for a {table}: the last update was rejected: {problem}"),
            None => format!("waiting for a {table}: none on disk, and none received from the control plane"),
        })
        .collect()
}

fn consumer(
    edge: &Arc<Edge>,
    name: &'static str,
    take: impl Fn(&Edge, &Snapshot, Changed<'_>) -> Result<(), Vec<String>> + Send + 'static,
) -> Consumer {
    let edge = edge.clone();
    Box::new(move |snapshot, changed| {
        let taken = take(&edge, snapshot, changed).map_err(|problems| summary(&problems));
        let mut refused = edge.refusals.lock();
        match &taken {
            Ok(()) => drop(refused.remove(name)),
            Err(problem) => {
                edge.metrics.updates_rejected.with_label_values(&[name]).inc();
                refused.insert(name, problem.clone());
            }
        }
        taken
    })
}

/// The first few problems. A broken snapshot may have thousands, often with the same cause.
fn summary(problems: &[String]) -> String {
    let shown = problems.iter().take(PROBLEMS_SHOWN_MAX).map(String::as_str).collect::<Vec<_>>().join("; ");
    match problems.len().saturating_sub(PROBLEMS_SHOWN_MAX) {
        0 => shown,
        more => format!("{shown}; and {more} more"),
    }
}

const ROUTING: &str = "routing";
const TENANTS: &str = "tenants";
const PROBLEMS_SHOWN_MAX: usize = 8;
