//! Builds the tokenizer of a BERT that is older than `tokenizer.json`, as transformers does.

use super::WORD_PIECES;
use serde::Deserialize;
use std::path::Path;
use tokenizers::models::wordpiece::WordPiece;
use tokenizers::normalizers::BertNormalizer;
use tokenizers::pre_tokenizers::bert::BertPreTokenizer;
use tokenizers::processors::bert::BertProcessing;
use tokenizers::{AddedToken, Tokenizer};

/// `tokenizer_config.json`.
#[derive(Deserialize)]
struct Settings {
    tokenizer_class: Option<String>,
    do_lower_case: Option<bool>,
    strip_accents: Option<bool>,
    tokenize_chinese_chars: Option<bool>,
}

pub fn read(directory: &Path) -> tokenizers::Result<Tokenizer> {
    let settings: Settings =
        serde_json::from_slice(&std::fs::read(directory.join("tokenizer_config.json"))?)?;
    if let Some(class) = settings.tokenizer_class.filter(|class| !class.starts_with("BertTokenizer")) {
        return Err(format!("{class:.64} needs a tokenizer.json").into());
    }
    let words = WordPiece::read_bytes(&std::fs::read(directory.join(WORD_PIECES))?)?;
    let mut tokenizer = Tokenizer::new(WordPiece::builder().vocab(words).build()?);
    let token = |text: &str| {
        tokenizer.token_to_id(text).map(|id| (text.to_owned(), id)).ok_or_else(|| format!("it has no {text}"))
    };
    token("[UNK]")?;
    let frame = BertProcessing::new(token("[SEP]")?, token("[CLS]")?);
    let special =
        ["[PAD]", "[UNK]", "[CLS]", "[SEP]", "[MASK]"].into_iter().filter(|text| token(text).is_ok());
    let special: Vec<_> = special.map(|text| AddedToken::from(text, true)).collect();
    let (splits_chinese, is_uncased) =
        (settings.tokenize_chinese_chars.unwrap_or(true), settings.do_lower_case.unwrap_or(true));
    tokenizer
        .with_normalizer(Some(BertNormalizer::new(true, splits_chinese, settings.strip_accents, is_uncased)))?
        .with_pre_tokenizer(Some(BertPreTokenizer))
        .with_post_processor(Some(frame))
        .add_special_tokens(special)?;
    Ok(tokenizer)
}
