//! Reads the shape of a model from Hugging Face's `config.json`.
//!
//! Refuses settings that would change the arithmetic and are not implemented, so that a model that loads computes what
//! it should.

use super::rope::Llama3Scaling;
use super::{encoder, head};
use crate::backend::cpu::KvShape;
use crate::defaults::BadDefault;
use serde::Deserialize;
use std::path::Path;

/// The supported values of `model_type`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Architecture {
    Llama,
    /// A Llama with biases on queries, keys and values.
    Qwen2,
    /// A Llama with a norm on each head of queries and keys.
    Qwen3,
    Encoder(Family),
}

/// BERT and its relatives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Family {
    Bert,
    Roberta,
    XlmRoberta,
    Mpnet,
    DistilBert,
    /// The third generation.
    Deberta,
    ModernBert,
}

/// The configuration of any model.
#[derive(Debug, Clone)]
pub enum Shape {
    Decoder(Config),
    Encoder(encoder::Config),
}

/// The supported configuration of a decoder, with all relations checked.
#[derive(Debug, Clone, PartialEq)]
pub struct Config {
    pub architecture: Architecture,
    pub vocabulary: usize,
    pub hidden: usize,
    pub intermediate: usize,
    pub layers: usize,
    pub heads: usize,
    pub kv_heads: usize,
    pub head_dim: usize,
    pub positions_max: usize,
    pub rms_epsilon: f32,
    pub rope_theta: f64,
    pub rope_scaling: Option<Llama3Scaling>,
    /// The embedding matrix is also the output head.
    pub tied: bool,
    /// Tokens that end a response.
    pub end_tokens: Vec<u32>,
}

