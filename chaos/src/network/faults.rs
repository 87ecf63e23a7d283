//! The faults of a link, beyond the delay of its distance.

use serde::{Deserialize, Serialize};
use std::num::NonZeroU64;

/// The faults of one direction of a link. The default is none.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Faults {
    /// Nothing gets through and nothing is lost: everything waits for the end of the cut.
    pub is_cut: bool,
    /// Connections that use this direction are reset, and new ones refused.
    pub resets: bool,
    /// One way, in addition to the distance.
    pub delay_ms: u64,
    /// Lost segments per million. TCP hides a loss behind a pause: the segment arrives after a retransmission
    /// timeout, and everything behind it on the same connection waits.
    pub loss_per_million: u32,
    /// Shared by all connections. `None` means no limit.
    pub bytes_per_second: Option<NonZeroU64>,
}

impl Faults {
    pub const CUT: Self =
        Self { is_cut: true, resets: false, delay_ms: 0, loss_per_million: 0, bytes_per_second: None };

    pub fn is_none(&self) -> bool {
        *self == Self::default()
    }
}
