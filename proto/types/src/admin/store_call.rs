//! What an admin can ask an edge to do in a store. Only a voter passes such a call on, after it has checked and audited it.

use super::transcripts::NewExport;
use crate::intent::{ExportName, GpuJob};
use crate::{JobName, Owner, RegionName, StoredId, TenantName};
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
    /// Makes the directory of a job, and responds with its [`JobFiles`].
    BeginJob {
        name: JobName,
        region: RegionName,
        tenant: Option<TenantName>,
        export: Option<ExportName>,
    },
    /// Responds with the end of an attempt's output, of the latest one by default.
    ReadJobLog {
        files: JobFiles,
        attempt: Option<u32>,
    },
    /// Fails unless the files of a job may be used. The caller reads them from the store itself.
    OpenJob(JobFiles),
    EraseJob(JobFiles),
}

/// Names the directory of a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobFiles {
    pub name: JobName,
    pub id: StoredId,
    pub owner: Option<Owner>,
    pub store: String,
}

impl From<&GpuJob> for JobFiles {
    fn from(job: &GpuJob) -> Self {
        Self {
            name: job.name.clone(),
            id: job.id.clone(),
            owner: job.owner.clone(),
            store: job.store.clone(),
        }
    }
}

impl StoreCall {
    /// Its entry in the audit log. `None` if it neither shows nor removes anything.
    pub fn for_audit(&self) -> Option<String> {
        match self {
            Self::Flush(_) | Self::ShowExport(_) | Self::BeginJob { .. } => None,
            Self::ReadJobLog { files, attempt: _ } => Some(format!("read the log of job/{}", files.name)),
            Self::OpenJob(files) => Some(format!("copy files of job/{} out of its store", files.name)),
            Self::EraseJob(files) => Some(format!("erase the files of job/{}", files.name)),
            Self::Export(new) => Some(new.to_string()),
            Self::ReadExport { name, offset: _ } => Some(format!("copy {name} out of its store")),
            Self::RemoveExport(name) => Some(format!("remove {name}")),
        }
    }

    /// Whether one command makes it many times.
    pub fn is_repeated(&self) -> bool {
        matches!(self, Self::ReadExport { .. } | Self::ReadJobLog { .. })
    }

    /// Whether it gives access to the text of a tenant, so that it needs an approval where admins do.
    pub fn needs_approval(&self) -> bool {
        matches!(self, Self::Export(_) | Self::ReadExport { .. })
    }
}
