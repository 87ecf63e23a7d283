//! The API key of a server without an agent, or a private key of a domain. Voters store it, and send it only to the role
//! that uses it.

use data_encoding::BASE64;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

/// Never printed: files, JSON and logs have the word `stored` in its place.
#[derive(Clone, PartialEq, Eq, Hash)]
pub enum ServerKey {
    Known(Arc<str>),
    /// What operators and agents receive. In a write, it keeps the stored key.
    Hidden,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a key must be one word of 1 to {BYTES_MAX} visible ASCII characters")]
pub struct BadServerKey;

impl ServerKey {
    pub fn reveal(&self) -> Option<&str> {
        match self {
            Self::Known(key) => Some(key),
            Self::Hidden => None,
        }
    }

    pub fn from_bytes(bytes: &[u8]) -> Result<Self, BadServerKey> {
        BASE64.encode(bytes).parse()
    }

    pub fn reveal_bytes(&self) -> Option<Vec<u8>> {
        BASE64.decode(self.reveal()?.as_bytes()).ok()
    }
}

impl FromStr for ServerKey {
    type Err = BadServerKey;

    /// Ignores white space around the key, because keys from files end with a line break.
    fn from_str(text: &str) -> Result<Self, BadServerKey> {
        let key = text.trim();
        let is_valid =
            (1..=BYTES_MAX).contains(&key.len()) && key.bytes().all(|byte| byte.is_ascii_graphic());
        if is_valid { Ok(Self::Known(key.into())) } else { Err(BadServerKey) }
    }
}

impl fmt::Debug for ServerKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(PLACEHOLDER)
    }
}

impl Serialize for ServerKey {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(PLACEHOLDER)
    }
}

impl<'de> Deserialize<'de> for ServerKey {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match String::deserialize(deserializer) {
            Ok(text) if text == PLACEHOLDER => Ok(Self::Hidden),
            _ => Err(serde::de::Error::custom(
                r#"must be "stored"; set the key with `rhumb node add --key-file`"#,
            )),
        }
    }
}

const PLACEHOLDER: &str = "stored";
/// Enough for a long JWT.
const BYTES_MAX: usize = 16 << 10;
