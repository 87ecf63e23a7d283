//! What an agent that stops leaves to the next one, so that an upgrade loses nothing that the store does not have yet.
//!
//! An agent that is killed leaves none, since its files may be torn.

use super::Attempt;
use crate::jobs::blocking;
use crate::jobs::checkpoints::Saved;
use crate::jobs::files::Listing;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use std::sync::Arc;
use types::jobs::JobPhase;

#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Handover {
    /// Its number and its directory.
    checkpoint: Option<(u64, PathBuf)>,
    /// The program has succeeded, and its output is complete.
    pub(super) has_result: bool,
}

impl Attempt {
    pub(super) fn hand_over(&self) {
        let saved = self.saved.borrow().clone().filter(|it| Some(it.number) > *self.uploaded.borrow());
        let handover = Handover {
            checkpoint: saved.as_ref().map(|saved| (saved.number, saved.directory.clone())),
            has_result: self.rank == 0 && self.change(|report| report.phase == JobPhase::Finishing),
        };
        // Dropping it would remove its files.
        std::mem::forget(saved);
        // Without the file, the job continues from the store.
        let _ = std::fs::write(self.directory.join(HANDOVER), proto::json::text(&handover));
    }

    /// Also makes its checkpoint the one from which the job continues.
    pub(super) async fn take_over(&self) -> Handover {
        let path = self.directory.join(HANDOVER);
        let read = move || {
            let text = std::fs::read(&path).ok()?;
            std::fs::remove_file(&path).ok()?;
            let handover: Handover = serde_json::from_slice(&text).ok()?;
            let saved = handover.checkpoint.clone().and_then(|(number, directory)| {
                let listing = Listing::read(&directory, |_| true).ok()?;
                Some(Saved { number, directory, listing, is_fetched: false })
            });
            Some((handover, saved))
        };
        let (handover, saved) = blocking(read).await.unwrap_or_default();
        self.saved.send_replace(saved.map(Arc::new));
        handover
    }
}

const HANDOVER: &str = "handover.json";
