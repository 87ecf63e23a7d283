//! Follows or rejects what a model's files declare besides its shape and its head: code of its own, its task, prompts,
//! and how to sample.
//!
//! Earlier releases ignored all this, and the versions that they have deployed keep their responses. So it only counts
//! for a manifest with `follows_files`.

use super::config::{Architecture, ConfigError, GENERATION, unsupported};
use super::head::{Files, Head, MODULES, Module, POOLING, Pooling, SETTINGS};
use super::prompts::Prompts;
use crate::defaults::Defaults;
use serde::Deserialize;
use serde_json::{Map, Value};
use std::collections::BTreeMap;

#[derive(Debug, Clone, Default, PartialEq)]
pub struct Declared {
    pub defaults: Defaults,
    pub prompts: Prompts,
}

/// The part of `config_sentence_transformers.json` that is about prompts.
#[derive(Default, Deserialize)]
struct PromptFile {
    prompts: Option<BTreeMap<String, Option<String>>>,
    default_prompt_name: Option<String>,
}

impl Declared {
    /// `head` is `None` for a model that generates text.
    pub fn read(
        files: Files<'_>,
        architecture: Architecture,
        head: Option<&Head>,
    ) -> Result<Self, ConfigError> {
        let config: Value = files.read("config.json")?;
        for (file, content) in [("config.json", &config), (TOKENIZER, &files.read(TOKENIZER)?)] {
            if !is_neutral(&content["auto_map"], None) {
                return Err(ConfigError::RemoteCode { file });
            }
        }
        if !matches!(architecture, Architecture::Encoder(_)) {
            check_decoder(&config, head)?;
        }
        match head {
            None => Ok(Self { defaults: sampling(files, &config)?, prompts: Prompts::default() }),
            Some(head) => {
                check_modules(files, head)?;
                prompts(files, head)
            }
        }
    }
}

fn check_decoder(config: &Value, head: Option<&Head>) -> Result<(), ConfigError> {
    let class = config["architectures"][0].as_str().unwrap_or("ForCausalLM");
    let may_lack_logits = matches!(head, Some(Head::Embedding { .. }));
    if !(class.ends_with("ForCausalLM") || may_lack_logits && class.ends_with("Model")) {
        return Err(unsupported(
            "architectures",
            class,
            "decoders for chats, and embedders that have a modules.json",
        ));
    }
    if config["is_causal"] == false {
        return Err(unsupported("is_causal", "false", "true"));
    }
    let switches = [("use_bidirectional_attention", None), ("partial_rotary_factor", Some(1.0))];
    reject_unless_neutral("config.json", config, &switches)
}

fn check_modules(files: Files<'_>, head: &Head) -> Result<(), ConfigError> {
    let modules: Vec<Module> = files.optional(MODULES)?;
    if modules.iter().any(|module| !module.r#type.starts_with("sentence_transformers.")) {
        return Err(ConfigError::RemoteCode { file: MODULES });
    }
    if let Some(first) = modules.first().filter(|first| first.class() != "Transformer") {
        return Err(unsupported(MODULES, first.class(), "Transformer as the first module"));
    }
    if let (Head::Labels { .. }, Some(second)) = (head, modules.get(1)) {
        return Err(unsupported(MODULES, &second.path, "classifiers without further modules"));
    }
    let file = files.text_rules();
    let rules: Value = files.optional(file)?;
    if !matches!(head, Head::Verdict { .. }) && !rules["modality_config"]["message"].is_null() {
        return Err(ConfigError::Setting {
            file,
            name: "a modality_config that puts texts into a chat template",
        });
    }
    for name in ["tokenizer_args", "processor_kwargs"] {
        let mut options = rules[name].as_object().into_iter().flat_map(Map::keys);
        if options.any(|option| option != "padding_side" && option != "use_fast") {
            return Err(ConfigError::Setting { file, name });
        }
    }
    let settings = [
        "query_length",
        "document_length",
        "query_expansion",
        "processing_kwargs",
        "config_args",
        "config_kwargs",
    ];
    reject_unless_neutral(file, &rules, &settings.map(|name| (name, None)))
}

