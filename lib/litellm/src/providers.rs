//! The providers of LiteLLM that have an OpenAI-compatible API with a fixed key, and where that API is.

use crate::omission::Reason;
use crate::secrecy::{looks_like_key, shown_key};
use std::net::IpAddr;
use types::BaseUrl;

#[derive(Clone, Copy)]
pub(crate) struct Provider {
    /// The prefix of its models.
    pub(crate) name: &'static str,
    /// LiteLLM reads `STEM_API_KEY` and `STEM_API_BASE` for a deployment that lacks `api_key` or `api_base`.
    stem: &'static str,
    /// Empty if each deployment needs an `api_base`.
    default_url: &'static str,
    api: Api,
}

/// How the `api_base` of LiteLLM relates to the OpenAI-compatible API.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Api {
    Same,
    /// LiteLLM uses Ollama's own API, and the compatible one is at `/v1`.
    Ollama,
    /// The compatible one is at `/openai/v1`, and takes the name of a deployment as the model.
    Azure,
    /// LiteLLM uses the provider's own API. Only the provider's host is known to have a compatible one too.
    Native,
}

impl Provider {
    /// The provider of `model`, and its own name for that model. `custom` is `custom_llm_provider`.
    pub(crate) fn from_model<'a>(model: &'a str, custom: Option<&str>) -> Result<(Self, &'a str), Reason> {
        let (name, served) = match (custom, model.split_once('/')) {
            (Some(custom), Some((prefix, rest))) if prefix == custom => (custom, rest),
            (Some(custom), _) => (custom, model),
            (None, Some(parts)) => parts,
            (None, None) if model.starts_with("claude-") => ("anthropic", model),
            (None, None) if OPENAI_MODELS.iter().any(|start| model.starts_with(start)) => ("openai", model),
            (None, None) => (model, model),
        };
        let found = PROVIDERS.iter().find(|(known, ..)| *known == name);
        let &(name, stem, default_url, api) =
            found.ok_or_else(|| Reason::UnknownProvider { provider: shown_key(name) })?;
        Ok((Self { name, stem, default_url, api }, served))
    }

    pub(crate) fn key_variable(self) -> String {
        format!("{}_API_KEY", self.stem)
    }

    /// The variables for its address, from the strongest.
    pub(crate) fn url_variables(self) -> Vec<String> {
        let newer = (self.stem == "OPENAI").then(|| "OPENAI_BASE_URL".to_owned());
        newer.into_iter().chain([format!("{}_API_BASE", self.stem)]).collect()
    }

    /// Whether LiteLLM uses another API than edges do.
    pub(crate) fn is_translated(self) -> bool {
        self.api == Api::Native
    }

    /// Whether the address is the provider's own, which may therefore get its usual key.
    pub(crate) fn owns(self, url: &BaseUrl) -> bool {
        let is_default =
            self.default_url.parse().is_ok_and(|own: BaseUrl| own.is_tls() && own.host() == url.host());
        is_default || self.api == Api::Azure
    }

    pub(crate) fn url(self, api_base: Option<&str>) -> Result<BaseUrl, Reason> {
        let url = match api_base {
            Some(text) => parse(text)?,
            None if self.default_url.is_empty() => return Err(Reason::Missing { field: "api_base" }),
            None => parse(self.default_url)?,
        };
        let text = url.as_str();
        match self.api {
            Api::Same => Ok(url),
            Api::Ollama => parse(&format!("{}/v1", text.strip_suffix("/v1").unwrap_or(text))),
            Api::Azure => {
                let path = format!("{}/", url.path());
                let below = path.find("/openai/").map_or(0, |at| url.path().len() - at);
                parse(&format!("{}/openai/v1", &text[..text.len() - below]))
            }
            Api::Native if self.owns(&url) => parse(self.default_url),
            Api::Native => {
                Err(Reason::UnknownProvider { provider: format!("this api_base of {}", self.name) })
            }
        }
    }
}

