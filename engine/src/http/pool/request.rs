//! Reads and checks a request for embeddings, classes or ranks, and makes the tokens of its inputs.

use crate::http::refusal::Refusal;
use crate::http::served::{Pooler, Served};
use crate::kv::Salt;
use crate::model::bert::Token;
use crate::model::head::Head;
use openai::BadRequest;
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::json;
use serde_json::value::RawValue;
use tokenizers::Encoding;

/// What a request asks for, besides its inputs.
#[derive(Debug)]
pub struct Asked {
    pub model: String,
    pub form: Form,
    /// Whether to normalise vectors, or to turn logits into scores. `None`: as the model does.
    pub use_activation: Option<bool>,
    pub salt: Salt,
}

#[derive(Debug)]
pub enum Form {
    Embeddings {
        dimensions: usize,
        is_base64: bool,
    },
    Classes,
    /// `documents` is empty if the client does not want them back.
    Ranks {
        top_n: usize,
        documents: Vec<String>,
    },
}

/// The fields of all three endpoints. Lists are counted before they are parsed.
#[derive(Deserialize)]
#[serde(expecting = "an object")]
struct Body<'a> {
    model: Option<String>,
    #[serde(borrow)]
    input: Option<&'a RawValue>,
    encoding_format: Option<String>,
    dimensions: Option<usize>,
    query: Option<String>,
    #[serde(borrow)]
    documents: Option<&'a RawValue>,
    instruction: Option<String>,
    top_n: Option<usize>,
    return_documents: Option<bool>,
    truncate_prompt_tokens: Option<i64>,
    truncation_side: Option<String>,
    max_tokens_per_doc: Option<u64>,
    add_special_tokens: Option<bool>,
    #[serde(alias = "normalize", alias = "activation")]
    use_activation: Option<bool>,
    cache_salt: Option<String>,
}

/// Makes the inputs of one request, within its limits.
struct Inputs<'a> {
    served: &'a Served,
    pooler: &'a Pooler,
    param: &'static str,
    special: bool,
    cut_to: Option<usize>,
    all: Vec<Vec<Token>>,
    tokens: usize,
}

pub fn read(
    served: &Served,
    pooler: &Pooler,
    path: &str,
    tenant: Option<&str>,
    body: &[u8],
) -> Result<(Asked, Vec<Vec<Token>>), Refusal> {
    let body: Body<'_> = openai::error::parse(body)?;
    let is_rerank = path.ends_with("rerank");
    let (param, list) = if is_rerank { ("documents", body.documents) } else { ("input", body.input) };
    let list = entries(list.ok_or_else(|| missing(param))?, param)?;
    let (special, cut_to) = (body.add_special_tokens.unwrap_or(true), body.cut_to(served, pooler)?);
    let mut inputs = Inputs { served, pooler, param, special, cut_to, all: Vec::new(), tokens: 0 };
    let form = match pooler.head {
        _ if is_rerank => {
            let query = body.query.as_deref().ok_or_else(|| missing("query"))?;
            let mut documents = inputs.add_documents(query, body.instruction.as_deref(), &list)?;
            documents.retain(|_| body.return_documents != Some(false));
            Form::Ranks { top_n: body.top_n.filter(|top_n| *top_n > 0).unwrap_or(usize::MAX), documents }
        }
        Head::Embedding { is_matryoshka, .. } => body.embeddings(pooler.width, is_matryoshka)?,
        _ => Form::Classes,
    };
    if !is_rerank {
        list.iter().try_for_each(|entry| inputs.add_entry(entry))?;
    }
    let model = body.model.unwrap_or_else(|| served.name.to_string());
    let salt = Salt::new(tenant, body.cache_salt.as_deref());
    Ok((Asked { model, form, use_activation: body.use_activation, salt }, inputs.all))
}

