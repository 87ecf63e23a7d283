//! What an admin can ask an edge to do in a store. Only a voter passes such a call on, after it has checked and audited it.

use super::transcripts::NewExport;
use crate::TenantName;
use crate::intent::ExportName;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StoreCall {
    /// Writes the transcripts of this tenant that are still in the edge's memory.
    Flush(TenantName),
    /// Begins an export, and responds with its name.
    Export(NewExport),
    /// Responds with an [`Export`](super::transcripts::Export).
    ShowExport(ExportName),
    /// Responds with the next bytes of an export, or with none at its end.
    ReadExport {
        name: ExportName,
        offset: u64,
    },
    RemoveExport(ExportName),
}

impl StoreCall {
    /// Its entry in the audit log. `None` if it neither shows nor removes anything.
    pub fn for_audit(&self) -> Option<String> {
        match self {
            Self::Flush(_) | Self::ShowExport(_) => None,
            Self::Export(new) => Some(new.to_string()),
            Self::ReadExport { name, offset: _ } => Some(format!("copy {name} out of its store")),
            Self::RemoveExport(name) => Some(format!("remove {name}")),
        }
    }

    /// Whether one command makes it many times.
    pub fn is_repeated(&self) -> bool {
        matches!(self, Self::ReadExport { .. })
    }

    /// Whether it gives access to the text of a tenant, so that it needs an approval where admins do.
    pub fn needs_approval(&self) -> bool {
        matches!(self, Self::Export(_) | Self::ReadExport { .. })
    }
}
