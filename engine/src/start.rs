//! Loads a model and checks all of its files before anything runs.

use crate::Config;
use crate::backend::cpu::{Cpu, KvCache, KvShape};
use crate::kv::{BLOCK_TOKENS, blocks_for};
use crate::manifest::{self, Manifest};
use crate::model::config::{ConfigError, GENERATION};
use crate::model::{self, Model};
use crate::template::{ChatTemplate, TemplateError};
use crate::tokenizer::{Tokenizer, TokenizerError};
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use types::ModelVersion;

/// Everything that was read from the directory.
#[derive(Debug)]
pub struct Loaded {
    pub version: ModelVersion,
    /// Prompt and output tokens together.
    pub context_length: usize,
    /// The configured size of the KV cache, rounded up to whole blocks.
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
    #[error("the architecture {found} is not supported; choose a llama model")]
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
        "a KV cache of {kv_tokens} tokens needs {bytes} bytes, more than this system has; \
         lower kv_tokens or slots"
    )]
    CacheTooLarge { kv_tokens: usize, bytes: u128 },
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
    check_bounds(config)?;
    let directory = &config.model_dir;
    let found = config.manifest.clone();
    let is_verified = found.is_some();
    let manifest = found.map_or_else(|| manifest::read(directory), Ok)?;
    let version = expected_version(&manifest, config.version)?;
    check_kind(&manifest)?;
    if !is_verified {
        manifest.verify(directory)?;
    }
    let shape = shape(directory, &manifest)?;
    let context_length = manifest.context_length;
    if context_length > shape.positions_max {
        return Err(StartError::Context { manifest: context_length, model: shape.positions_max });
    }
    let kv_tokens = whole_blocks(config.kv_tokens, context_length, shape.kv_shape())?;
    let tokenizer = Tokenizer::read(directory)?;
    let template = ChatTemplate::read(directory, &manifest)?;
    let cpu = Cpu::new(config.threads).map_err(|error| StartError::Threads(error.into()))?;
    let model = Model::load(directory, manifest.files.keys(), shape, cpu)?;
    Ok(Loaded { version, context_length, kv_tokens, model, tokenizer, template })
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

/// Rounds the size of the KV cache up, and checks that it holds one context and fits into memory.
fn whole_blocks(kv_tokens: usize, context_length: usize, shape: KvShape) -> Result<usize, StartError> {
    let needed = context_length.next_multiple_of(BLOCK_TOKENS);
    if kv_tokens < needed {
        return Err(StartError::CacheTooSmall { kv_tokens, needed });
    }
    let fits = |whole: &usize| KvCache::has_room(shape, blocks_for(*whole));
    kv_tokens
        .checked_next_multiple_of(BLOCK_TOKENS)
        .filter(fits)
        .ok_or_else(|| StartError::CacheTooLarge { kv_tokens, bytes: shape.bytes(kv_tokens) })
}

fn expected_version(manifest: &Manifest, expected: Option<ModelVersion>) -> Result<ModelVersion, StartError> {
    let found = manifest.version();
    match expected {
        Some(expected) if expected != found => Err(StartError::OtherVersion { expected, found }),
        _ => Ok(found),
    }
}

/// Called before gigabytes are read.
fn check_kind(manifest: &Manifest) -> Result<(), StartError> {
    if manifest.architecture != "llama" {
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
