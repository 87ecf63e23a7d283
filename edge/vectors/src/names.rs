//! The objects of a vector store, by their names in its directory. It has that directory twice.
//!
//! | Name | Content |
//! |---|---|
//! | `about` | an [`About`]. It exists once it has this |
//! | `files/FILE.JOB/text.AUTHOR` | the text of a file, in UTF-8 |
//!
//! Search replicas read only the second directory, below [`PREFIX`]:
//!
//! | Name | Content |
//! |---|---|
//! | `log/N` | the entries of its [catalog](crate::catalog) |
//! | `files/FILE.JOB/segment.AUTHOR` | a [segment](crate::segment) |
//! | `files/FILE.JOB/description.N` | a [`Description`] |

use crate::catalog::AttachmentId;
use crate::filter::{Attribute, Attributes};
use crate::request::Settings;
use serde::{Deserialize, Serialize};
use types::intent::Revision;

/// The stored form. Fields may be added.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct About {
    pub settings: Settings,
    /// That of its first marker. Later markers keep it, so that a use does not save it from an erasure.
    pub revision: Revision,
}

/// The stored form. Fields may be added.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Description {
    pub filename: String,
    pub attributes: Attributes,
}

impl Description {
    /// What filters see. OpenAI's guide filters by `filename`, which is no attribute.
    pub fn filtered_attributes(&self) -> Attributes {
        let mut attributes = self.attributes.clone();
        attributes.entry("filename".to_owned()).or_insert_with(|| Attribute::Text(self.filename.clone()));
        attributes
    }
}

impl AttachmentId {
    pub fn directory(&self) -> String {
        format!("{FILES}/{}.{}", self.file, self.job.digits)
    }

    pub fn text(&self, author: u64) -> String {
        format!("{}/text.{author:016x}", self.directory())
    }

    pub fn segment(&self, author: u64) -> String {
        format!("{}/segment.{author:016x}", self.directory())
    }

    pub fn description(&self, number: u64) -> String {
        format!("{}/description.{number:016x}", self.directory())
    }
}

pub fn entry(number: u64) -> String {
    format!("log/{number:08}")
}

pub const FILES: &str = "files";
/// At the top of a bucket, so that a right can name it.
pub const PREFIX: &str = "rhumb-vectors/";
