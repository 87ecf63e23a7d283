//! Loads a model and checks all of its files before anything runs.

use crate::Config;
use crate::backend::cpu::{Cpu, Isa, KvCache, KvShape};
use crate::kv::{BLOCK_TOKENS, blocks_for};
use crate::manifest::{self, Manifest, Quantization};
use crate::memory::Memory;
use crate::model::config::{Architecture, ConfigError, GENERATION};
use crate::model::{self, Model};
use crate::template::{ChatTemplate, TemplateError};
use crate::tokenizer::{Tokenizer, TokenizerError};
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use tracing::warn;
use types::ModelVersion;

/// Everything that was read from the directory.
#[derive(Debug)]
pub struct Loaded {
    pub version: ModelVersion,
    /// Prompt and output tokens together.
    pub context_length: usize,
    /// The size of the KV cache, in whole blocks.
    pub kv_tokens: usize,
    pub model: Model,
    pub tokenizer: Tokenizer,
    pub template: ChatTemplate,
}

/// Why the engine cannot start. The innermost cause says what to do.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("another process listens on {address}; stop it or choose another address")]
    AddressBusy { address: SocketAddr },
    #[error("cannot listen on {address}")]
    Listen { address: SocketAddr, source: io::Error },
    #[error(transparent)]
    Manifest(#[from] manifest::ReadError),
    #[error(transparent)]
    Verify(#[from] manifest::VerifyError),
    #[error("the directory has version {found}, not {expected}; use the directory of that version")]
    OtherVersion { expected: ModelVersion, found: ModelVersion },
    #[error("the architecture {found} is not supported, only {}; choose another model", Architecture::NAMES)]
    Architecture { found: String },
    #[error("the dtype {found} is not supported; convert the model to bfloat16, float16 or float32")]
    Dtype { found: String },
    #[error("the manifest does not list {name}; copy the model again")]
    Unlisted { name: &'static str },
    #[error(transparent)]
    ModelConfig(#[from] ConfigError),
    #[error(transparent)]
    Weights(#[from] model::weights::WeightsError),
    #[error(transparent)]
    Tokenizer(#[from] TokenizerError),
    #[error(transparent)]
    Template(#[from] TemplateError),
    #[error(
        "the manifest has a context of {manifest} tokens, but the model supports only {model}; copy the model again"
    )]
    Context { manifest: usize, model: usize },
    #[error("a KV cache of {kv_tokens} tokens cannot hold one context; raise kv_tokens to {needed} or more")]
    CacheTooSmall { kv_tokens: usize, needed: usize },
    #[error(
        "a KV cache of {kv_tokens} tokens needs {} MiB, but this process may use only {} MiB for it; {remedy}",
        bytes.div_ceil(1 << 20),
        room >> 20
    )]
    CacheTooLarge { kv_tokens: usize, bytes: u128, room: u64, remedy: &'static str },
    #[error("cannot allocate a KV cache of {kv_tokens} tokens; lower kv_tokens or slots")]
    Cache { kv_tokens: usize, source: io::Error },
    #[error("{name} must be at least 1")]
    Zero { name: &'static str },
    #[error("{name} must be at most {max}")]
    TooMany { name: &'static str, max: usize },
    #[error("cannot start threads; raise the thread limit of this process")]
    Threads(#[source] Box<dyn std::error::Error + Send + Sync>),
    #[error("cannot get random numbers from the system")]
    NoRandomness(#[source] getrandom::Error),
}

pub async fn listen(address: SocketAddr) -> Result<tokio::net::TcpListener, StartError> {
    tokio::net::TcpListener::bind(address).await.map_err(|source| match source.kind() {
        io::ErrorKind::AddrInUse => StartError::AddressBusy { address },
        _ => StartError::Listen { address, source },
    })
}

/// Takes as long as it takes to read all weights once.
pub fn load(config: &Config) -> Result<Loaded, StartError> {
    load_within(config, || Memory::read(Path::new("/")))
}

pub fn load_within(config: &Config, memory: impl FnOnce() -> Memory) -> Result<Loaded, StartError> {
    check_bounds(config)?;
    let directory = &config.model_dir;
    let found = config.manifest.clone();
    let is_verified = found.is_some();
    let manifest = found.map_or_else(|| manifest::read(directory), Ok)?;
    let manifest = with_version(manifest, config.version)?;
    check_kind(&manifest)?;
    if !is_verified {
        manifest.verify(directory)?;
    }
    let shape = shape(directory, &manifest)?;
    let context_length = manifest.context_length;
    if context_length > shape.positions_max {
        return Err(StartError::Context { manifest: context_length, model: shape.positions_max });
    }
    let tokenizer = Tokenizer::read(directory)?;
    let template = ChatTemplate::read(directory, &manifest)?;
    let cpu = Cpu::new(config.threads).map_err(|error| StartError::Threads(error.into()))?;
    if cpu.isa() == Isa::Scalar {
        warn!(
            "this processor lacks AVX2 and FMA, or Arm's dot products; responses are the same, but far slower"
        );
    }
    let (memory, kv_shape) = (memory(), shape.kv_shape());
    let model = Model::load(directory, &manifest, shape, cpu, usable(memory.available))?;
    let kv_tokens = cache_size(config, context_length, kv_shape, memory.without(model.bytes()))?;
    // A limit on the address space shows only now.
    let _: KvCache = KvCache::new(kv_shape, blocks_for(kv_tokens))
        .map_err(|source| StartError::Cache { kv_tokens, source })?;
    Ok(Loaded { version: manifest.version(), context_length, kv_tokens, model, tokenizer, template })
}

fn shape(directory: &Path, manifest: &Manifest) -> Result<model::Config, ConfigError> {
    let shape = model::config::read(directory)?;
    // Like the chat template, this file is only part of the version if the manifest lists it.
    match manifest.files.contains_key(GENERATION) {
        true => shape.with_generation(directory),
        false => Ok(shape),
    }
}

fn check_bounds(config: &Config) -> Result<(), StartError> {
    for (name, value, min, max) in [
        ("slots", config.slots, 1, SLOTS_MAX),
        ("queue_max", config.queue_max, 0, QUEUE_MAX),
        ("threads", config.threads.get(), 1, THREADS_MAX),
        ("prefill_chunk", config.prefill_chunk, 1, PREFILL_CHUNK_MAX),
    ] {
        if value < min {
            return Err(StartError::Zero { name });
        }
        if value > max {
            return Err(StartError::TooMany { name, max });
        }
    }
    Ok(())
}

/// The tokens of the KV cache, in whole blocks and for at least one context.
///
/// Only a size that can never fit is refused. Other processes come and go, so an engine starts with less meanwhile.
fn cache_size(config: &Config, context: usize, shape: KvShape, memory: Memory) -> Result<usize, StartError> {
    let tokens_in = |bytes: u64| {
        // Block numbers have 32 bits.
        (u128::from(bytes) / shape.bytes(BLOCK_TOKENS)).min(u32::MAX.into()) as usize * BLOCK_TOKENS
    };
    let (needed, room) = (context.next_multiple_of(BLOCK_TOKENS), usable(memory.total));
    let kv_tokens = config.kv_tokens.unwrap_or(needed);
    if kv_tokens < needed {
        return Err(StartError::CacheTooSmall { kv_tokens, needed });
    }
    if kv_tokens > tokens_in(room) {
        let remedy = match needed > tokens_in(room) {
            true => "raise its memory limit, or choose a model with a shorter context",
            false => "lower kv_tokens",
        };
        return Err(StartError::CacheTooLarge { kv_tokens, bytes: shape.bytes(kv_tokens), room, remedy });
    }
    let (wanted, fitting) = match config.kv_tokens {
        Some(_) => (kv_tokens.next_multiple_of(BLOCK_TOKENS), tokens_in(usable(memory.available))),
        // The other half is for the next version of a rollout, and for the rest of the host.
        None => (needed * config.slots, tokens_in(memory.available / 2)),
    };
    let size = wanted.min(fitting).max(needed);
    if kv_tokens > tokens_in(usable(memory.available)) {
        warn!(wanted = kv_tokens, kv_tokens = size, "too little memory is available for the KV cache");
    }
    Ok(size)
}

/// An eighth stays free for activations and requests.
fn usable(bytes: u64) -> u64 {
    bytes - bytes / 8
}

/// The same files have a version for each quantization, so the expected one says which to use.
fn with_version(manifest: Manifest, expected: Option<ModelVersion>) -> Result<Manifest, StartError> {
    let found = manifest.version();
    let Some(expected) = expected.filter(|expected| *expected != found) else { return Ok(manifest) };
    let quantized = Some(manifest.quantized(Some(Quantization::Int8)));
    quantized.filter(|it| it.version() == expected).ok_or(StartError::OtherVersion { expected, found })
}

/// Called before gigabytes are read.
fn check_kind(manifest: &Manifest) -> Result<(), StartError> {
    if Architecture::from_name(&manifest.architecture).is_none() {
        return Err(StartError::Architecture { found: manifest.architecture.clone() });
    }
    if !["bfloat16", "float16", "float32"].contains(&manifest.dtype.as_str()) {
        return Err(StartError::Dtype { found: manifest.dtype.clone() });
    }
    // All files that are read must be part of the version.
    if let Some(name) = NEEDED.into_iter().find(|name| !manifest.files.contains_key(*name)) {
        return Err(StartError::Unlisted { name });
    }
    Ok(())
}

/// Higher values are surely mistakes.
pub const SLOTS_MAX: usize = 4096;
pub const THREADS_MAX: usize = 1024;
pub const QUEUE_MAX: usize = 65_536;
/// Activations are kept for each token of a step.
pub const PREFILL_CHUNK_MAX: usize = 65_536;
/// Besides the weights, whose names vary.
const NEEDED: [&str; 3] = ["config.json", "tokenizer.json", "tokenizer_config.json"];
