//! Keeps this voter's two lists of [`Holders`] current, and on its disk.

use super::{Allocators, Quota};
use crate::board::Boards;
use ::quota::Shares;
use ::quota::holders::{HolderRow, Holders, Presence};
use ::quota::reserve::Unpaid;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tracing::warn;
use types::NodeKey;
use types::fleet::Debts;

struct HoldersFile {
    path: PathBuf,
    /// `None` while it has what an earlier process wrote.
    saved: Option<Vec<HolderRow>>,
    is_failing: bool,
}

pub(super) fn load(path: &Path) -> Holders {
    match std::fs::read(path).and_then(|json| Ok(serde_json::from_slice(&json)?)) {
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
        let [mut own_file, mut all_file] =
            [OWN_FILE, ALL_FILE].map(|name| HoldersFile::new(self.0.data.join(name)));
        let mut all = load(&all_file.path);
        loop {
            self.allocators().silence_of_all = all.silence(&Shares::default(), Duration::ZERO);
            tokio::time::sleep(UPDATE_EACH).await;
            let heard = boards.demands.fresh(Instant::now());
            let presence = |edge: &str| match edge.parse::<NodeKey>() {
                Ok(host) if heard.get(&host).is_some_and(|it| it.debts != Debts::TooMany) => Presence::Heard,
                Ok(host) if !self.0.intent.state().access().is_removed(&host) => Presence::Silent,
                Ok(_) | Err(_) => Presence::Removed,
            };
            let mut unpaid = Unpaid::default();
            for (edge, demand) in &heard {
                unpaid.add(&demand.debts);
                all.note_share(&edge.to_string(), demand.share_millionths);
            }
            // Debts are reserved before their shares are freed.
            self.allocators().unpaid = unpaid;
            all.note_presence(presence, raft::now());
            own_file.save(self.update_own_holders(presence)).await;
            all_file.save(all.rows()).await;
        }
    }

    fn update_own_holders(&self, presence: impl Fn(&str) -> Presence) -> Vec<HolderRow> {
        let rows = {
            let Allocators { holders, shares, silence_of_all, .. } = &mut *self.allocators();
            let now = self.0.opened.elapsed();
            holders.note_shares(shares);
            shares.forget_gone(now);
            let reserved = holders.silence(shares, now).millionths.max(silence_of_all.millionths);
            self.0.metrics.quota_reserved_millionths.set(reserved.into());
            holders.rows()
        };
        // The state is not read under the lock of the allocators, which each request for credit needs.
        let presences = BTreeMap::from_iter(rows.iter().map(|(edge, ..)| (edge.as_str(), presence(edge))));
        let holders = &mut self.allocators().holders;
        holders.note_presence(|edge| presences.get(edge).copied().unwrap_or(Presence::Silent), raft::now());
        holders.rows()
    }
}

impl HoldersFile {
    fn new(path: PathBuf) -> Self {
        let saved = (!path.exists()).then(Vec::new);
        Self { path, saved, is_failing: false }
    }

    async fn save(&mut self, rows: Vec<HolderRow>) {
        if self.saved.as_ref() == Some(&rows) {
            return;
        }
        let written = self.write(&rows).await;
        match &written {
            Ok(()) => self.saved = Some(rows),
            Err(_) if self.is_failing => {}
            Err(error) => warn!(path = %self.path.display(), %error, "cannot save the shares of edges"),
        }
        self.is_failing = written.is_err();
    }

    async fn write(&self, rows: &[HolderRow]) -> io::Result<()> {
        let path = self.path.clone();
        let json = serde_json::to_vec(rows)?;
        tokio::task::spawn_blocking(move || disk::write_atomically(&path, json, disk::Readers::Owner)).await?
    }
}

/// Both are in the voter's data directory.
pub(super) const OWN_FILE: &str = "quota-shares";
const ALL_FILE: &str = "quota-shares-all";
const UPDATE_EACH: Duration = Duration::from_secs(1);
