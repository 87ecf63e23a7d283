//! Bounds what the requests of one tenant hold of the edge: their number, and the bytes of their bodies.

use crate::base::memory::CountedBytes;
use crate::base::refusal::Refusal;
use crate::base::tenant_table::TenantEntry;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// One request, and the bytes of its body, as counted for its tenant until this is dropped.
pub(crate) struct BodyBytes(CountedBytes);

impl BodyBytes {
    /// Counts a request whose body has not arrived yet.
    pub(crate) fn none(tenant: Arc<TenantEntry>) -> Result<Self, Refusal> {
        let before = tenant.requests.fetch_add(1, Relaxed);
        // Counted until the drop in either case, so that the sum stays right.
        let held = Self(CountedBytes::none(tenant));
        if before >= TENANT_REQUESTS_MAX { Err(Refusal::TooManyRequests) } else { Ok(held) }
    }

    /// Counts a request whose body is in memory.
    pub(crate) fn whole(tenant: Arc<TenantEntry>, bytes: usize) -> Result<Self, Refusal> {
        if bytes > BODY_BYTES_MAX {
            return Err(Refusal::BodyTooLarge { max: BODY_BYTES_MAX });
        }
        let mut held = Self::none(tenant)?;
        held.grow(bytes).map(|()| held)
    }

    /// Counts `total` bytes for this request, unless the tenant holds too many.
    pub(crate) fn grow(&mut self, total: usize) -> Result<(), Refusal> {
        self.0.grow(total)
    }

    /// The same for a WebSocket, which also gives bytes back.
    pub(crate) fn set(&mut self, total: usize) -> Result<(), Refusal> {
        if total > self.0.bytes() {
            return self.grow(total);
        }
        if total < self.0.bytes() {
            self.0.set(total);
        }
        Ok(())
    }

    /// Whether the tenant can spare these bytes for something that it can do without.
    pub(crate) fn can_spare(&self, bytes: usize) -> bool {
        self.0.can_spare(bytes)
    }
}

impl Drop for BodyBytes {
    fn drop(&mut self) {
        self.0.tenant.requests.fetch_sub(1, Relaxed);
    }
}

/// The largest body: a conversation with a few images fits.
pub const BODY_BYTES_MAX: usize = 32 << 20;
/// As many as one address may have connections: enough for a large service, too few for one tenant to take all.
const TENANT_REQUESTS_MAX: usize = 12_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tenant_holds_no_more_than_its_share_and_gives_it_back() {
        let tenant = Arc::new(TenantEntry::default());
        let largest = BODY_BYTES_MAX;
        let mut held: Vec<BodyBytes> = (0..8).map(|_| BodyBytes::none(tenant.clone()).unwrap()).collect();
        for body in &mut held {
            body.grow(largest / 2).unwrap();
            body.grow(largest).unwrap();
        }
        assert_eq!(BodyBytes::none(tenant.clone()).unwrap().grow(1), Err(Refusal::TooManyBytes));
        held.pop();
        assert_eq!(BodyBytes::none(tenant.clone()).unwrap().grow(largest), Ok(()));
        held.clear();
        assert_eq!((tenant.memory_bytes.load(Relaxed), tenant.requests.load(Relaxed)), (0, 0));
    }

    #[test]
    fn a_tenant_has_no_more_requests_in_flight_than_its_share() {
        let tenant = Arc::new(TenantEntry::default());
        let begin = || BodyBytes::none(tenant.clone());
        let mut begun: Vec<_> = std::iter::repeat_with(begin).map_while(Result::ok).collect();
        assert_eq!(begun.len(), TENANT_REQUESTS_MAX);
        begun.pop();
        assert!(begin().is_ok());
    }
}
