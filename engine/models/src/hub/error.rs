//! Errors of downloads: the cause, and what to do.

use engine::model::config::ConfigError;
use std::io;
use std::path::PathBuf;
use weights::hub::{HubError, HubModel};

#[derive(Debug, thiserror::Error)]
pub enum DownloadError {
    #[error(transparent)]
    Hub(#[from] HubError),
    #[error("this engine cannot run {}", model.name())]
    Unsupported { model: HubModel, source: ConfigError },
    #[error(
        "{} has no tokenizer.json; download it, make one with `AutoTokenizer.from_pretrained(DIR).save_pretrained(DIR)` \
         of transformers, and give that directory",
        model.name()
    )]
    NoTokenizer { model: HubModel },
    #[error("cannot use the list of weights of {}: {problem}; choose another model", model.name())]
    Index { model: HubModel, problem: String },
    #[error(
        "the download of {name} stopped at {} of {} ({cause}); run the same command again to continue",
        megabytes(*done),
        megabytes(*size)
    )]
    BrokeOff { name: String, done: u64, size: u64, cause: String },
    #[error(
        "{name} is damaged: expected digest {expected}, got {found}; run the command again, and if it stays damaged, look for \
         a proxy that changes downloads"
    )]
    Digest { name: String, expected: String, found: String },
    #[error("{} is damaged: its content does not match the digest in its name; remove it and run the command again", path.display())]
    Damaged { path: PathBuf },
    #[error(
        "{} has {} free, but the download needs {}; free some space, or put the cache on a larger disk with HF_HOME",
        directory.display(),
        megabytes(*free),
        megabytes(*needed)
    )]
    NoRoom { directory: PathBuf, needed: u64, free: u64 },
    #[error(
        "the disk of {} is full ({} left); free some space and run the command again to continue, or put the cache on a larger \
         disk with HF_HOME",
        directory.display(),
        megabytes(*free)
    )]
    Full { directory: PathBuf, free: u64 },
    #[error("cannot use {} in the cache; check its owner and permissions, or choose another cache with HF_HOME", path.display())]
    Storage { path: PathBuf, source: io::Error },
}

fn megabytes(bytes: u64) -> String {
    format!("{} MB", bytes.div_ceil(1_000_000))
}
