//! One rule for the usage of all endpoints: what the server reports counts, and what it leaves out or reports as zero is
//! estimated.

use super::lenient::{Field, Object};
use serde::Deserialize;

/// The tokens that a response is billed for.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Billed {
    pub prompt: u64,
    /// A part of `prompt`.
    pub cached: u64,
    pub completion: u64,
    /// A part of `completion`.
    pub reasoning: u64,
}

/// Counts the tokens of one response.
#[derive(Debug, Clone, Default)]
pub struct Meter {
    /// The server's numbers. Until it has counted the prompt, that is an estimate.
    counted: Billed,
    has_prompt: bool,
    /// An estimate of what has come since the server last counted the completion.
    uncounted: u64,
    /// The estimates of the prompt, and of all that has come.
    estimated: Billed,
    has_ids: bool,
    /// The cached tokens, whatever the server reports.
    fixed_cached: Option<u64>,
    /// What a client reads in the last `usage`: prompt, cached and completion.
    told: Option<[u64; 3]>,
}

/// A `usage` as servers write it.
#[derive(Deserialize, Default)]
#[serde(default)]
pub(crate) struct Reported {
    prompt_tokens: Field,
    completion_tokens: Field,
    total_tokens: Field,
    prompt_tokens_details: Object<Details>,
    completion_tokens_details: Object<Details>,
    // Images, speech, and gateways in front of Anthropic.
    input_tokens: Field,
    output_tokens: Field,
    input_tokens_details: Object<Details>,
    // The names of DeepSeek, Kimi, Mistral and Anthropic.
    prompt_cache_hit_tokens: Field,
    cached_tokens: Field,
    num_cached_tokens: Field,
    cache_read_input_tokens: Field,
    cache_creation_input_tokens: Field,
    cache_write_input_tokens: Field,
    // SGLang's place for it.
    reasoning_tokens: Field,
}

#[derive(Deserialize, Default, Clone, Copy)]
#[serde(default)]
struct Details {
    cached_tokens: Field,
    cache_write_tokens: Field,
    reasoning_tokens: Field,
}

impl Meter {
    /// `prompt` is an estimate. `completion` is what the client has from earlier streams.
    pub fn new(prompt: u64, completion: u64) -> Self {
        let counted = Billed { prompt, completion, ..Billed::default() };
        Self { counted, estimated: counted, ..Self::default() }
    }

    pub fn billed(&self) -> Billed {
        Billed { completion: self.counted.completion + self.uncounted, ..self.counted }
    }

    pub fn is_prompt_estimated(&self) -> bool {
        !self.has_prompt
    }

    pub fn is_completion_estimated(&self) -> bool {
        self.uncounted > 0
    }

    /// Whether the server's last `usage` tells a client what it is billed.
    pub fn is_told(&self) -> bool {
        let Billed { prompt, cached, completion, .. } = self.billed();
        self.told == Some([prompt, cached, completion])
    }

    /// Takes the numbers of token ids that the server has sent so far.
    pub fn ids(&mut self, prompt: Option<u64>, completion: Option<u64>) {
        if let (Some(prompt), false) = (prompt, self.has_prompt) {
            (self.has_prompt, self.counted.prompt) = (true, prompt);
        }
        if let Some(completion) = completion {
            (self.has_ids, self.uncounted) = (true, 0);
            self.counted.completion = completion.max(self.counted.completion);
        }
    }

    pub fn fix_cached(&mut self, tokens: u64) {
        self.fixed_cached = Some(tokens);
    }

    /// Bills no more of the completion than the client has allowed and received.
    pub fn cap(&mut self, limit: u64) {
        self.counted.completion = self.counted.completion.min(limit);
        self.counted.reasoning = self.counted.reasoning.min(limit);
        self.uncounted = self.uncounted.min(limit - self.counted.completion);
    }

    /// Adds a piece of the completion with this much text.
    pub(super) fn piece(&mut self, bytes: usize) {
        if !self.has_ids {
            let tokens = if bytes <= TOKEN_BYTES_MAX { 1 } else { (bytes / BYTES_PER_TOKEN) as u64 };
            self.uncounted += tokens;
            self.estimated.completion += tokens;
        }
    }

