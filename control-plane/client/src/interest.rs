//! What a follower subscribes to, and its timeouts.

use std::path::PathBuf;
use std::time::Duration;
use types::RegionName;
use types::intent::Kind;

/// The resources that one subscriber follows.
#[derive(Debug, Clone)]
pub struct Interest {
    /// For logs: `routing`, `tenants`, `deployments`.
    pub name: &'static str,
    pub cluster: String,
    pub kinds: Vec<Kind>,
    /// Only resources that concern this region; None for all.
    pub region: Option<RegionName>,
    /// Directory for the last good snapshots; created if it does not exist.
    pub keep: PathBuf,
}

/// How long a follower waits. Tests use shorter times.
#[derive(Debug, Clone, Copy)]
pub struct Timeouts {
    /// Without a message from the voter for this long, the follower tries another one. Voters send every 5 s.
    pub silence: Duration,
    /// A process that has run this long with a saved snapshot is not crashed by it.
    pub trial: Duration,
    /// A snapshot that was in use this long becomes the last resort for later starts.
    pub golden: Duration,
    /// Rights that have not changed for this long are saved a second time.
    pub copy: Duration,
    /// A journal of this age is replaced by a whole snapshot, which an earlier release can read after a crash.
    pub fold: Duration,
    /// The shortest time between two writes to disk.
    pub write: Duration,
    /// The wait after a rejected update; it doubles with each one, up to a minute.
    pub refused: Duration,
}

impl Default for Timeouts {
    fn default() -> Self {
        Self {
            silence: Duration::from_secs(15),
            trial: Duration::from_secs(10),
            golden: Duration::from_secs(600),
            copy: Duration::from_secs(10),
            fold: Duration::from_secs(3_600),
            write: Duration::from_secs(1),
            refused: Duration::from_secs(1),
        }
    }
}
