//! Backups: both groups at one moment, with the certificate authority.
//!
//! A backup begins with `RHUMBBAK`, the version of this format (4 bytes), the length of its head (4) and the head. Then
//! come two snapshots, of intent and of the usage ledger, in the format of [`crate::snapshot`]. Numbers are big endian.
//!
//! Nothing here encrypts. The code that stores a backup must do that, because the authority's key lets its holder act as
//! any process of the cluster.

use crate::Raft;
use crate::commands::version_of;
use crate::damage::Damage;
use crate::machine::Captured;
use crate::members::Members;
use crate::replicated::Replicated;
use crate::snapshot::{self, Reader, unreadable};
use crate::wire::stored_membership;
use metering::Ledger;
use prost::Message;
use proto::v1;
use state::State;
use std::io::{self, BufReader, Read, Write};
use std::path::{Path, PathBuf};
use types::intent::{Incarnation, Position, Revision};
use types::{ClusterVersion, UnixMs};

/// What a backup contains.
pub struct BackupHead {
    pub cluster: String,
    /// The position in the log of the intent.
    pub position: Position,
    pub taken: UnixMs,
    /// The highest id that a voter of the cluster may have had.
    pub last_voter: u64,
    /// `None` if the backup was made from the data directory of a voter, which does not contain it.
    pub authority: Option<AuthorityPem>,
}

/// A certificate authority in PEM. Has no `Debug`, so that the key cannot reach a log.
#[derive(Clone)]
pub struct AuthorityPem {
    pub certificate: String,
    pub key: String,
}

/// A backup that is being read, and is verified meanwhile.
pub struct Backup {
    pub head: BackupHead,
    /// For errors.
    pub(crate) path: PathBuf,
    pub(crate) from: Box<dyn Read + Send>,
}

