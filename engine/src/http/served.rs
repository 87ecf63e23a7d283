//! What all requests share: the model, and the queue to it.

use crate::grammar::Compiler;
use crate::metrics::Metrics;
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
    pub vocabulary: usize,
    pub end_tokens: Vec<u32>,
    pub queue: Queue,
    pub tokenizer: Arc<Tokenizer>,
    pub template: ChatTemplate,
    pub grammars: Compiler,
    pub metrics: Arc<Metrics>,
}
