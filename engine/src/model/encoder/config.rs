//! Reads the `config.json` of each family of encoders into one form.

use crate::model::config::{ConfigError, Family, SIZE_MAX, supported, unsupported};
use crate::model::head::Pooling;
use serde::de::DeserializeOwned;
use serde_json::Value;

/// The supported configuration of an encoder, with all relations checked.
#[derive(Debug, Clone)]
pub struct Config {
    pub family: Family,
    pub vocabulary: usize,
    pub hidden: usize,
    pub(super) intermediate: usize,
    pub(super) layers: usize,
    pub(super) heads: usize,
    /// The rows of its table of segments, or 0 if it has none.
    pub segments: usize,
    /// `max_position_embeddings`.
    positions: usize,
    /// The padding token, if positions are counted from its id on.
    pub(super) padding: Option<u32>,
    pub(super) relative: Relative,
    pub(super) epsilon: f32,
    pub(super) biases: Biases,
    pub(super) classifier_pooling: Pooling,
}

/// How attention knows the distance between two tokens.
#[derive(Debug, Clone)]
pub(super) enum Relative {
    /// Only through the table of positions.
    None,
    /// MPNet has biases besides that table.
    Biases,
    /// DeBERTa has `2 * span` buckets. The outermost begin at `distance_max`.
    Disentangled { span: usize, distance_max: usize },
    /// ModernBERT. In a local layer, a token sees those that are at most `reach` away.
    Rotary { is_local: Vec<bool>, reach: usize, global_theta: f64, local_theta: f64 },
}

/// Which parts have a bias.
#[derive(Debug, Clone, Copy)]
pub(super) struct Biases {
    pub norms: bool,
    pub attention: bool,
    pub mlp: bool,
    pub pooler: bool,
}

/// `config.json`. Keys that do not change the arithmetic are ignored. The defaults are those of transformers.
struct File(Value);

impl Config {
    pub fn parse(family: Family, text: &[u8]) -> Result<Self, ConfigError> {
        let file = File(serde_json::from_slice(text).map_err(ConfigError::NotAConfig)?);
        let config = match family {
            Family::Bert => Self { segments: file.size("type_vocab_size")?, ..file.bert(family)? },
            Family::Roberta | Family::XlmRoberta => Self {
                segments: file.size("type_vocab_size")?,
                padding: Some(file.or("pad_token_id", 1)?),
                ..file.bert(family)?
            },
            Family::Mpnet => {
                file.expect("relative_attention_num_buckets", "32")?;
                Self { padding: Some(1), relative: Relative::Biases, ..file.bert(family)? }
            }
            Family::DistilBert => {
                file.common(family, ["dim", "hidden_dim", "n_layers", "n_heads", "activation"])?
            }
            Family::Deberta => file.deberta()?,
            Family::ModernBert => file.modern_bert()?,
        };
        let relation = if !config.hidden.is_multiple_of(config.heads) {
            "num_attention_heads divides hidden_size"
        } else if config.epsilon <= 0.0 {
            "layer_norm_eps > 0"
        } else if config.context_length() == 0 {
            "pad_token_id < max_position_embeddings"
        } else if family == Family::ModernBert && !(config.hidden / config.heads).is_multiple_of(2) {
            "the size of a head is even"
        } else {
            return Ok(config);
        };
        Err(ConfigError::Broken { relation })
    }

    /// The most tokens for which it has positions.
    pub fn context_length(&self) -> usize {
        self.positions.saturating_sub(self.padding.map_or(0, |padding| padding as usize + 1))
    }

    /// Whether the two texts of a pair get different rows of the table of segments. RoBERTa uses only the first.
    pub fn tells_segments(&self) -> bool {
        self.segments > 0 && matches!(self.family, Family::Bert | Family::Deberta)
    }

    /// The rows of its table of positions, or 0 if it has none.
    pub(super) fn position_rows(&self) -> usize {
        match self.relative {
            Relative::None | Relative::Biases => self.positions,
            Relative::Disentangled { .. } | Relative::Rotary { .. } => 0,
        }
    }
}

