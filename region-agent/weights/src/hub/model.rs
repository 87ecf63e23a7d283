//! The name of a model on Hugging Face.

use std::fmt;
use std::str::FromStr;
use types::ModelName;

/// `OWNER/NAME` or `OWNER/NAME@REVISION`. Both parts are safe in paths and URLs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HubModel {
    name: String,
    /// A branch, a tag or a commit. None = the cached commit, or the newest.
    revision: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a model on Hugging Face is written as OWNER/NAME or OWNER/NAME@REVISION")]
pub struct BadHubModel;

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
    type Err = BadHubModel;

    fn from_str(text: &str) -> Result<Self, BadHubModel> {
        let (name, revision) = match text.split_once('@') {
            Some((name, revision)) => (name, Some(revision)),
            None => (text, None),
        };
        let is_name = name.len() <= NAME_MAX
            && name.split_once('/').is_some_and(|(owner, model)| is_part(owner) && is_part(model));
        if is_name && revision.is_none_or(is_revision) {
            Ok(Self { name: name.to_owned(), revision: revision.map(str::to_owned) })
        } else {
            Err(BadHubModel)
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

/// The hub's own rules. In addition, two hyphens would give two models the same directory in the cache.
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
    revision.len() <= NAME_MAX && revision.split('/').all(is_plain)
}

/// Whether it is safe as the name of a file.
pub(super) fn is_plain(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    !name.is_empty() && !name.starts_with('.') && name.bytes().all(is_allowed)
}

/// The hub's own limit.
const NAME_MAX: usize = 96;

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::path::{Component, Path};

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
        fn accepted_names_stay_in_their_directory(text in "[ab./@%:~-]{0,12}|\\PC{0,20}") {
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
