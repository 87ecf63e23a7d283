//! A version of a model: its files, and the engine that serves them.

use super::adapter::Adapter;
use super::is_default;
use crate::{Engine, EngineRelease, ModelName, ModelVersion, Price, RegionName, VersionName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;

/// A version of a model. Its model, source, files, engine, settings and adapter never change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Version {
    pub version: ModelVersion,
    pub model: ModelName,
    /// Unique among the versions of its model. Commands take it in place of the digest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<VersionName>,
    /// A directory in which nodes find the files, as `file:///path`. May be empty unless the built-in engine has no
    /// other way to get them.
    #[serde(default)]
    pub source: String,
    /// From where nodes fetch the files that they lack: `hf://OWNER/NAME@COMMIT`, `s3://`, `gs://`, `az://`, or
    /// `upload` for files at the voters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<String>,
    /// All nodes of these regions keep the files, whether a replica needs them or not.
    #[serde(default, skip_serializing_if = "is_default")]
    pub prefetch: Vec<RegionName>,
    /// Absent: free of charge.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub price: Option<Price>,
    /// Absent: the built-in engine, or servers that you start yourself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub engine: Option<VersionEngine>,
    /// Only for the built-in engine. They are part of the digest, which `rhumb model add` computes.
    #[serde(default, skip_serializing_if = "is_default")]
    pub settings: VersionSettings,
    /// By their relative paths.
    #[serde(default, skip_serializing_if = "is_default")]
    pub files: BTreeMap<String, ModelFile>,
    /// Set if its files are a LoRA adapter of another model.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub adapter: Option<Adapter>,
}

/// One file of a version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ModelFile {
    pub bytes: u64,
    /// `sha256:` and the digest of its content.
    pub digest: ModelVersion,
}

/// What serves a version. It replaces the same fields of the deployment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct VersionEngine {
    pub kind: Engine,
    /// Nodes run the entry `KIND@RELEASE` of their `commands`. Absent: the entry `KIND`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<EngineRelease>,
    /// The engine's own arguments. Agents add the path of the version's files.
    #[serde(default, skip_serializing_if = "is_default")]
    pub args: Vec<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub env: BTreeMap<String, String>,
    /// The GPUs of a replica, on each of its nodes. Absent: as the deployment says.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gpus: Option<u16>,
    /// The Kubernetes workload or group of instances that runs it. Absent: that of each placement's scaler.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
}

/// How the built-in engine runs a version, where that differs from what its files say.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct VersionSettings {
    /// The most tokens of a prompt and its response, or of one input. Absent: the model's own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub context_length: Option<u32>,
    /// Drop the end of an input that exceeds the context, unless its request says otherwise. Guards' texts are never cut.
    #[serde(default, skip_serializing_if = "is_default")]
    pub truncate: bool,
    /// Values for the fields that a request leaves out, such as `temperature = "0.6"`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub defaults: BTreeMap<String, String>,
}

impl VersionSettings {
    pub const DEFAULTS_MAX: usize = 16;

    /// The same as options of `rhumb run engine` and `rhumb model add`.
    pub fn options(&self) -> Vec<String> {
        let Self { context_length, truncate, defaults } = self;
        let mut options = Vec::new();
        options.extend(context_length.map(|tokens| format!("--context-length={tokens}")));
        if *truncate {
            options.push("--truncate".to_owned());
        }
        options.extend(defaults.iter().map(|(name, value)| format!("--default={name}={value}")));
        options
    }
}

impl Version {
    /// The model whose replicas search vector stores.
    pub const SEARCH_MODEL: &str = "rhumb-search";
    /// With 255 bytes a path, a version still fits into one write.
    pub const FILES_MAX: usize = 2_000;
    /// The origin of files that an operator has sent to the voters.
    pub const UPLOAD: &'static str = "upload";

    pub fn new(version: ModelVersion, model: ModelName, source: String) -> Self {
        let (name, origin, prefetch, price, engine, settings, files, adapter) = Default::default();
        Self { version, model, name, source, origin, prefetch, price, engine, settings, files, adapter }
    }

    /// The one version of the model [`Self::SEARCH_MODEL`]. It reads no file, and names a directory that every node has.
    pub fn for_search() -> Self {
        let model = Self::SEARCH_MODEL.parse().expect("it is a name");
        Self::new(ModelVersion::SEARCH, model, "file:///".to_owned())
    }

    /// The digest of a version with a stock engine. That of the built-in engine is the digest of its manifest.
    pub fn digest_of(
        model: &ModelName,
        files: &BTreeMap<String, ModelFile>,
        engine: &VersionEngine,
    ) -> ModelVersion {
        digest(&("engine", model, files, engine))
    }

    /// The digest of a version of which Rhumb knows only the name, because operators start its servers.
    pub fn digest_of_name(model: &ModelName, name: &VersionName) -> ModelVersion {
        digest(&("name", model, name))
    }

    /// Its name, or else the start of its digest.
    pub fn label(&self) -> String {
        self.name.as_ref().map_or_else(|| self.version.short(), ToString::to_string)
    }

    /// Whether a relative path stays inside its directory, and means the same in a URL and on every file system.
    pub fn is_file_name(path: &str) -> bool {
        let is_plain = |part: &str| !matches!(part, "" | "." | "..");
        path.len() <= 255
            && path.split('/').all(is_plain)
            && !path.contains(|letter: char| letter.is_control() || letter == '\\')
    }
}

/// Maps are ordered and defaults are left out, so new fields do not change existing digests.
pub(super) fn digest(content: &impl Serialize) -> ModelVersion {
    let json = serde_json::to_vec(content).expect("plain data serialises");
    ModelVersion::from_digest(Sha256::digest(json).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_digest_is_that_of_the_canonical_json() {
        let engine: VersionEngine =
            serde_json::from_str(r#"{"args":["-c","512"],"kind":"llama.cpp"}"#).unwrap();
        let file = ModelFile { bytes: 3, digest: ModelVersion::from_digest([0; 32]) };
        let canonical = format!(
            r#"["engine","m",{{"a.gguf":{{"bytes":3,"digest":"{}"}}}},{{"kind":"llama.cpp","args":["-c","512"]}}]"#,
            file.digest
        );
        let version =
            Version::digest_of(&"m".parse().unwrap(), &[("a.gguf".to_owned(), file)].into(), &engine);
        assert_eq!(version.digest()[..], Sha256::digest(canonical)[..]);
    }

    #[test]
    fn a_file_name_cannot_leave_its_directory() {
        for bad in ["", "../x", "a/../../x", "/etc/passwd", "a//b", "a/", "./a", "a\\..\\b", "a\nb", ".."] {
            assert!(!Version::is_file_name(bad), "{bad:?}");
        }
        for good in ["model.safetensors", "1_Pooling/config.json", "Q4 K_M é.gguf", "..a", ".gitattributes"]
        {
            assert!(Version::is_file_name(good), "{good:?}");
        }
    }
}
