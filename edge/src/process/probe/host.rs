//! Hands what an agent says about its servers to the tasks that watch them, so that they need no probes of their own.

use super::INTERVAL;
use std::sync::Arc;
use std::time::Duration;
use stock::hosted::{Hosted, NOT_STARTED, Servers};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout_at};
use types::{Condition, NodeName};

/// `None` while the agent does not respond, or is too old to tell.
pub(super) type Sender = watch::Sender<Option<Arc<Told>>>;

pub(super) struct Told {
    pub(super) servers: Servers,
    pub(super) round_trip: Duration,
    pub(super) at: Instant,
}

/// What one task hears of one server.
#[derive(Clone)]
pub(super) struct Host {
    pub(super) told: watch::Receiver<Option<Arc<Told>>>,
    pub(super) server: NodeName,
}

/// The latest word on a server.
pub(super) struct Word {
    pub(super) hosted: Hosted,
    pub(super) round_trip: Duration,
    pub(super) at: Instant,
}

impl Host {
    pub(super) fn word(&self) -> Option<Word> {
        let told = self.told.borrow().clone().filter(|told| told.at.elapsed() < AGE_MAX)?;
        let missing = || Hosted {
            state: Condition::Loading.to_string(),
            detail: NOT_STARTED.into(),
            ..Hosted::default()
        };
        let hosted = told.servers.get(&self.server).cloned().unwrap_or_else(missing);
        Some(Word { hosted, round_trip: told.round_trip, at: told.at })
    }

    /// Whether the agent has missed its last probe, or tells nothing.
    pub(super) fn is_silent(&self) -> bool {
        self.told.borrow().is_none()
    }
}

/// Waits for about a second after `began`. With an agent that tells, it ends with that one's next response or miss.
pub(super) async fn next_turn(host: Option<&mut Host>, began: Instant) {
    let Some(host) = host.filter(|host| !host.is_silent()) else {
        return sleep_until(began + INTERVAL).await;
    };
    let is_due = |told: &Option<Arc<Told>>| told.as_ref().is_none_or(|told| told.at >= began + EARLIEST);
    if let Ok(Err(_)) = timeout_at(began + LATEST, host.told.wait_for(is_due)).await.map(|it| it.map(drop)) {
        sleep_until(began + INTERVAL).await;
    }
}

/// Responses do not come exactly a second apart.
const EARLIEST: Duration = Duration::from_millis(800);
/// The agent's next probe counts as missed before that.
const LATEST: Duration = Duration::from_millis(1_500);
const AGE_MAX: Duration = Duration::from_millis(1_200);
