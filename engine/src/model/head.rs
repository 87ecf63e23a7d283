//! Reads what a model makes of a whole text: a vector, the scores of labels, or a verdict.
//!
//! sentence-transformers describes that in files beside the weights. A step that is not implemented is refused, because
//! vectors without it would look just as good, and be wrong.

use super::config::{Architecture, ConfigError, unsupported};
use crate::manifest::Manifest;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::Path;

#[derive(Debug, Clone, PartialEq)]
pub enum Head {
    Embedding {
        pooling: Pooling,
        is_normalized: bool,
        /// The model was trained so that the beginning of a vector is a vector too.
        is_matryoshka: bool,
    },
    /// A classifier. With one label, it is a reranker too.
    Labels { names: Vec<String>, activation: Activation },
    /// A language model that is asked whether a document answers a query.
    Verdict { yes: u32, no: Option<u32>, activation: Activation },
}

/// How the states of a text's tokens become one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pooling {
    First,
    Last,
    Mean,
    Max,
}

/// How logits become scores.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Activation {
    Identity,
    Sigmoid,
    Softmax,
}

/// What sentence-transformers does to a text before the model sees it.
#[derive(Debug, Clone, Copy, Default, Deserialize)]
pub struct TextRules {
    pub max_seq_length: Option<usize>,
    #[serde(default)]
    pub do_lower_case: bool,
}

/// The files of a model that are part of its version.
#[derive(Clone, Copy)]
pub struct Files<'a> {
    pub directory: &'a Path,
    pub has: &'a dyn Fn(&str) -> bool,
}

/// The part of `config.json` that is about the head.
#[derive(Default, Deserialize)]
struct Config {
    architectures: Option<Vec<String>>,
    id2label: Option<BTreeMap<usize, String>>,
    problem_type: Option<String>,
    #[serde(default)]
    is_matryoshka: bool,
    sbert_ce_default_activation_function: Option<String>,
    sentence_transformers: Option<Settings>,
}

#[derive(Default, Deserialize)]
struct Settings {
    activation_fn: Option<String>,
    truncate_dim: Option<usize>,
}

#[derive(Deserialize)]
pub(super) struct Module {
    pub path: String,
    pub r#type: String,
}

#[derive(Deserialize)]
struct Score {
    true_token_id: u32,
    false_token_id: Option<u32>,
}

impl Head {
    /// `None` for a model that only generates text.
    pub fn read(files: Files<'_>, architecture: Architecture) -> Result<Option<Self>, ConfigError> {
        let is_encoder = matches!(architecture, Architecture::Encoder(_));
        if architecture.chats((files.has)(MODULES)) {
            return Ok(None);
        }
        let config: Config = files.read("config.json")?;
        if is_encoder && config.is_classifier()? {
            return config.labels(files).map(Some);
        }
        if let Some(length) = files.optional::<Settings>(SETTINGS)?.truncate_dim {
            return Err(unsupported("truncate_dim", &length.to_string(), "`dimensions` in requests"));
        }
        let modules: Vec<Module> = files.optional(MODULES)?;
        let steps: Vec<_> = modules.iter().skip(1).map(|module| (module.class(), &*module.path)).collect();
        let is_matryoshka = config.is_matryoshka || architecture == Architecture::Qwen3;
        let embedding = |pooling, is_normalized| Self::Embedding { pooling, is_normalized, is_matryoshka };
        Ok(Some(match steps[..] {
            // The default of sentence-transformers.
            [] if is_encoder => embedding(Pooling::Mean, false),
            [("Pooling", "1_Pooling")] | [("Pooling", "1_Pooling"), ("Normalize", _)] => {
                embedding(Pooling::read(files, is_encoder)?, steps.len() == 2)
            }
            [("LogitScore", "1_LogitScore")] if !is_encoder => {
                let Score { true_token_id: yes, false_token_id: no } = files.read(SCORE)?;
                Self::Verdict {
                    yes,
                    no,
                    activation: config.activation(files)?.unwrap_or(Activation::Sigmoid),
                }
            }
            _ => {
                let paths: Vec<_> = steps.iter().map(|(_, path)| *path).collect();
                let supported = "1_Pooling with or without Normalize, and 1_LogitScore";
                return Err(unsupported(MODULES, &format!("{paths:?}"), supported));
            }
        }))
    }

