//! Makes the data directories of a cluster from a backup.
//!
//! The cluster keeps its name, version and content, except for its tokens. Everything that must not be confused with the old cluster is new:
//!
//! - the incarnation, by which subscribers notice the restore
//! - the ids of the voters, so that old voters which return are refused
//! - the indexes of both logs, which continue above all that the old cluster can have reached. So a revision is never
//!   used twice, and also compares with those of lost writes

use crate::VoterConfig;
use crate::backup::{Backup, BadBackup};
use crate::commands::version_of;
use crate::intent::incarnation;
use crate::log::{self, Log};
use crate::members::Members;
use crate::replicated::Replicated;
use crate::snapshot::{Snapshots, Writer};
use crate::start::{StartError, random};
use crate::voter_file;
use crate::wire::{LogId, Membership, StoredMembership, log_id_to_wire, stored_membership_to_wire};
use metering::Ledger;
use proto::v1;
use state::State;
use std::fs::File;
use std::io::{self, BufWriter};
use std::path::{Path, PathBuf};
use types::ClusterVersion;
use types::intent::{Incarnation, Position, Restore, Revision};

/// A voter of the restored cluster.
#[derive(Debug, Clone)]
pub struct NewVoter {
    pub config: VoterConfig,
    /// Its data directory, which must be empty or not exist.
    pub data: PathBuf,
}

#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error("the cluster may have had a voter {id} before; use ids above {last}")]
    UsedId { id: u64, last: u64 },
    #[error(transparent)]
    Bad(#[from] BadBackup),
    #[error(transparent)]
    Directory(#[from] StartError),
    #[error("cannot write to {}", path.display())]
    Write { path: PathBuf, source: io::Error },
}

/// Makes the data directories of all voters, or none. Returns the position at which the cluster continues. Blocks; must
/// not be called in async code.
pub fn restore(backup: Backup, voters: &[NewVoter]) -> Result<Position, RestoreError> {
    let last = backup.head.last_voter;
    if let Some(voter) = voters.iter().find(|voter| voter.config.id <= last) {
        return Err(RestoreError::UsedId { id: voter.config.id, last });
    }
    for voter in voters {
        voter_file::empty_but_for(&voter.data, &[])?;
    }
    let restored = make(backup, voters);
    if restored.is_err() {
        for voter in voters {
            // What remains has no voter file, so no voter starts with it.
            let _ = std::fs::remove_dir_all(&voter.data);
        }
    }
    restored
}

fn make(mut backup: Backup, voters: &[NewVoter]) -> Result<Position, RestoreError> {
    let configs: Vec<VoterConfig> = voters.iter().map(|voter| voter.config.clone()).collect();
    let members = Members::configured(&configs, None);
    let membership = Membership::new(members.sets.clone(), members.peers())
        .map_err(|error| StartError::Voters(error.to_string()))?;
    let [drawn, _] = random();
    let incarnation = incarnation(drawn);
    let intent = Group::make::<State>(&mut backup, voters, &membership, |head, last| {
        let (before, earlier) = (Incarnation(head.incarnation), head.restore.as_ref().map(Restore::from));
        let revision = Revision(last);
        head.restore = Some((&Restore::new(before, earlier, revision)).into());
        head.incarnation = incarnation.0;
        head.revision = revision.0;
        // Subscribers may have resources that the backup lacks.
        head.shrink_revision = revision.0;
        head.losses.clear();
    })?;
    let ledger = Group::make::<Ledger>(&mut backup, voters, &membership, |_, _| {})?;
    backup.end()?;
    let format = intent.version.max(ledger.version);
    for voter in voters {
        let (cluster, id) = (&backup.head.cluster, voter.config.id);
        voter_file::finish(&voter.data, cluster, id, format, false, &[Ledger::DIRECTORY])?;
    }
    Ok(Position { incarnation, revision: Revision(intent.last.index) })
}

/// One group of the restored cluster.
struct Group {
    last: LogId,
    version: ClusterVersion,
}

impl Group {
    /// Copies the next snapshot of the backup to all voters, with a new head, and makes the logs that continue it.
    /// `change` also gets the index of the last entry that the snapshot covers.
    fn make<S: Replicated>(
        backup: &mut Backup,
        voters: &[NewVoter],
        membership: &Membership,
        change: impl FnOnce(&mut v1::SnapshotHead, u64),
    ) -> Result<Self, RestoreError> {
        let (mut head, mut reader) = backup.next_snapshot().map_err(BadBackup::from)?;
        let before = head.last.unwrap_or_default();
        // A backup does not know of restores that were made after it. The time in microseconds puts this one above them.
        let index = (before.index + SKIPPED).max(crate::now().0.saturating_mul(1000));
        let last = LogId::new_term_index(before.term + 1, index);
        let version = version_of(&head);
        head.last = Some(log_id_to_wire(&last));
        head.membership =
            Some(stored_membership_to_wire(&StoredMembership::new(Some(last), membership.clone())));
        change(&mut head, last.index);

        let mut written: Option<PathBuf> = None;
        for voter in voters {
            let directory = voter.data.join(S::DIRECTORY);
            let dir = directory.join("snapshots");
            let failed = |source| RestoreError::Write { path: dir.clone(), source };
            let snapshots = Snapshots::open(&dir).map_err(failed)?;
            if let Some(first) = &written {
                share(first, &dir).map_err(failed)?;
            } else {
                let (file, unfinished) = snapshots.begin().map_err(failed)?;
                let mut writer = Writer::begin(BufWriter::new(file), &head).map_err(failed)?;
                while let Some(record) = reader.next_stored::<S>().map_err(BadBackup::from)? {
                    if !is_void(&record) {
                        writer.add(record).map_err(failed)?;
                    }
                }
                let file = writer.finish().map_err(failed)?;
                let kept = snapshots.finish(file, unfinished, &head).map_err(failed)?;
                written = Some(kept.path().to_owned());
            }
            let dir = directory.join("log");
            Log::create_after(&dir, &last).map_err(|error| match error {
                log::OpenError::Io(source) => RestoreError::Write { path: dir, source },
                log::OpenError::Damaged(damage) => BadBackup::from(damage).into(),
            })?;
        }
        Ok(Self { last, version })
    }
}

/// Nothing tells which tokens and approvals were withdrawn after the backup.
fn is_void(record: &v1::snapshot_record::Record) -> bool {
    use types::access::Record::{ApiToken, ApprovalRequest, Invitation, Readmission};
    let v1::snapshot_record::Record::Access(json) = record else { return false };
    let record = proto::json::parse("access", json);
    matches!(record, Ok(Invitation(_) | ApiToken(_) | ApprovalRequest(_) | Readmission { .. }))
}

/// Gives the snapshot of one voter to another. Snapshots are never changed, so both may use the same data on disk.
fn share(snapshot: &Path, dir: &Path) -> io::Result<()> {
    let copy = dir.join(snapshot.file_name().unwrap_or_default());
    if std::fs::hard_link(snapshot, &copy).is_err() {
        std::fs::copy(snapshot, &copy)?;
        File::open(&copy)?.sync_all()?;
    }
    File::open(dir)?.sync_all()
}

/// More entries than a cluster writes between a backup and its loss: a thousand a second for eleven days.
const SKIPPED: u64 = 1_000_000_000;

#[cfg(test)]
mod tests;
