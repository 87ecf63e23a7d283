//! Reads a role's configuration file. Start-up and `rhumb host check` share this code.

use anyhow::Context;
use disk::files;
use serde::de::DeserializeOwned;
use std::path::Path;

/// `File` is what is written in the file; `C` is the checked configuration that a role runs with.
pub fn read<File, C>(path: &Path, role: &str) -> anyhow::Result<C>
where
    File: DeserializeOwned,
    C: TryFrom<File, Error: std::error::Error + Send + Sync + 'static>,
{
    parse::<File>(path, role)?.try_into().with_context(|| invalid(path, role))
}

/// Only what is written in the file, without looking at anything that it refers to.
pub fn parse<File: DeserializeOwned>(path: &Path, role: &str) -> anyhow::Result<File> {
    let text = files::read_text(path, BYTES_MAX)
        .with_context(|| format!("cannot read the configuration {}", path.display()))?;
    toml::from_str(&text).with_context(|| invalid(path, role))
}

fn invalid(path: &Path, role: &str) -> String {
    format!("{} is not a valid configuration for {role}", path.display())
}

const BYTES_MAX: u64 = 16 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, serde::Deserialize)]
    struct File {
        slots: u32,
    }

    #[derive(Debug)]
    struct Config;

    #[derive(Debug, thiserror::Error)]
    #[error("slots: must not be {0}")]
    struct BadSlots(u32);

    impl TryFrom<File> for Config {
        type Error = BadSlots;

        fn try_from(file: File) -> Result<Self, BadSlots> {
            if file.slots == 0 { Err(BadSlots(0)) } else { Ok(Self) }
        }
    }

    #[test]
    fn each_step_names_what_failed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("x.toml");
        let words = |path: &Path| format!("{:#}", read::<File, Config>(path, "x").unwrap_err());
        assert!(words(&path).starts_with("cannot read the configuration"));
        std::fs::write(&path, "slot = 1").unwrap();
        assert!(words(&path).contains("missing field `slots`"), "{}", words(&path));
        std::fs::write(&path, "slots = 0").unwrap();
        assert!(words(&path).ends_with("slots: must not be 0"));
        std::fs::write(&path, "slots = 1").unwrap();
        read::<File, Config>(&path, "x").unwrap();
    }
}