fn prompts(files: Files<'_>, head: &Head) -> Result<Declared, ConfigError> {
    let file: PromptFile = files.optional(SETTINGS)?;
    let listed = file.prompts.unwrap_or_default();
    if file.default_prompt_name.as_ref().is_some_and(|name| !listed.contains_key(name)) {
        return Err(ConfigError::Setting {
            file: SETTINGS,
            name: "a default_prompt_name without its prompt",
        });
    }
    let has_text = |name: &String| listed[name].as_ref().is_some_and(|text| !text.is_empty());
    let prompt_name = file.default_prompt_name.filter(has_text);
    let prompts =
        Prompts::new(listed.into_iter().map(|(name, text)| (name, text.unwrap_or_default())).collect());
    let pools_prompt = matches!(head, Head::Embedding { pooling, .. } if *pooling != Pooling::Last);
    if pools_prompt && !prompts.is_empty() && files.optional::<Value>(POOLING)?["include_prompt"] == false {
        return Err(unsupported("include_prompt", "false", "true"));
    }
    Ok(Declared { defaults: Defaults { prompt_name, ..Defaults::default() }, prompts })
}

/// What transformers does without `do_sample`, which is to choose the best token, is not a declaration.
fn sampling(files: Files<'_>, config: &Value) -> Result<Defaults, ConfigError> {
    let file: Value = files.optional(GENERATION)?;
    reject_unless_neutral(GENERATION, &file, &OTHER_SAMPLING)?;
    let mut defaults = Defaults::default();
    for name in Defaults::SAMPLING {
        if let Some(value) = file.get(name).filter(|value| !value.is_null()) {
            defaults.set(name, &value.to_string()).map_err(ConfigError::Sampling)?;
        }
    }
    if file["do_sample"] == false {
        defaults.temperature = 0.0;
    }
    // A limit that the context sets anyway must not make another version.
    let context = config["max_position_embeddings"].as_u64().unwrap_or(u64::MAX);
    let limit =
        |name: &str| file[name].as_u64().filter(|tokens| *tokens < context).map(|tokens| tokens as usize);
    Ok(Defaults { max_new_tokens: limit("max_new_tokens"), max_length: limit("max_length"), ..defaults })
}

/// Each setting comes with the number that switches it off, if it is one.
fn reject_unless_neutral(
    file: &'static str,
    content: &Value,
    settings: &[(&'static str, Option<f64>)],
) -> Result<(), ConfigError> {
    match settings.iter().find(|(name, off)| !is_neutral(&content[name], *off)) {
        Some((name, _)) => Err(ConfigError::Setting { file, name }),
        None => Ok(()),
    }
}

fn is_neutral(value: &Value, off: Option<f64>) -> bool {
    match value {
        Value::Null | Value::Bool(false) => true,
        Value::Number(number) => number.as_f64() == off,
        Value::Array(list) => list.is_empty(),
        Value::Object(fields) => fields.is_empty(),
        Value::Bool(true) | Value::String(_) => false,
    }
}

const TOKENIZER: &str = "tokenizer_config.json";
/// The settings of transformers that change responses, and that this engine lacks.
const OTHER_SAMPLING: [(&str, Option<f64>); 22] = [
    ("num_beams", Some(1.0)),
    ("penalty_alpha", Some(0.0)),
    ("typical_p", Some(1.0)),
    ("epsilon_cutoff", Some(0.0)),
    ("eta_cutoff", Some(0.0)),
    ("top_h", None),
    ("no_repeat_ngram_size", Some(0.0)),
    ("encoder_repetition_penalty", Some(1.0)),
    ("guidance_scale", Some(1.0)),
    ("min_length", Some(0.0)),
    ("min_new_tokens", Some(0.0)),
    ("exponential_decay_length_penalty", None),
    ("bad_words_ids", None),
    ("force_words_ids", None),
    ("suppress_tokens", None),
    ("begin_suppress_tokens", None),
    ("sequence_bias", None),
    ("forced_bos_token_id", None),
    ("forced_eos_token_id", None),
    ("stop_strings", None),
    ("dola_layers", None),
    ("watermarking_config", None),
];
