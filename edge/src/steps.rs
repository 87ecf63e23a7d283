//! The steps of a request. [`answer`](crate::answer) calls them in order.

// Reading a request, and finding out who has sent it.
pub(crate) mod authorize;
pub(crate) mod inference;
pub(crate) mod read;
pub(crate) mod request;
pub(crate) mod sender;
pub(crate) mod translate;

// Choosing its version, and reserving what it may use.
pub(crate) mod admit;
pub(crate) mod admitted;

// Trying nodes, and getting their response to the client.
pub(crate) mod attempts;
pub(crate) mod deliver;
pub(crate) mod recipient;
pub(crate) mod relay;
pub(crate) mod response;
pub(crate) mod wait_for_guards;

// Settling limits, usage and metrics when it ends.
pub(crate) mod record;