    /// The endpoints that it serves.
    pub fn paths(&self) -> &'static [&'static str] {
        match self {
            Self::Embedding { .. } => &["/v1/embeddings", "/v2/embed", "/embed"],
            Self::Labels { names, .. } if names.len() > 1 => &["/classify", "/v1/classify", "/predict"],
            Self::Labels { .. } => {
                &["/v1/rerank", "/v2/rerank", "/rerank", "/classify", "/v1/classify", "/predict"]
            }
            Self::Verdict { .. } => &["/v1/rerank", "/v2/rerank", "/rerank"],
        }
    }

    /// The same for a version, without its weights.
    pub fn from_version(directory: &Path, manifest: &Manifest) -> Result<Option<Self>, ConfigError> {
        let files = Files { directory, has: &|name| manifest.has(name) };
        Self::read(files, Architecture::named(&manifest.architecture)?)
    }
}

impl Module {
    pub(super) fn class(&self) -> &str {
        class(&self.r#type)
    }
}

impl Config {
    fn is_classifier(&self) -> Result<bool, ConfigError> {
        let class = self.architectures.iter().flatten().next().map_or("Model", String::as_str);
        if class.ends_with("ForSequenceClassification") {
            return Ok(true);
        }
        let is_embedder = ["Model", "ForMaskedLM", "ForPreTraining"].iter().any(|kind| class.ends_with(kind));
        if is_embedder && !class.ends_with("LMHeadModel") {
            return Ok(false);
        }
        Err(unsupported("architectures", class, "embedders and classifiers of whole texts"))
    }

    fn labels(&self, files: Files<'_>) -> Result<Head, ConfigError> {
        // transformers leaves out its default.
        let names: Vec<String> = match &self.id2label {
            None => vec!["LABEL_0".to_owned(), "LABEL_1".to_owned()],
            Some(names) if !names.is_empty() && names.keys().copied().eq(0..names.len()) => {
                names.values().cloned().collect()
            }
            Some(_) => return Err(ConfigError::Broken { relation: "id2label counts from 0, without gaps" }),
        };
        let usual = match self.problem_type.as_deref() {
            Some("regression") => Activation::Identity,
            Some("multi_label_classification") => Activation::Sigmoid,
            _ if names.len() == 1 => Activation::Sigmoid,
            _ => Activation::Softmax,
        };
        // sentence-transformers saves Identity for any other number, which would make logits look like probabilities.
        let own = if names.len() == 1 { self.activation(files)? } else { None };
        Ok(Head::Labels { names, activation: own.unwrap_or(usual) })
    }

    /// Versions of sentence-transformers have saved it in three places.
    fn activation(&self, files: Files<'_>) -> Result<Option<Activation>, ConfigError> {
        let newest: Settings = files.optional(SETTINGS)?;
        let older = self.sentence_transformers.as_ref().and_then(|settings| settings.activation_fn.as_ref());
        let name =
            newest.activation_fn.as_ref().or(older).or(self.sbert_ce_default_activation_function.as_ref());
        match name.map(|name| class(name)) {
            None => Ok(None),
            Some("Identity") => Ok(Some(Activation::Identity)),
            Some("Sigmoid") => Ok(Some(Activation::Sigmoid)),
            Some(other) => Err(unsupported("activation_fn", other, "Identity and Sigmoid")),
        }
    }
}

impl Pooling {
    fn read(files: Files<'_>, is_encoder: bool) -> Result<Self, ConfigError> {
        let file: BTreeMap<String, Value> = files.read(POOLING)?;
        // Older files have a flag for each mode.
        let flags = file.iter().filter(|(_, is_set)| **is_set == true);
        let flags: Vec<_> = flags.filter_map(|(name, _)| name.strip_prefix("pooling_mode_")).collect();
        let mode = match file.get("pooling_mode") {
            Some(Value::String(mode)) => mode.clone(),
            Some(several) => several.to_string(),
            None => flags.join(" and "),
        };
        match (mode.as_str(), is_encoder) {
            ("lasttoken", _) => Ok(Self::Last),
            ("cls" | "cls_token", true) => Ok(Self::First),
            ("mean" | "mean_tokens" | "", true) => Ok(Self::Mean),
            ("max" | "max_tokens", true) => Ok(Self::Max),
            (other, true) => Err(unsupported("pooling_mode", other, "cls, mean, max and lasttoken")),
            (other, false) => Err(unsupported("pooling_mode", other, "lasttoken for this architecture")),
        }
    }

