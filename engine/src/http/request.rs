//! Reads and checks a request, and makes the task for the step loop.

use super::chat::{self, Chat};
use super::refusal::Refusal;
use super::served::Served;
use crate::grammar::Grammar;
use crate::kv::Salt;
use crate::penalty::Penalties;
use crate::sample::Sampler;
use crate::sequence::{Sequence, Task};
use crate::turn::Markup;
use axum::http::HeaderMap;
use openai::{BadRequest, ChatRequest, CompletionRequest, Endpoint, Prompt, Sampling};
use std::time::{SystemTime, UNIX_EPOCH};
use types::{RequestId, ResumeLine, header};

/// The internal headers, with defaults for plain OpenAI clients, which do not send them.
#[derive(Debug, Clone)]
pub struct Head {
    pub request_id: RequestId,
    /// Unix seconds.
    pub created: u64,
    /// Used if the body has no seed.
    pub seed: u64,
    pub annotated: bool,
    /// Limits what the body allows.
    pub max_tokens: Option<usize>,
    /// Whose cached prompts the request may use. `None` for those that are shared.
    pub tenant: Option<String>,
}

/// What a path asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target {
    Begin(Endpoint),
    /// To continue a stream. The first line of the body has its endpoint and its tokens so far.
    Resume,
}

#[derive(Debug)]
pub struct Parsed {
    pub style: Style,
    pub sequence: Sequence,
}

/// The form of the response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Style {
    pub endpoint: Endpoint,
    pub model: String,
    pub stream: bool,
    pub include_usage: bool,
    /// Text of the prompt that precedes the response.
    pub echo: String,
    pub markup: Markup,
    /// What the engine that began a resumed stream has found in its cache.
    pub cached_tokens: Option<u64>,
}

pub fn head(headers: &HeaderMap, is_resume: bool) -> Result<Head, Refusal> {
    let text = |name: &'static str| match headers.get(name).map(|value| value.to_str()) {
        None => Ok(None),
        Some(Ok(text)) => Ok(Some(text)),
        Some(Err(_)) => Err(Refusal::Protocol { header: name }),
    };
    if text(header::PROTOCOL)?.is_some_and(|version| version != header::PROTOCOL_VERSION) {
        return Err(Refusal::Protocol { header: header::PROTOCOL });
    }
    let annotated = match text(header::STREAM)? {
        // A stream without positions in its events could not be resumed again.
        None if is_resume => return Err(Refusal::Protocol { header: header::STREAM }),
        None => false,
        Some(header::STREAM_ANNOTATED) => true,
        Some(_) => return Err(Refusal::Protocol { header: header::STREAM }),
    };
    let request_id = parsed(header::REQUEST_ID, text(header::REQUEST_ID)?)?;
    let created_ms = parsed(header::CREATED_UNIX_MS, text(header::CREATED_UNIX_MS)?)?;
    let seed = parsed(header::SEED, text(header::SEED)?)?;
    let max_tokens = parsed(header::MAX_TOKENS, text(header::MAX_TOKENS)?)?;
    let is_shared = text(header::PROMPT_CACHE)? == Some(header::PROMPT_CACHE_SHARED);
    let now = || SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |now| now.as_secs());
    Ok(Head {
        request_id: match request_id {
            Some(id) => id,
            None => RequestId::from_random(random()?),
        },
        created: created_ms.map_or_else(now, |ms: u64| ms / 1000),
        seed: match seed {
            Some(seed) => seed,
            None => u64::from_le_bytes(random()?),
        },
        annotated,
        max_tokens: max_tokens.map(|most: usize| most.max(1)),
        tenant: text(header::TENANT)?.filter(|_| !is_shared).map(str::to_owned),
    })
}

pub fn body(served: &Served, target: Target, head: &Head, body: &[u8]) -> Result<Parsed, Refusal> {
    let (endpoint, seed, token_ids, cached_tokens, body) = match target {
        Target::Begin(endpoint) => (endpoint, head.seed, Vec::new(), None, body),
        Target::Resume => {
            let (line, body) = ResumeLine::split(body)?;
            let endpoint = Endpoint::from_path(&line.path).ok_or(Refusal::ResumePath)?;
            (endpoint, line.seed, line.token_ids, Some(line.cached_tokens), body)
        }
    };
    if token_ids.iter().any(|id| *id as usize >= served.vocabulary) {
        return Err(Refusal::ResumeToken);
    }
    let inputs = inputs(served, endpoint, head.created, body)?;
    let (style, mut task) = checked(served, inputs, seed, head.tenant.as_deref())?;
    let style = Style { cached_tokens, ..style };
    if let Some(most) = head.max_tokens {
        (task.max_tokens, task.min_tokens) = (task.max_tokens.min(most), task.min_tokens.min(most));
    }
    let sequence = Sequence::new(task, &served.tokenizer);
    Ok(Parsed { style, sequence: sequence.resume(&token_ids, &served.end_tokens, &served.tokenizer)? })
}

