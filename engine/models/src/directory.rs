//! Makes the manifest of a directory of files in the format of transformers.
//!
//! Equal files give an equal manifest on every host, whatever the directory's name and other content. So
//! `manifest.json` need not be written: it can always be computed again.

use engine::manifest::{self, Manifest, ReadError, VerifyError};
use engine::model::config::{self, Architecture, ConfigError};
use engine::model::declared::Declared;
use engine::model::head::{self, Files, Head};
use engine::model::weights::{Weights, WeightsError};
use engine::{TOKENIZER, WORD_PIECES};
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use types::ModelVersion;
use types::intent::ModelFile;
use weights::Digests;

/// Why the engine cannot run the model in a directory.
#[derive(Debug, thiserror::Error)]
pub enum DirectoryError {
    #[error(
        "{} has no {name}, so it is not a model in the format of transformers; give a directory with config.json, \
         tokenizer.json, tokenizer_config.json and safetensors weights",
        directory.display()
    )]
    Missing { directory: PathBuf, name: &'static str },
    #[error(
        "{} has no {TOKENIZER}; make one with `AutoTokenizer.from_pretrained(MODEL).save_pretrained(MODEL)` of \
         transformers, or choose another model",
        directory.display()
    )]
    NoTokenizer { directory: PathBuf },
    #[error(
        "{} has no safetensors weights ({WEIGHTS}, or {INDEX} and its parts); save the model with transformers' \
         `save_pretrained`, or choose another one",
        directory.display()
    )]
    NoWeights { directory: PathBuf },
    #[error("cannot use {}: {problem}; copy the model again", path.display())]
    Index { path: PathBuf, problem: String },
    #[error("cannot read {}", path.display())]
    Unreadable { path: PathBuf, source: io::Error },
    #[error("this engine cannot run the model in {}", directory.display())]
    Config { directory: PathBuf, source: ConfigError },
    #[error("cannot use the weights in {}", directory.display())]
    Weights { directory: PathBuf, source: WeightsError },
    #[error(transparent)]
    Manifest(#[from] ReadError),
    #[error(transparent)]
    Verify(#[from] VerifyError),
}

/// Which version of a model's files is meant, if earlier releases have made another one of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Wanted {
    Current,
    /// The earlier one if it has this digest.
    Version(ModelVersion),
    /// The earlier one if the files are rejected today, because it has been served before.
    Kept,
}

/// What a manifest takes from the files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reading {
    Whole,
    /// What releases before cluster version 29 took.
    Earlier,
}

/// Reads the directory's `manifest.json`, or computes it from the files. In both cases the files are checked against
/// it.
pub fn manifest(directory: &Path, digests: &Digests) -> Result<Manifest, DirectoryError> {
    if !directory.join(manifest::FILE_NAME).exists() {
        return described(directory, Reading::Whole, &|name| digest(directory, name, digests));
    }
    let manifest = manifest::read(directory)?;
    for (name, expected) in &manifest.files {
        let path = directory.join(name);
        match digests.digest(&path).map(|digest| digest.to_string()) {
            Ok(found) if found == *expected => {}
            Ok(found) => return Err(VerifyError::Digest { path, expected: expected.clone(), found }.into()),
            Err(error) if error.kind() == ErrorKind::NotFound => {
                return Err(VerifyError::Missing { path }.into());
            }
            Err(source) => return Err(VerifyError::Unreadable { path, source }.into()),
        }
    }
    Ok(manifest)
}

/// The same, unless the version that an earlier release has made of these files is `wanted`. That version keeps its
/// responses, even if the files are rejected today.
pub fn manifest_for(directory: &Path, digests: &Digests, wanted: Wanted) -> Result<Manifest, DirectoryError> {
    let current = manifest(directory, digests);
    let is_wanted = |before: &Manifest| match wanted {
        Wanted::Current => false,
        Wanted::Version(version) => before.as_version(version).is_some(),
        Wanted::Kept => current.is_err(),
    };
    let before = match &current {
        _ if wanted == Wanted::Current => None,
        Ok(current) => earlier(directory, current),
        Err(DirectoryError::Config { .. }) => {
            described(directory, Reading::Earlier, &|name| digest(directory, name, digests)).ok()
        }
        Err(_) => None,
    };
    before.filter(is_wanted).map_or(current, Ok)
}

/// The manifest that earlier releases compute from the same files, if it differs.
pub fn earlier(directory: &Path, current: &Manifest) -> Option<Manifest> {
    if !current.follows_files || directory.join(manifest::FILE_NAME).exists() {
        return None;
    }
    let known = |name: &str| Ok(current.files.get(name).cloned().unwrap_or_default());
    described(directory, Reading::Earlier, &known).ok()
}

