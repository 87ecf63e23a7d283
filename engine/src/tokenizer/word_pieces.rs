//! Builds the tokenizer of a BERT that is older than `tokenizer.json`, and applies `tokenizer_config.json`, as
//! transformers does.

use super::WORD_PIECES;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::path::Path;
use tokenizers::models::wordpiece::WordPiece;
use tokenizers::normalizers::BertNormalizer;
use tokenizers::pre_tokenizers::bert::BertPreTokenizer;
use tokenizers::processors::bert::BertProcessing;
use tokenizers::{AddedToken, NormalizerWrapper, PreTokenizerWrapper, Tokenizer};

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

pub fn read(directory: &Path) -> tokenizers::Result<Tokenizer> {
    let settings = Settings::read(directory)?;
    let is_known = |class: &String| class.trim_start_matches("Distil").starts_with("BertTokenizer");
    if let Some(class) = settings.tokenizer_class.filter(|class| !is_known(class)) {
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
    tokenizer
        .with_normalizer(Some(BertNormalizer::default()))?
        .with_pre_tokenizer(Some(BertPreTokenizer))
        .with_post_processor(Some(frame))
        .add_special_tokens(special)?;
    for (id, Added { content, special, normalized }) in settings.added_tokens_decoder {
        tokenizer.add_tokens([AddedToken::from(content.clone(), special).normalized(normalized)])?;
        if tokenizer.token_to_id(&content) != Some(id) {
            return Err(format!("the added token {id} does not follow its last one").into());
        }
    }
    Ok(tokenizer)
}

/// In transformers, the settings of a BERT override what its `tokenizer.json` says.
pub fn follow_settings(tokenizer: &mut Tokenizer, directory: &Path) -> tokenizers::Result<()> {
    let Some(NormalizerWrapper::BertNormalizer(own)) = tokenizer.get_normalizer() else { return Ok(()) };
    let settings = Settings::read(directory)?;
    let normalizer = BertNormalizer::new(
        own.clean_text,
        settings.tokenize_chinese_chars.unwrap_or(own.handle_chinese_chars),
        settings.strip_accents.or(own.strip_accents),
        settings.do_lower_case.unwrap_or(own.lowercase),
    );
    tokenizer.with_normalizer(Some(normalizer)).map(drop)
}

/// The same holds for whether RoBERTa's texts begin with a space.
pub fn follow_prefix_space(tokenizer: &mut Tokenizer, directory: &Path) -> tokenizers::Result<()> {
    if let Some(PreTokenizerWrapper::ByteLevel(own)) = tokenizer.get_pre_tokenizer().cloned()
        && let Some(is_added) = Settings::read(directory)?.add_prefix_space
    {
        tokenizer.with_pre_tokenizer(Some(own.add_prefix_space(is_added)));
    }
    Ok(())
}

impl Settings {
    fn read(directory: &Path) -> tokenizers::Result<Self> {
        Ok(serde_json::from_slice(&std::fs::read(directory.join("tokenizer_config.json"))?)?)
    }
}
