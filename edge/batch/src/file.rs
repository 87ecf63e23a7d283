//! What is known of a file besides its content.

use crate::job;
use openai::BadRequest;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::time::Duration;
use types::intent::Revision;
use types::{KeyId, StoredId, UnixMs};

/// The stored form. Fields may be added.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct File {
    pub id: StoredId,
    /// Only ever shown. No name in a store is made of it.
    pub filename: String,
    pub purpose: String,
    pub bytes: u64,
    pub expires: UnixMs,
    /// The key that has stored it. Earlier releases have not said who it belongs to.
    pub key: Option<KeyId>,
    /// The expiry and the revision in its first marker. Earlier releases have not noted them.
    pub marked: Option<(UnixMs, Revision)>,
}

/// The form of `expires_after`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct ExpiresAfter {
    pub anchor: String,
    pub seconds: u64,
}

/// The form of an upload, while it arrives.
#[derive(Debug, Default)]
pub struct Form {
    /// The length of its file so far.
    pub bytes: u64,
    filename: Option<String>,
    fields: Vec<(String, Vec<u8>)>,
}

impl Form {
    pub fn begin(&mut self, name: String, filename: Option<String>) -> Result<(), BadRequest> {
        if name == "file"
            && self
                .filename
                .replace(filename.unwrap_or_default().chars().take(FIELD_BYTES_MAX).collect())
                .is_some()
        {
            return Err(BadRequest::OutOfRange { param: "file", expected: "a single file" });
        }
        self.fields.push((name, Vec::new()));
        Ok(())
    }

    /// Returns whether this content belongs to the file.
    pub fn add(&mut self, content: &[u8]) -> Result<bool, BadRequest> {
        match self.fields.last_mut() {
            Some((name, _)) if name == "file" => {
                self.bytes += content.len() as u64;
                return Ok(true);
            }
            Some((_, value)) if value.len() + content.len() <= FIELD_BYTES_MAX => value.extend(content),
            _ => {
                return Err(BadRequest::OutOfRange {
                    param: "file",
                    expected: "the only field with more than 256 bytes",
                });
            }
        }
        Ok(false)
    }

    /// Its tenant keeps it until `end` at most.
    pub fn into_file(
        self,
        id: StoredId,
        key: KeyId,
        (end, revision): (UnixMs, Revision),
    ) -> Result<File, BadRequest> {
        let get = |wanted| {
            self.fields
                .iter()
                .find(|(name, _)| name == wanted)
                .map(|(_, value)| String::from_utf8_lossy(value).into_owned())
        };
        let purpose =
            get("purpose").filter(|it| it == "batch" || PURPOSES_OF_DOCUMENTS.contains(&it.as_str()));
        let purpose = purpose
            .ok_or(BadRequest::OutOfRange { param: "purpose", expected: "batch, assistants or user_data" })?;
        let expires = match (get("expires_after[anchor]"), get("expires_after[seconds]")) {
            (None, None) => end,
            (anchor, seconds) => {
                let (anchor, seconds) =
                    (anchor.unwrap_or_default(), seconds.and_then(|it| it.parse().ok()).unwrap_or(0));
                end.min(id.created() + ExpiresAfter { anchor, seconds }.lifetime("expires_after")?)
            }
        };
        let filename =
            self.filename.ok_or(BadRequest::OutOfRange { param: "file", expected: "a part of the form" })?;
        Ok(File {
            id,
            filename,
            purpose,
            bytes: self.bytes,
            expires,
            key: Some(key),
            marked: Some((end, revision)),
        })
    }
}

impl File {
    /// The batch whose results it has.
    pub fn batch(&self) -> Option<StoredId> {
        let (id, _) = self.filename.strip_prefix(job::PREFIX)?.rsplit_once('_')?;
        id.parse().ok().filter(|_| self.purpose == RESULTS_PURPOSE)
    }

    pub fn is_document(&self) -> bool {
        PURPOSES_OF_DOCUMENTS.contains(&self.purpose.as_str())
    }

    /// Its expiry, if its client has chosen one.
    pub fn own_expiry(&self) -> Option<UnixMs> {
        self.marked.is_some_and(|(until, _)| self.expires < until).then_some(self.expires)
    }

    pub fn for_client(&self) -> Value {
        json!({
            "id": format!("{PREFIX}{}", self.id),
            "object": "file",
            "bytes": self.bytes,
            "created_at": self.id.created().0 / 1000,
            "expires_at": self.expires.0 / 1000,
            "filename": self.filename,
            "purpose": self.purpose,
            "status": "processed",
        })
    }
}

impl ExpiresAfter {
    pub fn lifetime(&self, param: &'static str) -> Result<Duration, BadRequest> {
        let is_valid = self.anchor == "created_at" && (3600..=30 * 24 * 3600).contains(&self.seconds);
        let expected = "the anchor created_at, and from 3,600 to 2,592,000 seconds";
        is_valid.then(|| Duration::from_secs(self.seconds)).ok_or(BadRequest::OutOfRange { param, expected })
    }
}

/// `results` is `output` or `error`.
pub fn name_of_results(batch: &StoredId, results: &str) -> String {
    format!("{}{batch}_{results}.jsonl", job::PREFIX)
}

pub fn parse_id(text: &str) -> Option<StoredId> {
    text.strip_prefix(PREFIX)?.parse().ok()
}

const FIELD_BYTES_MAX: usize = 256;
pub const PREFIX: &str = "file-";
/// Those of the files that vector stores take.
pub const PURPOSES_OF_DOCUMENTS: [&str; 2] = ["assistants", "user_data"];
pub const RESULTS_PURPOSE: &str = "batch_output";
/// OpenAI's 200 MB, in the larger of its two readings.
pub const BYTES_MAX: u64 = 200 << 20;