fn parse(text: &str) -> Result<BaseUrl, Reason> {
    let bad = |problem: &str| Reason::BadAddress { problem: problem.to_owned() };
    if text.contains(['@', '?', '#']) {
        return Err(bad("it has a user, password or query, and edges send none"));
    }
    let url: BaseUrl = text.trim().parse().map_err(|problem: types::BadBaseUrl| bad(&problem.to_string()))?;
    if looks_like_key(url.path()) {
        return Err(Reason::LooksLikeKey);
    }
    // Linux connects to the own host for 0.0.0.0, and LiteLLM's manual uses it so. Voters reject that address.
    if url.host().parse().is_ok_and(|ip: IpAddr| ip.is_unspecified()) {
        let scheme = if url.is_tls() { "https" } else { "http" };
        return parse(&format!("{scheme}://127.0.0.1:{}{}", url.port(), url.path()));
    }
    Ok(url)
}

/// Beginnings of the names that LiteLLM takes for OpenAI's without a prefix.
const OPENAI_MODELS: [&str; 9] =
    ["gpt-", "chatgpt-", "o1", "o3", "o4", "text-embedding-", "whisper-", "tts-", "dall-e-"];

#[rustfmt::skip]
const PROVIDERS: &[(&str, &str, &str, Api)] = &[
    ("openai", "OPENAI", "https://api.openai.com/v1", Api::Same),
    ("text-completion-openai", "OPENAI", "https://api.openai.com/v1", Api::Same),
    ("custom_openai", "OPENAI", "", Api::Same),
    ("openai_like", "OPENAI_LIKE", "", Api::Same),
    ("hosted_vllm", "HOSTED_VLLM", "", Api::Same),
    ("litellm_proxy", "LITELLM_PROXY", "", Api::Same),
    ("lm_studio", "LM_STUDIO", "", Api::Same),
    ("llamafile", "LLAMAFILE", "http://127.0.0.1:8080/v1", Api::Same),
    ("ollama", "OLLAMA", "http://localhost:11434", Api::Ollama),
    ("ollama_chat", "OLLAMA", "http://localhost:11434", Api::Ollama),
    ("azure", "AZURE", "", Api::Azure),
    ("anthropic", "ANTHROPIC", "https://api.anthropic.com/v1", Api::Native),
    ("gemini", "GEMINI", "https://generativelanguage.googleapis.com/v1beta/openai", Api::Native),
    ("cerebras", "CEREBRAS", "https://api.cerebras.ai/v1", Api::Same),
    ("deepinfra", "DEEPINFRA", "https://api.deepinfra.com/v1/openai", Api::Same),
    ("deepseek", "DEEPSEEK", "https://api.deepseek.com/beta", Api::Same),
    ("fireworks_ai", "FIREWORKS", "https://api.fireworks.ai/inference/v1", Api::Same),
    ("groq", "GROQ", "https://api.groq.com/openai/v1", Api::Same),
    ("mistral", "MISTRAL", "https://api.mistral.ai/v1", Api::Same),
    ("moonshot", "MOONSHOT", "https://api.moonshot.ai/v1", Api::Same),
    ("nebius", "NEBIUS", "https://api.studio.nebius.ai/v1", Api::Same),
    ("nvidia_nim", "NVIDIA_NIM", "https://integrate.api.nvidia.com/v1", Api::Same),
    ("openrouter", "OPENROUTER", "https://openrouter.ai/api/v1", Api::Same),
    ("perplexity", "PERPLEXITYAI", "https://api.perplexity.ai", Api::Same),
    ("sambanova", "SAMBANOVA", "https://api.sambanova.ai/v1", Api::Same),
    ("together_ai", "TOGETHERAI", "https://api.together.ai/v1", Api::Same),
    ("xai", "XAI", "https://api.x.ai/v1", Api::Same),
    ("zai", "ZAI", "https://api.z.ai/api/paas/v4", Api::Same),
];
