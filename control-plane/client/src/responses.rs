//! Responses of the Responses API that tenants keep, so that a later request can refer to them.
//!
//! The edge that has answered has them in its [`store`], and so does each voter in the tenant's regions, for the other
//! edges ([`remote`]). They are in memory only: prompts never reach a disk or a backup, and erasing them leaves nothing.

pub mod remote;
pub mod store;

use bytes::Bytes;
use proto::v1;
use std::time::Duration;
use tonic::Status;
use types::{Owner, RequestId, UnixMs};

/// Names a list of items.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ItemsId {
    pub response: RequestId,
    /// The conversation before the response, and not its output.
    pub is_input: bool,
}

/// A list as JSON, and its name.
pub type Items = (ItemsId, Bytes);

impl From<ItemsId> for v1::ItemsId {
    fn from(id: ItemsId) -> Self {
        Self { response: id.response.to_string(), is_input: id.is_input }
    }
}

fn owner_wire(owner: &Owner) -> v1::ResponseOwner {
    v1::ResponseOwner { tenant: owner.tenant.to_string(), created_unix_ms: owner.created.0 }
}

pub fn owner_of(wire: Option<v1::ResponseOwner>) -> Result<Owner, Status> {
    let owner = |wire: v1::ResponseOwner| {
        Some(Owner { tenant: wire.tenant.parse().ok()?, created: UnixMs(wire.created_unix_ms) })
    };
    wire.and_then(owner).ok_or_else(|| Status::invalid_argument("the owner is missing or malformed"))
}

/// `None` for an id that no request can have.
pub fn id_of(wire: &v1::ItemsId) -> Option<ItemsId> {
    Some(ItemsId { response: wire.response.parse().ok()?, is_input: wire.is_input })
}

pub fn items_of(wire: v1::Items) -> Option<Items> {
    Some((id_of(&wire.id?)?, wire.json))
}

pub fn items_wire((id, json): Items) -> v1::Items {
    v1::Items { id: Some(id.into()), json }
}

/// The largest conversation and the largest response, with room for the escapes of JSON.
pub const MESSAGE_BYTES_MAX: usize = 64 << 20;
/// How long a response stays in memory after it was erased or has expired. No request gets it in that time.
pub const SWEEP_EVERY: Duration = Duration::from_millis(500);
