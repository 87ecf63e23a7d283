//! Runs one model and serves it through the OpenAI API.
//!
//! In the order of a request: [`http`] reads and answers it, [`queue`] bounds how many are inside, [`generate`] runs
//! the step loop, [`schedule`] decides what each step computes in the time of [`pace`], [`model`] does so with the
//! arithmetic of [`backend`], and [`grammar`], [`penalty`] and [`sample`] choose the next token. [`sequence`] turns
//! tokens into text, with [`stop`] strings and [`logprobs`], and [`turn`] finds thoughts and tool calls in it.
//!
//! For embeddings and scores, the model's [head](model::head) takes the place of the sampler. Encoders have their own
//! step loop, [`encode`].
//!
//! Around it: [`start`] loads a model and checks it against its [`manifest`], its [`settings`] and its [`memory`];
//! [`defaults`] fill in requests; [`tokenizer`] and
//! [`template`] make prompts; [`kv`] shares out the KV cache; [`load`] and [`metrics`] report.

mod backend;
mod defaults;
mod encode;
mod generate;
mod grammar;
mod http;
mod json;
mod kv;
mod load;
mod logprobs;
pub mod manifest;
mod memory;
mod metrics;
pub mod model;
mod pace;
mod penalty;
mod queue;
mod sample;
mod schedule;
mod sequence;
mod settings;
mod start;
mod stop;
mod template;
#[cfg(test)]
mod tests;
mod tokenizer;
mod turn;

pub use settings::SettingsError;
pub use start::{PREFILL_CHUNK_MAX, QUEUE_MAX, SLOTS_MAX, StartError, THREADS_MAX};
pub use tokenizer::{TOKENIZER, WORD_PIECES};

use backend::ARITHMETIC;
use encode::EncoderLoop;
use futures_util::future::BoxFuture;
use generate::Generator;
use http::{Pooler, Served};
use load::Load;
use manifest::Manifest;
use metrics::Metrics;
use model::config::Shape;
use model::declared::Declared;
use queue::Queue;
use schedule::Limits;
use start::{Loaded, Network};
use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};
use types::{ModelName, ModelVersion, ReplicaId};

/// The settings of one engine.
#[derive(Debug, Clone)]
pub struct Config {
    pub listen: SocketAddr,
    /// The directory that holds the model's files.
    pub model_dir: PathBuf,
    /// The manifest, if the caller has just compared these files with it. Without it, the directory's `manifest.json`
    /// is read, and every file is compared with it.
    pub manifest: Option<Manifest>,
    /// The version that is expected in the directory. Any other is refused.
    pub version: Option<ModelVersion>,
    /// Returned in the headers of internal responses.
    pub replica: Option<ReplicaId>,
    /// The name in `/v1/models`.
    pub served_name: ModelName,
    pub threads: NonZeroUsize,
    /// Requests that run at once.
    pub slots: usize,
    /// Requests that wait for a slot.
    pub queue_max: usize,
    /// Tokens that fit into the KV cache, for all requests together. At least one whole context; rounded up to whole
    /// blocks. Without it, a context for each slot, as far as half of the available memory holds them.
    pub kv_tokens: Option<usize>,
    /// The most prompt tokens that are computed in one step. A step has fewer if they would take long.
    pub prefill_chunk: usize,
    /// The minimum duration of a step, to imitate a slower model. Zero means as fast as possible.
    pub step_time: Duration,
}

/// Why an engine ended with an error.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    #[error(transparent)]
    Start(#[from] StartError),
    #[error("the step loop panicked; the panic is on standard error. Restart the engine")]
    StepLoopDied,
    #[error("the HTTP server failed")]
    Serve(#[source] std::io::Error),
}

/// Listens, loads the model, sends the address to `ready`, and serves until `shutdown`. Then finishes the running
/// requests, for a limited time.
///
/// Not an `async fn`, because the code of one is generated in each program that calls it.
pub fn run(
    config: Config,
    shutdown: CancellationToken,
    ready: Option<oneshot::Sender<SocketAddr>>,
) -> BoxFuture<'static, Result<(), RunError>> {
    Box::pin(load_and_serve(config, shutdown, ready))
}

