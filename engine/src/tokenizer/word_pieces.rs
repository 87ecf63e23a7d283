//! Builds the tokenizer of a BERT that is older than `tokenizer.json`, and applies `tokenizer_config.json`, as
//! transformers does.

use super::WORD_PIECES;
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::Path;

/// `tokenizer_config.json`.
#[derive(Deserialize)]
struct Settings {
    tokenizer_class: Option<String>,
    do_lower_case: Option<bool>,
    strip_accents: Option<bool>,
    tokenize_chinese_chars: Option<bool>,
    add_prefix_space: Option<bool>,
    #[serde(default)]
    added_tokens_decoder: BTreeMap<u32, Added>,
}

#[derive(Deserialize)]
struct Added {
    content: String,
    special: bool,
    normalized: bool,
}

/// What the `tokenizer.json` of this model would say.
pub fn read(directory: &Path) -> tokenizers::Result<Value> {
    let settings = Settings::read(directory)?;
    let is_known = |class: &String| class.trim_start_matches("Distil").starts_with("BertTokenizer");
    if let Some(class) = settings.tokenizer_class.filter(|class| !is_known(class)) {
        return Err(format!("{class:.64} needs a tokenizer.json").into());
    }
    let lines = std::fs::read_to_string(directory.join(WORD_PIECES))?;
    let words: BTreeMap<&str, u32> = lines.lines().map(str::trim_end).zip(0..).collect();
    let token = |text| words.get(text).map(|id| json!([text, id])).ok_or_else(|| format!("it has no {text}"));
    token("[UNK]")?;
    Ok(json!({
        "normalizer": {
            "type": "BertNormalizer",
            "clean_text": true,
            "handle_chinese_chars": true,
            "strip_accents": null,
            "lowercase": true,
        },
        "pre_tokenizer": { "type": "BertPreTokenizer" },
        "post_processor": { "type": "BertProcessing", "sep": token("[SEP]")?, "cls": token("[CLS]")? },
        "added_tokens": added_tokens(&words, settings.added_tokens_decoder)?,
        "model": {
            "type": "WordPiece",
            "unk_token": "[UNK]",
            "continuing_subword_prefix": "##",
            "max_input_chars_per_word": 100,
            "vocab": words,
        },
    }))
}

/// BERT's special tokens, and those that the settings list.
fn added_tokens(words: &BTreeMap<&str, u32>, mut added: BTreeMap<u32, Added>) -> tokenizers::Result<Value> {
    // The library numbers new tokens itself, so a gap would give them other ids than the model knows.
    let mut new_ids = u32::try_from(words.len())?..;
    for (id, token) in &added {
        if words.get(token.content.as_str()).copied().or_else(|| new_ids.next()) != Some(*id) {
            return Err(format!("the added token {id} does not follow its last one").into());
        }
    }
    for text in ["[PAD]", "[UNK]", "[CLS]", "[SEP]", "[MASK]"] {
        if let Some(id) = words.get(text) {
            added.entry(*id).or_insert(Added { content: text.to_owned(), special: true, normalized: false });
        }
    }
    let entry = |(id, Added { content, special, normalized })| {
        json!({
            "id": id,
            "content": content,
            "special": special,
            "normalized": normalized,
            "single_word": false,
            "lstrip": false,
            "rstrip": false,
        })
    };
    Ok(added.into_iter().map(entry).collect())
}

/// In transformers, the settings of a BERT override what its `tokenizer.json` says.
pub fn follow_settings(definition: &mut Value, directory: &Path) -> tokenizers::Result<()> {
    let Some(normalizer) = component(definition, "normalizer", "BertNormalizer") else { return Ok(()) };
    let settings = Settings::read(directory)?;
    let overrides = [
        ("handle_chinese_chars", settings.tokenize_chinese_chars),
        ("strip_accents", settings.strip_accents),
        ("lowercase", settings.do_lower_case),
    ];
    for (field, setting) in overrides {
        if let Some(is_on) = setting {
            normalizer[field] = is_on.into();
        }
    }
    Ok(())
}

/// The same holds for whether RoBERTa's texts begin with a space.
pub fn follow_prefix_space(definition: &mut Value, directory: &Path) -> tokenizers::Result<()> {
    if let Some(splitter) = component(definition, "pre_tokenizer", "ByteLevel")
        && let Some(is_added) = Settings::read(directory)?.add_prefix_space
    {
        splitter["add_prefix_space"] = is_added.into();
    }
    Ok(())
}

/// The object under a key of `tokenizer.json`, if it has this type.
fn component<'a>(definition: &'a mut Value, key: &str, kind: &str) -> Option<&'a mut Value> {
    definition.get_mut(key).filter(|component| component["type"] == kind)
}

impl Settings {
    fn read(directory: &Path) -> tokenizers::Result<Self> {
        Ok(serde_json::from_slice(&std::fs::read(directory.join("tokenizer_config.json"))?)?)
    }
}
