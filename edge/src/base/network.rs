//! The connections of an edge, to clients and to nodes. Only this module uses pingora.
//!
//! From clients:
//!
//! - [`listen`] accepts connections, and [`slots`] bounds their number. [`daemon::workers`] serve them.
//! - [`socket`] adapts TCP streams to pingora. [`tls`] and [`proxy_header`] handle what comes before the first request.
//!   [`balancers`] may say who the client is.
//! - [`http1`] and [`http2`] read requests from a connection. [`head`] refuses ambiguous ones.
//! - [`client`] is one request and its response.
//! - [`round_trips`] measures how far clients are. [`admin_port`] accepts the health checks of load balancers.
//!
//! To nodes:
//!
//! - [`upstream`] is one request and the stream that comes back.
//! - [`agents`] has the connections to agents, and [`tunnels`] those that agents have opened themselves.
//! - [`plain`] does the same for servers without an agent, with [`plain_connection`] and [`plain_body`]. [`lookup`]
//!   follows their host names.
//!
//! Pingora's sessions implement the protocols, but the loops around them are our own. Pingora's service has no deadline
//! for heads, preface and handshake, accepts heads of megabytes, and loses requests when it drains.

pub(crate) mod admin_port;
mod agents;
pub(crate) mod balancers;
pub(crate) mod client;
mod dialled;
mod head;
mod http1;
mod http2;
pub(crate) mod listen;
mod lookup;
mod plain;
mod plain_body;
mod plain_connection;
mod proxy_header;
pub(crate) mod round_trips;
mod slots;
mod socket;
pub(crate) mod stopwatch;
pub(crate) mod tls;
pub(crate) mod tunnels;
pub(crate) mod upstream;

use std::time::Duration;

/// The time from the first byte to the end of the head. Also for the TLS handshake, and for the HTTP/2 preface.
const HEAD_DEADLINE: Duration = Duration::from_secs(10);
/// Enough even for a browser with many cookies.
const HEAD_BYTES_MAX: usize = 64 << 10;
