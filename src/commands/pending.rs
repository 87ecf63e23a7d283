//! Keeps the secret of a command that waits for a second operator, so that the same command can be run again and finds
//! its approval.

use crate::commands::change::approved;
use crate::commands::{ClusterOptions, context};
use disk::{Readers, write_atomically};
use operator::seed::Seed;
use operator::{Error, Result, moment};
use std::os::unix::ffi::OsStringExt;
use std::time::Duration;
use types::access::Digest;

/// Like [`approved`], for a call that draws from a seed.
pub async fn approved_with<T>(
    at: &ClusterOptions,
    call: impl AsyncFn(&Seed) -> Result<T>,
) -> anyhow::Result<T> {
    let words = Vec::from_iter(std::env::args_os().skip(1).map(OsStringExt::into_vec)).join(&0);
    let path = context::read(&at.context.file()?)?
        .identity
        .join(format!("pending-{}", Digest::from_content(&words).short()));
    let kept = std::fs::read(&path).ok().and_then(|json| serde_json::from_slice::<Seed>(&json).ok());
    let seed = kept.filter(|kept| moment::now() < kept.now + KEPT).map_or_else(Seed::new, Ok)?;
    let keeping = async || {
        let result = call(&seed).await;
        if matches!(result, Err(Error::AwaitsApproval { .. })) && !path.exists() {
            // Without the file, the next run makes a new request.
            let _ = write_atomically(&path, proto::json::text(&seed), Readers::Owner);
        }
        result
    };
    if kept.is_some_and(|kept| kept.now != seed.now) {
        let _ = std::fs::remove_file(&path);
    }
    let result = approved(keeping).await;
    if !matches!(result, Err(Error::AwaitsApproval { .. } | Error::Unavailable { uncertain: None, .. })) {
        let _ = std::fs::remove_file(&path);
    }
    Ok(result?)
}

/// A request lasts for an hour, and so does its approval.
const KEPT: Duration = Duration::from_secs(2 * 3_600);
