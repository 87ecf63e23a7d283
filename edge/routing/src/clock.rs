//! Points in time for tests.

use types::Monotonic;

pub(crate) fn at(seconds: u64) -> Monotonic {
    at_ms(seconds * 1000)
}

pub(crate) fn at_ms(ms: u64) -> Monotonic {
    Monotonic::from_micros(ms * 1000)
}