/// All files that an engine needs to arrive at this manifest in another directory.
pub fn listed(directory: &Path, manifest: &Manifest) -> io::Result<BTreeMap<String, ModelFile>> {
    let describing =
        match (directory.join(manifest::FILE_NAME).exists(), manifest.files.contains_key(WEIGHTS)) {
            (true, _) => Some(manifest::FILE_NAME),
            (false, is_whole) => (!is_whole).then_some(INDEX),
        };
    let describing =
        describing.map(|name| io::Result::Ok((name.to_owned(), manifest::digest(&directory.join(name))?)));
    let file = |(name, digest): (String, String)| {
        let (bytes, digest) =
            (directory.join(&name).metadata()?.len(), digest.parse().map_err(io::Error::other)?);
        Ok((name, ModelFile { bytes, digest }))
    };
    manifest.files.clone().into_iter().chain(describing.transpose()?).map(file).collect()
}

/// Whether a file of this name can be part of a model.
pub fn may_belong(name: &str) -> bool {
    let is_usual = [".json", ".jinja", ".safetensors"].iter().any(|kind| name.ends_with(kind));
    manifest::is_plain(name) && is_usual || name == WORD_PIECES || head::FILES.contains(&name)
}

/// False for computed manifests: the files only give the name of the architecture.
pub fn names_a_model(manifest: &Manifest) -> bool {
    manifest.name != manifest.architecture
}

fn described(
    directory: &Path,
    reading: Reading,
    digest: &dyn Fn(&str) -> Result<String, DirectoryError>,
) -> Result<Manifest, DirectoryError> {
    let names = files_in(directory, reading)?;
    let path = directory.join(CONFIG);
    let text = std::fs::read(&path).map_err(|source| DirectoryError::Unreadable { path, source })?;
    let files = Files { directory, has: &|name| names.contains(name) };
    let read = config::parse(&text).and_then(|shape| {
        let follows_files = declares_more(files, shape.architecture(), reading)?;
        Ok((shape.architecture().name(), shape.context_length(files)?, follows_files))
    });
    let (architecture, context_length, follows_files) =
        read.map_err(|source| DirectoryError::Config { directory: directory.to_owned(), source })?;
    let weights = Weights::map(directory, names.iter()).and_then(|weights| weights.dtype());
    let dtype =
        weights.map_err(|source| DirectoryError::Weights { directory: directory.to_owned(), source })?;
    Ok(Manifest {
        architecture: architecture.to_owned(),
        context_length,
        dtype,
        files: names
            .iter()
            .map(|name| Ok((name.clone(), digest(name)?)))
            .collect::<Result<_, DirectoryError>>()?,
        follows_files,
        name: architecture.to_owned(),
        ..Manifest::default()
    })
}

/// Rejects files that no engine could follow, before their weights are read or downloaded.
pub(crate) fn check(files: Files<'_>, architecture: Architecture) -> Result<(), ConfigError> {
    declares_more(files, architecture, Reading::Whole).map(drop)
}

/// Whether the responses differ from those that earlier releases give. Only then is the version another one.
fn declares_more(
    files: Files<'_>,
    architecture: Architecture,
    reading: Reading,
) -> Result<bool, ConfigError> {
    let head = Head::read(files, architecture)?;
    if reading == Reading::Earlier {
        return Ok(false);
    }
    let declared = Declared::read(files, architecture, head.as_ref())?;
    Ok(declared != Declared::default() || head.is_some() && architecture.had_no_modules())
}

fn digest(directory: &Path, name: &str, digests: &Digests) -> Result<String, DirectoryError> {
    let path = directory.join(name);
    match digests.digest(&path) {
        Ok(digest) => Ok(digest.to_string()),
        Err(source) => Err(DirectoryError::Unreadable { path, source }),
    }
}

/// The files that belong to the model, all of which exist.
pub fn files(directory: &Path) -> Result<BTreeSet<String>, DirectoryError> {
    files_in(directory, Reading::Whole)
}

