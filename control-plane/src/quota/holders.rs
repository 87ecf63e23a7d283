//! Keeps this voter's [`Holders`] current, and on its disk.

use super::{Allocators, Quota};
use crate::board::Boards;
use ::quota::holders::{HolderRow, Holders, Presence};
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::time::{Duration, Instant};
use tracing::warn;
use types::NodeKey;

pub(super) fn load(data: &Path) -> Holders {
    let path = data.join(FILE);
    match std::fs::read(&path).and_then(|json| Ok(serde_json::from_slice(&json)?)) {
        Ok(rows) => Holders::from_rows(rows, raft::now()),
        Err(error) if error.kind() == ErrorKind::NotFound => Holders::default(),
        Err(error) => {
            warn!(path = %path.display(), %error, "cannot read the shares of edges; one that is cut off can exceed budgets");
            Holders::default()
        }
    }
}

impl Quota {
    pub(super) async fn keep_holders(&self, boards: &Boards) {
        let mut saved = Vec::new();
        let mut was_failing = false;
        loop {
            tokio::time::sleep(UPDATE_EACH).await;
            let rows = self.update_holders(boards);
            if rows == saved {
                continue;
            }
            let written = self.save_holders(&rows).await;
            match &written {
                Ok(()) => saved = rows,
                Err(_) if was_failing => {}
                Err(error) => warn!(%error, "cannot save the shares of edges"),
            }
            was_failing = written.is_err();
        }
    }

    fn update_holders(&self, boards: &Boards) -> Vec<HolderRow> {
        let rows = {
            let Allocators { holders, shares, .. } = &mut *self.allocators();
            let now = self.0.opened.elapsed();
            holders.note_shares(shares);
            shares.forget_gone(now);
            self.0.metrics.quota_reserved_millionths.set(holders.silence(shares, now).millionths.into());
            holders.rows()
        };
        // The state is not read under the lock of the allocators, which each request for credit needs.
        let heard = boards.demands.fresh(Instant::now());
        let presence = |edge: &str| match edge.parse::<NodeKey>() {
            Ok(host) if heard.contains_key(&host) => Presence::Heard,
            Ok(host) if !self.0.intent.state().access().is_removed(&host) => Presence::Silent,
            Ok(_) | Err(_) => Presence::Removed,
        };
        let presences = BTreeMap::from_iter(rows.iter().map(|(edge, ..)| (edge.as_str(), presence(edge))));
        let holders = &mut self.allocators().holders;
        holders.note_presence(|edge| presences.get(edge).copied().unwrap_or(Presence::Silent), raft::now());
        holders.rows()
    }

    async fn save_holders(&self, rows: &[HolderRow]) -> io::Result<()> {
        let path = self.0.data.join(FILE);
        let json = serde_json::to_vec(rows)?;
        tokio::task::spawn_blocking(move || disk::write_atomically(&path, json, disk::Readers::Owner)).await?
    }
}

/// In the voter's data directory.
const FILE: &str = "quota-shares";
const UPDATE_EACH: Duration = Duration::from_secs(1);
