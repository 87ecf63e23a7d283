//! What runs a model, what a replica needs, and in which regions.

use super::hardware::Hardware;
use super::hosted::Launch;
use super::is_default;
use super::node::OpenAiServer;
use super::prefill::Prefill;
use super::reservation::Reservation;
use super::scaler::Scaler;
use super::scaling::Scaling;
use super::schedule::ScheduledMin;
use super::version::Version;
use crate::{Engine, EngineRelease, HardwareName, ModelName, ModelVersion, Money, RegionName, TenantName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Which version a model's name stands for, and where it runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Deployment {
    pub model: ModelName,
    /// Without one, a stock engine gets its weights from `engine.args`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<ModelVersion>,
    /// At most one for each region and kind of hardware.
    pub placements: Vec<Placement>,
    #[serde(default)]
    pub engine: EngineSettings,
    #[serde(default, skip_serializing_if = "is_default")]
    pub needs: Needs,
    /// Up to four kinds, for placements to name. Among those that cost the same for a slot, the first is preferred.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hardware: Vec<Hardware>,
    /// Absent: only `replicas_per_node` run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scaling: Option<Scaling>,
    /// Raises `scaling.min` during some hours of the week.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub schedule: Vec<ScheduledMin>,
    /// Capacity that is kept for single tenants.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reservations: Vec<Reservation>,
    /// Replicas that compute long prompts for the others. Only with vLLM or SGLang under region agents.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefill: Option<Prefill>,
}

/// A region in which a model runs, on one kind of hardware.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Placement {
    pub region: RegionName,
    /// The name of one of the deployment's kinds. Absent: its own `needs` and `engine` apply.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hardware: Option<HardwareName>,
    /// Replicas of the built-in engine on each node of the region, in addition to those of `scaling`.
    #[serde(default)]
    pub replicas_per_node: u16,
    /// The fewest replicas that the planner keeps here.
    #[serde(default, skip_serializing_if = "is_default")]
    pub min: u32,
    /// The most. Absent: only `scaling.max` applies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max: Option<u32>,
    /// The price of one replica. A budget needs it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub price_per_hour: Option<Money>,
    /// Any measure of which less is better, such as grams of CO₂ per kWh.
    #[serde(default, skip_serializing_if = "is_default")]
    pub energy: u32,
    /// Reserves the model in this region for these tenants. Empty: all may use it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tenants: Vec<TenantName>,
    /// Who starts and stops replicas. Absent: the region's agents.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scaler: Option<Scaler>,
}

/// An engine with its flags. A replica keeps the value that it was started with; a change replaces the replicas.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(from = "EngineFields")]
pub struct EngineSettings {
    #[serde(skip_serializing_if = "is_default")]
    pub kind: EngineKind,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub release: Option<EngineRelease>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub args: Vec<String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub env: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "is_default")]
    pub sleep: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub start_seconds: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hang_seconds: Option<u32>,
    pub slots: u32,
    pub threads: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kv_tokens: Option<u64>,
    pub step_time_ms: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub restarts: u32,
}

/// An engine with its flags. A replica keeps the value that it was started with; a change replaces the replicas.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
struct EngineFields {
    kind: EngineKind,
    /// Nodes run the entry `KIND@RELEASE` of their `commands`. Absent: the entry `KIND`.
    release: Option<EngineRelease>,
    /// The engine's own arguments, without host and port. Not for the built-in engine.
    args: Vec<String>,
    /// Added to the engine's environment.
    env: BTreeMap<String, String>,
    /// A replica on standby keeps its weights in host memory, with vLLM's sleep mode.
    sleep: bool,
    /// A start is given up after this time; 1800 if absent.
    start_seconds: Option<u32>,
    /// A replica is restarted if it has requests and computes nothing for this long; 120 if absent.
    hang_seconds: Option<u32>,
    /// Requests that one replica serves concurrently; 8 for the built-in engine and 256 for others if absent.
    slots: Option<u32>,
    /// CPU threads of one replica of the built-in engine; 1 if absent.
    threads: Option<u32>,
    /// KV cache of one replica of the built-in engine, in tokens. Absent: the engine decides.
    kv_tokens: Option<u64>,
    /// Minimum duration of a decode step; 0 for full speed. The sandbox uses it to simulate slow models.
    step_time_ms: u64,
    /// `rhumb deployment restart` raises it, which replaces the replicas. A file never lowers it.
    restarts: u32,
}

/// Rhumb's own engine, or a stock one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum EngineKind {
    #[default]
    BuiltIn,
    Vllm,
    Sglang,
    #[serde(rename = "llama.cpp")]
    LlamaCpp,
}

crate::text_enum! { EngineKind {
    BuiltIn: "built-in",
    Vllm: "vllm",
    Sglang: "sglang",
    LlamaCpp: "llama.cpp",
} or BadEngineKind }

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("an engine is built-in, vllm, sglang or llama.cpp")]
pub struct BadEngineKind;

