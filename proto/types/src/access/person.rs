//! A person who is signed in to the console.

use super::Level;
use crate::{NodeName, UnixMs};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Person {
    /// As an operator, in the audit log.
    pub name: NodeName,
    /// For people.
    pub title: String,
    pub level: Level,
    /// Whether the cluster has a record of this operator, whose level then counts.
    pub is_invited: bool,
    /// A later revocation of the name ends the session.
    pub enrolled: UnixMs,
}