impl File {
    /// What all families have, under these names.
    fn common(&self, family: Family, names: [&'static str; 5]) -> Result<Config, ConfigError> {
        let [hidden, intermediate, layers, heads, activation] = names;
        self.expect(activation, "gelu")?;
        self.expect("is_decoder", "false")?;
        Ok(Config {
            family,
            vocabulary: self.size("vocab_size")?,
            hidden: self.size(hidden)?,
            intermediate: self.size(intermediate)?,
            layers: self.size(layers)?,
            heads: self.size(heads)?,
            segments: 0,
            positions: self.size("max_position_embeddings")?,
            padding: None,
            relative: Relative::None,
            epsilon: 1e-12,
            biases: Biases { norms: true, attention: true, mlp: true, pooler: true },
            classifier_pooling: Pooling::First,
        })
    }

    fn bert(&self, family: Family) -> Result<Config, ConfigError> {
        self.expect("position_embedding_type", "absolute")?;
        let names =
            ["hidden_size", "intermediate_size", "num_hidden_layers", "num_attention_heads", "hidden_act"];
        Ok(Config { epsilon: self.or("layer_norm_eps", 1e-12)?, ..self.common(family, names)? })
    }

    /// Only the third generation, which has the same `model_type` as the second.
    fn deberta(&self) -> Result<Config, ConfigError> {
        let config = self.bert(Family::Deberta)?;
        supported("relative_attention", &self.text("relative_attention", "false"), "true")?;
        supported("share_att_key", &self.text("share_att_key", "false"), "true")?;
        supported("position_biased_input", &self.text("position_biased_input", "true"), "false")?;
        supported("norm_rel_ebd", &self.text("norm_rel_ebd", "none"), "layer_norm")?;
        self.expect("conv_kernel_size", "0")?;
        self.expect("pooler_hidden_act", "gelu")?;
        let terms = self.text("pos_att_type", "none");
        if !terms.contains("c2p") || !terms.contains("p2c") {
            return Err(unsupported("pos_att_type", &terms, "p2c with c2p"));
        }
        let span = self.size("position_buckets")?;
        let distance_max = match self.or("max_relative_positions", -1_i32)? {
            ..1 => config.positions,
            distance => distance as usize,
        };
        if span < 4 || distance_max <= span / 2 + 1 {
            return Err(ConfigError::Broken {
                relation: "4 <= position_buckets < 2 * (max_relative_positions - 1)",
            });
        }
        Ok(Config {
            segments: self.or::<u16>("type_vocab_size", 0)?.into(),
            relative: Relative::Disentangled { span, distance_max },
            epsilon: self.or("layer_norm_eps", 1e-7)?,
            ..config
        })
    }

    fn modern_bert(&self) -> Result<Config, ConfigError> {
        let names = [
            "hidden_size",
            "intermediate_size",
            "num_hidden_layers",
            "num_attention_heads",
            "hidden_activation",
        ];
        let config = self.common(Family::ModernBert, names)?;
        self.expect("classifier_activation", "gelu")?;
        self.expect("is_causal", "false")?;
        self.expect("rope_scaling", "null")?;
        let classifier_pooling = match self.text("classifier_pooling", "cls").as_str() {
            "cls" => Pooling::First,
            "mean" => Pooling::Mean,
            other => return Err(unsupported("classifier_pooling", other, "cls and mean")),
        };
        let relative = Relative::Rotary {
            is_local: self.local_layers(config.layers)?,
            reach: self.or::<u32>("local_attention", 128)? as usize / 2,
            global_theta: self.theta(GLOBAL, self.or("global_rope_theta", 160_000.0)?)?,
            local_theta: self.theta(LOCAL, self.or("local_rope_theta", 10_000.0)?)?,
        };
        let biases = Biases {
            norms: self.or("norm_bias", false)?,
            attention: self.or("attention_bias", false)?,
            mlp: self.or("mlp_bias", false)?,
            pooler: self.or("classifier_bias", false)?,
        };
        Ok(Config { relative, biases, classifier_pooling, epsilon: self.or("norm_eps", 1e-5)?, ..config })
    }

    /// transformers 5 lists the kinds of layers; earlier versions wrote a period.
    fn local_layers(&self, layers: usize) -> Result<Vec<bool>, ConfigError> {
        let Some(kinds) = self.or::<Option<Vec<String>>>("layer_types", None)? else {
            let period = self.or("global_attn_every_n_layers", 3)?;
            return Ok((0..layers).map(|layer| !layer.is_multiple_of(period)).collect());
        };
        if kinds.len() != layers || kinds.iter().any(|kind| kind != GLOBAL && kind != LOCAL) {
            return Err(ConfigError::Field { name: "layer_types" });
        }
        Ok(kinds.iter().map(|kind| kind == LOCAL).collect())
    }

    fn theta(&self, kind: &str, older: f64) -> Result<f64, ConfigError> {
        let rope = Self(self.0["rope_parameters"][kind].clone());
        rope.expect("rope_type", "default")?;
        let theta = rope.or("rope_theta", older)?;
        if theta >= 1.0 { Ok(theta) } else { Err(ConfigError::Broken { relation: "rope_theta >= 1" }) }
    }

    fn size(&self, name: &'static str) -> Result<usize, ConfigError> {
        match self.or(name, None)? {
            Some(size @ 1..=SIZE_MAX) => Ok(size),
            _ => Err(ConfigError::Field { name }),
        }
    }

    fn or<T: DeserializeOwned>(&self, name: &'static str, default: T) -> Result<T, ConfigError> {
        match &self.0[name] {
            Value::Null => Ok(default),
            value => T::deserialize(value).map_err(|_| ConfigError::Field { name }),
        }
    }

    fn text(&self, name: &str, default: &str) -> String {
        match &self.0[name] {
            Value::Null => default.to_owned(),
            Value::String(text) => text.clone(),
            other => other.to_string(),
        }
    }

    /// Rejects any other value than the default.
    fn expect(&self, name: &'static str, default: &'static str) -> Result<(), ConfigError> {
        supported(name, &self.text(name, default), default)
    }
}

const GLOBAL: &str = "full_attention";
const LOCAL: &str = "sliding_attention";
