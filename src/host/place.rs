//! Puts a finished directory in the place of another, so that an interruption leaves one of them whole.

use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, lchown, symlink};
use std::path::Path;

/// What was at `path` ends up at `aside`, which is in the same directory.
pub(super) fn replace(new: &Path, path: &Path, aside: &Path) -> io::Result<()> {
    // An interrupted command may have left it.
    let _ = fs::remove_dir_all(aside);
    match fs::rename(new, aside) {
        // The home of a role may be a disk of its own.
        Err(error) if error.kind() == ErrorKind::CrossesDevices => copy(new, aside)?,
        moved => moved?,
    }
    match renameat2(AT_FDCWD, aside, AT_FDCWD, path, RenameFlags::RENAME_EXCHANGE) {
        Err(Errno::ENOENT) => fs::rename(aside, path),
        // Network file systems cannot exchange.
        Err(Errno::EINVAL | Errno::ENOSYS) => {
            let between = aside.with_extension("between");
            let _ = fs::remove_dir_all(&between);
            fs::rename(path, &between)
                .and_then(|()| fs::rename(aside, path))
                .and_then(|()| fs::rename(between, aside))
        }
        exchanged => Ok(exchanged?),
    }
}

/// Each directory belongs to root until it is filled, so that no link in it can lead elsewhere.
fn copy(from: &Path, to: &Path) -> io::Result<()> {
    let metadata = from.symlink_metadata()?;
    if metadata.is_symlink() {
        symlink(from.read_link()?, to)?;
    } else {
        if metadata.is_dir() {
            fs::create_dir(to)?;
            fs::set_permissions(to, metadata.permissions())?;
            from.read_dir()?
                .try_for_each(|entry| entry.and_then(|it| copy(&it.path(), &to.join(it.file_name()))))?;
        } else {
            fs::copy(from, to)?;
        }
        File::open(to)?.sync_all()?;
    }
    lchown(to, Some(metadata.uid()), Some(metadata.gid()))
}
