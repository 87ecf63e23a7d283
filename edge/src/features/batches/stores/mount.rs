//! Notices that the directory of a store has lost its disk. It would look empty, and new files would go to the disk below.

use std::io;
use std::path::{Path, PathBuf};

/// The directory of a `file://` store. Its methods block.
#[derive(Clone)]
pub(super) struct Mount {
    directory: PathBuf,
    /// A file on the edge's own disk, which exists once the edge has used the directory.
    mark: PathBuf,
}

impl Mount {
    pub(super) fn new(directory: &Path, marks: &Path) -> Self {
        let directory = PathBuf::from_iter(directory.components());
        let name = blake3::hash(directory.as_os_str().as_encoded_bytes()).to_hex();
        Self { mark: marks.join(&name[..16]), directory }
    }

    pub(super) fn was_used(&self) -> bool {
        self.mark.exists()
    }

    pub(super) fn note_use(&self) {
        let written = self
            .mark
            .parent()
            .map_or(Ok(()), std::fs::create_dir_all)
            .and_then(|()| std::fs::write(&self.mark, ""));
        if let Err(error) = written {
            tracing::warn!(file = %self.mark.display(), %error, "cannot note the use of a store; a missing mount would look empty");
        }
    }

    /// Fails if the directory was used, and is gone.
    pub(super) fn check(&self) -> io::Result<()> {
        if self.directory.try_exists()? || !self.was_used() {
            return Ok(());
        }
        Err(io::Error::other(format!(
            "{} is missing; mount its disk, or create the directory to begin without its files",
            self.directory.display()
        )))
    }
}