/// What a replica needs on each of its nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Needs {
    /// GPUs that no other replica uses, unless it has `gpu_share_mib`. On a host with TPUs, Trainium or Gaudi it gets all.
    #[serde(skip_serializing_if = "is_default")]
    pub gpus: u16,
    /// A word of the GPU's name, such as `H100`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gpu_type: Option<String>,
    /// The least memory of each GPU.
    #[serde(skip_serializing_if = "is_default")]
    pub gpu_memory_gib: u32,
    /// The memory that it takes of one GPU. Other replicas with a share may use the rest.
    #[serde(skip_serializing_if = "is_default")]
    pub gpu_share_mib: u32,
    /// It shares a GPU only with replicas of the same group. Absent: with models that the same tenants may use.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gpu_group: Option<String>,
    /// Host memory.
    #[serde(skip_serializing_if = "is_default")]
    pub memory_gib: u32,
    /// Above 1, a replica is a group of processes in one zone that starts and stops as one.
    #[serde(skip_serializing_if = "is_one")]
    pub nodes: u16,
    /// Must all be among the `labels` of the node's agent.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// Absolute paths that must exist, in addition to that of the model.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub files: Vec<String>,
}

impl Deployment {
    /// With the default engine and without scaling.
    pub fn new(model: ModelName, version: ModelVersion, placements: Vec<Placement>) -> Self {
        Self {
            model,
            version: Some(version),
            placements,
            engine: EngineSettings::default(),
            needs: Needs::default(),
            hardware: Vec::new(),
            scaling: None,
            schedule: Vec::new(),
            reservations: Vec::new(),
            prefill: None,
        }
    }

    /// The version under which edges route and bill the model.
    pub fn served_version(&self) -> ModelVersion {
        self.version.unwrap_or_else(|| ModelVersion::for_servers(&self.model))
    }

    /// The deployment for another version, with the engine, GPUs and targets that this brings.
    #[must_use]
    pub fn with_version(&self, version: &Version) -> Self {
        let is_known = version.version != ModelVersion::for_servers(&self.model);
        let mut changed = Self { version: is_known.then_some(version.version), ..self.clone() };
        // Without scaling, only the built-in engine and the servers of operators run.
        let Some(own) = version.engine.clone().filter(|_| self.scaling.is_some()) else { return changed };
        let engine = &mut changed.engine;
        if engine.kind.stock() != Some(own.kind) {
            *engine = EngineSettings::new(own.kind.into());
        }
        (engine.release, engine.args, engine.env) = (own.release, own.args, own.env);
        changed.needs.gpus = own.gpus.unwrap_or(self.needs.gpus);
        if let Some(target) = &own.target {
            for Placement { scaler, hardware, .. } in &mut changed.placements {
                // Each kind needs a workload or a group of its own.
                let own = hardware.as_ref().map_or_else(|| target.clone(), |kind| format!("{target}-{kind}"));
                scaler.iter_mut().for_each(|scaler| scaler.aim_at(&own));
            }
        }
        changed
    }

    /// The first placement in a region. All others there have the same `tenants`, and no `replicas_per_node`.
    pub fn placement(&self, region: &RegionName) -> Option<&Placement> {
        self.placements.iter().find(|placement| placement.region == *region)
    }

    /// The regions that have replicas, or may get some.
    pub fn regions(&self) -> impl Iterator<Item = &RegionName> {
        let runs = |placement: &&Placement| placement.replicas_per_node > 0 || self.scaling.is_some();
        let is_first =
            |it: &&Placement| self.placement(&it.region).is_some_and(|first| first.hardware == it.hardware);
        self.placements.iter().filter(runs).filter(is_first).map(|placement| &placement.region)
    }
}

impl Placement {
    pub fn per_node(region: RegionName, replicas_per_node: u16) -> Self {
        let (price_per_hour, tenants) = (None, Vec::new());
        Self {
            region,
            hardware: None,
            replicas_per_node,
            min: 0,
            max: None,
            price_per_hour,
            energy: 0,
            tenants,
            scaler: None,
        }
    }
}

impl EngineSettings {
    pub fn new(kind: EngineKind) -> Self {
        EngineFields { kind, ..EngineFields::default() }.into()
    }

    pub fn start_seconds(&self) -> u32 {
        self.start_seconds.unwrap_or(Launch::START_SECONDS)
    }

    /// The value of a flag, given as `--flag value` or `--flag=value`.
    pub fn flag(&self, names: &[&str]) -> Option<&str> {
        self.args.iter().enumerate().find_map(|(at, arg)| match arg.split_once('=') {
            Some((name, value)) => names.contains(&name).then_some(value),
            None => self.args.get(at + 1).filter(|_| names.contains(&arg.as_str())).map(String::as_str),
        })
    }

    /// The entry that a node needs in its `commands`, unless that is just the engine's name.
    pub fn program(&self) -> Option<String> {
        self.release.as_ref().map(|release| format!("{}@{release}", self.kind))
    }

