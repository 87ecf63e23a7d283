//! Checks the health of all edges, in rounds.

use crate::inputs::Shared;
use crate::saved;
use std::path::PathBuf;
use std::sync::Arc;
use steering::health::CHECK_EVERY;
use steering::{Check, Health};
use tokio::time::{MissedTickBehavior, interval};
use tracing::{info, warn};
use types::DialMap;

/// Never returns. `file` gets the addresses that are down.
pub(crate) async fn keep_checking(inputs: Shared, dial_map: DialMap, file: PathBuf) {
    let mut checker = publish::EdgeChecker::new(dial_map);
    let mut rounds = interval(CHECK_EVERY);
    rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        rounds.tick().await;
        let current = inputs.borrow().clone();
        let Some(intent) = current.intent else { continue };
        let mut health = Health::clone(&current.health);
        checker.check_all(&intent.fleet, &intent.domains, &mut health).await;
        if health == *current.health {
            continue;
        }
        let (before, down) = (current.health.down(), health.down());
        for address in before.symmetric_difference(&down) {
            match health.get(*address).map(Check::problem) {
                Some(Some(why)) => warn!(%address, why, "edge is down"),
                Some(None) => info!(%address, "edge is up"),
                None => {}
            }
        }
        for address in intent.fleet.edges.keys() {
            for (name, flaw) in
                health.flaws(*address).filter(|(name, _)| !current.health.has_flaw(*address, name))
            {
                warn!(%address, why = flaw.describe(name), "clients reject an edge");
            }
        }
        inputs.send_modify(|inputs| inputs.health = Arc::new(health));
        if down != before {
            saved::write(file.clone(), &down).await;
        }
    }
}
