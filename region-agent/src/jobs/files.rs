//! Lists the regular files of a directory that is to be copied to a store.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::time::SystemTime;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Listing {
    /// The size and the last change of each, by its relative path.
    pub files: BTreeMap<String, (u64, SystemTime)>,
    /// Symbolic links, which could lead to the agent's key; sockets and the like; and names that are not UTF-8.
    pub left_out: Vec<String>,
}

impl Listing {
    /// `is_wanted` chooses among the directories at its top.
    pub fn read(root: &Path, is_wanted: impl Fn(&str) -> bool) -> io::Result<Self> {
        let mut listing = Self::default();
        let mut directories = vec![String::new()];
        let mut count = 0;
        while let Some(directory) = directories.pop() {
            for entry in root.join(&directory).read_dir()? {
                let entry = entry?;
                let own = entry.file_name();
                let name = format!("{directory}{}", own.to_string_lossy());
                let found = entry.metadata()?;
                count += 1;
                if count > ENTRIES_MAX {
                    return Err(too_many());
                } else if own.to_str().is_none() || !(found.is_file() || found.is_dir()) {
                    listing.left_out.push(name);
                } else if found.is_file() {
                    listing.files.insert(name, (found.len(), found.modified()?));
                } else if !directory.is_empty() || is_wanted(&name) {
                    directories.push(name + "/");
                }
            }
        }
        Ok(listing)
    }
}

pub(super) fn too_many() -> io::Error {
    io::Error::new(io::ErrorKind::QuotaExceeded, format!("it has more than {ENTRIES_MAX} files"))
}

pub(super) const ENTRIES_MAX: usize = 10_000;
