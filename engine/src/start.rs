//! Loads a model and checks all of its files before anything runs.

use crate::Config;
use crate::backend::cpu::{Cpu, Isa, KvCache, KvShape};
use crate::kv::{BLOCK_TOKENS, blocks_for};
use crate::manifest::{self, Manifest};
use crate::memory::Memory;
use crate::model::config::{Architecture, ConfigError, GENERATION, Shape};
use crate::model::declared::Declared;
use crate::model::encoder::Encoder;
use crate::model::head::{Activation, Files, Head, MODULES, TextRules};
use crate::model::{self, Model};
use crate::settings::SettingsError;
use crate::template::{ChatTemplate, TemplateError};
use crate::tokenizer::{TOKENIZER, Tokenizer, TokenizerError, WORD_PIECES};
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
    /// The size of the KV cache, in whole blocks. An encoder has none.
    pub kv_tokens: usize,
    pub isa: Isa,
    pub shape: Shape,
    pub network: Network,
    pub chats: bool,
    pub head: Option<Head>,
    pub text_rules: TextRules,
    pub declared: Declared,
    /// Whether long inputs are cut by default.
    pub truncates: bool,
    pub tokenizer: Tokenizer,
    pub template: ChatTemplate,
}

#[derive(Debug)]
pub enum Network {
    Decoder(Box<Model>),
    Encoder(Box<Encoder>),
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
    Settings(#[from] SettingsError),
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
    #[error(
        "a KV cache of {kv_tokens} tokens cannot hold one context; raise kv_tokens to {needed} or more, or shorten the context with --context-length"
    )]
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
    let files = Files { directory, has: &|name| manifest.has(name) };
    let shape = shape(files)?;
    let (context_length, supported) = (manifest.context_length, shape.context_length(files)?);
    if context_length > supported {
        return Err(StartError::Context { manifest: context_length, model: supported });
    }
    let declared = manifest.declared(directory)?;
    let tokenizer = Tokenizer::read(directory, &manifest)?;
    let template = ChatTemplate::read(directory, &manifest)?;
    let chats = shape.architecture().chats((files.has)(MODULES));
    let head = head(files, &shape, chats, &tokenizer)?;
    let text_rules = if chats { TextRules::default() } else { TextRules::read(files)? };
    let cpu = Cpu::new(config.threads).map_err(|error| StartError::Threads(error.into()))?;
    let (isa, memory) = (cpu.isa(), memory());
    if isa == Isa::Scalar {
        warn!(
            "this processor lacks AVX2 and FMA, or Arm's dot products; responses are the same, but far slower"
        );
    }
    let (network, kv_tokens) = match (shape.clone(), &head) {
        (Shape::Encoder(shape), head) => {
            let head = head.as_ref().expect("every encoder has a head");
            let model = Encoder::load(directory, &manifest, (shape, head), cpu, usable(memory.available))?;
            (Network::Encoder(Box::new(model)), 0)
        }
        (Shape::Decoder(mut shape), head) => {
            // An embedder is saved without the matrix for logits.
            shape.tied |= matches!(head, Some(Head::Embedding { .. }));
            let kv_shape = shape.kv_shape();
            let model = Model::load(directory, &manifest, shape, cpu, usable(memory.available))?;
            let kv_tokens = cache_size(config, context_length, kv_shape, memory.without(model.bytes()))?;
            // A limit on the address space shows only now.
            let _: KvCache = KvCache::new(kv_shape, blocks_for(kv_tokens))
                .map_err(|source| StartError::Cache { kv_tokens, source })?;
            (Network::Decoder(Box::new(model)), kv_tokens)
        }
    };
    let version = manifest.version();
    Ok(Loaded {
        version,
        context_length,
        kv_tokens,
        isa,
        shape,
        network,
        chats,
        head,
        text_rules,
        declared,
        truncates: manifest.truncate,
        tokenizer,
        template,
    })
}

fn shape(files: Files<'_>) -> Result<Shape, ConfigError> {
    match model::config::read(files.directory)? {
        // Like the chat template, this file is only part of the version if the manifest lists it.
        Shape::Decoder(shape) if (files.has)(GENERATION) => {
            shape.with_generation(files.directory).map(Shape::Decoder)
        }
        shape => Ok(shape),
    }
}

fn head(
    files: Files<'_>,
    shape: &Shape,
    chats: bool,
    tokenizer: &Tokenizer,
) -> Result<Option<Head>, ConfigError> {
    let token = |word| tokenizer.encode(word, false).ok().and_then(|ids| <[u32; 1]>::try_from(ids).ok());
    let head = match (shape.architecture(), token("yes"), token("no")) {
        // The files of Qwen3-Reranker's first revisions are those of a chat model.
        (Architecture::Qwen3, Some([yes]), Some([no])) if chats => {
            Some(Head::Verdict { yes, no: Some(no), activation: Activation::Sigmoid })
        }
        (architecture, ..) => Head::read(files, architecture)?,
    };
    match (&head, shape) {
        (Some(Head::Verdict { yes, no, .. }), Shape::Decoder(shape))
            if (*yes).max(no.unwrap_or(0)) as usize >= shape.vocabulary =>
        {
            Err(ConfigError::Broken { relation: "the tokens for yes and no < vocab_size" })
        }
        (Some(Head::Embedding { .. }), _) if !(files.has)(MODULES) => {
            warn!(
                "the model has no modules.json that names its pooling; its vectors are the mean of their tokens"
            );
            Ok(head)
        }
        _ => Ok(head),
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
        let remedy = if needed > tokens_in(room) {
            "raise its memory limit, or shorten the context with --context-length"
        } else {
            "lower kv_tokens"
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
    let Some(expected) = expected else { return Ok(manifest) };
    manifest
        .as_version(expected)
        .ok_or_else(|| StartError::OtherVersion { expected, found: manifest.version() })
}

/// Called before gigabytes are read.
fn check_kind(manifest: &Manifest) -> Result<(), StartError> {
    let architecture = Architecture::named(&manifest.architecture)
        .map_err(|_| StartError::Architecture { found: manifest.architecture.clone() })?;
    if !["bfloat16", "float16", "float32"].contains(&manifest.dtype.as_str()) {
        return Err(StartError::Dtype { found: manifest.dtype.clone() });
    }
    // All files that are read must be part of the version.
    let has = |name: &str| manifest.files.contains_key(name);
    let tokenizer = if architecture.has_word_pieces() && has(WORD_PIECES) { WORD_PIECES } else { TOKENIZER };
    if let Some(name) =
        ["config.json", tokenizer, "tokenizer_config.json"].into_iter().find(|name| !has(name))
    {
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
