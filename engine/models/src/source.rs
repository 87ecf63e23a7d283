//! Parses what a user gives as a model: a directory, or a name on Hugging Face.

use std::fmt;
use std::path::{Path, PathBuf};
use weights::hub::{BadHubModel, HubModel};

/// Where a model comes from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Source {
    /// An existing directory, as an absolute path.
    Directory(PathBuf),
    Hub(HubModel),
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadSource {
    #[error("directory {} not found", path.display())]
    NoDirectory { path: PathBuf },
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
    /// A path to an existing directory is a local model.
    pub fn parse(text: &Path) -> Result<Self, BadSource> {
        let path = || text.to_owned();
        if text.is_dir() {
            let absolute = text.canonicalize();
            let unusable =
                |error: std::io::Error| BadSource::Unusable { path: path(), problem: error.to_string() };
            return absolute.map(Self::Directory).map_err(unusable);
        }
        if text.exists() {
            return Err(BadSource::File { path: path() });
        }
        let shown: String = text.to_string_lossy().chars().take(SHOWN_MAX).collect();
        let is_path = shown.starts_with(['/', '.', '~']) || shown.ends_with('/');
        match shown.parse() {
            Ok(model) => Ok(Self::Hub(model)),
            Err(_) if is_path => Err(BadSource::NoDirectory { path: path() }),
            Err(BadHubModel) => Err(BadSource::NotAName { text: shown }),
        }
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directory(directory) => directory.display().fmt(f),
            Self::Hub(model) => model.fmt(f),
        }
    }
}

const SHOWN_MAX: usize = 256;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_existing_path_is_a_directory() {
        let here = tempfile::tempdir().unwrap();
        let directory = here.path().join("owner").join("name");
        std::fs::create_dir_all(&directory).unwrap();
        assert_eq!(Source::parse(&directory), Ok(Source::Directory(directory.canonicalize().unwrap())));
        std::fs::write(directory.join("model.gguf"), "").unwrap();
        assert!(matches!(Source::parse(&directory.join("model.gguf")), Err(BadSource::File { .. })));
        assert!(matches!(Source::parse(&directory.join("typo")), Err(BadSource::NoDirectory { .. })));
        assert!(matches!(Source::parse(Path::new("./owner/name")), Err(BadSource::NoDirectory { .. })));
    }
}
