//! The manifest of a model version: the names and digests of its files.
//!
//! The version is the SHA-256 of the canonical manifest (sorted keys, no white space). So every change of the weights,
//! the tokenizer, the template, the quantization or a setting makes a new version. Fields that came later are left out
//! while they have their default, so that earlier versions keep their digests.

use crate::model::config::Architecture;
use crate::model::head;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use types::ModelVersion;

/// `manifest.json` in a model's directory. The fields are in alphabetical order, which is the canonical one.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Manifest {
    pub architecture: String,
    pub context_length: usize,
    /// Values for the fields that a request leaves out.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub defaults: BTreeMap<String, String>,
    pub dtype: String,
    /// File name to `sha256:<hex>`.
    pub files: BTreeMap<String, String>,
    /// Set if its files declare something that earlier releases ignored; see [`crate::model::declared`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub follows_files: bool,
    pub name: String,
    /// Absent: the engine computes with the weights as they are.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quantize: Option<Quantization>,
    /// An input that exceeds the context is cut, unless its request says otherwise.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub truncate: bool,
}

/// How an engine rounds the weights when it loads them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Quantization {
    /// Blocks of 32 weights with one scale.
    Int8,
}

/// Why a directory has no usable manifest.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error("{} does not exist; use the directory with the model's files", path.display())]
    Missing { path: PathBuf },
    #[error("cannot read {}", path.display())]
    Unreadable { path: PathBuf, source: io::Error },
    #[error("{} is not a model manifest; copy the model again", path.display())]
    NotAManifest { path: PathBuf, source: serde_json::Error },
    #[error("{} has {problem}; copy the model again", path.display())]
    Refused { path: PathBuf, problem: String },
}

/// Why a file does not match the manifest.
#[derive(Debug, thiserror::Error)]
pub enum VerifyError {
    #[error("{} is missing; copy the model again", path.display())]
    Missing { path: PathBuf },
    #[error("cannot read {}", path.display())]
    Unreadable { path: PathBuf, source: io::Error },
    #[error(
        "{} is damaged or from another version: its digest is {found}, not {expected}; \
         copy the model again",
        path.display()
    )]
    Digest { path: PathBuf, expected: String, found: String },
}

/// Reads the manifest of a model's directory, without checking the files: see [`Manifest::verify`].
pub fn read(directory: &Path) -> Result<Manifest, ReadError> {
    let path = directory.join(FILE_NAME);
    let text = match std::fs::read(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(ReadError::Missing { path }),
        Err(source) => return Err(ReadError::Unreadable { path, source }),
    };
    let manifest: Manifest = match serde_json::from_slice(&text) {
        Ok(manifest) => manifest,
        Err(source) => return Err(ReadError::NotAManifest { path, source }),
    };
    match manifest.problem() {
        None => Ok(manifest),
        Some(problem) => Err(ReadError::Refused { path, problem }),
    }
}

impl Manifest {
    pub fn version(&self) -> ModelVersion {
        ModelVersion::from_digest(Sha256::digest(self.canonical()).into())
    }

    /// The same files with this quantization, if there is one.
    #[must_use]
    pub fn quantized(self, quantize: Option<Quantization>) -> Self {
        Self { quantize: quantize.or(self.quantize), ..self }
    }

    /// The same files with the quantization that makes them this version, if one does.
    pub fn as_version(&self, version: ModelVersion) -> Option<Self> {
        let both = [None, Some(Quantization::Int8)].map(|quantize| self.clone().quantized(quantize));
        both.into_iter().find(|manifest| manifest.version() == version)
    }

    /// Whether the engine reads this file.
    pub fn has(&self, name: &str) -> bool {
        let had_no_modules =
            || Architecture::named(&self.architecture).is_ok_and(Architecture::had_no_modules);
        self.files.contains_key(name) && (self.follows_files || name != head::MODULES || !had_no_modules())
    }

