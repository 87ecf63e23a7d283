//! One response while it is generated: its tokens, which text can be sent, and when it ends.

use crate::grammar::{Constraint, Stuck};
use crate::kv::Salt;
use crate::logprobs::TokenLogprobs;
use crate::penalty::Penalties;
use crate::sample::{NotANumber, Sampler};
use crate::stop::{Piece, Release, StopStrings};
use crate::tokenizer::{Detokenizer, TokenizeError, Tokenizer};
use openai::FinishReason;
use std::collections::VecDeque;

/// A request, checked against the model.
#[derive(Debug)]
pub struct Task {
    /// At least one token, and room for `max_tokens` more in the context.
    pub prompt: Vec<u32>,
    pub salt: Salt,
    pub sampler: Sampler,
    pub penalties: Penalties,
    pub constraint: Option<Constraint>,
    pub stops: Vec<String>,
    pub min_tokens: usize,
    pub max_tokens: usize,
    pub ignore_eos: bool,
    /// Report the log probability of each token, and of this many most probable ones.
    pub logprobs: Option<usize>,
}

#[derive(Debug)]
pub struct Sequence {
    /// The prompt, then the generated tokens.
    tokens: Vec<u32>,
    prompt_tokens: usize,
    salt: Salt,
    sampler: Sampler,
    min_tokens: usize,
    max_tokens: usize,
    ignore_eos: bool,
    detokenizer: Detokenizer,
    stops: StopStrings,
    penalties: Penalties,
    constraint: Option<Constraint>,
    top_logprobs: Option<usize>,
    /// The log probabilities of the tokens that were generated here and not sent yet.
    logprobs: VecDeque<TokenLogprobs>,
    /// How many tokens were sent before the stream was resumed here, and their text.
    resumed: usize,
    resumed_text: String,
}

/// The result of one more token.
#[derive(Debug, PartialEq)]
pub enum Progress {
    /// This can be sent now. It may be empty.
    Going(Piece),
    Ended(Piece, FinishReason),
}

