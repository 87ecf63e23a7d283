//! What stands for the connection and the headers of a request that has none.

use crate::base::origin::Origin;
use crate::base::origin::hosted::HostedResponse;
use crate::steps::authorize::Credential;
use crate::steps::request::Kind;
use std::sync::Arc;

/// Who sends a request that has no connection of its own, and what it asks for.
pub(crate) struct Sender<'a> {
    pub(crate) credential: Credential<'a>,
    pub(crate) origin: Origin,
    pub(crate) kind: Kind,
    /// A hash of the session that its client has named.
    pub(crate) session: Option<u64>,
    /// Its end user, unless the body names that.
    pub(crate) user: Option<types::UserId>,
    /// Set if it is a round of a background response with hosted tools.
    pub(crate) hosted: Option<Arc<HostedResponse>>,
}
