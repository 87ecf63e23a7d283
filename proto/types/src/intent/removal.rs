//! Removed resources, as far as the control plane remembers them.

use super::resource_id::ResourceId;
use super::revision::Revision;
use crate::time::UnixMs;

/// A right, a private model or a guarded region that was removed and does not exist now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Removal {
    pub id: ResourceId,
    /// The write that removed it.
    pub revision: Revision,
    pub removed_unix_ms: UnixMs,
    /// When the key would have expired. `None` for all other resources, and for keys without an end.
    pub expires_unix_ms: Option<UnixMs>,
    /// When the tenant had been created, which names what it has stored. `None` for all other resources.
    pub created_unix_ms: Option<UnixMs>,
}