fn files_in(directory: &Path, reading: Reading) -> Result<BTreeSet<String>, DirectoryError> {
    let has = |name: &str| directory.join(name).exists();
    let architecture = architecture(directory);
    let is_old_bert =
        architecture.is_some_and(Architecture::has_word_pieces) && !has(TOKENIZER) && has(WORD_PIECES);
    let needed = [CONFIG, if is_old_bert { WORD_PIECES } else { TOKENIZER }, TOKENIZER_CONFIG];
    match needed.into_iter().find(|name| !has(name)) {
        Some(TOKENIZER) => return Err(DirectoryError::NoTokenizer { directory: directory.to_owned() }),
        Some(name) => return Err(DirectoryError::Missing { directory: directory.to_owned(), name }),
        None => {}
    }
    let has_modules = reading == Reading::Whole && has(head::MODULES);
    let optional =
        architecture.into_iter().flat_map(|it| it.optional_files(has_modules)).filter(|name| has(name));
    let mut names: BTreeSet<String> = needed.into_iter().chain(optional).map(str::to_owned).collect();
    if has(WEIGHTS) {
        names.insert(WEIGHTS.to_owned());
        return Ok(names);
    }
    let path = directory.join(INDEX);
    let text = match std::fs::read(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == ErrorKind::NotFound => {
            return Err(DirectoryError::NoWeights { directory: directory.to_owned() });
        }
        Err(source) => return Err(DirectoryError::Unreadable { path, source }),
    };
    let parts = parts(&text).map_err(|problem| DirectoryError::Index { path, problem })?;
    if let Some(part) = parts.iter().find(|part| !has(part)) {
        return Err(VerifyError::Missing { path: directory.join(part) }.into());
    }
    names.extend(parts);
    Ok(names)
}

/// `None` if the directory has no supported one, which those who parse its `config.json` report.
pub fn architecture(directory: &Path) -> Option<Architecture> {
    Architecture::from_config(&std::fs::read(directory.join(CONFIG)).ok()?).ok()
}

/// The files with weights that `model.safetensors.index.json` lists. The index itself does not change what the engine
/// computes, so it is not part of the version.
pub fn parts(index: &[u8]) -> Result<BTreeSet<String>, String> {
    #[derive(Deserialize)]
    struct Index {
        weight_map: BTreeMap<String, String>,
    }
    let index: Index = serde_json::from_slice(index).map_err(|error| error.to_string())?;
    let parts: BTreeSet<String> = index.weight_map.into_values().collect();
    let is_weights = |name: &&String| manifest::is_plain(name) && name.ends_with(".safetensors");
    match parts.iter().find(|name| !is_weights(name)) {
        Some(strange) => {
            Err(format!("{:?} is not the name of a safetensors file", strange.escape_debug().to_string()))
        }
        None if parts.is_empty() => Err("it lists no files".to_owned()),
        None if parts.len() > PARTS_MAX => Err(format!("it lists more than {PARTS_MAX} files")),
        None => Ok(parts),
    }
}

