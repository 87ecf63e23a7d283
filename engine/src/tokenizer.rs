//! Converts text to token ids and back.

mod word_pieces;

use crate::manifest::Manifest;
use crate::model::encoder::Token;
use crate::stop::Piece;
use std::collections::BTreeSet;
use std::path::Path;
use tokenizers::{
    DecoderWrapper, Encoding, PostProcessor, TruncationDirection, TruncationParams, truncate_encodings,
};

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
#[error("{file} cannot be used ({reason}); copy the model again")]
pub struct TokenizerError {
    file: &'static str,
    reason: String,
}

/// Why a text or ids cannot be converted.
#[derive(Debug, thiserror::Error)]
#[error("the tokenizer failed: {reason}")]
pub struct TokenizeError {
    reason: String,
}

impl From<tokenizers::Error> for TokenizeError {
    fn from(error: tokenizers::Error) -> Self {
        Self { reason: error.to_string() }
    }
}

impl Tokenizer {
    pub fn read(directory: &Path, manifest: &Manifest) -> Result<Self, TokenizerError> {
        let (file, read) = if manifest.files.contains_key(TOKENIZER) {
            (TOKENIZER, tokenizers::Tokenizer::from_file(directory.join(TOKENIZER)))
        } else {
            (WORD_PIECES, word_pieces::read(directory))
        };
        let failed = |error: tokenizers::Error| TokenizerError { file, reason: error.to_string() };
        let mut inner = read.map_err(failed)?;
        word_pieces::follow_settings(&mut inner, directory).map_err(failed)?;
        if manifest.architecture == "roberta" {
            word_pieces::follow_prefix_space(&mut inner, directory).map_err(failed)?;
        }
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
        Ok(self.inner.encode_fast(text, special)?.get_ids().to_vec())
    }

    /// A text without the tokens around it, for [`Tokenizer::frame`].
    pub fn split(&self, text: &str) -> Result<Encoding, TokenizeError> {
        Ok(self.inner.encode_fast(text, false)?)
    }

    /// The text before the token with this index.
    pub fn before_token<'a>(&self, text: &'a str, index: usize) -> Result<&'a str, TokenizeError> {
        let end =
            self.inner.encode(text, false)?.get_offsets().get(index).map_or(text.len(), |(begin, _)| *begin);
        Ok(&text[..text.floor_char_boundary(end)])
    }

    /// How many tokens [`Tokenizer::frame`] adds.
    pub fn frame_length(&self, special: bool, is_pair: bool) -> usize {
        self.inner.get_post_processor().filter(|_| special).map_or(0, |frame| frame.added_tokens(is_pair))
    }

    /// One text or a pair, with the tokens around them if `special`. With `cut_to`, the end of the longer text is
    /// dropped until the whole has that many tokens.
    pub fn frame(
        &self,
        (mut first, mut second): (Encoding, Option<Encoding>),
        special: bool,
        cut_to: Option<usize>,
    ) -> Result<Vec<Token>, TokenizeError> {
        if let Some(most) = cut_to {
            let max_length = most.saturating_sub(self.frame_length(special, second.is_some()));
            let cut = TruncationParams { max_length, ..TruncationParams::default() };
            (first, second) = truncate_encodings(first, second, &cut)?;
        }
        for (segment, text) in (0..).zip([&mut first].into_iter().chain(&mut second)) {
            // What was dropped would be framed too, each part with each.
            text.take_overflowing();
            text.set_type_ids(vec![segment; text.len()]);
        }
        let whole = self.inner.post_process(first, second, special)?;
        Ok(whole
            .get_ids()
            .iter()
            .zip(whole.get_type_ids())
            .map(|(&id, &segment)| Token { id, segment })
            .collect())
    }

    /// Special tokens are left out.
    pub fn decode(&self, ids: &[u32]) -> Result<String, TokenizeError> {
        Ok(self.inner.decode(ids, true)?)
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

/// Drops all but the first `most` tokens.
pub fn cut(tokens: &mut Encoding, most: usize) {
    tokens.truncate(most, 0, TruncationDirection::Right);
    tokens.take_overflowing();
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

pub const TOKENIZER: &str = "tokenizer.json";
/// Old BERTs have this instead.
pub const WORD_PIECES: &str = "vocab.txt";
/// Enough for any decoder that joins words.
const CONTEXT: usize = 6;
/// A character has at most four bytes, so this many tokens without a complete one are not text.
const HELD_MAX: usize = 16;
