//! The list of a directory in a store: an export, or the input, a checkpoint or the result of a job.
//!
//! A manifest is written after its files, so a directory without one does not count.

use crate::access::Digest;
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
