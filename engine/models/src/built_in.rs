//! The built-in model, so that a sandbox works without a download.

use disk::{Readers, write_atomically};
use engine::manifest::{self, Manifest};
use std::io;
use std::path::{Path, PathBuf};
use types::ModelVersion;

/// The model on disk, where engines find it.
#[derive(Debug, Clone)]
pub struct BuiltInModel {
    pub dir: PathBuf,
    pub version: ModelVersion,
}

#[derive(Debug, thiserror::Error)]
#[error("cannot write the built-in model to {}", path.display())]
pub struct KeepError {
    path: PathBuf,
    source: io::Error,
}

/// Its name in the API.
pub const NAME: &str = "rhumb-house";

/// Writes the model's files below `models`, except those that are there and correct.
pub fn keep(models: &Path) -> Result<BuiltInModel, KeepError> {
    let version = version();
    let dir = dir(models);
    std::fs::create_dir_all(&dir).map_err(|source| KeepError { path: dir.clone(), source })?;
    for (name, content) in FILES {
        let path = dir.join(name);
        let is_kept = std::fs::read(&path).is_ok_and(|kept| kept == *content);
        if !is_kept {
            write_atomically(&path, content, Readers::Everybody)
                .map_err(|source| KeepError { path, source })?;
        }
    }
    Ok(BuiltInModel { dir, version })
}

pub fn dir(models: &Path) -> PathBuf {
    models.join(short(version()))
}

pub fn version() -> ModelVersion {
    let (_, manifest) = FILES
        .iter()
        .find(|(name, _)| *name == manifest::FILE_NAME)
        .expect("the manifest is one of the files");
    let manifest: Manifest =
        serde_json::from_slice(manifest).expect("a test reads the manifest that is built in");
    manifest.version()
}

/// Whether a version's source is the built-in model in a data directory.
pub fn is_source(source: &str, version: ModelVersion) -> bool {
    source.starts_with("file:///") && source.ends_with(&format!("/{MODELS}/{}", short(version)))
}

/// Part of a digest, enough to tell a few models apart.
fn short(version: ModelVersion) -> String {
    version.to_string().trim_start_matches("sha256:").chars().take(SHORT_CHARS).collect()
}

/// The directory for models, below the sandbox's data.
pub const MODELS: &str = "models";
const SHORT_CHARS: usize = 12;

macro_rules! files {
    ($($name:literal),*) => {
        &[$(($name, include_bytes!(concat!("../../model/house/", $name)))),*]
    };
}

/// The manifest is last: without it a directory is not a model, so an interrupted copy is never used.
const FILES: &[(&str, &[u8])] =
    files!["config.json", "tokenizer.json", "tokenizer_config.json", "model.safetensors", "manifest.json"];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_model_is_complete_and_a_damaged_copy_is_repaired() {
        let dir = tempfile::tempdir().unwrap();
        let model = keep(dir.path()).unwrap();
        let manifest = manifest::read(&model.dir).unwrap();
        manifest.verify(&model.dir).unwrap();
        assert_eq!(manifest.version(), model.version);
        std::fs::write(model.dir.join("tokenizer.json"), "{}").unwrap();
        keep(dir.path()).unwrap();
        manifest.verify(&model.dir).unwrap();
    }
}
