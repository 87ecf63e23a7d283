//! Bounds what one tenant holds of this edge's memory: the bodies of its requests, its responses and its jobs' results.

use crate::base::refusal::Refusal;
use crate::base::tenant_table::{TenantEntry, TenantTable};
use bytes::Bytes;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use types::TenantName;

/// Bytes that count for a tenant until this is dropped.
pub(crate) struct CountedBytes {
    pub(crate) tenant: Arc<TenantEntry>,
    bytes: usize,
}

impl CountedBytes {
    pub(crate) fn none(tenant: Arc<TenantEntry>) -> Self {
        Self { tenant, bytes: 0 }
    }

    /// Counts at least `total` bytes, unless the tenant then holds too many.
    pub(crate) fn grow(&mut self, total: usize) -> Result<(), Refusal> {
        let before = self.bytes;
        if self.set(total.max(before)) > TENANT_BYTES_MAX {
            self.set(before);
            return Err(Refusal::TooManyBytes);
        }
        Ok(())
    }

    /// The same for what can wait, or be done without. Half of the bound stays for the requests of clients.
    pub(crate) fn grow_if_spare(&mut self, total: usize) -> bool {
        let before = self.bytes;
        let is_spare = self.set(total.max(before)) <= SPARE_BYTES_MAX;
        if !is_spare {
            self.set(before);
        }
        is_spare
    }

    /// Counts bytes that exist already, also beyond the bound. Returns what the tenant holds in all.
    pub(crate) fn set(&mut self, total: usize) -> usize {
        let change = total.wrapping_sub(std::mem::replace(&mut self.bytes, total));
        self.tenant.memory_bytes.fetch_add(change, Relaxed).wrapping_add(change)
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether [`Self::grow_if_spare`] would allow this many more.
    pub(crate) fn can_spare(&self, more: usize) -> bool {
        self.tenant.memory_bytes.load(Relaxed) + more <= SPARE_BYTES_MAX
    }
}

impl Drop for CountedBytes {
    fn drop(&mut self) {
        self.set(0);
    }
}

/// Counts the copy of a request that is edited for a server, until its last slice is dropped. While it was made, it
/// counted as a [working copy](super::parse).
pub(crate) fn counted_copy(
    tenants: &TenantTable,
    tenant: &TenantName,
    copy: Vec<u8>,
) -> Result<Bytes, NoRoomForCopy> {
    if copy.len() <= SMALL_BYTES {
        return Ok(copy.into());
    }
    let mut counted = CountedBytes::none(tenants.entry(tenant));
    counted.grow(copy.len()).map_err(|_| NoRoomForCopy)?;
    Ok(Bytes::from_owner(CountedCopy { copy, _counted: counted }))
}

#[derive(Debug, thiserror::Error)]
#[error("its tenant holds too much of this edge's memory for an edited copy of the request")]
pub(crate) struct NoRoomForCopy;

impl From<NoRoomForCopy> for Refusal {
    fn from(NoRoomForCopy: NoRoomForCopy) -> Self {
        Self::TooManyBytes
    }
}

struct CountedCopy {
    copy: Vec<u8>,
    _counted: CountedBytes,
}

impl AsRef<[u8]> for CountedCopy {
    fn as_ref(&self) -> &[u8] {
        &self.copy
    }
}

/// A response of this size is counted and never rejected, since the buffer of a socket holds as much.
pub(crate) const SMALL_BYTES: usize = 64 << 10;
/// Eight of the largest requests at once.
const TENANT_BYTES_MAX: usize = 256 << 20;
const SPARE_BYTES_MAX: usize = TENANT_BYTES_MAX / 2;
