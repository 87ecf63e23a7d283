//! The CA of a test's cluster.

use identity::{Authority, CERTIFICATE_LIFE, Identity, Name};
use std::path::PathBuf;
use std::sync::Arc;
use tempfile::TempDir;
use time::{Duration, OffsetDateTime};

pub const CLUSTER: &str = "c1";

/// Parses `<region>/<role>/<name>`.
pub fn name(path: &str) -> Name {
    format!("spiffe://{CLUSTER}/{path}").parse().unwrap()
}

/// Keeps the identities that it issues in a temporary directory.
pub struct Ca {
    pub authority: Arc<Authority>,
    dir: TempDir,
}

impl Default for Ca {
    fn default() -> Self {
        let authority = Authority::create(CLUSTER, OffsetDateTime::now_utc()).unwrap();
        Self { authority: Arc::new(authority), dir: TempDir::new().unwrap() }
    }
}

impl Ca {
    pub fn issue(&self, name: &Name) -> Identity {
        self.issue_for(name, CERTIFICATE_LIFE)
    }

    /// With a negative `life`, the certificate has expired.
    pub fn issue_for(&self, name: &Name, life: Duration) -> Identity {
        let from = OffsetDateTime::now_utc() + 2 * life.min(Duration::ZERO);
        self.authority.issue(name, &self.dir(name), life.abs(), from).unwrap();
        Identity::load(&self.dir(name)).unwrap()
    }

    /// The directory of the latest identity with this name.
    pub fn dir(&self, name: &Name) -> PathBuf {
        self.dir.path().join(name.host_name())
    }
}