/// Why the response cannot continue.
#[derive(Debug, thiserror::Error)]
pub enum Broken {
    #[error(transparent)]
    Model(#[from] NotANumber),
    #[error(transparent)]
    Tokenizer(#[from] TokenizeError),
}

/// Why a response cannot be resumed after these tokens.
#[derive(Debug, thiserror::Error)]
pub enum NotResumable {
    #[error("the response has ended at token {position}")]
    Ended { position: usize },
    #[error("no event ends at token {position}: it is in the middle of a character")]
    MidCharacter { position: usize },
    #[error(transparent)]
    Tokenizer(#[from] TokenizeError),
}

impl Sequence {
    pub fn new(task: Task, tokenizer: &Tokenizer) -> Self {
        let Task {
            prompt,
            salt,
            sampler,
            penalties,
            constraint,
            stops,
            min_tokens,
            max_tokens,
            ignore_eos,
            logprobs,
        } = task;
        let detokenizer = Detokenizer::after(&prompt, tokenizer);
        let (prompt_tokens, stops) = (prompt.len(), StopStrings::new(stops));
        Self {
            tokens: prompt,
            prompt_tokens,
            salt,
            sampler,
            min_tokens,
            max_tokens,
            ignore_eos,
            detokenizer,
            stops,
            penalties,
            constraint,
            top_logprobs: logprobs,
            logprobs: VecDeque::new(),
            resumed: 0,
            resumed_text: String::new(),
        }
    }

    /// Continues a response whose first tokens were generated and sent elsewhere. They take the same steps as if they
    /// had been generated here, but nothing is sent. Text that an uninterrupted response would hold back at this point
    /// is held back here too, although it was sent: later tokens had shown that it does not begin a stop string. They
    /// will show it again.
    pub fn resume(
        mut self,
        token_ids: &[u32],
        end_tokens: &[u32],
        tokenizer: &Tokenizer,
    ) -> Result<Self, NotResumable> {
        for token in token_ids {
            match self.advance(*token, end_tokens, tokenizer)? {
                Progress::Going(piece) => self.resumed_text += &piece.text,
                Progress::Ended(..) => return Err(NotResumable::Ended { position: self.generated() }),
            }
        }
        if !self.detokenizer.is_between_characters() {
            return Err(NotResumable::MidCharacter { position: self.generated() });
        }
        self.resumed_text += self.stops.mark_all_sent();
        self.resumed = token_ids.len();
        Ok(self)
    }

    pub fn tokens(&self) -> &[u32] {
        &self.tokens
    }

    pub fn prompt(&self) -> &[u32] {
        &self.tokens[..self.prompt_tokens]
    }

    /// The tokens that were sent before the response was resumed here.
    pub fn resumed(&self) -> &[u32] {
        &self.tokens[self.prompt_tokens..][..self.resumed]
    }

    pub fn resumed_text(&self) -> &str {
        &self.resumed_text
    }

    pub fn last_token(&self) -> u32 {
        *self.tokens.last().expect("a prompt has at least one token")
    }

    pub fn salt(&self) -> Salt {
        self.salt
    }

    pub fn generated(&self) -> usize {
        self.tokens.len() - self.prompt_tokens
    }

    /// Tokens that were generated here.
    pub fn drawn(&self) -> usize {
        self.generated() - self.resumed
    }

    /// How many tokens may still follow.
    pub fn left(&self) -> usize {
        self.max_tokens - self.generated()
    }

    /// Samples the next token from these logits.
    pub fn draw(
        &mut self,
        logits: &mut [f32],
        end_tokens: &[u32],
        tokenizer: &Tokenizer,
    ) -> Result<Progress, Broken> {
        let position = self.generated();
        let forbidden = if position < self.min_tokens { end_tokens } else { &[] };
        let own = self.top_logprobs.map(|top| (top, logits.to_vec()));
        self.penalties.apply(logits);
        if let Some(Err(Stuck)) = self.constraint.as_mut().map(|constraint| constraint.mask(logits)) {
            // An error would make edges try the client's schema on every other replica, and blame each.
            return Ok(Progress::Ended(self.rest(tokenizer)?, FinishReason::Length));
        }
        let token = self.sampler.draw(logits, position as u64, forbidden)?;
        if let Some((top, logits)) = own
            && !self.ends_with(token, end_tokens)
        {
            self.logprobs.push_back(TokenLogprobs::from_logits(&logits, token, top));
        }
        let mut progress = self.advance(token, end_tokens, tokenizer)?;
        let (Progress::Going(piece) | Progress::Ended(piece, _)) = &mut progress;
        let count = piece.ids.len().min(self.logprobs.len());
        piece.logprobs = self.logprobs.drain(..count).collect();
        Ok(progress)
    }

    /// Adds the next token, whether it was generated here or elsewhere.
    fn advance(
        &mut self,
        token: u32,
        end_tokens: &[u32],
        tokenizer: &Tokenizer,
    ) -> Result<Progress, TokenizeError> {
        self.tokens.push(token);
        self.penalties.count(token);
        if self.ends_with(token, end_tokens) {
            let mut last = self.rest(tokenizer)?;
            last.ids.push(token);
            return Ok(Progress::Ended(last, FinishReason::Stop));
        }
        if let Some(constraint) = &mut self.constraint {
            constraint.advance(token);
        }
        let mut out = Piece::default();
        if let Some(piece) = self.detokenizer.push(token, tokenizer)? {
            match self.release(piece) {
                Release::Stop(last) => return Ok(Progress::Ended(last, FinishReason::Stop)),
                Release::Go(piece) => out = piece,
            }
        }
        if self.generated() < self.max_tokens {
            return Ok(Progress::Going(out));
        }
        Ok(Progress::Ended(out.followed_by(self.rest(tokenizer)?), FinishReason::Length))
    }

    fn ends_with(&self, token: u32, end_tokens: &[u32]) -> bool {
        end_tokens.contains(&token) && !self.ignore_eos
    }

    /// Stop strings are ignored in the text of the first `min_tokens`.
    fn release(&mut self, piece: Piece) -> Release {
        if self.generated() <= self.min_tokens { Release::Go(piece) } else { self.stops.push(piece) }
    }

    /// Everything that was held back.
    fn rest(&mut self, tokenizer: &Tokenizer) -> Result<Piece, TokenizeError> {
        let unfinished = self.detokenizer.finish(tokenizer)?;
        Ok(match self.release(unfinished) {
            Release::Stop(last) => last,
            Release::Go(piece) => piece.followed_by(self.stops.flush()),
        })
    }
}
