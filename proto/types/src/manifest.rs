//! The list of a directory in a store: an export, or the input, a checkpoint or the result of a job.
//!
//! A manifest is written after its files, so a directory without one does not count.

use crate::access::Digest;
use crate::{Owner, StoredId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The stored form. Fields may be added.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// The directory of its files, relative to that of the export or job.
    pub directory: String,
    /// By their relative paths.
    pub files: BTreeMap<String, ListedFile>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedFile {
    pub bytes: u64,
    pub blake3: Digest,
}

/// The part of a store that agents may read and write.
pub const JOBS_PREFIX: &str = "rhumb-jobs/";
/// The manifest of an export, and that of a job's input.
pub const INPUT_MANIFEST: &str = "input.json";
pub const INPUT_DIRECTORY: &str = "input";
/// The object without which a job's directory counts as erased.
pub const JOB_HEAD: &str = "about";
/// The directory with the end of each attempt's output, as `ATTEMPT.RANK`.
pub const JOB_LOGS: &str = "logs";
/// An empty object beside the directories of jobs. It tells a store that has erased a job from one that is not mounted.
pub const STORE_PROBE: &str = "probe";

/// The directory of a job, below [`JOBS_PREFIX`], its cluster and its region.
pub fn job_directory(owner: Option<&Owner>, id: &StoredId) -> String {
    let shelf = owner.map_or_else(|| "operator".to_owned(), Owner::to_string);
    format!("gpu_jobs/{shelf}/{id}")
}

/// The same for an export.
pub fn export_directory(owner: &Owner, id: &StoredId) -> String {
    format!("exports/{owner}/{id}")
}
