//! Keeps what a name server has learnt over a restart. It would learn it again, so a lost file is no error.

use serde::Serialize;
use serde::de::DeserializeOwned;
use std::path::{Path, PathBuf};

pub(crate) fn read<T: DeserializeOwned + Default>(path: &Path) -> T {
    std::fs::read(path).ok().and_then(|json| serde_json::from_slice(&json).ok()).unwrap_or_default()
}

pub(crate) async fn write(path: PathBuf, value: &impl Serialize) {
    let json = proto::json::text(value);
    let write = move || {
        if let Err(error) = disk::write_unsynced(&path, json) {
            tracing::warn!(%error, file = %path.display(), "cannot save what was measured");
        }
    };
    // It only fails if the process is ending.
    let _ = tokio::task::spawn_blocking(write).await;
}
