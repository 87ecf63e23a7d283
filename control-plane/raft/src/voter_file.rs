//! Ties a data directory to one voter, by the file `member.toml`, and to one process at a time, by a lock.

use crate::StartError;
use crate::process::Boot;
use crate::replicated::Replicated;
use disk::{Readers, write_atomically};
use serde::{Deserialize, Serialize};
use state::State;
use std::fs::{File, Permissions, TryLockError};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use tracing::warn;
use types::ClusterVersion;

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct VoterFile {
    cluster: String,
    id: u64,
    /// The version of the cluster when the files were written, which is also the version of their format.
    format: u32,
    /// The group that the files belong to. Releases that had only the group of intent did not write it.
    #[serde(default = "intent", skip_serializing_if = "is_intent")]
    group: String,
    /// The voter was added to an existing group, and must not found one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    joins: bool,
}

/// Makes the directories of all groups. The directory of intent contains the others and is finished last.
pub(crate) fn create(data: &Path, cluster: &str, id: u64, inner: &[&str]) -> Result<(), StartError> {
    make(data, cluster, id, false, inner)
}

/// The same for a voter that joins an existing group.
pub(crate) fn create_joining(data: &Path, cluster: &str, id: u64, inner: &[&str]) -> Result<(), StartError> {
    make(data, cluster, id, true, inner)
}

fn make(data: &Path, cluster: &str, id: u64, joins: bool, inner: &[&str]) -> Result<(), StartError> {
    // A release that does not know of joining must not found a group with this directory.
    let version = if joins { ClusterVersion::CHANGES_MEMBERS } else { ClusterVersion::FIRST };
    // An earlier attempt may have been interrupted and have left these.
    let unfinished = format!("{NAME}.unfinished");
    let mut allowed = inner.to_vec();
    allowed.push(&unfinished);
    empty_but_for(data, &allowed)?;
    for group in inner {
        empty_but_for(&data.join(group), &[NAME, &unfinished])?;
    }
    finish(data, cluster, id, version, joins, inner)
}

/// Finishes the directories of a new or a restored voter, that of intent last. Until then, no voter starts with them.
pub(crate) fn finish(
    data: &Path,
    cluster: &str,
    id: u64,
    format: ClusterVersion,
    joins: bool,
    inner: &[&str],
) -> Result<(), StartError> {
    let file = |group: &str| VoterFile {
        cluster: cluster.to_owned(),
        id,
        format: format.number(),
        group: group.to_owned(),
        joins,
    };
    for group in inner {
        create_one(&data.join(group), &file(group))?;
    }
    create_one(data, &file(State::GROUP))
}

pub(crate) fn empty_but_for(directory: &Path, allowed: &[&str]) -> Result<(), StartError> {
    let error = |source| StartError::File { path: directory.to_owned(), source };
    std::fs::create_dir_all(directory).map_err(error)?;
    for file in std::fs::read_dir(directory).map_err(error)? {
        let name = file.map_err(error)?.file_name();
        if !allowed.iter().any(|allowed| name == *allowed) {
            return Err(StartError::NotEmpty { data: directory.to_owned() });
        }
    }
    Ok(())
}

fn create_one(directory: &Path, file: &VoterFile) -> Result<(), StartError> {
    let text = toml::to_string(file).expect("numbers and strings can be written as TOML");
    write_atomically(&directory.join(NAME), text, Readers::Owner)
        .map_err(|source| StartError::File { path: directory.to_owned(), source })
}

/// Whether the directory belongs to a voter that was added to an existing group. False if it cannot be read.
pub(crate) fn is_joining(data: &Path) -> bool {
    let text = std::fs::read_to_string(data.join(NAME)).unwrap_or_default();
    toml::from_str::<VoterFile>(&text).is_ok_and(|file| file.joins)
}

/// Refuses a directory that does not belong to this voter.
pub(crate) fn check(data: &Path, cluster: &str, id: u64, group: &str) -> Result<(), StartError> {
    let path = data.join(NAME);
    let Some(file) = read(&path)? else { return Err(StartError::NotCreated { data: data.to_owned(), id }) };
    if ClusterVersion::new(file.format).is_none() {
        let what = format!(
            "format {} is not supported; this release reads formats up to {}; start the release that wrote it",
            file.format,
            ClusterVersion::NEWEST
        );
        return Err(StartError::VoterFile { path, what });
    }
    if file.group != group {
        let what = format!("it belongs to group {}, not {group}", file.group);
        return Err(StartError::VoterFile { path, what });
    }
    if file.cluster != cluster || file.id != id {
        return Err(StartError::OtherVoter { path, cluster: file.cluster, id: file.id });
    }
    Ok(())
}

/// The cluster and id of the voter that a directory belongs to. `None` if it belongs to none.
pub(crate) fn owner(data: &Path) -> Result<Option<(String, u64)>, StartError> {
    Ok(read(&data.join(NAME))?.map(|file| (file.cluster, file.id)))
}

fn read(path: &Path) -> Result<Option<VoterFile>, StartError> {
    let text = match std::fs::read_to_string(path) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(source) => return Err(StartError::File { path: path.to_owned(), source }),
    };
    let file = toml::from_str(&text);
    file.map(Some)
        .map_err(|error| StartError::VoterFile { path: path.to_owned(), what: error.message().to_owned() })
}

/// Records that the files of a group are written in the format of a newer version from now on. Older releases refuse
/// such a directory, since they would drop what they do not know.
pub(crate) fn raise_format(directory: &Path, to: ClusterVersion) -> io::Result<()> {
    let path = directory.join(NAME);
    let file = toml::from_str(&std::fs::read_to_string(&path)?).map_err(io::Error::other)?;
    let file = VoterFile { format: to.number(), ..file };
    let text = toml::to_string(&file).map_err(io::Error::other)?;
    write_atomically(&path, text, Readers::Owner)
}

