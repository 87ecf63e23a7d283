//! When a key stops working.

use crate::time::UnixMs;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

/// An `Option<UnixMs>` in 9 bytes instead of 16. That keeps each of a million stored keys within 128 bytes.
#[derive(Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(from = "Option<UnixMs>", into = "Option<UnixMs>")]
#[schemars(inline, description = "")]
pub struct Expiry(Option<[u8; 8]>);

impl Expiry {
    pub const NEVER: Self = Self(None);

    /// `None` for never.
    pub fn at(self) -> Option<UnixMs> {
        self.0.map(|bytes| UnixMs(u64::from_ne_bytes(bytes)))
    }

    pub fn has_passed(self, now: UnixMs) -> bool {
        self.at().is_some_and(|at| at <= now)
    }
}

impl From<Option<UnixMs>> for Expiry {
    fn from(at: Option<UnixMs>) -> Self {
        Self(at.map(|at| at.0.to_ne_bytes()))
    }
}

impl From<Expiry> for Option<UnixMs> {
    fn from(expiry: Expiry) -> Self {
        expiry.at()
    }
}

impl fmt::Debug for Expiry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.at().fmt(f)
    }
}
