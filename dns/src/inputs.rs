//! All that answers depend on. Each field has one task that writes it.

use crate::intent::Intent;
use crate::round_trips::Measured;
use geo::Atlas;
use std::sync::Arc;
use steering::Health;
use tokio::sync::watch;

/// Cheap to clone.
#[derive(Clone)]
pub(crate) struct Inputs {
    /// `None` until there is one from the disk or from a voter.
    pub(crate) intent: Option<Arc<Intent>>,
    pub(crate) health: Arc<Health>,
    pub(crate) measured: Arc<Measured>,
    pub(crate) atlas: Arc<Atlas>,
    /// It will never learn of changes again.
    pub(crate) is_revoked: bool,
    /// Why the operator's map is not in use.
    pub(crate) map_problem: Option<String>,
}

pub(crate) type Shared = watch::Sender<Inputs>;