#[derive(Debug, thiserror::Error)]
pub enum BadBackup {
    #[error("{} is not a backup of a cluster", path.display())]
    NoBackup { path: PathBuf },
    #[error("{} was made by a newer release ({what}); restore it with that release", path.display())]
    Newer { path: PathBuf, what: String },
    #[error(transparent)]
    Damaged(#[from] Damage),
}

/// The head as it is stored. Field numbers must never change.
#[derive(Clone, PartialEq, Message)]
struct StoredHead {
    #[prost(string, tag = "1")]
    cluster: String,
    #[prost(uint64, tag = "2")]
    incarnation: u64,
    #[prost(uint64, tag = "3")]
    revision: u64,
    #[prost(uint64, tag = "4")]
    taken_unix_ms: u64,
    #[prost(uint64, tag = "5")]
    last_voter: u64,
    /// The version of the cluster.
    #[prost(uint32, tag = "6")]
    version: u32,
    #[prost(string, tag = "7")]
    authority: String,
    #[prost(string, tag = "8")]
    authority_key: String,
}

/// Writes a backup of what this voter has applied. To include all acknowledged writes, call [`Raft::catch_up`] of both
/// groups first. Blocks as long as `to` does; what changes meanwhile takes memory twice.
pub fn write_backup(
    intent: &Raft<State>,
    ledger: &Raft<Ledger>,
    authority: AuthorityPem,
    taken: UnixMs,
    to: &mut dyn Write,
) -> io::Result<()> {
    let (intent, ledger) = (intent.0.machine.capture(), ledger.0.machine.capture());
    write(intent, ledger, Some(authority), taken, to)
}

pub(crate) fn write(
    (head, records): Captured<State>,
    ledger: Captured<Ledger>,
    authority: Option<AuthorityPem>,
    taken: UnixMs,
    mut to: &mut dyn Write,
) -> io::Result<()> {
    let AuthorityPem { certificate, key } =
        authority.unwrap_or_else(|| AuthorityPem { certificate: String::new(), key: String::new() });
    let stored = StoredHead {
        cluster: head.cluster.clone(),
        incarnation: head.incarnation,
        revision: head.revision,
        taken_unix_ms: taken.0,
        last_voter: last_voter(&head),
        version: version_of(&head).number(),
        authority: certificate,
        authority_key: key,
    };
    let stored = stored.encode_to_vec();
    let length = u32::try_from(stored.len()).map_err(io::Error::other)?;
    to.write_all(&[&MAGIC[..], &FORMAT.to_be_bytes(), &length.to_be_bytes(), &stored].concat())?;
    to = snapshot::write::<State, _>(to, &head, records)?;
    let (head, records) = ledger;
    snapshot::write::<Ledger, _>(to, &head, records)?.flush()
}

/// The highest id that a voter of a group may have had, including those that were removed.
fn last_voter(head: &v1::SnapshotHead) -> u64 {
    // A state whose list of voters is unreadable does not start.
    let membership = stored_membership(head.membership.as_ref()).unwrap_or_default();
    Members::from_stored(&membership).next_id() - 1
}

impl Backup {
    /// `path` is for errors.
    pub fn open(path: &Path, from: impl Read + Send + 'static) -> Result<Self, BadBackup> {
        let mut from = BufReader::with_capacity(BUFFER_BYTES, from);
        let mut begin = [0; 16];
        let damaged = |error| unreadable(path, 0, &error);
        from.read_exact(&mut begin).map_err(damaged)?;
        let [magic @ .., a, b, c, d, e, f, g, h] = begin;
        if magic != *MAGIC {
            return Err(BadBackup::NoBackup { path: path.to_owned() });
        }
        let (format, length) = (u32::from_be_bytes([a, b, c, d]), u32::from_be_bytes([e, f, g, h]));
        let newer = |what| Err(BadBackup::Newer { path: path.to_owned(), what });
        if format != FORMAT {
            return newer(format!("backups of format {format}"));
        }
        let bad_head = |what| Damage { file: path.to_owned(), offset: begin.len() as u64, what };
        if length > HEAD_BYTES_MAX {
            return Err(bad_head(format!("a header of {length} bytes is too large")).into());
        }
        let mut stored = vec![0; length as usize];
        from.read_exact(&mut stored).map_err(damaged)?;
        let stored = StoredHead::decode(&stored[..]).map_err(|error| bad_head(error.to_string()))?;
        if ClusterVersion::new(stored.version).is_none() {
            return newer(format!("clusters of version {}", stored.version));
        }
        let revision = Revision(stored.revision);
        let authority = AuthorityPem { certificate: stored.authority, key: stored.authority_key };
        let head = BackupHead {
            cluster: stored.cluster,
            position: Position { incarnation: Incarnation(stored.incarnation), revision },
            taken: UnixMs(stored.taken_unix_ms),
            last_voter: stored.last_voter,
            authority: Some(authority).filter(|authority| !authority.key.is_empty()),
        };
        Ok(Self { head, path: path.to_owned(), from: Box::new(from) })
    }

    /// Reads and verifies everything, as a restore does.
    pub fn check(mut self) -> Result<(), BadBackup> {
        self.check_group::<State>()?;
        self.check_group::<Ledger>()?;
        self.end()
    }

    fn check_group<S: Replicated>(&mut self) -> Result<(), Damage> {
        let (_, mut reader) = self.next_snapshot()?;
        while reader.next::<S>()?.is_some() {}
        Ok(())
    }

    pub(crate) fn next_snapshot(
        &mut self,
    ) -> Result<(v1::SnapshotHead, Reader<&mut (dyn Read + Send)>), Damage> {
        Reader::begin(&self.path, &mut *self.from)
    }

    /// Checks that nothing follows. Only at its end does an encrypted backup prove that it is complete.
    pub(crate) fn end(&mut self) -> Result<(), BadBackup> {
        let what = match self.from.read(&mut [0]) {
            Ok(0) => return Ok(()),
            Ok(_) => "data follows its end".to_owned(),
            Err(error) => format!("cannot read its end: {error}"),
        };
        Err(Damage { file: self.path.clone(), offset: 0, what }.into())
    }
}

const MAGIC: &[u8; 8] = b"RHUMBBAK";
const FORMAT: u32 = 1;
/// Two PEM files and a few names.
const HEAD_BYTES_MAX: u32 = 1 << 20;
const BUFFER_BYTES: usize = 1 << 18;
