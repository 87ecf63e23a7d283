//! Finds out whether a voter still has the data directory that it last ran with.
//!
//! A voter must not vote with an older copy of its directory, nor with an empty one: it would have forgotten votes and
//! entries that it has acknowledged. The directory itself cannot tell. So each voter remembers the newest start of every
//! other one, and how far that start got. A directory that lacks this is refused.
//!
//! What this cannot see: a loss of less than [`PROGRESS_EVERY`], or one that only voters know of that are away.

use crate::StartError;
use crate::process::Boot;
use disk::{Readers, write_atomically};
use parking_lot::Mutex;
use proto::{BadMessage, v1};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// One start of a voter's process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Start {
    pub boot: Boot,
    /// Grows while the process runs and its log changes.
    pub progress: u64,
}

/// The file `starts.toml` of a data directory.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    /// The starts of this voter, oldest first. The last one is the current one.
    own: Vec<Start>,
    /// The newest known start of each other voter, by its id.
    others: BTreeMap<String, Start>,
}

/// The starts that a voter knows, in memory and on disk.
#[derive(Debug)]
pub(crate) struct Starts {
    path: PathBuf,
    /// Locked only briefly, because every call of another voter reads it.
    known: Mutex<StartsState>,
    /// Locked while the file is written.
    writing: Mutex<()>,
}

/// The file of starts as it is in memory.
#[derive(Debug)]
struct StartsState {
    file: File,
    /// Something changed that is not on disk yet.
    is_unsaved: bool,
}

impl Starts {
    /// Adds this start to those that the directory remembers.
    pub(crate) fn open(directory: &Path, before: Option<Boot>, boot: Boot) -> Result<Self, StartError> {
        let path = directory.join(NAME);
        let mut file: File = match std::fs::read_to_string(&path) {
            Ok(text) => toml::from_str(&text).map_err(|error| StartError::VoterFile {
                path: path.clone(),
                what: error.message().to_owned(),
            })?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => File::default(),
            Err(source) => return Err(StartError::File { path, source }),
        };
        // The release before this file existed recorded only its last start.
        let unknown = before.filter(|before| file.own.last().is_none_or(|last| last.boot != *before));
        file.own.extend(unknown.map(|boot| Start { boot, progress: 0 }));
        file.own.push(Start { boot, progress: 0 });
        file.own.drain(..file.own.len().saturating_sub(OWN_MAX));
        save(&path, &file).map_err(|source| StartError::File { path: path.clone(), source })?;
        let known = Mutex::new(StartsState { file, is_unsaved: false });
        Ok(Self { path, known, writing: Mutex::new(()) })
    }

    /// Whether the log of an earlier start held anything.
    pub(crate) fn had_progress(&self) -> bool {
        self.known.lock().file.own.iter().any(|start| start.progress > 0)
    }

    pub(crate) fn own(&self) -> Vec<Start> {
        self.known.lock().file.own.clone()
    }

    pub(crate) fn newest(&self, voter: u64) -> Option<Start> {
        self.known.lock().file.others.get(&voter.to_string()).copied()
    }

    /// Records that the log has changed, and all that was learned of others. Blocks until it is on disk.
    pub(crate) fn save(&self, has_changed: bool) -> io::Result<()> {
        let _writing = self.writing.lock();
        let mut file = {
            let mut known = self.known.lock();
            let is_unsaved = std::mem::take(&mut known.is_unsaved);
            if !has_changed && !is_unsaved {
                return Ok(());
            }
            known.file.clone()
        };
        if has_changed && let Some(current) = file.own.last_mut() {
            current.progress += 1;
        }
        // An error ends the voter.
        save(&self.path, &file)?;
        // Others must not learn of progress before it is on disk. If the disk is full, they would take the directory for
        // an older copy after the restart.
        self.known.lock().file.own = file.own;
        Ok(())
    }

    /// Compares the starts that another voter remembers with the newest one that this voter knows. Returns that start if
    /// the other voter's directory is older. Otherwise its current start becomes the newest. Blocks until a new start is
    /// on disk.
    pub(crate) fn meet(&self, voter: u64, starts: &[Start]) -> io::Result<Option<Start>> {
        let Some(current) = starts.last() else { return Ok(None) };
        let before = {
            let mut known = self.known.lock();
            let before = known.file.others.get(&voter.to_string()).copied();
            let missing = before.filter(|newest| !is_in(newest, starts));
            if let Some(newest) = missing.filter(|_| !daemon::sabotage::is_off("data-check")) {
                return Ok(Some(newest));
            }
            if before != Some(*current) {
                known.file.others.insert(voter.to_string(), *current);
                known.is_unsaved = true;
            }
            before
        };
        if before.is_none_or(|before| before.boot != current.boot) {
            self.save(false)?;
        }
        Ok(None)
    }
}

