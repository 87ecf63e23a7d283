//! Converts text to token ids and back.

use crate::stop::Piece;
use std::collections::BTreeSet;
use std::path::Path;
use tokenizers::DecoderWrapper;

/// A Hugging Face tokenizer.
#[derive(Debug)]
pub struct Tokenizer {
    inner: tokenizers::Tokenizer,
    /// The length of the longest token.
    token_bytes_max: usize,
    context: usize,
    /// Added tokens, such as special ones. Their text is stored without an encoding.
    added: BTreeSet<u32>,
    /// The added tokens that [`Tokenizer::decode`] leaves out.
    special: BTreeSet<u32>,
    is_byte_level: bool,
}

/// Why the tokenizer cannot be loaded.
#[derive(Debug, thiserror::Error)]
#[error("tokenizer.json cannot be used ({reason}); copy the model again")]
pub struct TokenizerError {
    reason: String,
}

/// Why a text or ids cannot be converted.
#[derive(Debug, thiserror::Error)]
#[error("the tokenizer failed: {reason}")]
pub struct TokenizeError {
    reason: String,
}

impl Tokenizer {
    pub fn read(directory: &Path) -> Result<Self, TokenizerError> {
        let failed = |error: tokenizers::Error| TokenizerError { reason: error.to_string() };
        let mut inner = tokenizers::Tokenizer::from_file(directory.join("tokenizer.json")).map_err(failed)?;
        // Requests that are too long must be refused, not truncated.
        inner.with_truncation(None).map_err(failed)?;
        inner.with_padding(None);
        let vocabulary = inner.get_vocab(true);
        let token_bytes_max = vocabulary.keys().map(String::len).max().unwrap_or(0);
        // Byte-level tokens are independent. Others lose a leading space without the tokens before them.
        let is_byte_level = matches!(inner.get_decoder(), Some(DecoderWrapper::ByteLevel(_)));
        let context = if is_byte_level { 0 } else { CONTEXT };
        let added = inner.get_added_tokens_decoder();
        let special = added.iter().filter(|(_, token)| token.special).map(|(id, _)| *id).collect();
        let added = added.keys().copied().collect();
        Ok(Self { inner, token_bytes_max, context, added, special, is_byte_level })
    }

    /// A special token that is written in a text becomes that token, as in Hugging Face and vLLM. So a user's message
    /// can end its own turn and begin another: the roles in a prompt are no security boundary.
    ///
    /// With `special`, the tokenizer may add tokens around the text, such as one for the beginning.
    pub fn encode(&self, text: &str, special: bool) -> Result<Vec<u32>, TokenizeError> {
        let encoding = self.inner.encode_fast(text, special);
        Ok(encoding.map_err(|error| TokenizeError { reason: error.to_string() })?.get_ids().to_vec())
    }

    /// Special tokens are left out.
    pub fn decode(&self, ids: &[u32]) -> Result<String, TokenizeError> {
        self.inner.decode(ids, true).map_err(|error| TokenizeError { reason: error.to_string() })
    }

    /// The least number of tokens that a text of this length can have. Much faster than encoding it.
    pub fn tokens_min(&self, text: &str) -> usize {
        text.len() / self.token_bytes_max.max(1)
    }

    /// The bytes of one token, which may be part of a character. Unlike [`Tokenizer::decode`], this includes special
    /// tokens.
    pub fn spelling(&self, id: u32) -> Vec<u8> {
        let Some(token) = self.inner.id_to_token(id) else { return Vec::new() };
        if self.added.contains(&id) {
            return token.into_bytes();
        }
        if self.is_byte_level {
            let byte = |character| byte_of(character).map_or_else(|| vec![b'?'], |byte| vec![byte]);
            return token.chars().flat_map(byte).collect();
        }
        // SentencePiece writes a byte as <0xE2>, and a space as U+2581.
        let byte =
            token.strip_prefix("<0x").and_then(|rest| u8::from_str_radix(rest.strip_suffix('>')?, 16).ok());
        byte.map_or_else(|| token.replace('\u{2581}', " ").into_bytes(), |byte| vec![byte])
    }

    pub fn is_special(&self, id: u32) -> bool {
        self.special.contains(&id)
    }

    /// False for added tokens, which have no text in a response.
    pub fn is_text(&self, id: u32) -> bool {
        !self.added.contains(&id)
    }
}

/// Converts ids to text one by one, and holds back incomplete characters.
#[derive(Debug)]
pub struct Detokenizer {
    /// Some ids whose text was returned before, as context for the next ones, and then the ids that are held back.
    window: Vec<u32>,
    released: usize,
}

impl Detokenizer {
    pub fn after(prompt: &[u32], tokenizer: &Tokenizer) -> Self {
        let window = prompt[prompt.len().saturating_sub(tokenizer.context)..].to_vec();
        Self { released: window.len(), window }
    }

    /// Whether no ids are held back.
    pub fn is_between_characters(&self) -> bool {
        self.window.len() == self.released
    }

    /// Returns the ids and the text that are complete with this id, if any.
    pub fn push(&mut self, id: u32, tokenizer: &Tokenizer) -> Result<Option<Piece>, TokenizeError> {
        self.window.push(id);
        let text = self.unreleased(tokenizer)?;
        let whole = !text.is_empty() && !text.ends_with(char::REPLACEMENT_CHARACTER);
        if whole || self.window.len() - self.released >= HELD_MAX {
            return Ok(Some(self.release(text, tokenizer)));
        }
        Ok(None)
    }

    /// Returns what is held back, because no more ids follow.
    pub fn finish(&mut self, tokenizer: &Tokenizer) -> Result<Piece, TokenizeError> {
        let text = self.unreleased(tokenizer)?;
        Ok(self.release(text, tokenizer))
    }

    fn unreleased(&self, tokenizer: &Tokenizer) -> Result<String, TokenizeError> {
        let before = tokenizer.decode(&self.window[..self.released])?;
        let mut all = tokenizer.decode(&self.window)?;
        let shared = all.char_indices().zip(before.chars()).find(|((_, a), b)| a != b).map(|((at, _), _)| at);
        all.drain(..shared.unwrap_or(before.len().min(all.len())));
        Ok(all)
    }

    fn release(&mut self, text: String, tokenizer: &Tokenizer) -> Piece {
        let ids = self.window[self.released..].to_vec();
        self.window.drain(..self.window.len().saturating_sub(tokenizer.context));
        self.released = self.window.len();
        Piece { ids, text, ..Piece::default() }
    }
}

/// The byte that a byte-level vocabulary writes as this character. Printable bytes stand for themselves, the others
/// for the characters from U+0100 on.
fn byte_of(character: char) -> Option<u8> {
    let is_itself = |byte: u8| matches!(byte, b'!'..=b'~' | 0xa1..=0xac | 0xae..=0xff);
    match u32::from(character) {
        code @ 0..=0xff => u8::try_from(code).ok().filter(|byte| is_itself(*byte)),
        code => (0..=255u8).filter(|byte| !is_itself(*byte)).nth(usize::try_from(code - 0x100).ok()?),
    }
}

/// Enough for any decoder that joins words.
const CONTEXT: usize = 6;
/// A character has at most four bytes, so this many tokens without a complete one are not text.
const HELD_MAX: usize = 16;
