//! Converts text to token ids and back.

mod word_pieces;

use crate::manifest::Manifest;
use crate::model::encoder::Token;
use crate::stop::Piece;
use serde_json::Value;
use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;
use tokenizers::decoders::Decoder;
use tokenizers::pipeline::Template;
use tokenizers::{DecodeOptions, EncodeOptions};

/// A Hugging Face tokenizer.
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

impl fmt::Debug for Tokenizer {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Tokenizer").finish_non_exhaustive()
    }
}

impl Tokenizer {
    pub fn read(directory: &Path, manifest: &Manifest) -> Result<Self, TokenizerError> {
        let (file, read) = if manifest.files.contains_key(TOKENIZER) {
            (TOKENIZER, read_definition(directory))
        } else {
            (WORD_PIECES, word_pieces::read(directory))
        };
        let failed = |error: tokenizers::Error| TokenizerError { file, reason: error.to_string() };
        let mut definition = read.map_err(failed)?;
        word_pieces::follow_settings(&mut definition, directory).map_err(failed)?;
        if manifest.architecture == "roberta" {
            word_pieces::follow_prefix_space(&mut definition, directory).map_err(failed)?;
        }
        let inner = tokenizers::from_str(&definition.to_string()).map_err(failed)?;
        let token_bytes_max = inner.get_vocab(true).map(|(token, _)| token.len()).max().unwrap_or(0);
        // Byte-level tokens are independent. Others lose a leading space without the tokens before them.
        let is_byte_level = matches!(inner.get_decoder(), Some(Decoder::ByteLevel(_)));
        let context = if is_byte_level { 0 } else { CONTEXT };
        let added: Vec<_> = inner.get_added_vocabulary().get_added_tokens_decoder().collect();
        let special = added.iter().filter(|(_, token)| token.special).map(|(id, _)| *id).collect();
        let added = added.iter().map(|(id, _)| *id).collect();
        Ok(Self { inner, token_bytes_max, context, added, special, is_byte_level })
    }

    /// A special token that is written in a text becomes that token, as in Hugging Face and vLLM. So a user's message
    /// can end its own turn and begin another: the roles in a prompt are no security boundary.
    ///
    /// With `special`, the tokenizer may add tokens around the text, such as one for the beginning.
    pub fn encode(&self, text: &str, special: bool) -> Result<Vec<u32>, TokenizeError> {
        // Requests that are too long must be refused, not truncated.
        let options =
            EncodeOptions::default().with_add_special_tokens(special).without_truncation().without_padding();
        let mut tokens = Vec::new();
        self.inner.encode_into(text, &options, &mut tokens)?;
        Ok(tokens.into_iter().map(u32::from).collect())
    }

    /// A text without the tokens around it, for [`Tokenizer::frame`].
    pub fn split(&self, text: &str) -> Result<Vec<u32>, TokenizeError> {
        self.encode(text, false)
    }

    /// The text of the first tokens of a text, special ones included, up to its last whole character.
    pub fn join(&self, ids: &[u32]) -> Result<String, TokenizeError> {
        let text = self.inner.decode(ids, &DecodeOptions::keep_specials())?;
        Ok(text.trim_end_matches(char::REPLACEMENT_CHARACTER).to_owned())
    }

    /// How many tokens [`Tokenizer::frame`] adds.
    pub fn frame_length(&self, special: bool, is_pair: bool) -> usize {
        if special { self.template(is_pair).n_special() } else { 0 }
    }

    /// One text or a pair, with the tokens around them if `special`. With `cut_to`, the end of the longer text is
    /// dropped until the whole has that many tokens.
    pub fn frame(
        &self,
        first: &[u32],
        second: Option<&[u32]>,
        special: bool,
        cut_to: Option<usize>,
    ) -> Vec<Token> {
        let template = self.template(second.is_some());
        let room = cut_to.unwrap_or(usize::MAX).saturating_sub(self.frame_length(special, second.is_some()));
        let second = second.unwrap_or_default();
        let (first_kept, second_kept) = share(room, first.len(), second.len());
        let parts = [
            (&template.prefix, &first[..first_kept], template.a_type_id),
            (&template.infix, &second[..second_kept], template.b_type_id.unwrap_or_default()),
            (&template.suffix, &[], 0),
        ];
        let mut whole = Vec::new();
        for (before, text, segment) in parts {
            if special {
                whole.extend(
                    before.iter().map(|&(id, segment)| Token { id: id.into(), segment: segment.into() }),
                );
            }
            whole.extend(text.iter().map(|&id| Token { id, segment: segment.into() }));
        }
        whole
    }

    fn template(&self, is_pair: bool) -> &Template {
        let templates = self.inner.get_post_processor();
        if is_pair { templates.pair() } else { templates.single() }
    }

    /// Special tokens are left out.
    pub fn decode(&self, ids: &[u32]) -> Result<String, TokenizeError> {
        Ok(self.inner.decode(ids, &DecodeOptions::default())?)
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

/// `tokenizer.json`, as a value that the model's settings can still change.
fn read_definition(directory: &Path) -> tokenizers::Result<Value> {
    Ok(serde_json::from_slice(&std::fs::read(directory.join(TOKENIZER))?)?)
}

/// How many tokens of each of two texts fit into `room`. As in transformers, the shorter text gets up to half of it,
/// and the longer one the rest. Of two equal texts, the second counts as the longer.
fn share(room: usize, first: usize, second: usize) -> (usize, usize) {
    let shorter = first.min(second).min(room / 2);
    let longer = first.max(second).min(room - shorter);
    if first > second { (longer, shorter) } else { (shorter, longer) }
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
