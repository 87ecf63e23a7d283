//! Parses what a user gives as a model: a folder, or a name on Hugging Face.

use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use types::ModelName;

/// Where a model comes from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Source {
    /// An existing folder, as an absolute path.
    Folder(PathBuf),
    Hub(HubModel),
}

/// `OWNER/NAME` or `OWNER/NAME@REVISION`. Both parts are safe in paths and URLs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HubModel {
    name: String,
    /// A branch, a tag or a commit. None = the cached commit, or the newest.
    revision: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadSource {
    #[error("directory {} not found", path.display())]
    NoFolder { path: PathBuf },
    #[error("{} is a file; give the directory that holds the model's files", path.display())]
    File { path: PathBuf },
    #[error("cannot use the directory {}: {problem}", path.display())]
    Unusable { path: PathBuf, problem: String },
    #[error(
        "{text:?} is neither a directory nor a model on Hugging Face, which is written as OWNER/NAME or \
         OWNER/NAME@REVISION"
    )]
    NotAName { text: String },
}

impl Source {
    /// A path to an existing folder is a folder.
    pub fn of(text: &Path) -> Result<Self, BadSource> {
        let path = || text.to_owned();
        if text.is_dir() {
            let absolute = text.canonicalize();
            let unusable =
                |error: std::io::Error| BadSource::Unusable { path: path(), problem: error.to_string() };
            return absolute.map(Self::Folder).map_err(unusable);
        }
        if text.exists() {
            return Err(BadSource::File { path: path() });
        }
        let shown: String = text.to_string_lossy().chars().take(SHOWN_MAX).collect();
        let is_path = shown.starts_with(['/', '.', '~']) || shown.ends_with('/');
        match shown.parse() {
            Ok(model) => Ok(Self::Hub(model)),
            Err(_) if is_path => Err(BadSource::NoFolder { path: path() }),
            Err(error) => Err(error),
        }
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Folder(folder) => folder.display().fmt(f),
            Self::Hub(model) => model.fmt(f),
        }
    }
}

impl HubModel {
    /// Without the revision.
    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn revision(&self) -> Option<&str> {
        self.revision.as_deref()
    }

    /// The same model at this commit.
    pub fn at(&self, commit: &str) -> Self {
        Self { name: self.name.clone(), revision: Some(commit.to_owned()) }
    }

    pub fn model_name(&self) -> ModelName {
        self.name.parse().expect("names on the hub are shorter and plainer than those of models")
    }
}

impl FromStr for HubModel {
    type Err = BadSource;

    fn from_str(text: &str) -> Result<Self, BadSource> {
        let (name, revision) = match text.split_once('@') {
            Some((name, revision)) => (name, Some(revision)),
            None => (text, None),
        };
        let is_name = name.len() <= NAME_MAX
            && name.split_once('/').is_some_and(|(owner, model)| is_part(owner) && is_part(model));
        match is_name && revision.is_none_or(is_revision) {
            true => Ok(Self { name: name.to_owned(), revision: revision.map(str::to_owned) }),
            false => Err(BadSource::NotAName { text: text.to_owned() }),
        }
    }
}

impl fmt::Display for HubModel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)?;
        self.revision.iter().try_for_each(|revision| write!(f, "@{revision}"))
    }
}

/// Commits never change, unlike branches and tags.
pub fn is_commit(revision: &str) -> bool {
    revision.len() == 40 && revision.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

/// The hub's own rules. In addition, two hyphens would give two models the same folder in the cache.
fn is_part(part: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    part.bytes().all(is_allowed)
        && part.starts_with(|first: char| first.is_ascii_alphanumeric())
        && !part.ends_with(['.', '-'])
        && !part.contains("--")
        && !part.contains("..")
        && !part.ends_with(".git")
}

/// A path of safe names, such as `refs/pr/1`.
fn is_revision(revision: &str) -> bool {
    let is_plain = |name: &str| engine::manifest::is_plain(name) && !name.is_empty();
    revision.len() <= NAME_MAX && revision.split('/').all(is_plain)
}

/// The hub's own limit.
const NAME_MAX: usize = 96;
const SHOWN_MAX: usize = 256;

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::path::Component;

    #[test]
    fn an_existing_folder_is_a_folder() {
        let here = tempfile::tempdir().unwrap();
        let folder = here.path().join("owner").join("name");
        std::fs::create_dir_all(&folder).unwrap();
        assert_eq!(Source::of(&folder), Ok(Source::Folder(folder.canonicalize().unwrap())));
        std::fs::write(folder.join("model.gguf"), "").unwrap();
        assert!(matches!(Source::of(&folder.join("model.gguf")), Err(BadSource::File { .. })));
        assert!(matches!(Source::of(&folder.join("typo")), Err(BadSource::NoFolder { .. })));
        assert!(matches!(Source::of(Path::new("./owner/name")), Err(BadSource::NoFolder { .. })));
    }

    #[test]
    fn names_on_the_hub_have_an_owner() {
        let model: HubModel = "HuggingFaceTB/SmolLM2-135M-Instruct@refs/pr/1".parse().unwrap();
        assert_eq!(
            (model.name(), model.revision()),
            ("HuggingFaceTB/SmolLM2-135M-Instruct", Some("refs/pr/1"))
        );
        assert_eq!(model.to_string().parse(), Ok(model));
        for bad in [
            "gpt2",
            "a/b/c",
            "a/../b",
            "a/..",
            "../b",
            "a/b--c",
            "a/b@",
            "a/b@../x",
            "a/b@/x",
            "a/b@x//y",
            "a/b?x=1",
            "a/b%2e",
            "a b/c",
            "https://huggingface.co/a/b",
            "é/b",
            "a/b.git",
            "",
        ] {
            assert!(bad.parse::<HubModel>().is_err(), "{bad}");
        }
    }

    proptest! {
        /// Uses the characters of attacks, since most random strings are refused.
        #[test]
        fn accepted_names_stay_in_their_folder(text in "[ab./@%:~-]{0,12}|\\PC{0,20}") {
            if let Ok(model) = text.parse::<HubModel>() {
                prop_assert_eq!(model.name().split('/').count(), 2);
                let plain = |path: &str| {
                    Path::new(path).components().all(|part| matches!(part, Component::Normal(_)))
                };
                prop_assert!(plain(model.name()) && model.revision().is_none_or(plain));
                prop_assert_eq!(model.model_name().to_string(), model.name());
            }
        }
    }
}
