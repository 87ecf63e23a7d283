//! Follows the operator's mmdb file.

use crate::inputs::Shared;
use geo::{Atlas, BadMmdb};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tracing::{info, warn};
use types::error::chain;

#[derive(Debug, thiserror::Error)]
pub enum BadMap {
    #[error("cannot read the geo database {}", .0.display())]
    Read(PathBuf, #[source] io::Error),
    #[error("cannot use the geo database {}", .0.display())]
    Content(PathBuf, #[source] BadMmdb),
}

/// Blocks for up to several seconds.
pub fn read_map(path: &Path) -> Result<Atlas, BadMap> {
    let read = || {
        if !path.metadata()?.is_file() {
            return Err(io::Error::other("it is not a file"));
        }
        let mut bytes = Vec::new();
        std::fs::File::open(path)?.take(geo::MMDB_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
        Ok(bytes)
    };
    let bytes = read().map_err(|error| BadMap::Read(path.into(), error))?;
    Atlas::from_mmdb(&bytes).map_err(|bad| BadMap::Content(path.into(), bad))
}

/// Never returns. The built-in table serves until the file is read, so that a large one does not delay the start.
pub(crate) async fn keep_following(inputs: Shared, path: PathBuf) {
    let mut tried = None;
    loop {
        // The change time also moves when permissions are corrected.
        let version = path.metadata().ok().map(|it| (it.ino(), it.len(), it.ctime(), it.ctime_nsec()));
        if tried.replace(version) != Some(version) {
            let path = path.clone();
            match tokio::task::spawn_blocking(move || read_map(&path)).await {
                Ok(Ok(atlas)) => {
                    info!(source = atlas.source(), "geo database in use");
                    inputs.send_modify(|it| (it.atlas, it.map_problem) = (Arc::new(atlas), None));
                }
                Ok(Err(bad)) => {
                    let problem = format!("{}; the previous one stays", chain(&bad));
                    warn!(problem, "geo database rejected");
                    inputs.send_modify(|it| it.map_problem = Some(problem));
                }
                Err(_) => {}
            }
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

const LOOK_EVERY: Duration = Duration::from_secs(2);
