//! Writes this edge's [lease](batch::lease) in one store, for as long as it runs jobs there.

use super::Jobs;
use super::journal::HEARTBEAT;
use crate::features::batches::stores::store::Store;
use batch::lease::{LeaseName, LeasedJobs};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};
use types::destination::is_same_store;

/// Never returns.
pub(super) async fn keep_leasing(jobs: Arc<Jobs>, store: Arc<Store>) {
    // This process may have leased the same store under another spelling, and its numbers must go on rising.
    let first = jobs.edge.clock.uptime().as_millis() as u64;
    let mut name = LeaseName { session: jobs.session, beat: first, generation: first };
    let is_here = |other: &Store| {
        other.region == store.region && is_same_store(other.named.as_deref(), store.named.as_deref())
    };
    let mut leased = LeasedJobs::new();
    // Also those whose write has failed, since it may have arrived.
    let mut written = Vec::<LeaseName>::new();
    loop {
        let began = Instant::now();
        let released = jobs.released.notified();
        let mut now = LeasedJobs::new();
        for job in jobs.running.lock().values().filter(|job| is_here(&job.store)) {
            store.note_busy();
            if job.taken.elapsed() > LEASED_AFTER {
                now.insert(job.item.id.clone(), job.author);
            }
        }
        name.beat += 1;
        name.generation += u64::from(now != leased);
        leased = now;
        let is_written =
            leased.is_empty() || store.put(&name.name(), proto::json::text(&leased)).await.is_ok();
        while is_written
            && let Some(former) = written.last()
            && store.delete(&former.name()).await.is_ok()
        {
            written.pop();
        }
        if !leased.is_empty() && written.len() < UNDELETED_MAX {
            written.push(name);
        }
        // Another edge may take a released job as soon as it is in no lease.
        if timeout_at(began + HEARTBEAT, released).await.is_ok() {
            sleep(RELEASES_GATHERED_FOR).await;
        }
    }
}

/// Most background responses have ended by then, and need none.
const LEASED_AFTER: Duration = Duration::from_secs(2);
const RELEASES_GATHERED_FOR: Duration = Duration::from_millis(200);
/// Other edges delete the rest once this process has ended.
const UNDELETED_MAX: usize = 100;
