//! Model versions, named by the digest of their manifest, so that a version never changes.

use crate::name::ModelName;
use crate::text::{debug_as_text, text_form};
use std::fmt;
use std::str::FromStr;

/// `sha256:` and the digest of the canonical manifest, which covers weights, tokenizer, chat template, number format
/// and context length.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ModelVersion([u8; 32]);

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("a model version must be sha256: and 64 lower-case hexadecimal digits")]
pub struct BadVersion;

impl ModelVersion {
    /// That of the replicas which search vector stores. They have no weights.
    pub const SEARCH: Self = Self(*b"rhumb-search scans vector stores");

    /// The version whose canonical manifest has this SHA-256.
    pub const fn from_digest(digest: [u8; 32]) -> Self {
        Self(digest)
    }

    pub const fn digest(&self) -> &[u8; 32] {
        &self.0
    }

    /// The first digits, by which people tell versions apart.
    pub fn short(&self) -> String {
        crate::access::Digest(self.0).short()
    }

    /// The version as which its prefill servers count, so that they form pools and have a demand of their own. Applied
    /// twice, it gives the version itself.
    #[must_use]
    pub const fn for_prefill(mut self) -> Self {
        self.0[0] ^= 1;
        self
    }

    /// The version of a model that is served only by servers without a region agent. Their manifest is unknown, so this
    /// is derived from the model's name. No real manifest has this digest.
    pub fn for_servers(model: &ModelName) -> Self {
        Self(blake3::derive_key("rhumb 2026 version of a model at openai nodes", model.as_str().as_bytes()))
    }
}

impl FromStr for ModelVersion {
    type Err = BadVersion;

    fn from_str(text: &str) -> Result<Self, BadVersion> {
        let hex = text.strip_prefix("sha256:").ok_or(BadVersion)?;
        crate::id::from_hex(hex).map(Self).ok_or(BadVersion)
    }
}

impl fmt::Display for ModelVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("sha256:")?;
        crate::id::write_hex(f, &self.0)
    }
}

text_form! { ModelVersion }
debug_as_text! { ModelVersion }

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_round_trips() {
        let text = format!("sha256:{}", "0f".repeat(32));
        assert_eq!(text.parse::<ModelVersion>().unwrap().to_string(), text);
        for bad in ["", "sha256:", "sha256:0F", &text[..70], &text.to_uppercase(), &format!("{text}0")] {
            assert_eq!(bad.parse::<ModelVersion>(), Err(BadVersion), "{bad}");
        }
    }
}
