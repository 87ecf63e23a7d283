//! How a process finds a voter, and knows that it has found it.

use crate::{HostPort, field_order};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// One voter, as in configuration files, which list the nearest first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(extend("order" = field_order::<Self>()))]
pub struct VoterAddress {
    /// IP address or host name of the voter, and its port.
    pub address: HostPort,
    /// Host name in its certificate.
    pub server_name: String,
}
