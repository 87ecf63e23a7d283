//! Applies an operator's settings to a manifest, and checks that they suit the model.

use crate::defaults::BadDefault;
use crate::manifest::Manifest;
use crate::model::config::{Architecture, ConfigError};
use crate::model::declared::Declared;
use crate::model::head::{Files, Head};
use crate::model::prompts::NoSuchPrompt;
use std::path::Path;
use types::intent::VersionSettings;

/// Why a model cannot run with these settings.
#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    #[error("--context-length is {wanted}, but must be from 2 to {own}, which is the model's own context")]
    Context { wanted: usize, own: usize },
    #[error("--truncate is for embedders, rerankers and classifiers; a chat would lose its last message")]
    TruncatesChats,
    #[error("--default {name} is not for this kind of model")]
    OtherKind { name: String },
    #[error("cannot use --default")]
    Default(#[from] BadDefault),
    #[error("cannot use --default prompt_name")]
    Prompt(#[from] NoSuchPrompt),
    #[error(transparent)]
    Files(#[from] ConfigError),
}

impl Manifest {
    /// The same files with these settings, which makes them another version.
    pub fn with_settings(
        mut self,
        directory: &Path,
        settings: &VersionSettings,
    ) -> Result<Self, SettingsError> {
        let VersionSettings { context_length, truncate, defaults } = settings;
        if let Some(wanted) = context_length.map(|tokens| tokens as usize) {
            if !(2..=self.context_length).contains(&wanted) {
                return Err(SettingsError::Context { wanted, own: self.context_length });
            }
            self.context_length = wanted;
        }
        self.truncate |= truncate;
        self.defaults.extend(defaults.clone());
        if *truncate || !defaults.is_empty() {
            self.declared(directory)?;
        }
        Ok(self)
    }

    /// What its files declare, with its own defaults over theirs.
    pub(crate) fn declared(&self, directory: &Path) -> Result<Declared, SettingsError> {
        let architecture = Architecture::named(&self.architecture)?;
        let mut declared = Declared::default();
        if self.follows_files {
            let files = Files { directory, has: &|name| self.has(name) };
            declared = Declared::read(files, architecture, Head::read(files, architecture)?.as_ref())?;
        }
        // A Qwen3 that chats can also rank.
        if self.truncate && self.chats() && architecture != Architecture::Qwen3 {
            return Err(SettingsError::TruncatesChats);
        }
        for (name, value) in &self.defaults {
            declared.defaults.set(name, value)?;
            if (name == "prompt_name") == self.chats() {
                return Err(SettingsError::OtherKind { name: name.clone() });
            }
        }
        if let Some(name) = &declared.defaults.prompt_name {
            declared.prompts.named(name)?;
        }
        Ok(declared)
    }
}