    /// The flags by which a stock engine is told what to call its model. Agents add the first, unless one is there.
    pub fn name_flags(&self) -> &'static [&'static str] {
        self.kind.stock().map_or(&[], |engine| engine.demands().name_flags)
    }

    /// The weights of a stock engine, if its arguments name them.
    pub fn weights_name(&self) -> Option<&str> {
        let first = self.args.first().map(String::as_str).filter(|arg| !arg.starts_with('-'));
        self.flag(&["-m", "--model", "--model-path"]).or(first)
    }

    /// The same if that is an absolute path.
    pub fn model_path(&self) -> Option<&str> {
        self.weights_name().filter(|path| path.starts_with('/'))
    }
}

impl Default for EngineSettings {
    fn default() -> Self {
        Self::new(EngineKind::BuiltIn)
    }
}

impl From<EngineFields> for EngineSettings {
    fn from(fields: EngineFields) -> Self {
        let EngineFields {
            kind,
            release,
            args,
            env,
            sleep,
            start_seconds,
            hang_seconds,
            kv_tokens,
            step_time_ms,
            restarts,
            ..
        } = fields;
        let slots = fields.slots.unwrap_or(if kind == EngineKind::BuiltIn { 8 } else { OpenAiServer::SLOTS });
        let threads = fields.threads.unwrap_or(1);
        Self {
            kind,
            release,
            args,
            env,
            sleep,
            start_seconds,
            hang_seconds,
            slots,
            threads,
            kv_tokens,
            step_time_ms,
            restarts,
        }
    }
}

impl EngineKind {
    pub fn stock(self) -> Option<Engine> {
        match self {
            Self::BuiltIn => None,
            Self::Vllm => Some(Engine::Vllm),
            Self::Sglang => Some(Engine::Sglang),
            Self::LlamaCpp => Some(Engine::LlamaCpp),
        }
    }
}

impl From<Engine> for EngineKind {
    fn from(engine: Engine) -> Self {
        match engine {
            Engine::Vllm => Self::Vllm,
            Engine::Sglang => Self::Sglang,
            Engine::LlamaCpp => Self::LlamaCpp,
        }
    }
}

impl Needs {
    /// What describes GPUs goes with them.
    #[must_use]
    pub fn without_gpus(self) -> Self {
        Self { gpus: 0, gpu_type: None, gpu_memory_gib: 0, gpu_share_mib: 0, gpu_group: None, ..self }
    }

    /// Types are compared by whole words, so that `A10` does not match an A100.
    pub fn accepts_gpu(&self, name: &str, memory_mib: u32) -> bool {
        fn words(text: &str) -> impl Iterator<Item = &str> {
            text.split([' ', '-', '_']).filter(|word| !word.is_empty())
        }
        let is_named = |word: &str| words(name).any(|has| has.eq_ignore_ascii_case(word));
        // A card of 80 GB reports 79.6 GiB, and one of 48 GB with ECC 45.
        u64::from(memory_mib) * 100 >= u64::from(self.gpu_memory_gib) * 1024 * 93
            && self.gpu_type.as_deref().is_none_or(|wanted| words(wanted).all(is_named))
    }
}

impl Default for Needs {
    fn default() -> Self {
        let (labels, files) = Default::default();
        Self {
            gpus: 0,
            gpu_type: None,
            gpu_memory_gib: 0,
            gpu_share_mib: 0,
            gpu_group: None,
            memory_gib: 0,
            nodes: 1,
            labels,
            files,
        }
    }
}

fn is_one(number: &u16) -> bool {
    *number == 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gpus_are_matched_by_whole_words_and_nominal_memory() {
        for (wanted, gib, name, mib, fits) in [
            ("h100", 80, "NVIDIA H100 80GB HBM3", 81_559, true),
            ("A100 SXM4", 40, "NVIDIA A100-SXM4-40GB", 40_960, true),
            ("A10", 0, "NVIDIA A100-SXM4-40GB", 40_960, false),
            ("L40S", 48, "NVIDIA L40S", 46_068, true),
            ("A100", 80, "NVIDIA A100-SXM4-40GB", 40_960, false),
        ] {
            let needs = Needs { gpu_type: Some(wanted.to_owned()), gpu_memory_gib: gib, ..Needs::default() };
            assert_eq!(needs.accepts_gpu(name, mib), fits, "{wanted} {gib}");
        }
    }

    #[test]
    fn the_path_of_a_model_is_found_in_each_engines_arguments() {
        for (args, path) in [
            ("/m/qwen --tensor-parallel-size 2", Some("/m/qwen")),
            ("Qwen/Qwen3-8B --download-dir /cache", None),
            ("-np 2 -m /m/q.gguf", Some("/m/q.gguf")),
            ("--model-path=/m/qwen", Some("/m/qwen")),
            ("-m", None),
        ] {
            let engine =
                EngineSettings { args: args.split(' ').map(Into::into).collect(), ..Default::default() };
            assert_eq!(engine.model_path(), path, "{args}");
        }
    }
}
