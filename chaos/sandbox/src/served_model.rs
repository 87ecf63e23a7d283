//! The model that a sandbox serves: the built-in one, or the one given with `--model`.
//!
//! It is saved in the data directory, so that the next start serves the same model and other commands know its name.

use crate::paths::Paths;
use anyhow::Context;
use engine::manifest::Manifest;
use models::built_in::{self, BuiltInModel};
use models::{Found, Progress, Settings, Source};
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use types::{ModelName, ModelVersion};

/// A model on disk.
#[derive(Debug, Clone)]
pub struct ServedModel {
    pub name: ModelName,
    pub dir: PathBuf,
    pub version: ModelVersion,
    /// None = the engine's default.
    pub kv_tokens: Option<u64>,
    /// The models to replace, including itself if it was served before. Empty unless a model was asked for.
    pub replaces: Vec<ModelName>,
}

/// `model.json`. Without it, the sandbox serves the built-in model.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Kept {
    name: ModelName,
    /// In the form of `--model`, with the exact revision.
    source: String,
    /// Kept until the cluster serves this model.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    replaces: Vec<ModelName>,
}

impl ServedModel {
    fn built_in(BuiltInModel { dir, version }: BuiltInModel) -> Self {
        Self { name: built_in_name(), dir, version, kv_tokens: None, replaces: Vec::new() }
    }

    fn found(Found { directory, manifest, name, .. }: Found) -> Self {
        let kv_tokens = Some(kv_tokens(&manifest));
        Self { name, dir: directory, version: manifest.version(), kv_tokens, replaces: Vec::new() }
    }
}

/// Finds the model that is asked for, or the last one, and downloads it if needed.
pub async fn find(
    paths: &Paths,
    requested: Option<&Path>,
    on_progress: &mut dyn FnMut(Progress),
) -> anyhow::Result<ServedModel> {
    let kept = kept(paths)?;
    let text = match (requested, &kept) {
        (Some(requested), _) => requested,
        (None, Some(kept)) => Path::new(&kept.source),
        (None, None) => Path::new(built_in::NAME),
    };
    let (served, source) = if text == Path::new(built_in::NAME) && !text.is_dir() {
        (ServedModel::built_in(built_in::keep(&paths.models())?), built_in::NAME.to_owned())
    } else {
        let source = Source::parse(text)?;
        let found = models::find(&source, &Settings::from_environment(), on_progress).await;
        let found = found.with_context(|| {
            let name = built_in::NAME;
            format!("cannot serve the model {source}; use the built-in one with `--model {name}`")
        })?;
        let pinned = found.pinned.to_string();
        (ServedModel::found(found), pinned)
    };
    let before = kept.unwrap_or_else(|| Kept {
        name: built_in_name(),
        source: built_in::NAME.to_owned(),
        replaces: Vec::new(),
    });
    let mut replaces = before.replaces;
    if requested.is_some() {
        replaces.push(before.name);
        replaces.dedup();
        keep(paths, &Kept { name: served.name.clone(), source, replaces: replaces.clone() })?;
    }
    Ok(ServedModel { replaces, ..served })
}

/// After the cluster serves the model, only operators change it.
pub fn settle(paths: &Paths) -> anyhow::Result<()> {
    match kept(paths)? {
        Some(kept) if !kept.replaces.is_empty() => keep(paths, &Kept { replaces: Vec::new(), ..kept }),
        _ => Ok(()),
    }
}

/// The model's name in the API.
pub fn name(paths: &Paths) -> anyhow::Result<ModelName> {
    Ok(kept(paths)?.map_or_else(built_in_name, |kept| kept.name))
}

fn kept(paths: &Paths) -> anyhow::Result<Option<Kept>> {
    crate::read_json(&paths.model(), "remove it and choose a model with `--model`")
}

fn keep(paths: &Paths, kept: &Kept) -> anyhow::Result<()> {
    crate::write::write_text(&paths.model(), &serde_json::to_string(kept)?)
}

fn built_in_name() -> ModelName {
    built_in::NAME.parse().expect("the name fits its pattern")
}

/// A full context per slot would take gigabytes for each engine, and all engines share one machine.
fn kv_tokens(manifest: &Manifest) -> u64 {
    (manifest.context_length as u64).max(KV_TOKENS_MIN)
}

const KV_TOKENS_MIN: u64 = 8192;

#[cfg(test)]
mod tests {
    use super::*;

    async fn found(paths: &Paths, requested: Option<&str>) -> anyhow::Result<(String, Vec<String>)> {
        let served = find(paths, requested.map(Path::new), &mut |_| ()).await?;
        Ok((served.name.to_string(), served.replaces.iter().map(ToString::to_string).collect()))
    }

    #[tokio::test]
    async fn a_model_is_served_until_another_one_is_requested() {
        let data = tempfile::tempdir().unwrap();
        let paths = Paths::below(data.path().to_owned());
        let built_in = concat!(env!("CARGO_MANIFEST_DIR"), "/../../engine/model/house");
        let other = data.path().join("other");
        std::fs::create_dir(&other).unwrap();
        for name in ["config.json", "tokenizer.json", "tokenizer_config.json", "model.safetensors"] {
            std::fs::copy(Path::new(built_in).join(name), other.join(name)).unwrap();
        }
        let other = other.to_str().unwrap();
        let pair = |name: &str, replaces: &[&str]| {
            (name.to_owned(), replaces.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>())
        };

        assert_eq!(found(&paths, None).await.unwrap(), pair("rhumb-house", &[]));
        assert_eq!(found(&paths, Some(other)).await.unwrap(), pair("other", &["rhumb-house"]));
        // That start may have ended before the cluster knew of it.
        assert_eq!(found(&paths, None).await.unwrap(), pair("other", &["rhumb-house"]));
        settle(&paths).unwrap();
        assert_eq!(found(&paths, None).await.unwrap(), pair("other", &[]));
        assert!(found(&paths, Some("/nowhere")).await.is_err());
        assert_eq!(name(&paths).unwrap().as_str(), "other", "what cannot be served changes nothing");
        assert_eq!(found(&paths, Some("rhumb-house")).await.unwrap(), pair("rhumb-house", &["other"]));
    }
}