/// Why a model's configuration cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("config.json is not a model configuration; copy the model again")]
    NotAConfig(#[source] serde_json::Error),
    #[error("cannot read config.json; copy the model again")]
    Unreadable(#[source] std::io::Error),
    #[error("{field} is {found}, but this engine supports only {supported}; choose another model")]
    Unsupported { field: &'static str, found: String, supported: &'static str },
    #[error("config.json is invalid, because this must hold: {relation}; copy the model again")]
    Broken { relation: &'static str },
    #[error("config.json has no valid {name}; copy the model again")]
    Field { name: &'static str },
    #[error(
        "{file} names Python code of the model's own, which this engine never runs; serve the model with \
         `--engine vllm`, or choose another one"
    )]
    RemoteCode { file: &'static str },
    #[error(
        "{file} has {name}, which this engine cannot follow; remove it from a copy of the model, or choose another one"
    )]
    Setting { file: &'static str, name: &'static str },
    #[error("generation_config.json cannot be followed; change it in a copy of the model")]
    Sampling(#[source] BadDefault),
    #[error("{name} cannot be used; copy the model again")]
    File { name: &'static str, source: std::io::Error },
}

pub fn read(directory: &Path) -> Result<Shape, ConfigError> {
    let text = std::fs::read(directory.join("config.json")).map_err(ConfigError::Unreadable)?;
    parse(&text)
}

/// Can be called before the weights are there.
pub fn parse(text: &[u8]) -> Result<Shape, ConfigError> {
    // Checked first, because other architectures have other fields.
    match Architecture::from_config(text)? {
        Architecture::Encoder(family) => encoder::Config::parse(family, text).map(Shape::Encoder),
        decoder => {
            let file = serde_json::from_slice(text).map_err(ConfigError::NotAConfig)?;
            Config::new(decoder, file).map(Shape::Decoder)
        }
    }
}

impl Shape {
    pub fn architecture(&self) -> Architecture {
        match self {
            Self::Decoder(config) => config.architecture,
            Self::Encoder(config) => Architecture::Encoder(config.family),
        }
    }

    /// The most tokens of one input, or of a prompt and its response.
    pub fn context_length(&self, files: head::Files<'_>) -> Result<usize, ConfigError> {
        let positions = match self {
            Self::Decoder(config) => config.positions_max,
            Self::Encoder(config) => config.context_length(),
        };
        if self.architecture().chats((files.has)(head::MODULES)) {
            return Ok(positions);
        }
        Ok(positions.min(head::TextRules::read(files)?.max_seq_length.unwrap_or(usize::MAX)))
    }
}

impl Architecture {
    pub const NAMES: &str =
        "llama, qwen2, qwen3, bert, roberta, xlm-roberta, mpnet, distilbert, deberta-v2 and modernbert";
    const ALL: [Self; 10] = [
        Self::Llama,
        Self::Qwen2,
        Self::Qwen3,
        Self::Encoder(Family::Bert),
        Self::Encoder(Family::Roberta),
        Self::Encoder(Family::XlmRoberta),
        Self::Encoder(Family::Mpnet),
        Self::Encoder(Family::DistilBert),
        Self::Encoder(Family::Deberta),
        Self::Encoder(Family::ModernBert),
    ];

    pub fn from_config(text: &[u8]) -> Result<Self, ConfigError> {
        let Kind { model_type } = serde_json::from_slice(text).map_err(ConfigError::NotAConfig)?;
        Self::named(&model_type)
    }

    pub fn named(name: &str) -> Result<Self, ConfigError> {
        let found = Self::ALL.into_iter().find(|it| it.name() == name);
        found.ok_or_else(|| unsupported("model_type", name, Self::NAMES))
    }

    /// Whether a model of it generates text.
    pub fn chats(self, has_modules: bool) -> bool {
        !has_modules && !matches!(self, Self::Encoder(_))
    }

    /// Whether earlier releases took every model of it for a chat model, whatever its `modules.json` said.
    pub fn had_no_modules(self) -> bool {
        matches!(self, Self::Llama | Self::Qwen2)
    }

    /// Whether `vocab.txt` can stand for `tokenizer.json`.
    pub fn has_word_pieces(self) -> bool {
        matches!(self, Self::Encoder(Family::Bert | Family::DistilBert))
    }

    /// Files that change responses, if the model has them.
    pub fn optional_files(self, has_modules: bool) -> Vec<&'static str> {
        match self {
            Self::Encoder(Family::Roberta | Family::XlmRoberta | Family::DistilBert) => {
                [&head::FILES[..], &head::OLD_TEXT_RULES].concat()
            }
            Self::Encoder(_) => head::FILES.to_vec(),
            // More files would give released chat models other versions.
            _ if self.had_no_modules() && !has_modules => vec![GENERATION, TEMPLATE],
            _ => [&[GENERATION, TEMPLATE][..], &head::FILES].concat(),
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Llama => "llama",
            Self::Qwen2 => "qwen2",
            Self::Qwen3 => "qwen3",
            Self::Encoder(Family::Bert) => "bert",
            Self::Encoder(Family::Roberta) => "roberta",
            Self::Encoder(Family::XlmRoberta) => "xlm-roberta",
            Self::Encoder(Family::Mpnet) => "mpnet",
            Self::Encoder(Family::DistilBert) => "distilbert",
            Self::Encoder(Family::Deberta) => "deberta-v2",
            Self::Encoder(Family::ModernBert) => "modernbert",
        }
    }
}

#[derive(Deserialize)]
struct Kind {
    model_type: String,
}

/// `config.json`. Keys that do not change the arithmetic are ignored.
#[derive(Deserialize)]
struct File {
    hidden_act: Option<String>,
    vocab_size: usize,
    hidden_size: usize,
    intermediate_size: usize,
    num_hidden_layers: usize,
    num_attention_heads: usize,
    num_key_value_heads: Option<usize>,
    head_dim: Option<usize>,
    max_position_embeddings: usize,
    rms_norm_eps: f64,
    rope_theta: Option<f64>,
    rope_parameters: Option<Rope>,
    rope_scaling: Option<Rope>,
    #[serde(default)]
    tie_word_embeddings: bool,
    #[serde(default)]
    attention_bias: bool,
    #[serde(default)]
    mlp_bias: bool,
    use_sliding_window: Option<bool>,
    is_causal: Option<bool>,
    architectures: Option<Vec<String>>,
    eos_token_id: Option<OneOrMore>,
    quantization_config: Option<Quantization>,
}

#[derive(Deserialize)]
struct Quantization {
    quant_method: Option<String>,
}

/// The part of `generation_config.json` that says when a response ends.
#[derive(Deserialize)]
struct Generation {
    eos_token_id: Option<OneOrMore>,
}

/// transformers 5 writes `rope_parameters`; earlier versions wrote `rope_theta` and `rope_scaling`.
#[derive(Deserialize)]
struct Rope {
    rope_type: Option<String>,
    /// The older name of `rope_type`. Some files have both.
    r#type: Option<String>,
    rope_theta: Option<f64>,
    #[serde(flatten)]
    llama3: Option<Llama3Scaling>,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum OneOrMore {
    One(u32),
    More(Vec<u32>),
}

impl OneOrMore {
    fn ids(ids: Option<Self>) -> Vec<u32> {
        match ids {
            None => Vec::new(),
            Some(Self::One(id)) => vec![id],
            Some(Self::More(ids)) => ids,
        }
    }
}

impl Config {
    fn new(architecture: Architecture, file: File) -> Result<Self, ConfigError> {
        let activation = file.hidden_act.unwrap_or_else(|| "silu".to_owned());
        supported("hidden_act", &activation, "silu")?;
        if architecture != Architecture::Qwen2 {
            supported("attention_bias", &file.attention_bias.to_string(), "false")?;
        }
        if architecture != Architecture::Llama {
            supported("is_causal", &file.is_causal.unwrap_or(true).to_string(), "true")?;
            if let Some(class) =
                file.architectures.iter().flatten().find(|name| name.ends_with("Classification"))
            {
                return Err(unsupported("architectures", class, "classifiers of BERT and its relatives"));
            }
            supported("use_sliding_window", &file.use_sliding_window.unwrap_or(false).to_string(), "false")?;
        }
        supported("mlp_bias", &file.mlp_bias.to_string(), "false")?;
        if let Some(Quantization { quant_method }) = file.quantization_config {
            supported("quantization_config", quant_method.as_deref().unwrap_or("set"), "unquantized models")?;
        }
        let mut rope_scaling = None;
        for rope in [&file.rope_parameters, &file.rope_scaling].into_iter().flatten() {
            match rope.rope_type.as_deref().or(rope.r#type.as_deref()).unwrap_or("default") {
                "default" => {}
                "llama3" => {
                    let valid = rope.llama3.filter(Llama3Scaling::is_valid);
                    rope_scaling = Some(valid.ok_or(ConfigError::Broken { relation: LLAMA3_RELATION })?);
                }
                other => return Err(unsupported("rope_type", other, "default and llama3")),
            }
        }
        let rope_theta = file.rope_parameters.and_then(|rope| rope.rope_theta).or(file.rope_theta);
        let heads = file.num_attention_heads;
        let head_dim = match architecture {
            Architecture::Qwen3 => QWEN3_HEAD_DIM_DEFAULT,
            _ => file.hidden_size / heads.max(1),
        };
        let config = Self {
            architecture,
            vocabulary: file.vocab_size,
            hidden: file.hidden_size,
            intermediate: file.intermediate_size,
            layers: file.num_hidden_layers,
            heads,
            kv_heads: file.num_key_value_heads.unwrap_or(heads),
            head_dim: file.head_dim.unwrap_or(head_dim),
            positions_max: file.max_position_embeddings,
            rms_epsilon: file.rms_norm_eps as f32,
            rope_theta: rope_theta.unwrap_or(ROPE_THETA_DEFAULT),
            rope_scaling,
            tied: file.tie_word_embeddings,
            end_tokens: OneOrMore::ids(file.eos_token_id),
        };
        config.check()?;
        Ok(config)
    }

    /// Adds the end tokens of `generation_config.json`. Many chat models list the end of a turn only there.
    pub fn with_generation(mut self, directory: &Path) -> Result<Self, ConfigError> {
        let file: Generation = head::Files { directory, has: &|_| true }.read(GENERATION)?;
        let more = OneOrMore::ids(file.eos_token_id);
        self.end_tokens.extend(more);
        self.end_tokens.sort_unstable();
        self.end_tokens.dedup();
        self.check()?;
        Ok(self)
    }

    /// The shape of one token in the cache.
    pub fn kv_shape(&self) -> KvShape {
        KvShape { layers: self.layers, heads: self.kv_heads, head_dim: self.head_dim }
    }

    fn check(&self) -> Result<(), ConfigError> {
        let sizes = [
            self.vocabulary,
            self.hidden,
            self.intermediate,
            self.layers,
            self.heads,
            self.kv_heads,
            self.head_dim,
            self.positions_max,
        ];
        let relations = [
            (sizes.iter().all(|size| (1..=SIZE_MAX).contains(size)), "1 <= every size <= 2^24"),
            (
                self.kv_heads > 0 && self.heads.is_multiple_of(self.kv_heads),
                "num_key_value_heads divides num_attention_heads",
            ),
            (self.head_dim.is_multiple_of(2), "head_dim is even"),
            (self.rms_epsilon > 0.0, "rms_norm_eps > 0"),
            (self.rope_theta >= 1.0 && self.rope_theta.is_finite(), "rope_theta >= 1"),
            (self.end_tokens.iter().all(|id| (*id as usize) < self.vocabulary), "eos_token_id < vocab_size"),
        ];
        match relations.into_iter().find(|(holds, _)| !holds) {
            None => Ok(()),
            Some((_, relation)) => Err(ConfigError::Broken { relation }),
        }
    }
}

pub(super) fn supported(
    field: &'static str,
    found: &str,
    supported: &'static str,
) -> Result<(), ConfigError> {
    if found == supported { Ok(()) } else { Err(unsupported(field, found, supported)) }
}

pub(super) fn unsupported(field: &'static str, found: &str, supported: &'static str) -> ConfigError {
    ConfigError::Unsupported { field, found: found.chars().take(FOUND_SHOWN_MAX).collect(), supported }
}

pub const GENERATION: &str = "generation_config.json";
pub const TEMPLATE: &str = "chat_template.jinja";
/// The defaults of transformers.
const ROPE_THETA_DEFAULT: f64 = 10_000.0;
const QWEN3_HEAD_DIM_DEFAULT: usize = 128;
const LLAMA3_RELATION: &str = "the rope llama3 has factor >= 1, 0 < low_freq_factor < high_freq_factor, and original_max_position_embeddings";
/// Far above all published models. Products of two sizes cannot overflow.
pub(super) const SIZE_MAX: usize = 1 << 24;
const FOUND_SHOWN_MAX: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;

    fn with(fields: &str) -> Result<Config, ConfigError> {
        let text = format!(
            r#"{{"model_type":"llama","vocab_size":10,"hidden_size":8,"intermediate_size":8,"num_hidden_layers":1,
            "num_attention_heads":2,"max_position_embeddings":16,"rms_norm_eps":1e-5{fields}}}"#
        );
        Config::new(Architecture::Llama, serde_json::from_str(&text).unwrap())
    }

    #[test]
    fn old_and_new_spellings_mean_the_same() {
        let old = with(r#","rope_theta":5e5,"rope_scaling":null,"eos_token_id":3"#).unwrap();
        let new = with(r#","rope_parameters":{"rope_type":"default","rope_theta":5e5},"eos_token_id":[3]"#);
        assert_eq!(old, new.unwrap());
        assert_eq!((old.kv_heads, old.head_dim, old.rope_theta), (2, 4, 5e5));
        let factors = r#""factor":32.0,"low_freq_factor":1,"high_freq_factor":4.0,"original_max_position_embeddings":8"#;
        let old =
            with(&format!(r#","rope_scaling":{{"type":"llama3","rope_type":"llama3",{factors}}}"#)).unwrap();
        assert_eq!(old, with(&format!(r#","rope_parameters":{{"rope_type":"llama3",{factors}}}"#)).unwrap());
        assert_eq!(old.rope_scaling.unwrap().factor, 32.0);
    }

    #[test]
    fn end_tokens_of_both_files_are_used() {
        let directory = tempfile::tempdir().unwrap();
        let ends = |generation: &str| {
            std::fs::write(directory.path().join(GENERATION), generation).unwrap();
            let config = with(r#","eos_token_id":3"#).unwrap().with_generation(directory.path());
            config.map(|config| config.end_tokens)
        };
        assert_eq!(ends(r#"{"eos_token_id":[7,3]}"#).unwrap(), [3, 7]);
        assert_eq!(ends("{}").unwrap(), [3]);
        assert!(matches!(ends("[").unwrap_err(), ConfigError::File { .. }));
        assert!(matches!(ends(r#"{"eos_token_id":10}"#).unwrap_err(), ConfigError::Broken { .. }));
    }

    #[test]
    fn unsupported_settings_are_refused_by_name() {
        for (fields, named) in [
            (r#","rope_scaling":{"type":"linear","factor":2.0}"#, "rope_type is linear"),
            (r#","rope_parameters":{"rope_type":"llama3"}"#, "the rope llama3 has factor"),
            (r#","hidden_act":"gelu""#, "hidden_act is gelu"),
            (r#","attention_bias":true"#, "attention_bias is true"),
            (r#","quantization_config":{"quant_method":"gptq"}"#, "quantization_config is gptq"),
            (r#","num_key_value_heads":0"#, "every size"),
            (r#","num_key_value_heads":3"#, "num_key_value_heads divides"),
            (r#","head_dim":3"#, "head_dim is even"),
            (r#","eos_token_id":10"#, "eos_token_id"),
        ] {
            let message = with(fields).unwrap_err().to_string();
            assert!(message.contains(named), "{fields}: {message}");
        }
        let other = parse(br#"{"model_type":"gpt2","n_embd":768}"#).unwrap_err().to_string();
        assert!(other.contains("model_type is gpt2"), "{other}");
    }
}
