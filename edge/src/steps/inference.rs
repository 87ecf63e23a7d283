//! What a model is asked to do. It is read once, and all later steps work on it.

use crate::steps::relay::protocol::Protocol;
use batch::response::NewResponse;
use bytes::Bytes;
use openai::RequestView;

/// A request for a model, in the form that servers get.
pub(crate) struct Inference<'a> {
    pub(crate) body: Bytes,
    pub(crate) protocol: Protocol<'a>,
    /// False if its guards need more of it than a hit would give.
    pub(crate) may_use_cache: bool,
    /// What a chat was read as, if its tenant has a cache. The cache takes it.
    pub(crate) view: Option<Box<RequestView>>,
    /// Set if it is to become a background response.
    pub(crate) job: Option<Box<NewResponse>>,
}
