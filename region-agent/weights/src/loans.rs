//! Lends the cache's disk to jobs on idle GPUs. When the files of a replica do not fit, all loans are recalled.

use crate::store::Store;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio_util::sync::CancellationToken;
use types::ModelVersion;

#[derive(Default)]
pub(crate) struct Loans {
    /// With the version that each borrower uses, by a number that is never used again.
    open: BTreeMap<u64, (Option<ModelVersion>, CancellationToken)>,
    count: u64,
    /// The versions that have recalled them, and may still be on their way.
    recalled_for: BTreeSet<ModelVersion>,
}

/// Drop it only when its borrower's files and leases are gone.
pub struct DiskLoan {
    store: Arc<Store>,
    number: u64,
    pub recall: CancellationToken,
}

impl Store {
    /// `None` until the files for which loans were recalled have arrived.
    pub fn borrow_disk(self: &Arc<Self>, version: Option<ModelVersion>) -> Option<DiskLoan> {
        let mut loans = self.loans.lock();
        loans.recalled_for.retain(|version| self.is_awaited(*version));
        if !loans.recalled_for.is_empty() {
            return None;
        }
        loans.count += 1;
        let loan = DiskLoan { store: self.clone(), number: loans.count, recall: CancellationToken::new() };
        loans.open.insert(loan.number, (version, loan.recall.clone()));
        Some(loan)
    }

    /// Returns whether any loan is still open. A version that only borrowers use recalls none.
    pub(crate) fn recall_disk(&self, version: ModelVersion) -> bool {
        let catalog = self.cluster.catalog();
        let is_wanted = catalog.placed.contains(&version) || catalog.prefetched.contains(&version);
        let mut loans = self.loans.lock();
        let is_borrowed = loans.open.values().any(|(used, _)| *used == Some(version));
        if (is_borrowed && !is_wanted) || !self.is_awaited(version) {
            return false;
        }
        loans.recalled_for.insert(version);
        for (_, recall) in loans.open.values() {
            recall.cancel();
        }
        !loans.open.is_empty()
    }
}

impl Drop for DiskLoan {
    fn drop(&mut self) {
        self.store.loans.lock().open.remove(&self.number);
    }
}
