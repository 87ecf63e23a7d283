//! Finds the checkpoints that a program writes, and keeps a copy of one. Trainers delete their old ones at any time.

use super::files::{ENTRIES_MAX, Listing, too_many};
use std::io::{self, BufReader};
use std::path::{Path, PathBuf};

/// A complete checkpoint on this node. Dropping it removes its files.
#[derive(Debug)]
pub(super) struct Saved {
    pub(super) number: u64,
    pub(super) directory: PathBuf,
    pub(super) listing: Listing,
    /// It has come from the store.
    pub(super) is_fetched: bool,
}

/// Looks at the output of one run of a program.
#[derive(Clone)]
pub(super) struct Scanner {
    output: PathBuf,
    complete_when: String,
    /// The complete checkpoints of the last look, the highest first.
    seen: Vec<(u64, Listing)>,
}

impl Saved {
    /// Hard links share their content, so a program that writes over a file of an old checkpoint changes this one.
    pub(super) fn is_intact(&self) -> bool {
        Listing::read(&self.directory, |_| true).is_ok_and(|now| now.files == self.listing.files)
    }
}

impl Drop for Saved {
    fn drop(&mut self) {
        let directory = std::mem::take(&mut self.directory);
        // What stays goes with the attempt's directory.
        std::thread::spawn(move || std::fs::remove_dir_all(directory.parent()?).ok());
    }
}

impl Scanner {
    pub(super) fn new(output: PathBuf, complete_when: String) -> Self {
        Self { output, complete_when, seen: Vec::new() }
    }

    /// Links the highest new checkpoint into a directory below `saved`. While the program runs, that must be as it was at
    /// the last look, since other ranks may still write their files after the first has finished.
    pub(super) fn take(
        &mut self,
        above: Option<u64>,
        saved: &Path,
        has_ended: bool,
    ) -> io::Result<Option<Saved>> {
        let before = std::mem::take(&mut self.seen);
        let entries =
            Vec::from_iter(self.output.read_dir().into_iter().flatten().flatten().take(ENTRIES_MAX + 1));
        if entries.len() > ENTRIES_MAX {
            return Err(too_many());
        }
        let directories = entries.iter().filter(|entry| entry.file_type().is_ok_and(|it| it.is_dir()));
        let mut numbered = Vec::from_iter(
            directories.filter_map(|it| Some((number_in(it.file_name().to_str()?)?, it.path()))),
        );
        numbered.retain(|(number, _)| Some(*number) > above);
        numbered.sort_unstable();
        for (number, directory) in numbered.into_iter().rev().take(LOOKED_AT_MAX) {
            let listing = match Listing::read(&directory, |_| true) {
                Ok(listing) if self.is_complete(&directory, &listing) => listing,
                Err(error) if error.kind() == io::ErrorKind::QuotaExceeded => return Err(error),
                // The program may be deleting it.
                Ok(_) | Err(_) => continue,
            };
            let found = (number, listing);
            if has_ended || before.contains(&found) {
                match link(&directory, found, saved) {
                    Ok(linked) if linked.is_intact() => return Ok(Some(linked)),
                    Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                    Ok(_) | Err(_) => {}
                }
            } else {
                self.seen.push(found);
            }
        }
        Ok(None)
    }

    /// A JSON file that does not parse is still being written, or was torn.
    fn is_complete(&self, directory: &Path, listing: &Listing) -> bool {
        let last = directory.join(&self.complete_when);
        let parses = |file| {
            serde_json::from_reader::<_, serde::de::IgnoredAny>(BufReader::new(file))
                .map_or_else(|error| !error.is_eof(), |_| true)
        };
        listing.files.contains_key(&self.complete_when)
            && (last.extension().is_none_or(|it| it != "json") || std::fs::File::open(last).is_ok_and(parses))
    }
}

fn link(from: &Path, (number, listing): (u64, Listing), saved: &Path) -> io::Result<Saved> {
    let linked = Saved { number, directory: new_directory(saved, number), listing, is_fetched: false };
    for name in linked.listing.files.keys() {
        let to = linked.directory.join(name);
        to.parent().map(std::fs::create_dir_all).transpose()?;
        std::fs::hard_link(from.join(name), to)?;
    }
    Ok(linked)
}

/// Trainers read the number from its name. Its parent is its own, so that an earlier one of that number can go at any time.
pub(super) fn new_directory(saved: &Path, number: u64) -> PathBuf {
    saved.join(format!("{:016x}/{PREFIX}{number}", getrandom::u64().unwrap_or(number)))
}

/// The number of a checkpoint's directory.
pub(super) fn number_in(name: &str) -> Option<u64> {
    name.strip_prefix(PREFIX).filter(|digits| digits.bytes().all(|byte| byte.is_ascii_digit()))?.parse().ok()
}

const PREFIX: &str = "checkpoint-";
const LOOKED_AT_MAX: usize = 16;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_checkpoint_that_is_complete_and_at_rest_is_taken_and_without_its_links() {
        let root = tempfile::tempdir().unwrap();
        let [output, saved] = ["output", "saved"].map(|name| root.path().join(name));
        let write = |name: &str, text: &str| {
            std::fs::create_dir_all(output.join(name).parent().unwrap()).unwrap();
            std::fs::write(output.join(name), text).unwrap();
        };
        write("checkpoint-2/state.json", r#"{"loss": NaN}"#);
        write("checkpoint-3/state.json", r#"{"loss": "#);
        write("checkpoint-4/weights", "w");
        write("elsewhere/state.json", "{}");
        std::os::unix::fs::symlink("elsewhere", output.join("checkpoint-5")).unwrap();
        std::os::unix::fs::symlink("/etc/passwd", output.join("checkpoint-2/key")).unwrap();
        let mut scanner = Scanner::new(output.clone(), "state.json".to_owned());
        let mut take = |above| scanner.take(above, &saved, false).unwrap();
        assert!(take(None).is_none());
        write("checkpoint-2/rank/1", "late");
        assert!(take(None).is_none());
        let taken = take(None).unwrap();
        assert_eq!(Vec::from_iter(taken.listing.files.keys()), ["rank/1", "state.json"]);
        assert!(take(Some(2)).is_none() && take(Some(2)).is_none());
        assert!(taken.is_intact());
        write("checkpoint-2/rank/1", "written over");
        assert!(!taken.is_intact());
    }
}