/// Whether a directory that remembers these starts has all that `newest` had on its disk.
fn is_in(newest: &Start, starts: &[Start]) -> bool {
    match starts.iter().find(|start| start.boot == newest.boot) {
        Some(same) => same.progress >= newest.progress,
        // A directory that remembers only later starts has forgotten this one.
        None => starts.len() >= OWN_MAX && starts.first().is_some_and(|first| newest.boot < first.boot),
    }
}

fn save(path: &Path, file: &File) -> io::Result<()> {
    let text = toml::to_string(file).map_err(io::Error::other)?;
    write_atomically(path, text, Readers::Owner)
}

impl From<Start> for v1::Start {
    fn from(start: Start) -> Self {
        Self { boot: start.boot.to_string(), progress: start.progress }
    }
}

impl TryFrom<v1::Start> for Start {
    type Error = BadMessage;

    fn try_from(wire: v1::Start) -> Result<Self, BadMessage> {
        let boot = wire.boot.parse();
        let boot = boot.map_err(|()| BadMessage::malformed("boot", "is not <unix ms>-<16 hex>"))?;
        Ok(Self { boot, progress: wire.progress })
    }
}

/// How often a voter records that its log has changed.
pub(crate) const PROGRESS_EVERY: Duration = Duration::from_secs(1);
const NAME: &str = "starts.toml";
/// A voter that was away knows older starts of the others.
const OWN_MAX: usize = 32;

#[cfg(test)]
mod tests {
    use super::*;

    fn boot(unix_ms: u64) -> Boot {
        Boot { unix_ms, random: unix_ms }
    }

    /// A start of voter 1 that finds the directory as it is.
    fn start(dir: &Path, unix_ms: u64) -> Starts {
        Starts::open(&dir.join("one"), None, boot(unix_ms)).unwrap()
    }

    fn copy(dir: &Path, from: &str, to: &str) {
        std::fs::create_dir_all(dir.join(to)).unwrap();
        std::fs::copy(dir.join(from).join(NAME), dir.join(to).join(NAME)).unwrap();
    }

    #[test]
    fn only_the_directory_of_the_last_run_is_accepted() {
        let dir = tempfile::tempdir().unwrap();
        for directory in ["one", "two", "empty"] {
            std::fs::create_dir(dir.path().join(directory)).unwrap();
        }
        let two = Starts::open(&dir.path().join("two"), None, boot(1)).unwrap();
        let meet = |starts: &Starts| two.meet(1, &starts.own()).unwrap();

        let first = start(dir.path(), 10);
        assert_eq!(meet(&first), None);
        copy(dir.path(), "one", "before");
        first.save(true).unwrap();
        assert_eq!(meet(&first), None);
        let copied = Starts::open(&dir.path().join("before"), None, boot(11)).unwrap();
        let missing = meet(&copied).expect("a copy from before the last change");
        assert_eq!(missing, Start { boot: boot(10), progress: 1 });

        let second = start(dir.path(), 20);
        assert_eq!(meet(&second), None, "the same directory");
        assert_eq!(meet(&first).unwrap().boot, boot(20), "the earlier process");
        copy(dir.path(), "one", "moved");
        let moved = Starts::open(&dir.path().join("moved"), None, boot(30)).unwrap();
        assert_eq!(meet(&moved), None, "a complete copy");
        let empty = Starts::open(&dir.path().join("empty"), None, boot(40)).unwrap();
        assert_eq!(meet(&empty).unwrap().boot, boot(30));
        assert_eq!(two.newest(1).unwrap().boot, boot(30), "a refused start is not remembered");

        // What is known survives a restart.
        drop(two);
        let two = Starts::open(&dir.path().join("two"), Some(boot(1)), boot(2)).unwrap();
        assert!(two.meet(1, &second.own()).unwrap().is_some());
        assert_eq!(two.own().len(), 2);
    }

    #[test]
    fn progress_that_cannot_be_written_is_not_told() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("one")).unwrap();
        let starts = start(dir.path(), 10);
        starts.save(true).unwrap();
        let before = starts.own();
        std::fs::rename(dir.path().join("one"), dir.path().join("away")).unwrap();
        starts.save(true).unwrap_err();
        assert_eq!(starts.own(), before);
    }

    #[test]
    fn start_of_an_earlier_release_is_remembered_and_old_ones_are_forgotten() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("one")).unwrap();
        let known = Start { boot: boot(5), progress: 0 };
        let starts = Starts::open(&dir.path().join("one"), Some(boot(5)), boot(6)).unwrap();
        assert!(is_in(&known, &starts.own()));
        for unix_ms in 10..100 {
            start(dir.path(), unix_ms);
        }
        let own = start(dir.path(), 100).own();
        assert_eq!(own.len(), OWN_MAX);
        assert!(is_in(&known, &own), "it is older than all that the directory remembers");
        assert!(!is_in(&Start { boot: boot(99), progress: 1 }, &own));
    }
}
