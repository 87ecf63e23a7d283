//! How a process finds a voter, and knows that it has found it.

use crate::HostPort;
use serde::{Deserialize, Serialize};

/// One voter, as in configuration files, which list the nearest first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct VoterAddress {
    /// IP address or host name of the voter, and its port.
    pub address: HostPort,
    /// Host name in its certificate.
    pub server_name: String,
}