    /// `states` has one or more rows of `width`.
    pub fn apply(self, states: &[f32], width: usize) -> Vec<f32> {
        let fold = |with: fn(f32, f32) -> f32| {
            let (mut all, rest) = (states[..width].to_vec(), &states[width..]);
            for row in rest.chunks_exact(width) {
                all.iter_mut().zip(row).for_each(|(all, x)| *all = with(*all, *x));
            }
            all
        };
        match self {
            Self::First => states[..width].to_vec(),
            Self::Last => states[states.len() - width..].to_vec(),
            Self::Max => fold(f32::max),
            Self::Mean => fold(|a, b| a + b).iter().map(|sum| sum / (states.len() / width) as f32).collect(),
        }
    }
}

impl Activation {
    pub fn apply(self, logits: &mut [f32]) {
        match self {
            Self::Identity => {}
            Self::Sigmoid => logits.iter_mut().for_each(|x| *x = 1.0 / (1.0 + libm::expf(-*x))),
            Self::Softmax => {
                let best = logits.iter().copied().fold(f32::MIN, f32::max);
                logits.iter_mut().for_each(|x| *x = libm::expf(*x - best));
                let sum: f32 = logits.iter().sum();
                logits.iter_mut().for_each(|x| *x /= sum);
            }
        }
    }
}

impl TextRules {
    pub fn read(files: Files<'_>) -> Result<Self, ConfigError> {
        let own: Self = files.optional(files.text_rules())?;
        // Newer files leave the limit to the tokenizer, for which 1e30 means none.
        let tokenizer: Value = files.read("tokenizer_config.json")?;
        let limit = tokenizer["model_max_length"].as_u64().and_then(|limit| limit.try_into().ok());
        Ok(Self { max_seq_length: own.max_seq_length.or(limit), ..own })
    }
}

impl Files<'_> {
    pub fn read<T: DeserializeOwned>(self, name: &'static str) -> Result<T, ConfigError> {
        let read = || {
            if (self.has)(name) {
                Ok(serde_json::from_slice(&std::fs::read(self.directory.join(name))?)?)
            } else {
                Err(std::io::ErrorKind::NotFound.into())
            }
        };
        read().map_err(|source| ConfigError::File { name, source })
    }

    /// The name of the file with the [`TextRules`].
    pub(super) fn text_rules(self) -> &'static str {
        [TEXT_RULES].into_iter().chain(OLD_TEXT_RULES).find(|name| (self.has)(name)).unwrap_or(TEXT_RULES)
    }

    pub(super) fn optional<T: DeserializeOwned + Default>(
        self,
        name: &'static str,
    ) -> Result<T, ConfigError> {
        if (self.has)(name) { self.read(name) } else { Ok(T::default()) }
    }
}

/// The last part of a name in Python, whose packages change between versions.
fn class(name: &str) -> &str {
    name.rsplit('.').next().unwrap_or(name)
}

pub const MODULES: &str = "modules.json";
pub(super) const POOLING: &str = "1_Pooling/config.json";
const SCORE: &str = "1_LogitScore/config.json";
pub(super) const SETTINGS: &str = "config_sentence_transformers.json";
const TEXT_RULES: &str = "sentence_bert_config.json";
/// Early versions of sentence-transformers named that file after the family.
pub(super) const OLD_TEXT_RULES: [&str; 3] =
    ["sentence_roberta_config.json", "sentence_distilbert_config.json", "sentence_xlm-roberta_config.json"];
/// All files that describe a head.
pub const FILES: [&str; 5] = [MODULES, POOLING, SCORE, SETTINGS, TEXT_RULES];