    /// False for embedders, rerankers and classifiers.
    pub fn chats(&self) -> bool {
        Architecture::named(&self.architecture).is_ok_and(|it| it.chats(self.has(head::MODULES)))
    }

    /// The bytes that are hashed for the version.
    pub fn canonical(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("strings and numbers always serialise")
    }

    /// Compares every file with its digest.
    pub fn verify(&self, directory: &Path) -> Result<(), VerifyError> {
        self.files.iter().try_for_each(|(name, expected)| {
            let path = directory.join(name);
            match digest(&path) {
                Ok(found) if found == *expected => Ok(()),
                Ok(found) => Err(VerifyError::Digest { path, expected: expected.clone(), found }),
                Err(error) if error.kind() == io::ErrorKind::NotFound => Err(VerifyError::Missing { path }),
                Err(source) => Err(VerifyError::Unreadable { path, source }),
            }
        })
    }

    fn problem(&self) -> Option<String> {
        let files = self.files.keys().filter(|name| !head::FILES.contains(&name.as_str()));
        let mut names = files.chain([&self.name, &self.architecture, &self.dtype]);
        let strange = names.find(|text| !is_plain(text));
        if let Some(text) = strange {
            let shown: String = text.chars().take(NAME_SHOWN_MAX).collect();
            return Some(format!(
                "the invalid name {shown:?}; only letters, digits, '.', '_' and '-' are allowed"
            ));
        }
        (self.context_length < 2).then(|| "a context of less than two tokens".to_owned())
    }
}

/// Only such names are allowed, so that no manifest names files outside of its directory, and all JSON writers write
/// the names alike, without escapes.
pub fn is_plain(name: &str) -> bool {
    !name.starts_with('.') && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
}

/// `sha256:<hex>` of a file.
pub fn digest(path: &Path) -> io::Result<String> {
    let mut file = File::open(path)?;
    let mut hasher = Sha256::new();
    let mut buffer = vec![0; READ_BYTES];
    loop {
        match file.read(&mut buffer)? {
            0 => break,
            count => hasher.update(&buffer[..count]),
        }
    }
    Ok(ModelVersion::from_digest(hasher.finalize().into()).to_string())
}

pub const FILE_NAME: &str = "manifest.json";
const READ_BYTES: usize = 1 << 20;
const NAME_SHOWN_MAX: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;

    const CANONICAL: &str = r#"{"architecture":"llama","context_length":8,"dtype":"float32","files":{"a":"sha256:1","b.json":"sha256:2"},"name":"m"}"#;

    fn read_text(text: &str) -> Result<Manifest, ReadError> {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join(FILE_NAME), text).unwrap();
        read(directory.path())
    }

    #[test]
    fn white_space_does_not_change_the_version() {
        let spaced = CANONICAL.replace(':', ": ").replace("sha256: ", "sha256:");
        let (one, other) = (read_text(CANONICAL).unwrap(), read_text(&spaced).unwrap());
        assert_eq!(one.canonical(), CANONICAL.as_bytes());
        assert_eq!(one.version(), other.version());
        let wanted = ModelVersion::from_digest(Sha256::digest(CANONICAL).into());
        assert_eq!(one.version(), wanted);
    }

    #[test]
    fn invalid_manifests_are_refused() {
        assert!(matches!(read_text("{}"), Err(ReadError::NotAManifest { .. })));
        let more = CANONICAL.replace("\"name\"", "\"more\":1,\"name\"");
        assert!(matches!(read_text(&more), Err(ReadError::NotAManifest { .. })));
        for name in ["../a", "a/b", ".", "..", "é"] {
            let text = CANONICAL.replace("\"a\"", &format!("{name:?}"));
            assert!(matches!(read_text(&text), Err(ReadError::Refused { .. })), "{name}");
        }
        let nowhere = read(Path::new("/nonexistent")).unwrap_err();
        assert!(matches!(nowhere, ReadError::Missing { .. }));
    }
}