async fn load_and_serve(
    config: Config,
    shutdown: CancellationToken,
    ready: Option<oneshot::Sender<SocketAddr>>,
) -> Result<(), RunError> {
    let listener = start::listen(config.listen).await?;
    let address =
        listener.local_addr().map_err(|source| StartError::Listen { address: config.listen, source })?;
    let loading = tokio::task::spawn_blocking(move || start::load(&config).map(|loaded| (config, loaded)));
    let (config, loaded) = tokio::select! {
        biased;
        // Large weights take minutes to read. The thread that reads them goes on until the process ends.
        () = shutdown.cancelled() => return Ok(()),
        loaded = loading => loaded.expect("loading does not panic and is not cancelled")?,
    };
    let mut boot = [0; 8];
    getrandom::fill(&mut boot).map_err(StartError::NoRandomness)?;
    let Loaded {
        version,
        context_length,
        kv_tokens,
        isa,
        shape,
        network,
        chats,
        head,
        text_rules,
        declared: Declared { defaults, prompts },
        truncates,
        tokenizer,
        template,
    } = loaded;
    let load = Arc::new(Load::new(u64::from_le_bytes(boot), config.slots, kv_tokens));
    let metrics = Arc::new(Metrics::new(config.served_name.as_str(), kv_tokens));
    let (queue, commands) = Queue::new(config.slots, config.queue_max, Arc::clone(&load));
    let tokenizer = Arc::new(tokenizer);
    let Config { slots, prefill_chunk, step_time, .. } = config;
    let counted = Arc::clone(&metrics);
    let loop_ended = match network {
        Network::Decoder(model) => {
            let (model, limits) = ((*model, head.clone()), Limits { slots, prefill_chunk });
            let generator =
                Generator::new(model, Arc::clone(&tokenizer), limits, kv_tokens, step_time, load, counted);
            spawn_step_loop(move || generator.run(commands))?
        }
        Network::Encoder(model) => {
            let encoder =
                EncoderLoop { model: *model, slots, prefill_chunk, step_time, load, metrics: counted };
            spawn_step_loop(move || encoder.run(commands))?
        }
    };
    let (vocabulary, segments, width, end_tokens) = match shape {
        Shape::Decoder(shape) => (shape.vocabulary, usize::MAX, shape.hidden, shape.end_tokens),
        Shape::Encoder(shape) => {
            let segments = if shape.tells_segments() { shape.segments } else { usize::MAX };
            (shape.vocabulary, segments, shape.hidden, Vec::new())
        }
    };
    let is_uncased = text_rules.do_lower_case;
    let served = Arc::new(Served {
        grammars: grammar::Compiler::new(Arc::clone(&tokenizer), vocabulary, &end_tokens),
        chats,
        pooler: head.map(|head| Pooler {
            head,
            width,
            segments,
            is_uncased,
            prompts,
            truncates,
            prefill_chunk,
        }),
        defaults,
        name: config.served_name,
        replica: config.replica,
        context_length,
        vocabulary,
        end_tokens,
        queue,
        tokenizer,
        template,
        metrics,
    });
    info!(%version, %address, arithmetic = ARITHMETIC, instructions = isa.name(), kv_tokens, "engine ready");
    if let Some(ready) = ready {
        // The caller may have stopped waiting.
        let _ = ready.send(address);
    }
    serve(listener, served, shutdown, loop_ended).await
}

async fn serve(
    listener: tokio::net::TcpListener,
    served: Arc<Served>,
    shutdown: CancellationToken,
    mut loop_ended: oneshot::Receiver<()>,
) -> Result<(), RunError> {
    let stop = CancellationToken::new();
    let server = http::serve(listener, Arc::clone(&served), stop.clone());
    tokio::pin!(server);
    let died = tokio::select! {
        result = &mut server => return result.map_err(RunError::Serve),
        _ = &mut loop_ended => true,
        () = shutdown.cancelled() => false,
    };
    served.queue.drain();
    stop.cancel();
    let bound = if died { LAST_WORDS } else { DRAIN_MAX };
    tokio::select! {
        result = &mut server => result.map_err(RunError::Serve)?,
        () = tokio::time::sleep(bound) => {
            warn!(running = served.queue.accepted(), "requests did not finish in time; ending them");
            served.queue.halt();
            // Their streams end with an error event as soon as the loop has dropped them.
            let _ = tokio::time::timeout(LAST_WORDS, &mut server).await;
        }
    }
    if died { Err(RunError::StepLoopDied) } else { Ok(()) }
}

/// The receiver wakes when the loop has ended, even by a panic.
fn spawn_step_loop(work: impl FnOnce() + Send + 'static) -> Result<oneshot::Receiver<()>, StartError> {
    let (alive, ended) = oneshot::channel();
    let thread = std::thread::Builder::new().name("engine-steps".to_owned());
    let spawned = thread.spawn(move || {
        let _alive: oneshot::Sender<()> = alive;
        work();
    });
    spawned.map_err(|error| StartError::Threads(error.into()))?;
    Ok(ended)
}

/// Longer than any response of a small model. An agent that allows less kills the process.
const DRAIN_MAX: Duration = Duration::from_secs(60);
/// Enough to write an error event to each open stream.
const LAST_WORDS: Duration = Duration::from_secs(2);
