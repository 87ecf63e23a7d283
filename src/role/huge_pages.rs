//! Decides what lies on pages of 2 MiB.

use nix::libc;
use nix::sys::prctl::set_thp_disable;
use std::io;
use std::ops::Range;
use tracing::{debug, warn};

/// Asks the kernel to keep this program's code on huge pages, which all its processes share.
///
/// A request runs a little code on each of many small pages, and misses of the TLB are expensive in a virtual machine;
/// `docs/reference/performance.md` has the gain. Not all kernels and file systems can do it, and `build.rs` has to align the code.
pub(super) fn use_for_code() {
    // The parent may have forbidden them.
    allow_for_data(true);
    if let Err(error) = collapse_code() {
        debug!(%error, "the code stays on small pages");
    }
}

pub(super) fn allow_for_data(wanted: bool) {
    if let Err(error) = set_thp_disable(!wanted) {
        warn!(%error, wanted, "cannot change the use of huge pages");
    }
}

fn collapse_code() -> io::Result<()> {
    let (code, _) = code()?;
    // SAFETY: the range is mapped, and this advice changes neither its content nor its permissions.
    match unsafe { libc::madvise(code.start as *mut _, code.len(), MADV_COLLAPSE) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// The addresses of this program's code, and its offset in the file.
fn code() -> io::Result<(Range<usize>, usize)> {
    let mapping = |line: &str| {
        let hex = |digits| usize::from_str_radix(digits, 16).ok();
        let mut columns = line.split(' ');
        let (start, end) = columns.next()?.split_once('-')?;
        Some((hex(start)?..hex(end)?, hex(columns.nth(1)?)?))
    };
    let (maps, here) = (std::fs::read("/proc/self/maps")?, (code as *const ()).addr());
    let found =
        String::from_utf8_lossy(&maps).lines().filter_map(mapping).find(|(range, _)| range.contains(&here));
    found.ok_or(io::ErrorKind::NotFound.into())
}

/// Since Linux 6.1. `libc` has it only for glibc.
const MADV_COLLAPSE: libc::c_int = 25;

#[cfg(test)]
mod tests {
    #[test]
    fn code_is_aligned_in_memory_as_in_its_file() {
        let (code, offset) = super::code().unwrap();
        assert_eq!((code.start - offset) % (2 << 20), 0);
    }
}