fn inputs(served: &Served, endpoint: Endpoint, created: u64, body: &[u8]) -> Result<Inputs, Refusal> {
    match endpoint {
        Endpoint::Chat => {
            let request = ChatRequest::parse(body)?;
            let Chat { prompt, markup, grammar } = chat::prepare(served, &request, created)?;
            let ChatRequest { model, sampling, .. } = request;
            let prompt = encode(served, &prompt, &sampling, false)?;
            Ok(Inputs { endpoint, model, prompt, echo: String::new(), markup, grammar, sampling })
        }
        Endpoint::Completions => {
            let CompletionRequest { model, prompt, echo, sampling } = CompletionRequest::parse(body)?;
            let ids = match &prompt {
                Prompt::Text(text) => encode(served, text, &sampling, true)?,
                Prompt::TokenIds(ids) => ids.clone(),
            };
            let echo = match prompt {
                _ if !echo => String::new(),
                Prompt::Text(text) => text,
                Prompt::TokenIds(ids) => served.tokenizer.decode(&ids)?,
            };
            Ok(Inputs {
                endpoint,
                model,
                prompt: ids,
                echo,
                markup: Markup::default(),
                grammar: None,
                sampling,
            })
        }
    }
}

/// What requests of both endpoints have in common.
struct Inputs {
    endpoint: Endpoint,
    model: String,
    prompt: Vec<u32>,
    echo: String,
    markup: Markup,
    grammar: Option<Grammar>,
    sampling: Sampling,
}

fn checked(
    served: &Served,
    inputs: Inputs,
    seed: u64,
    tenant: Option<&str>,
) -> Result<(Style, Task), Refusal> {
    let Inputs { endpoint, model, prompt, echo, markup, grammar, sampling } = inputs;
    let is_token = |id: &u32| (*id as usize) < served.vocabulary;
    if prompt.is_empty() || !prompt.iter().all(is_token) {
        let expected = "one or more of this model's tokens";
        return Err(BadRequest::OutOfRange { param: "prompt", expected }.into());
    }
    if !sampling.logit_bias.keys().all(is_token) {
        return Err(BadRequest::OutOfRange { param: "logit_bias", expected: "tokens of this model" }.into());
    }
    let room = room(served, prompt.len(), &sampling).ok_or_else(|| BadRequest::ContextLengthExceeded {
        prompt_tokens: prompt.len() as u64,
        max_tokens: sampling.max_tokens.unwrap_or(1),
        context_length: served.context_length as u64,
    })?;
    // As in OpenAI's API, streams report usage only on request, and whole responses always.
    let include_usage = sampling.stream && sampling.include_usage;
    let style =
        Style { endpoint, model, stream: sampling.stream, include_usage, echo, markup, cached_tokens: None };
    let Sampling { frequency_penalty, presence_penalty, logit_bias, .. } = sampling;
    let defaults = &served.defaults;
    let penalties = Penalties::new(frequency_penalty, presence_penalty, logit_bias)
        .with_repetition(sampling.repetition_penalty.unwrap_or(defaults.repetition_penalty), &prompt);
    let min_tokens = usize::try_from(sampling.min_tokens).unwrap_or(usize::MAX);
    let usual_tokens =
        defaults.max_tokens(prompt.len()).map_or(room, |tokens| tokens.max(min_tokens).min(room));
    let task = Task {
        max_tokens: sampling.max_tokens.map_or(usual_tokens, |max_tokens| max_tokens as usize),
        prompt,
        salt: Salt::new(tenant, sampling.cache_salt.as_ref().map(|salt| &*salt.0)),
        sampler: Sampler {
            temperature: sampling.temperature.unwrap_or(defaults.temperature),
            top_p: sampling.top_p.unwrap_or(defaults.top_p),
            top_k: sampling.top_k.unwrap_or(defaults.top_k) as usize,
            min_p: sampling.min_p.unwrap_or(defaults.min_p),
            // The client's own seed has priority, so that the same body gives the same response through any edge.
            seed: sampling.seed.map_or(seed, i64::cast_unsigned),
        },
        penalties,
        constraint: grammar.map(|grammar| served.grammars.compile(grammar)).transpose()?,
        stops: sampling.stop,
        min_tokens,
        ignore_eos: sampling.ignore_eos,
        logprobs: sampling.logprobs.map(|top| top as usize),
    };
    Ok((style, task))
}

fn encode(served: &Served, text: &str, sampling: &Sampling, special: bool) -> Result<Vec<u32>, Refusal> {
    // Refuses a text that is far too long without spending seconds on tokenising it.
    let tokens_min = served.tokenizer.tokens_min(text);
    room(served, tokens_min, sampling).ok_or_else(|| BadRequest::ContextLengthExceededByFar {
        prompt_tokens_min: tokens_min as u64,
        max_tokens: sampling.max_tokens.unwrap_or(1),
        context_length: served.context_length as u64,
    })?;
    Ok(served.tokenizer.encode(text, special)?)
}

/// How many tokens may follow a prompt of this length.
fn room(served: &Served, prompt_tokens: usize, sampling: &Sampling) -> Option<usize> {
    let max_tokens = sampling.max_tokens.unwrap_or(1);
    let left = served.context_length.checked_sub(prompt_tokens)?;
    (max_tokens <= left as u64).then_some(left)
}

fn parsed<T: std::str::FromStr>(header: &'static str, text: Option<&str>) -> Result<Option<T>, Refusal> {
    text.map(str::parse).transpose().map_err(|_| Refusal::Protocol { header })
}

fn random<const N: usize>() -> Result<[u8; N], Refusal> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).map_err(|_| Refusal::Lost)?;
    Ok(bytes)
}
