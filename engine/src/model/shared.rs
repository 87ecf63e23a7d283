//! Memory that the engines of one host share, so that six replicas of a model hold its weights once.
//!
//! The first engine fills a file in memory and seals it. The others find it among the open files of the processes that
//! run the same binary for the same user. It cannot change, and it ends with its last user, however that one ends.

use memmap2::Mmap;
use nix::fcntl::{FcntlArg, SealFlag, fcntl};
use nix::sys::memfd::{MFdFlags, memfd_create};
use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};

#[derive(Debug)]
pub struct Shared {
    pub bytes: Mmap,
    /// Kept open, so that later engines find it.
    _file: File,
}

impl Shared {
    /// An empty file, for [`Shared::seal`]. Equal names must mean equal content.
    pub fn create(name: &str) -> io::Result<File> {
        Ok(memfd_create(name, MFdFlags::MFD_CLOEXEC | MFdFlags::MFD_ALLOW_SEALING)?.into())
    }

    pub fn seal(file: File) -> io::Result<Self> {
        fcntl(&file, FcntlArg::F_ADD_SEALS(SEALS))?;
        Self::map(file)
    }

    /// The sealed file of this name that another engine has.
    pub fn find(name: &str) -> Option<Self> {
        let identity = |process: &Path| {
            let (binary, user) = (fs::metadata(process.join("exe")).ok()?, fs::metadata(process).ok()?.uid());
            Some((binary.dev(), binary.ino(), user))
        };
        let (own, target) = (identity(Path::new("/proc/self"))?, format!("/memfd:{name} (deleted)"));
        let entries =
            |path: &Path| fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.path());
        let is_named = |path: &Path| fs::read_link(path).is_ok_and(|found| found.as_os_str() == &*target);
        entries(Path::new("/proc"))
            .filter(|process| identity(process) == Some(own))
            .flat_map(|process| entries(&process.join("fd")))
            .filter(|path| is_named(path))
            .find_map(|path| Self::map(File::open(path).ok()?).ok())
    }

    fn map(file: File) -> io::Result<Self> {
        if !SealFlag::from_bits_truncate(fcntl(&file, FcntlArg::F_GET_SEALS)?).contains(SEALS) {
            return Err(io::Error::other("the file is not sealed"));
        }
        // SAFETY: the seals forbid every change.
        Ok(Self { bytes: unsafe { Mmap::map(&file) }?, _file: file })
    }
}

/// Makes engines that start together take turns, until the result is dropped. Without a turn, an engine only takes
/// more memory.
pub fn take_turn(path: &Path) -> Option<File> {
    let (file, began) = (File::open(path).ok()?, Instant::now());
    while matches!(file.try_lock(), Err(TryLockError::WouldBlock)) && began.elapsed() < TURN_WAIT_MAX {
        std::thread::sleep(Duration::from_millis(10));
    }
    Some(file)
}

const SEALS: SealFlag = SealFlag::F_SEAL_WRITE.union(SealFlag::F_SEAL_SHRINK).union(SealFlag::F_SEAL_GROW);
/// Enough to pack some gigabytes. The engine whose turn it is may have been stopped.
const TURN_WAIT_MAX: Duration = Duration::from_secs(30);

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;

    #[test]
    fn memory_is_found_from_its_seal_until_its_last_user_ends() {
        let name = format!("rhumb-test-{}", std::process::id());
        let mut file = Shared::create(&name).unwrap();
        file.write_all(b"weights").unwrap();
        assert!(Shared::find(&name).is_none());
        let first = Shared::seal(file).unwrap();
        let second = Shared::find(&name).unwrap();
        assert!(Shared::find("rhumb-test").is_none());
        drop(first);
        assert_eq!(&Shared::find(&name).unwrap().bytes[..], b"weights");
        drop(second);
        assert!(Shared::find(&name).is_none());
    }
}