/// Closes the directory to other users of the host, because its files name tenants and their usage.
pub(crate) fn close_to_others(data: &Path) {
    let close = || {
        let mode = std::fs::metadata(data)?.permissions().mode();
        match mode & OTHERS {
            0 => Ok(()),
            _ => std::fs::set_permissions(data, Permissions::from_mode(mode & !OTHERS)),
        }
    };
    if let Err(error) = close() {
        // Only the owner of a directory may do this.
        warn!(data = %data.display(), %error, "other users may read the data directory; set its mode to 0700");
    }
}

/// Locks the directory against other processes for as long as the returned file is open.
pub(crate) fn lock(data: &Path) -> Result<File, StartError> {
    let path = data.join("lock");
    let file = File::options().create(true).truncate(false).write(true).open(&path);
    let file = file.map_err(|source| StartError::File { path: path.clone(), source })?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(StartError::InUse { data: data.to_owned() }),
        Err(TryLockError::Error(source)) => Err(StartError::File { path, source }),
    }
}

/// Records a new start of this voter, and returns the one before and the new one. It is later than every earlier one,
/// even if the clock went back.
pub(crate) fn boot(data: &Path, now_unix_ms: u64, random: u64) -> Result<(Option<Boot>, Boot), StartError> {
    let path = data.join(BOOT);
    let before: Option<Boot> = match std::fs::read_to_string(&path) {
        Ok(text) => text.trim().parse().ok(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(source) => return Err(StartError::File { path, source }),
    };
    let unix_ms = before.map_or(now_unix_ms, |before| now_unix_ms.max(before.unix_ms + 1));
    let boot = Boot { unix_ms, random };
    write_atomically(&path, format!("{boot}\n"), Readers::Owner)
        .map_err(|source| StartError::File { path, source })?;
    Ok((before, boot))
}

fn intent() -> String {
    State::GROUP.to_owned()
}

fn is_intent(group: &str) -> bool {
    group == State::GROUP
}

const NAME: &str = "member.toml";
const BOOT: &str = "boot";
/// The rights of the group and of all others.
const OTHERS: u32 = 0o077;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_is_closed_to_other_users() {
        let dir = tempfile::tempdir().unwrap();
        for (before, after) in [(0o755, 0o700), (0o770, 0o700), (0o500, 0o500)] {
            std::fs::set_permissions(dir.path(), Permissions::from_mode(before)).unwrap();
            close_to_others(dir.path());
            assert_eq!(std::fs::metadata(dir.path()).unwrap().permissions().mode() & 0o777, after);
        }
        std::fs::set_permissions(dir.path(), Permissions::from_mode(0o700)).unwrap();
    }

    #[test]
    fn directory_belongs_to_one_voter() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data");
        let (create, check) =
            (|id| create(&data, "c1", id, &["other"]), |id| check(&data, "c1", id, "intent"));
        assert!(matches!(check(1), Err(StartError::NotCreated { .. })));
        std::fs::create_dir_all(data.join("other")).unwrap();
        for left in ["member.toml.unfinished", "other/member.toml"] {
            std::fs::write(data.join(left), "clus").unwrap();
        }
        create(1).expect("a directory that a crash left half-made can be finished");
        check(1).unwrap();
        super::check(&data.join("other"), "c1", 1, "other").unwrap();
        let swapped = super::check(&data.join("other"), "c1", 1, "intent");
        assert!(matches!(swapped, Err(StartError::VoterFile { .. })));
        assert!(matches!(check(2), Err(StartError::OtherVoter { id: 1, .. })));
        assert!(matches!(super::check(&data, "c2", 1, "intent"), Err(StartError::OtherVoter { .. })));
        assert!(matches!(create(1), Err(StartError::NotEmpty { .. })));
        // The file of intent is the same as when there was one group.
        let text = "cluster = \"c1\"\nid = 1\nformat = 1\n";
        assert_eq!(std::fs::read_to_string(data.join(NAME)).unwrap(), text);
        std::fs::write(data.join(NAME), text.replace("format = 1", "format = 99")).unwrap();
        assert!(matches!(check(1), Err(StartError::VoterFile { .. })));
        std::fs::remove_file(data.join(NAME)).unwrap();
        std::fs::write(data.join("other/log"), "").unwrap();
        assert!(matches!(create(1), Err(StartError::NotEmpty { .. })), "the log of a group is still there");
        assert!(!is_joining(&data));
        let new = dir.path().join("new");
        create_joining(&new, "c1", 7, &["other"]).unwrap();
        assert!(is_joining(&new) && is_joining(&new.join("other")));
        raise_format(&new, ClusterVersion::NEWEST).unwrap();
        assert!(is_joining(&new));
    }

    #[test]
    fn each_start_is_later_even_if_the_clock_goes_back() {
        let dir = tempfile::tempdir().unwrap();
        let (none, first) = boot(dir.path(), 1_000, 7).unwrap();
        let (before, second) = boot(dir.path(), 10, 3).unwrap();
        assert!(second > first);
        assert_eq!((none, before), (None, Some(first)));
        assert_eq!(boot(dir.path(), 5_000, 3).unwrap().1, Boot { unix_ms: 5_000, random: 3 });
    }

    #[test]
    fn second_process_is_locked_out() {
        let dir = tempfile::tempdir().unwrap();
        let held = lock(dir.path()).unwrap();
        assert!(matches!(lock(dir.path()), Err(StartError::InUse { .. })));
        drop(held);
        lock(dir.path()).unwrap();
    }
}