impl Body<'_> {
    fn embeddings(&self, width: usize, is_matryoshka: bool) -> Result<Form, BadRequest> {
        let is_base64 = match self.encoding_format.as_deref() {
            None | Some("float") => false,
            Some("base64") => true,
            Some(_) => {
                return Err(BadRequest::OutOfRange { param: "encoding_format", expected: "float or base64" });
            }
        };
        let (param, dimensions) = ("dimensions", self.dimensions.unwrap_or(width));
        if !(1..=width).contains(&dimensions) {
            return Err(BadRequest::OutOfRange {
                param,
                expected: "from 1 to the length of this model's vectors",
            });
        }
        if dimensions < width && !is_matryoshka {
            return Err(BadRequest::Unsupported { param, reason: "it was not trained for shorter vectors" });
        }
        Ok(Form::Embeddings { dimensions, is_base64 })
    }

    fn cut_to(&self, served: &Served, pooler: &Pooler) -> Result<Option<usize>, BadRequest> {
        let reason = "it can only drop the end of an input, with truncate_prompt_tokens";
        if self.truncation_side.as_deref().is_some_and(|side| side != "right") {
            return Err(BadRequest::Unsupported { param: "truncation_side", reason });
        }
        if self.max_tokens_per_doc.is_some_and(|most| most > 0) {
            return Err(BadRequest::Unsupported { param: "max_tokens_per_doc", reason });
        }
        let param = "truncate_prompt_tokens";
        match self.truncate_prompt_tokens {
            None => Ok(None),
            Some(_) if matches!(pooler.head, Head::Verdict { .. }) => {
                Err(BadRequest::Unsupported { param, reason: "it needs the end of its prompt" })
            }
            Some(-1) => Ok(Some(served.context_length)),
            Some(most @ 1..) if most as usize <= served.context_length => Ok(Some(most as usize)),
            Some(_) => Err(BadRequest::OutOfRange { param, expected: "-1, or from 1 to the context length" }),
        }
    }
}

impl Inputs<'_> {
    /// A text, or its tokens.
    fn add_entry(&mut self, entry: &RawValue) -> Result<(), Refusal> {
        const EXPECTED: &str = "must be a text or a list of tokens";
        let tokenizer = &self.served.tokenizer;
        if !entry.get().starts_with('[') {
            let text = self.split(&self.parse::<String>(entry, EXPECTED)?)?;
            return self.add(tokenizer.frame((text, None), self.special, self.cut_to)?);
        }
        let mut ids: Vec<u32> = self.parse(entry, EXPECTED)?;
        // LangChain sends the tokens of OpenAI's models unless it is told not to. Their vectors would mean nothing.
        let end = tokenizer.encode("", self.special)?.pop();
        if end.is_some() && ids.last() != end.as_ref() {
            return Err(self.invalid(
                "does not end with this model's closing token, so it is from another tokenizer; send texts \
                 (in LangChain, set check_embedding_ctx_length=False)",
            ));
        }
        if let Some(most) = self.cut_to.filter(|most| ids.len() > *most) {
            ids.truncate(most - usize::from(end.is_some()));
            ids.extend(end);
        }
        self.add(ids.into_iter().map(|id| Token { id, segment: 0 }).collect())
    }

    /// Pairs each document with the query, and returns their texts.
    fn add_documents(
        &mut self,
        query: &str,
        instruction: Option<&str>,
        list: &[&RawValue],
    ) -> Result<Vec<String>, Refusal> {
        #[derive(Deserialize)]
        struct Document {
            text: String,
        }
        const EXPECTED: &str = "must be a text, or an object with one in `text`";
        let tokenizer = &self.served.tokenizer;
        let query_tokens = self.split(query)?;
        let add = |entry: &&RawValue| {
            let text = if entry.get().starts_with('{') {
                self.parse::<Document>(entry, EXPECTED)?.text
            } else {
                self.parse(entry, EXPECTED)?
            };
            let tokens = if matches!(self.pooler.head, Head::Verdict { .. }) {
                let question = question(self.served, instruction, query, &text)?;
                tokenizer.frame((self.split(&question)?, None), false, None)?
            } else {
                let pair = (query_tokens.clone(), Some(self.split(&text)?));
                tokenizer.frame(pair, self.special, self.cut_to)?
            };
            self.add(tokens).map(|()| text)
        };
        list.iter().map(add).collect()
    }

    /// Refuses a text that is far too long without spending seconds on tokenising it.
    fn split(&self, text: &str) -> Result<Encoding, Refusal> {
        let most = self.cut_to.unwrap_or(self.served.context_length);
        let kept = &text[..text.floor_char_boundary(most * TOKEN_BYTES_MAX)];
        if kept.len() < text.len() && self.cut_to.is_none() {
            return Err(self.too_long(format!("{} bytes", text.len())));
        }
        let lower = self.pooler.is_uncased.then(|| kept.to_lowercase());
        Ok(self.served.tokenizer.split(lower.as_deref().unwrap_or(kept), self.cut_to)?)
    }

    fn add(&mut self, tokens: Vec<Token>) -> Result<(), Refusal> {
        let is_known = |token: &Token| {
            (token.id as usize) < self.served.vocabulary && (token.segment as usize) < self.pooler.segments
        };
        self.tokens += tokens.len();
        if tokens.len() > self.served.context_length {
            Err(self.too_long(format!("{} tokens", tokens.len())))
        } else if tokens.is_empty() {
            Err(self.invalid("is empty"))
        } else if !tokens.iter().all(is_known) {
            Err(self.invalid("has a token that this model does not know"))
        } else if self.tokens > TOKENS_MAX {
            Err(self.invalid("takes the request beyond 300,000 tokens; split the request"))
        } else {
            self.all.push(tokens);
            Ok(())
        }
    }

    fn parse<T: DeserializeOwned>(&self, entry: &RawValue, problem: &'static str) -> Result<T, Refusal> {
        serde_json::from_str(entry.get()).map_err(|_| self.invalid(problem))
    }

    fn invalid(&self, problem: &'static str) -> Refusal {
        Refusal::Input { param: self.param, index: self.all.len(), problem }
    }

    fn too_long(&self, found: String) -> Refusal {
        let (param, index, context_length) = (self.param, self.all.len(), self.served.context_length);
        let found = if param == "documents" { found + " with the query" } else { found };
        let may_cut = !matches!(self.pooler.head, Head::Verdict { .. });
        let advice = if may_cut { "Split it, or set truncate_prompt_tokens to -1" } else { "Split it" };
        Refusal::LongInput { param, index, found, context_length, advice }
    }
}

