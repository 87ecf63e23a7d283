//! Bills the lines that a dead process has left undecided.

use crate::Edge;
use batch::names::Item;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// Never returns.
pub(super) async fn keep_billing(edge: Arc<Edge>) {
    let mut undecided = Vec::new();
    loop {
        for held in std::mem::take(&mut undecided).into_iter().chain(edge.usage_recorder.log.orphans()) {
            match was_written(&edge, &held.condition).await {
                Some(true) => edge.usage_recorder.count(held).await,
                Some(false) => held.discard(),
                None => undecided.push(held),
            }
        }
        sleep(BILL_EACH).await;
    }
}

/// `None` while that is not known. The write of a dead process may still be on its way, until another has its number.
async fn was_written(edge: &Edge, condition: &str) -> Option<bool> {
    let [job, number, author] = Vec::from_iter(condition.split(' '))[..] else { return None };
    let (job, number, author) = (Item::from_active(job)?, number.parse().ok()?, author.parse().ok()?);
    // The region may be known only later, or its store be one of another edge.
    edge.stores.current(&job.id.region).ok()??;
    let mut has_order = false;
    for store in edge.stores.of_region(&job.id.region) {
        if store.entry(&job, number).await.ok()?.is_some() {
            // If the job was copied, its client gets the results of only one copy.
            let home = edge.stores.home_of(&job, &store).await.ok()?;
            return Some(home.entry(&job, number).await.ok()??.author_of(number) == Some(author));
        }
        has_order |= store.size(&job.head()).await.ok()?.is_some();
    }
    (!has_order).then_some(false)
}

const BILL_EACH: Duration = Duration::from_secs(2);