pub const CONFIG: &str = "config.json";
pub const TOKENIZER_CONFIG: &str = "tokenizer_config.json";
pub const WEIGHTS: &str = "model.safetensors";
pub const INDEX: &str = "model.safetensors.index.json";
/// The largest published models have about two hundred.
const PARTS_MAX: usize = 4096;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tiny;
    use proptest::prelude::*;

    fn manifest_in(directory: &Path) -> Result<Manifest, DirectoryError> {
        manifest(directory, &Digests::below(None))
    }

    #[test]
    fn equal_files_give_an_equal_version() {
        let here = tempfile::tempdir().unwrap();
        let (one, other) = (here.path().join("one"), here.path().join("other"));
        tiny::write(&one);
        tiny::write(&other);
        std::fs::write(other.join("README.md"), "more").unwrap();
        std::fs::write(other.join("sentence_bert_config.json"), "a chat model has no head").unwrap();
        let found = manifest_in(&one).unwrap();
        assert_eq!(found.version(), manifest_in(&other).unwrap().version());
        assert_eq!((found.context_length, found.dtype.as_str()), (16, "float32"));
        assert!(!names_a_model(&found) && !found.files.contains_key("README.md"));

        // The manifest can be written to the directory, and is then checked.
        std::fs::write(other.join(manifest::FILE_NAME), found.canonical()).unwrap();
        assert_eq!(manifest_in(&other).unwrap(), found);
        std::fs::write(other.join("tokenizer.json"), "{} ").unwrap();
        assert!(matches!(manifest_in(&other), Err(DirectoryError::Verify(VerifyError::Digest { .. }))));
        std::fs::write(one.join(config::GENERATION), r#"{"eos_token_id":3}"#).unwrap();
        assert_ne!(manifest_in(&one).unwrap().version(), found.version());
    }

    #[test]
    fn only_a_declaration_makes_another_version_and_the_earlier_one_stays_usable() {
        let pooled = r#"[{"path":"","type":"sentence_transformers.Transformer"},{"path":"1_Pooling","type":"sentence_transformers.Pooling"}]"#;
        for (name, content, follows_files) in [
            (
                config::GENERATION,
                r#"{"do_sample":true,"temperature":1.0,"num_beams":1,"max_length":16}"#,
                Some(false),
            ),
            (config::GENERATION, r#"{"temperature":0.6}"#, Some(true)),
            (config::GENERATION, r#"{"num_beams":2}"#, None),
            (head::MODULES, pooled, Some(true)),
            (head::MODULES, "not JSON", None),
        ] {
            let here = tempfile::tempdir().unwrap();
            tiny::write(here.path());
            let mut released = manifest_in(here.path()).unwrap();
            std::fs::create_dir(here.path().join("1_Pooling")).unwrap();
            std::fs::write(here.path().join("1_Pooling/config.json"), r#"{"pooling_mode":"lasttoken"}"#)
                .unwrap();
            std::fs::write(here.path().join(name), content).unwrap();
            if name == config::GENERATION {
                released.files.insert(name.to_owned(), manifest::digest(&here.path().join(name)).unwrap());
            }
            let current = manifest_in(here.path()).ok();
            assert_eq!(current.as_ref().map(|it| it.follows_files), follows_files, "{content}");
            assert_eq!(current.as_ref() == Some(&released), follows_files == Some(false));
            assert!(current.is_none_or(|it| it.chats() == (name != head::MODULES)));
            let kept = manifest_for(here.path(), &Digests::below(None), Wanted::Kept).unwrap();
            assert_eq!(kept.follows_files, follows_files == Some(true));
            let expected = released.clone().quantized(Some(manifest::Quantization::Int8)).version();
            assert_eq!(
                manifest_for(here.path(), &Digests::below(None), Wanted::Version(expected)).unwrap(),
                released
            );
        }
    }

    #[test]
    fn weights_can_have_several_parts() {
        let here = tempfile::tempdir().unwrap();
        tiny::write(here.path());
        let whole = here.path().join(WEIGHTS);
        let part = "model-00001-of-00001.safetensors";
        std::fs::rename(&whole, here.path().join(part)).unwrap();
        assert!(matches!(manifest_in(here.path()), Err(DirectoryError::NoWeights { .. })));
        let index = format!(r#"{{"metadata":{{}},"weight_map":{{"a":"{part}","b":"{part}"}}}}"#);
        std::fs::write(here.path().join(INDEX), index).unwrap();
        let listed = listed(here.path(), &manifest_in(here.path()).unwrap()).unwrap();
        assert!(listed.contains_key(part) && listed.contains_key(INDEX));
        std::fs::remove_file(here.path().join(part)).unwrap();
        assert!(matches!(manifest_in(here.path()), Err(DirectoryError::Verify(VerifyError::Missing { .. }))));
    }

    #[test]
    fn errors_say_what_a_directory_lacks() {
        let here = tempfile::tempdir().unwrap();
        let refused = || {
            let error = manifest_in(here.path()).unwrap_err();
            let cause = std::error::Error::source(&error).map(ToString::to_string);
            format!("{error}: {}", cause.unwrap_or_default())
        };
        assert!(refused().contains("has no config.json"));
        tiny::write(here.path());
        std::fs::write(here.path().join(CONFIG), r#"{"model_type":"gemma3","hidden_size":8}"#).unwrap();
        assert!(refused().contains("model_type is gemma3"), "{}", refused());
        tiny::write(here.path());
        std::fs::rename(here.path().join(TOKENIZER), here.path().join("spm.model")).unwrap();
        assert!(refused().contains("save_pretrained"), "{}", refused());
        tiny::write(here.path());
        std::fs::write(here.path().join(WEIGHTS), "<html>").unwrap();
        assert!(refused().contains("is not a safetensors file"), "{}", refused());
    }

    proptest! {
        #[test]
        fn an_index_names_only_files_beside_it(name in "[a./-]{0,8}(\\.safetensors)?|\\PC{0,8}\\.safetensors") {
            let index = serde_json::json!({ "weight_map": { "x": name } }).to_string();
            if let Ok(parts) = parts(index.as_bytes()) {
                prop_assert!(parts.iter().all(|part| !part.contains('/') && !part.starts_with('.')));
            }
        }

        #[test]
        fn an_index_may_be_anything(index in ".{0,64}") {
            let _ = parts(index.as_bytes());
        }
    }
}
