//! The names under which each family saves the same parts.

use crate::model::config::Family;

pub struct Layout {
    pub words: &'static str,
    pub embeddings_norm: &'static str,
    /// Followed by the number of a layer, and then by the names of its parts.
    pub layers: &'static str,
    pub projections: Projections,
    pub output: &'static str,
    pub attention_norm: &'static str,
    pub up: &'static str,
    pub down: &'static str,
    pub mlp_norm: &'static str,
    /// Set if it normalises before each block, and so once more at the end.
    pub final_norm: Option<&'static str>,
    /// `up` has twice the features, and its second half multiplies the first.
    pub is_gated: bool,
    /// The first layer of a classifier.
    pub pooler: &'static str,
    pub pooler_activation: PoolerActivation,
    pub pooler_norm: Option<&'static str>,
    pub classifier: &'static str,
}

/// The matrices for queries, keys and values.
pub enum Projections {
    Apart([&'static str; 3]),
    Stacked(&'static str),
}

#[derive(Debug, Clone, Copy)]
pub enum PoolerActivation {
    Tanh,
    Relu,
    Gelu,
}

impl Layout {
    pub fn of(family: Family) -> &'static Self {
        match family {
            Family::Bert => &BERT,
            Family::Roberta | Family::XlmRoberta => &ROBERTA,
            Family::Mpnet => &MPNET,
            Family::DistilBert => &DISTILBERT,
            Family::Deberta => &DEBERTA,
            Family::ModernBert => &MODERNBERT,
        }
    }
}

const BERT: Layout = Layout {
    words: "word_embeddings",
    embeddings_norm: "embeddings.LayerNorm",
    layers: "encoder.layer",
    projections: Projections::Apart(["attention.self.query", "attention.self.key", "attention.self.value"]),
    output: "attention.output.dense",
    attention_norm: "attention.output.LayerNorm",
    up: "intermediate.dense",
    down: "output.dense",
    mlp_norm: "output.LayerNorm",
    final_norm: None,
    is_gated: false,
    pooler: "pooler.dense",
    pooler_activation: PoolerActivation::Tanh,
    pooler_norm: None,
    classifier: "classifier",
};

const ROBERTA: Layout = Layout { pooler: "classifier.dense", classifier: "classifier.out_proj", ..BERT };

const MPNET: Layout = Layout {
    projections: Projections::Apart(["attention.attn.q", "attention.attn.k", "attention.attn.v"]),
    output: "attention.attn.o",
    attention_norm: "attention.LayerNorm",
    ..ROBERTA
};

const DISTILBERT: Layout = Layout {
    layers: "transformer.layer",
    projections: Projections::Apart(["attention.q_lin", "attention.k_lin", "attention.v_lin"]),
    output: "attention.out_lin",
    attention_norm: "sa_layer_norm",
    up: "ffn.lin1",
    down: "ffn.lin2",
    mlp_norm: "output_layer_norm",
    pooler: "pre_classifier",
    pooler_activation: PoolerActivation::Relu,
    ..BERT
};

const DEBERTA: Layout = Layout {
    projections: Projections::Apart([
        "attention.self.query_proj",
        "attention.self.key_proj",
        "attention.self.value_proj",
    ]),
    pooler_activation: PoolerActivation::Gelu,
    ..BERT
};

const MODERNBERT: Layout = Layout {
    words: "tok_embeddings",
    embeddings_norm: "embeddings.norm",
    layers: "layers",
    projections: Projections::Stacked("attn.Wqkv"),
    output: "attn.Wo",
    attention_norm: "attn_norm",
    up: "mlp.Wi",
    down: "mlp.Wo",
    mlp_norm: "mlp_norm",
    final_norm: Some("final_norm"),
    is_gated: true,
    pooler: "head.dense",
    pooler_activation: PoolerActivation::Gelu,
    pooler_norm: Some("head.norm"),
    classifier: "classifier",
};