    /// Falls back on the estimates after a usage that covers only one choice of one of the `prompts`.
    pub(super) fn count_all(&mut self, prompts: u64) {
        self.uncounted = self.estimated.completion.saturating_sub(self.counted.completion);
        if prompts > 1 {
            (self.has_prompt, self.counted.prompt) = (false, self.counted.prompt.max(self.estimated.prompt));
        }
    }

    /// Takes a usage, which is a total. `goes_on` says that it came with content that does not end the response.
    pub(crate) fn report(&mut self, (usage, is_in_place): (&Reported, bool), goes_on: bool) {
        let Billed { prompt, cached, completion, reasoning } = usage.read();
        // No prompt is empty, and a response without content costs nothing anyway. So zero means: not counted.
        if prompt > 0 {
            (self.has_prompt, self.counted.prompt) = (true, prompt);
        }
        // Some servers leave out the last token, so they may be right that a single one makes none.
        let is_counted = completion > 0
            || self.billed().completion <= 1 && usage.total_tokens.count() == Some(prompt.max(1));
        // A number that stands still while content comes is a preview.
        if is_counted && !(goes_on && completion == self.counted.completion) {
            (self.counted.completion, self.uncounted) = (completion, 0);
        }
        self.counted.cached =
            self.fixed_cached.unwrap_or(cached.max(self.counted.cached)).min(self.counted.prompt);
        self.counted.reasoning = reasoning.max(self.counted.reasoning).min(self.counted.completion);
        if is_in_place {
            let cached = usage.prompt_tokens_details.0.unwrap_or_default().cached_tokens;
            self.told =
                Some([usage.prompt_tokens, cached, usage.completion_tokens].map(|count| first(&[count])));
        }
    }
}

impl Reported {
    /// Zero stands for what is missing or odd.
    pub(crate) fn read(&self) -> Billed {
        let [prompt_details, input_details, completion_details] =
            [&self.prompt_tokens_details, &self.input_tokens_details, &self.completion_tokens_details]
                .map(|details| details.0.unwrap_or_default());
        let cached = first(&[
            prompt_details.cached_tokens,
            input_details.cached_tokens,
            self.prompt_cache_hit_tokens,
            self.cached_tokens,
            self.num_cached_tokens,
            self.cache_read_input_tokens,
        ]);
        let (total, completion) =
            (first(&[self.total_tokens]), first(&[self.completion_tokens, self.output_tokens]));
        let written = first(&[
            self.cache_creation_input_tokens,
            self.cache_write_input_tokens,
            prompt_details.cache_write_tokens,
        ]);
        let beside_input = first(&[self.cache_read_input_tokens]) + written;
        let prompt = match (first(&[self.prompt_tokens]), first(&[self.input_tokens])) {
            // Some servers send only the sum.
            (0, 0) => total.saturating_sub(completion),
            (0, input) => input + beside_input,
            (prompt, _) if beside_input > 0 && total == prompt + beside_input + completion => {
                prompt + beside_input
            }
            // Writes of the cache are in the prompt only if it is large enough for them.
            (prompt, _) if written > prompt => prompt + written + cached,
            (prompt, _) if written > 0 && total == prompt + written + completion => prompt + written,
            (prompt, _) if cached > prompt || total == prompt + cached + completion => prompt + cached,
            (prompt, _) => prompt,
        };
        // Some providers count thoughts beside the completion, and charge for them. The total shows that.
        let beside = total.saturating_sub(prompt + completion);
        let reasoning = first(&[completion_details.reasoning_tokens, self.reasoning_tokens]);
        let beside = if total == 0 && reasoning > completion { reasoning } else { beside };
        let reasoning = if reasoning == 0 && completion > 0 { beside } else { reasoning };
        Billed { prompt, cached, completion: completion + beside, reasoning }
    }
}

/// The first count that is not zero.
fn first(fields: &[Field]) -> u64 {
    fields.iter().filter_map(|field| field.count()).find(|count| *count > 0).unwrap_or(0)
}

/// Most servers send a chunk for each token. A longer piece, such as a whole tool call, has several.
const TOKEN_BYTES_MAX: usize = 16;
const BYTES_PER_TOKEN: usize = 4;
