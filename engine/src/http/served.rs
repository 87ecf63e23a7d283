//! What all requests share: the model, and the queue to it.

use crate::defaults::Defaults;
use crate::grammar::Compiler;
use crate::metrics::Metrics;
use crate::model::head::Head;
use crate::model::prompts::Prompts;
use crate::queue::Queue;
use crate::template::ChatTemplate;
use crate::tokenizer::Tokenizer;
use std::sync::Arc;
use types::{ModelName, ReplicaId};

#[derive(Debug)]
pub struct Served {
    pub name: ModelName,
    pub replica: Option<ReplicaId>,
    pub context_length: usize,
    /// False for embedders, rerankers and classifiers.
    pub chats: bool,
    pub pooler: Option<Pooler>,
    pub defaults: Defaults,
    pub vocabulary: usize,
    pub end_tokens: Vec<u32>,
    pub queue: Queue,
    pub tokenizer: Arc<Tokenizer>,
    pub template: ChatTemplate,
    pub grammars: Compiler,
    pub metrics: Arc<Metrics>,
}

/// What requests for embeddings and scores need besides.
#[derive(Debug)]
pub struct Pooler {
    pub head: Head,
    /// The length of a vector.
    pub width: usize,
    /// How many texts one input can have.
    pub segments: usize,
    /// Texts are converted to lower case first.
    pub is_uncased: bool,
    pub prompts: Prompts,
    /// Long inputs are cut, unless their request says otherwise.
    pub truncates: bool,
    pub prefill_chunk: usize,
}
