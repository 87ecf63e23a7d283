//! Unpredictable random numbers, from the operating system.

use std::cell::RefCell;

/// A seed for choices between nodes, so that edges do not all choose the same ones.
pub(crate) fn seed() -> u64 {
    u64::from_le_bytes(bytes())
}

/// Random bytes. Ids must not collide between edges, and seeds must not repeat. Many bytes are read at once, because
/// each system call costs as much as a small write.
pub(crate) fn bytes<const N: usize>() -> [u8; N] {
    const READ_BYTES: usize = 512;
    const { assert!(N <= READ_BYTES) }
    thread_local! {
        static UNUSED: RefCell<([u8; READ_BYTES], usize)> = const { RefCell::new(([0; READ_BYTES], 0)) };
    }
    UNUSED.with_borrow_mut(|(bytes, left)| {
        if *left < N {
            getrandom::fill(bytes).expect("the operating system has random bytes");
            *left = READ_BYTES;
        }
        *left -= N;
        let mut taken = [0; N];
        taken.copy_from_slice(&bytes[*left..*left + N]);
        taken
    })
}
