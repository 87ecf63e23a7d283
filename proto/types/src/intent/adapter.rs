//! A LoRA adapter of one tenant, which the replicas of its base model load on demand.

use super::deployment::{Deployment, EngineKind, EngineSettings};
use super::scaler::Scaler;
use super::version::{ModelFile, Version, digest};
use crate::{ModelName, ModelVersion, TenantName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Makes a version a LoRA adapter. It is the only version of its model, which has no deployment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Adapter {
    /// The model whose replicas serve it.
    pub base: ModelName,
    /// It exists only for this tenant.
    pub tenant: TenantName,
    /// The highest rank in its `adapter_config.json`.
    pub rank: u32,
}

/// Why a deployment cannot serve an adapter.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Unfit {
    #[error("does not run vLLM or SGLang under region agents")]
    Engine,
    #[error("runs without --enable-lora")]
    Disabled,
    #[error("allows ranks up to {most}, and the adapter has {rank}; raise --max-lora-rank")]
    Rank { rank: u32, most: u32 },
}

impl Adapter {
    pub const CONFIG: &str = "adapter_config.json";
    pub const WEIGHTS: &str = "adapter_model.safetensors";
    /// The start of its name at an engine.
    pub const SERVED_PREFIX: &str = "rhumb-adapter-";

    /// The digest of its version. Two tenants with the same files have different ones.
    pub fn digest(&self, files: &BTreeMap<String, ModelFile>) -> ModelVersion {
        digest(&("adapter", self, files))
    }

    /// Engines find cached prompts by this name. So it must never stand for other files.
    pub fn served_name(version: ModelVersion) -> String {
        format!("{}{}", Self::SERVED_PREFIX, crate::access::Digest(*version.digest()))
    }

    pub fn fits(&self, deployment: &Deployment) -> Result<(), Unfit> {
        let Deployment { engine, placements, .. } = deployment;
        let has_agents = placements.iter().all(|it| it.scaler.as_ref().is_none_or(Scaler::has_instances));
        if !has_agents || !matches!(engine.kind, EngineKind::Vllm | EngineKind::Sglang) {
            return Err(Unfit::Engine);
        }
        if !Self::are_enabled(&engine.args) {
            return Err(Unfit::Disabled);
        }
        let most = engine.number(&["--max-lora-rank", "--max_lora_rank"]).unwrap_or(RANK_DEFAULT);
        if self.rank > most { Err(Unfit::Rank { rank: self.rank, most }) } else { Ok(()) }
    }

    pub fn are_enabled(args: &[String]) -> bool {
        args.iter().any(|arg| ["--enable-lora", "--enable_lora"].contains(&arg.as_str()))
    }
}

impl EngineSettings {
    /// How many adapters a replica keeps in its memory.
    pub fn adapters_max(&self) -> u32 {
        let (in_memory, in_batch, default) = match self.kind {
            EngineKind::Sglang => (["--max-loaded-loras"; 2], ["--max-loras-per-batch"; 2], 8),
            _ => (["--max-cpu-loras", "--max_cpu_loras"], ["--max-loras", "--max_loras"], 1),
        };
        self.number(&in_memory).or(self.number(&in_batch)).unwrap_or(default)
    }

    fn number(&self, flags: &[&str]) -> Option<u32> {
        self.flag(flags)?.parse().ok()
    }
}

impl Deployment {
    /// What tells its weights from others: the digests of their files, or else their name in the engine's arguments.
    /// `version` is its own.
    pub fn weights(&self, version: Option<&Version>) -> Vec<String> {
        let is_weights = |name: &str| [".safetensors", ".bin", ".pt"].iter().any(|end| name.ends_with(end));
        let files = version.into_iter().flat_map(|it| &it.files).filter(|(name, _)| is_weights(name));
        let digests = Vec::from_iter(files.map(|(_, file)| file.digest.to_string()));
        let named = self.engine.weights_name().into_iter().chain(self.engine.flag(&["--revision"]));
        if digests.is_empty() { named.map(str::to_owned).collect() } else { digests }
    }
}

/// This is vLLM's default. SGLang needs the flag.
const RANK_DEFAULT: u32 = 16;
