//! Finds the model that a user names, and downloads it if needed, so that an engine can run it.
//!
//! In reading order: [`source`] parses a directory or a name on Hugging Face; [`hub`] downloads a name into the cache;
//! [`directory`] makes the manifest of a directory; [`download`] shows the progress.
//! One small model is [`built_in`].

pub mod built_in;
pub mod directory;
pub mod download;
pub mod hub;
pub mod source;
#[cfg(test)]
mod tiny;

pub use directory::Wanted;
pub use source::{BadSource, Source};
pub use weights::hub::Settings;

use directory::DirectoryError;
use engine::manifest::Manifest;
use hub::DownloadError;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use types::ModelName;

/// A model whose files all exist and match the manifest.
#[derive(Debug, Clone)]
pub struct Found {
    pub directory: PathBuf,
    pub manifest: Manifest,
    /// Its name in the API, unless another one is set.
    pub name: ModelName,
    /// The source, pinned so that it always gives the same files.
    pub pinned: Source,
}

/// Progress of a download.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Progress {
    /// Bytes of all files that must be downloaded.
    Bytes { done: u64, total: u64 },
    /// Another process is downloading the same file, and this one waits for it.
    Elsewhere,
}

#[derive(Debug, thiserror::Error)]
pub enum FindError {
    #[error(transparent)]
    Hub(#[from] DownloadError),
    #[error(transparent)]
    Directory(#[from] DirectoryError),
}

/// Finds the model, and downloads files that are missing.
///
/// Reads, writes and hashes files in place, so it should have its own thread.
pub async fn find(
    source: &Source,
    wanted: Wanted,
    settings: &Settings,
    on_progress: &mut dyn FnMut(Progress),
) -> Result<Found, FindError> {
    let (directory, pinned) = match source {
        Source::Directory(directory) => (directory.clone(), source.clone()),
        Source::Hub(model) => {
            let (directory, pinned) = hub::fetch(model, settings, on_progress).await?;
            (directory, Source::Hub(pinned))
        }
    };
    let manifest = directory::manifest_for(&directory, &settings.digests(), wanted)?;
    hub::agree(&directory, &manifest)?;
    let name = match source {
        Source::Directory(directory) => name(directory, &manifest),
        Source::Hub(model) => model.model_name(),
    };
    Ok(Found { directory, manifest, name, pinned })
}

/// The directory's name if the manifest has no name; characters that a model name cannot have become hyphens.
fn name(directory: &Path, manifest: &Manifest) -> ModelName {
    let own = directory.file_name().map(|name| name.to_string_lossy().into_owned());
    let text =
        if directory::names_a_model(manifest) { manifest.name.clone() } else { own.unwrap_or_default() };
    let allowed = |character: char| match character {
        'a'..='z' | 'A'..='Z' | '0'..='9' | '.' | '_' | '-' => character,
        _ => '-',
    };
    let text: String = text.chars().map(allowed).take(NAME_CHARS_MAX).collect();
    let text = text.trim_start_matches(['.', '_', '-']);
    text.parse().unwrap_or_else(|_| "model".parse().expect("the name fits its pattern"))
}

/// The maximum length of a model's name.
const NAME_CHARS_MAX: usize = 128;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_is_from_the_manifest_or_the_directory() {
        let manifest = |name: &str| Manifest {
            architecture: "llama".to_owned(),
            name: name.to_owned(),
            ..Manifest::default()
        };
        let named = |directory: &str, name_in_manifest: &str| {
            name(Path::new(directory), &manifest(name_in_manifest)).to_string()
        };
        assert_eq!(named("/models/x", "rhumb-house"), "rhumb-house");
        assert_eq!(named("/models/SmolLM2-135M", "llama"), "SmolLM2-135M");
        assert_eq!(named("/models/-my modèl", "llama"), "my-mod-l");
        assert_eq!(named("/", "llama"), "model");
    }
}
