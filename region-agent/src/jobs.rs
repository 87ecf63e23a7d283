//! Runs the jobs that the planner has put on this node, on GPUs that it [borrows](crate::gpus::Loan).
//!
//! Each [`attempt`] has a task and a directory. Its [`process`] runs under a [`reaper`], with the command that
//! [`command`] makes. Its [`checkpoints`] and its result go to the region's [`store`], as [`files`] with digests.

mod attempt;
mod checkpoints;
mod command;
pub mod files;
mod process;
pub mod reaper;
pub mod store;

use crate::desired::Desired;
use crate::node::Host;
use attempt::Attempt;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use store::Pace;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tracing::warn;

/// Follows the intent until `stop`; returns when the processes of all jobs have ended.
pub(crate) async fn run(
    host: Host,
    mut intent: watch::Receiver<Option<Arc<Desired>>>,
    stop: CancellationToken,
) {
    // Programs get paths in it, and have a working directory of their own.
    let root = host.config.weights.join("jobs");
    let root = std::path::absolute(&root).unwrap_or(root);
    let pace = Arc::new(Pace::new(host.config.job_upload_bytes_per_second));
    let mut tasks = BTreeMap::<PathBuf, (CancellationToken, JoinHandle<()>)>::new();
    let mut is_tidy = false;
    while !stop.is_cancelled() {
        let desired = intent.borrow_and_update().clone();
        if let Some(desired) = desired {
            let here = desired.jobs.iter().filter(|job| job.nodes.contains(&host.node.name));
            let wanted =
                BTreeMap::from_iter(here.map(|job| (root.join(format!("{}.{}", job.id, job.attempt)), job)));
            tasks.retain(|_, (_, task)| !task.is_finished());
            for (_, (over, _)) in tasks.iter().filter(|(directory, _)| !wanted.contains_key(*directory)) {
                over.cancel();
            }
            if !std::mem::replace(&mut is_tidy, true) {
                let left = root.read_dir().into_iter().flatten().flatten().map(|entry| entry.path());
                for directory in left.filter(|directory| !wanted.contains_key(directory)) {
                    tokio::task::spawn_blocking(move || remove(&directory));
                }
            }
            for (directory, job) in wanted {
                tasks.entry(directory.clone()).or_insert_with(|| {
                    let attempt =
                        Attempt::new(host.clone(), intent.clone(), job.clone(), directory, pace.clone());
                    let over = CancellationToken::new();
                    (over.clone(), tokio::spawn(attempt.run(over, stop.clone())))
                });
            }
        }
        tokio::select! {
            () = stop.cancelled() => {}
            Ok(()) = intent.changed() => {}
        }
    }
    for (_, task) in tasks.into_values() {
        // A panic has been logged, and has closed the lifeline.
        let _ = task.await;
    }
}

/// Removes a directory of a job, which may have a tenant's text, and any process that has outlived its reaper.
fn remove(directory: &Path) {
    reaper::kill_strays(directory);
    match std::fs::remove_dir_all(directory) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            warn!(directory = %directory.display(), %error, "cannot remove the files of a job");
        }
        _ => {}
    }
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await {
        Ok(result) => result,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The runtime is shutting down.
        Err(_) => std::future::pending().await,
    }
}