/// One text or one list of tokens is a single entry.
fn entries<'a>(value: &'a RawValue, param: &'static str) -> Result<Vec<&'a RawValue>, BadRequest> {
    let first = value.get().strip_prefix('[').map(str::trim_start);
    if first.is_none_or(|first| first.starts_with(|digit: char| digit.is_ascii_digit())) {
        return Ok(vec![value]);
    }
    let count = serde_json::from_str::<Vec<IgnoredAny>>(value.get()).map_or(0, |all| all.len());
    let all = (1..=INPUTS_MAX).contains(&count).then(|| serde_json::from_str(value.get()).ok());
    all.flatten().ok_or(BadRequest::OutOfRange { param, expected: "a list of 1 to 2,048 entries" })
}

/// The prompt that asks a language model whether a document answers a query.
fn question(
    served: &Served,
    instruction: Option<&str>,
    query: &str,
    document: &str,
) -> Result<String, Refusal> {
    if served.chats {
        // The template is one for chats. This is the prompt on the model card of Qwen3-Reranker.
        let instruction = instruction
            .unwrap_or("Given a web search query, retrieve relevant passages that answer the query");
        return Ok(format!(
            "<|im_start|>system\nJudge whether the Document meets the requirements based on the Query and the Instruct \
             provided. Note that the answer can only be \"yes\" or \"no\".<|im_end|>\n<|im_start|>user\n<Instruct>: \
             {instruction}\n<Query>: {query}\n<Document>: {document}<|im_end|>\n<|im_start|>assistant\n<think>\n\n\
             </think>\n\n"
        ));
    }
    // These are the roles of sentence-transformers.
    let turns = instruction
        .map(|text| ("system", text))
        .into_iter()
        .chain([("query", query), ("document", document)]);
    let messages = turns.map(|(role, content)| json!({"role": role, "content": content})).collect();
    Ok(served.template.render(&[("messages".to_owned(), messages)].into_iter().collect(), 0)?)
}

fn missing(param: &str) -> BadRequest {
    BadRequest::Missing { param: param.to_owned() }
}

/// The limits of OpenAI's embeddings.
const INPUTS_MAX: usize = 2048;
const TOKENS_MAX: usize = 300_000;
/// Prose has four. BERT drops white space, so its vocabulary sets no limit.
const TOKEN_BYTES_MAX: usize = 64;
