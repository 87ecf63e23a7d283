//! The chats that are kept of a tenant, and the exports that are made of them.

use crate::id::BadId;
use crate::text::text_form;
use crate::{Owner, StoredId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// Edges keep a sample of a tenant's chats in the store of one of its regions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Transcripts {
    /// How long each transcript and each export is kept; from an hour to a year.
    pub keep_seconds: u32,
    /// How many of a million chats are kept; all by default.
    #[serde(default = "all_chats")]
    pub per_million: u32,
}

/// Names an export: `export://OWNER/ID`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ExportName {
    pub owner: Owner,
    pub id: StoredId,
}

impl Transcripts {
    pub const ALL_CHATS: u32 = 1_000_000;

    pub fn keep(self) -> Duration {
        Duration::from_secs(self.keep_seconds.into())
    }

    /// Whether it keeps more chats than `before`, or keeps them longer.
    pub fn exceeds(self, before: Option<Self>) -> bool {
        before.is_none_or(|it| self.keep_seconds > it.keep_seconds || self.per_million > it.per_million)
    }

    pub fn percent(self) -> f64 {
        f64::from(self.per_million) / 10_000.0
    }
}

fn all_chats() -> u32 {
    Transcripts::ALL_CHATS
}

impl ExportName {
    pub const SCHEME: &str = "export://";
}

impl fmt::Display for ExportName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}/{}", Self::SCHEME, self.owner, self.id)
    }
}

impl FromStr for ExportName {
    type Err = BadId;

    fn from_str(text: &str) -> Result<Self, BadId> {
        let parse = || {
            let (owner, id) = text.strip_prefix(Self::SCHEME)?.split_once('/')?;
            Some(Self { owner: Owner::parse(owner)?, id: id.parse().ok()? })
        };
        parse().ok_or(BadId {
            kind: "export",
            shape: "export://OWNER/ID, as `rhumb transcript export` prints it",
        })
    }
}

text_form! { ExportName }
crate::schema::text_schemas! { ExportName, "export://[^/]+[.][0-9]+/[0-9a-f]{32}-[a-z][a-z0-9-]{0,31}", " An export of transcripts."; }
