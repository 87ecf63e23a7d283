//! Replaces files atomically: writes `NAME.unfinished` and renames it, so that no reader sees half a file.
//! [`files`] reads those that operators bring.

pub mod files;

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// Who may read a file.
#[derive(Debug, Clone, Copy)]
pub enum Readers {
    Owner = 0o600,
    Everybody = 0o644,
}

/// Once this has returned, the content survives a power loss.
pub fn write_atomically(path: &Path, content: impl AsRef<[u8]>, readers: Readers) -> io::Result<()> {
    write_atomically_with(path, readers, |file| file.write_all(content.as_ref()))
}

/// The same for content that is too large to hold in memory.
pub fn write_atomically_with(
    path: &Path,
    readers: Readers,
    write: impl FnOnce(&mut File) -> io::Result<()>,
) -> io::Result<()> {
    replace(path, readers, |file| write(file).and_then(|()| file.sync_all()))?;
    // Without this, a crash may undo the rename.
    let directory = path.parent().filter(|parent| *parent != Path::new("")).unwrap_or(Path::new("."));
    match File::open(directory).and_then(|directory| directory.sync_all()) {
        // A directory may be write-only, and some network file systems cannot sync one.
        Err(error) if matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::InvalidInput) => Ok(()),
        synced => synced,
    }
}

/// Does not wait for the disk, so a power loss may leave the old content or an empty file.
pub fn write_unsynced(path: &Path, content: impl AsRef<[u8]>) -> io::Result<()> {
    replace(path, Readers::Everybody, |file| file.write_all(content.as_ref()))
}

fn replace(path: &Path, readers: Readers, write: impl FnOnce(&mut File) -> io::Result<()>) -> io::Result<()> {
    path.file_name().ok_or(ErrorKind::InvalidInput)?;
    let unfinished = path.with_added_extension("unfinished");
    // What an interrupted run left may have other permissions, or be a link.
    let _ = fs::remove_file(&unfinished);
    let mut file = File::options().write(true).create_new(true).mode(readers as u32).open(&unfinished)?;
    write(&mut file).and_then(|()| fs::rename(&unfinished, path)).inspect_err(|_| {
        let _ = fs::remove_file(&unfinished);
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn a_file_is_replaced_completely_or_not_at_all() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key");
        write_unsynced(&path, "one").unwrap();
        fs::write(dir.path().join("key.unfinished"), "half").unwrap();
        write_atomically(&path, "two", Readers::Owner).unwrap();
        let half = |file: &mut File| file.write_all(b"thr").and(Err(ErrorKind::StorageFull.into()));
        assert!(write_atomically_with(&path, Readers::Everybody, half).is_err());
        assert_eq!(fs::read(&path).unwrap(), b"two");
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(dir.path().read_dir().unwrap().count(), 1);
    }
}
