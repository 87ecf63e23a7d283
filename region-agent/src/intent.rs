//! Receives what this node should run from the control plane, and keeps the latest intent on disk.

use crate::config::Config;
use crate::desired::{self, Desired};
use client::follow::OpenError;
use client::{Changed, Follower, FollowerState, Interest, Snapshot};
use std::sync::Arc;
use tokio::sync::watch;
use types::intent::IntentFollower;

#[derive(Clone)]
pub struct Intent {
    /// `None` before the first intent.
    pub desired: watch::Receiver<Option<Arc<Desired>>>,
    pub follower_state: watch::Receiver<FollowerState>,
}

/// Uses a new intent, or says why this node cannot run it.
pub type Apply = Box<dyn FnMut(&Snapshot, Changed<'_>) -> Result<(), String> + Send>;

/// The part of the intent that an agent needs.
pub fn interest(config: &Config, cluster: &str) -> Interest {
    Interest {
        name: "deployments",
        cluster: cluster.to_owned(),
        kinds: IntentFollower::Agent.kinds(),
        region: Some(config.region.clone()),
        keep: config.data.join("deployments"),
    }
}

/// Starts with the latest intent on disk, if there is one.
pub fn open(config: &Config, cluster: &str) -> Result<(Intent, Follower<Apply>), OpenError> {
    let interest = interest(config, cluster);
    let node = config.node_key();
    let (sender, desired) = watch::channel(None);
    // Everything each time: it is small, and the plan needs all of it.
    let apply = move |snapshot: &Snapshot, _: Changed<'_>| {
        let resources = snapshot.resources().map(|stored| &stored.resource);
        let desired = desired::desired(resources, &node).map_err(|bad| bad.to_string())?;
        sender.send_replace(Some(Arc::new(desired)));
        Ok(())
    };
    let follower = Follower::open(interest, Box::new(apply) as Apply)?;
    Ok((Intent { desired, follower_state: follower.state() }, follower))
}
