//! Makes the tokens of a request's inputs, within its limits. A text is only ever cut by tokens, and at its end.

use crate::http::refusal::Refusal;
use crate::http::served::{Pooler, Served};
use crate::model::encoder::Token;
use crate::model::head::Head;
use openai::BadRequest;
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::json;
use serde_json::value::RawValue;
use tokenizers::Encoding;

pub struct Inputs<'a> {
    served: &'a Served,
    pooler: &'a Pooler,
    /// The field that errors name.
    param: &'static str,
    special: bool,
    cut: Cut,
    /// What precedes each text, or the query.
    prompt: &'a str,
    all: Vec<Vec<Token>>,
    tokens: usize,
}

/// To how many tokens texts are cut. `None`: a text that is too long is an error.
#[derive(Debug, Clone, Copy)]
pub struct Cut {
    /// For a whole input, with its prompt and the tokens around it.
    pub input: Option<usize>,
    /// For a document by itself.
    pub document: Option<usize>,
}

impl<'a> Inputs<'a> {
    pub fn new(
        served: &'a Served,
        pooler: &'a Pooler,
        param: &'static str,
        special: bool,
        cut: Cut,
        prompt: &'a str,
    ) -> Self {
        Self { served, pooler, param, special, cut, prompt, all: Vec::new(), tokens: 0 }
    }

    pub fn finish(self) -> Vec<Vec<Token>> {
        self.all
    }

    /// Each entry is a text, or its tokens.
    pub fn add_all(&mut self, list: &[&RawValue]) -> Result<(), Refusal> {
        const EXPECTED: &str = "must be a text or a list of tokens";
        for entry in list {
            if entry.get().starts_with('[') {
                self.add_ids(self.parse(entry, EXPECTED)?)?;
            } else {
                self.add_text(&self.text(entry, EXPECTED)?)?;
            }
        }
        Ok(())
    }

    pub fn add_texts(&mut self, list: &[&RawValue]) -> Result<(), Refusal> {
        list.iter().try_for_each(|entry| self.add_text(&self.parse::<String>(entry, "must be a text")?))
    }

    /// TEI's form: a text, a list of one text or of a pair, or a list of such lists. Returns true for the last.
    pub fn add_sequences(&mut self, value: &RawValue) -> Result<bool, Refusal> {
        const EXPECTED: &str = "must be a text, or a list of one or two texts";
        let is_batch = value.get().strip_prefix('[').is_some_and(|rest| rest.trim_start().starts_with('['));
        let sequences = if is_batch { entries(value, self.param)? } else { vec![value] };
        for sequence in sequences {
            let texts = entries(sequence, self.param)?;
            let texts: Vec<String> =
                texts.iter().map(|text| self.parse(text, EXPECTED)).collect::<Result<_, _>>()?;
            match &texts[..] {
                [text] => self.add_text(text)?,
                [first, second] => self.add_pair(self.with_prompt(first)?, second)?,
                _ => return Err(self.invalid(EXPECTED)),
            }
        }
        Ok(is_batch)
    }

    /// Pairs each document with the query, and returns their texts.
    pub fn add_documents(
        &mut self,
        query: &str,
        instruction: Option<&str>,
        list: &[&RawValue],
    ) -> Result<Vec<String>, Refusal> {
        let is_verdict = matches!(self.pooler.head, Head::Verdict { .. });
        let instruction = instruction.or(Some(self.prompt).filter(|prompt| !prompt.is_empty()));
        // For a verdict, this only rejects a query that is too long, before it is copied for each document.
        let query_tokens = if is_verdict { self.split(query, None)? } else { self.with_prompt(query)? };
        let mut documents = Vec::with_capacity(list.len());
        for entry in list {
            let text = self.text(entry, "must be a text, or an object with one in `text`")?;
            if is_verdict {
                self.add_question(&Question { instruction, query }, &text)?;
            } else {
                self.add_pair(query_tokens.clone(), &text)?;
            }
            documents.push(text);
        }
        Ok(documents)
    }

    fn add_text(&mut self, text: &str) -> Result<(), Refusal> {
        let tokens = self.with_prompt(text)?;
        self.keep_room_after_prompt(tokens.len(), 1)?;
        self.add(self.served.tokenizer.frame((tokens, None), self.special, self.cut.input)?)
    }

    fn add_pair(&mut self, first: Encoding, second: &str) -> Result<(), Refusal> {
        let second = self.split(second, self.cut.document.into_iter().chain(self.cut.input).min())?;
        self.keep_room_after_prompt(first.len() + second.len(), 2)?;
        self.add(self.served.tokenizer.frame((first, Some(second)), self.special, self.cut.input)?)
    }

    /// They are taken as they are, without a prompt.
    fn add_ids(&mut self, mut ids: Vec<u32>) -> Result<(), Refusal> {
        // LangChain sends the tokens of OpenAI's models unless it is told not to. Their vectors would mean nothing.
        let end = self.served.tokenizer.encode("", self.special)?.pop();
        if end.is_some() && ids.last() != end.as_ref() {
            return Err(self.invalid(
                "does not end with this model's closing token, so it is from another tokenizer; send texts \
                 (in LangChain, set check_embedding_ctx_length=False)",
            ));
        }
        if let Some(most) = self.cut.input.filter(|most| ids.len() > *most) {
            ids.truncate(most - usize::from(end.is_some()));
            ids.extend(end);
        }
        self.add(ids.into_iter().map(|id| Token { id, segment: 0 }).collect())
    }

    /// The model needs the end of its question, so the document is cut before it is put in.
    fn add_question(&mut self, question: &Question<'_>, document: &str) -> Result<(), Refusal> {
        let most = self.cut.input.unwrap_or(self.served.context_length);
        let mut kept = self.cut.document.into_iter().chain(self.cut.input).min();
        loop {
            let (text, tokens) = match kept {
                Some(kept) => self.cut_text(document, kept)?,
                None => (document, 0),
            };
            let whole = question.render(self.served, text)?;
            let whole = match self.cut.input {
                Some(_) => self.beginning(&whole, 3 * self.served.context_length)?.0,
                None => self.split(&whole, None)?,
            };
            let excess = whole.len().saturating_sub(most);
            if self.cut.input.is_none() || excess == 0 {
                return self.add(self.served.tokenizer.frame((whole, None), false, None)?);
            }
            if excess >= tokens {
                return Err(Refusal::NoRoom {
                    what: "The query and the model's prompt",
                    context_length: most,
                });
            }
            kept = Some(tokens - excess);
        }
    }

    /// Rejects a cut that would leave nothing of the first of so many texts, whose results would then all be equal.
    fn keep_room_after_prompt(&self, tokens: usize, texts: usize) -> Result<(), Refusal> {
        let Some(most) = self.cut.input.filter(|_| !self.prompt.is_empty()) else { return Ok(()) };
        let room = most.saturating_sub(self.served.tokenizer.frame_length(self.special, texts == 2));
        // An input with exactly `most` tokens has been cut already.
        let is_cut = tokens > room || tokens == most;
        if is_cut && self.served.tokenizer.split(self.prompt.trim_end())?.len() >= room / texts {
            return Err(Refusal::NoRoom { what: "The tokens of the model's prompt", context_length: most });
        }
        Ok(())
    }

    fn with_prompt(&self, text: &str) -> Result<Encoding, Refusal> {
        if self.prompt.is_empty() {
            return self.split(text, self.cut.input);
        }
        self.split(&format!("{}{text}", self.prompt), self.cut.input)
    }

    fn split(&self, text: &str, cut_to: Option<usize>) -> Result<Encoding, Refusal> {
        let most = cut_to.unwrap_or(self.served.context_length);
        let (mut tokens, read) = self.beginning(text, most)?;
        if cut_to.is_some() {
            crate::tokenizer::cut(&mut tokens, most);
        } else if read.len() < text.len() {
            return Err(self.too_long(format!("{} bytes", text.len())));
        }
        Ok(tokens)
    }

    /// The text of the first `most` tokens, and their number.
    fn cut_text<'t>(&self, text: &'t str, most: usize) -> Result<(&'t str, usize), Refusal> {
        let (tokens, read) = self.beginning(text, most)?;
        if tokens.len() <= most {
            return Ok((text, tokens.len()));
        }
        Ok((self.served.tokenizer.before_token(read, most)?, most))
    }

    /// Tokenises the whole text, or a beginning that has well over `most` tokens, since megabytes take seconds.
    /// Returns the tokens and their text.
    fn beginning<'t>(&self, text: &'t str, most: usize) -> Result<(Encoding, &'t str), Refusal> {
        let enough = most + UNSURE_TOKENS;
        let bytes_max = READ_BYTES_MAX.max(enough * TOKEN_BYTES_MAX);
        let mut bytes = enough * TOKEN_BYTES_USUAL;
        loop {
            let read = &text[..text.floor_char_boundary(bytes)];
            let lower = self.pooler.is_uncased.then(|| read.to_lowercase());
            let tokens = self.served.tokenizer.split(lower.as_deref().unwrap_or(read))?;
            if read.len() == text.len() || tokens.len() >= enough {
                return Ok((tokens, read));
            }
            if bytes == bytes_max {
                return Err(
                    self.invalid("has hardly any tokens in its first megabyte; remove its white space")
                );
            }
            bytes = bytes_max.min(4 * bytes);
        }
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

    /// A text, or an object with one.
    fn text(&self, entry: &RawValue, problem: &'static str) -> Result<String, Refusal> {
        #[derive(Deserialize)]
        struct Document {
            text: String,
        }
        if entry.get().starts_with('{') {
            return Ok(self.parse::<Document>(entry, problem)?.text);
        }
        self.parse(entry, problem)
    }

    fn parse<T: DeserializeOwned>(&self, entry: &RawValue, problem: &'static str) -> Result<T, Refusal> {
        serde_json::from_str(entry.get()).map_err(|_| self.invalid(problem))
    }

    fn invalid(&self, problem: &'static str) -> Refusal {
        Refusal::Input { param: self.param, index: self.all.len(), problem }
    }

    fn too_long(&self, found: String) -> Refusal {
        let is_document = self.param == "documents";
        let found = if is_document { found + " with the query" } else { found };
        Refusal::LongInput {
            param: self.param,
            index: self.all.len(),
            found,
            context_length: self.served.context_length,
        }
    }
}

/// Asks a language model whether a document answers a query.
struct Question<'a> {
    instruction: Option<&'a str>,
    query: &'a str,
}

impl Question<'_> {
    fn render(&self, served: &Served, document: &str) -> Result<String, Refusal> {
        let Self { instruction, query } = *self;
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
}

/// One text or one list of tokens is a single entry.
pub fn entries<'a>(value: &'a RawValue, param: &'static str) -> Result<Vec<&'a RawValue>, BadRequest> {
    let first = value.get().strip_prefix('[').map(str::trim_start);
    if first.is_none_or(|first| first.starts_with(|digit: char| digit.is_ascii_digit())) {
        return Ok(vec![value]);
    }
    let count = serde_json::from_str::<Vec<IgnoredAny>>(value.get()).map_or(0, |all| all.len());
    let all = (1..=INPUTS_MAX).contains(&count).then(|| serde_json::from_str(value.get()).ok());
    all.flatten().ok_or(BadRequest::OutOfRange { param, expected: "a list of 1 to 2,048 entries" })
}

/// The limits of OpenAI's embeddings.
const INPUTS_MAX: usize = 2048;
const TOKENS_MAX: usize = 300_000;
/// The last tokens of a beginning may differ from those of the whole text. WordPiece gives up on a word of more than
/// 100 characters.
const UNSURE_TOKENS: usize = 101;
/// Prose has four.
const TOKEN_BYTES_USUAL: usize = 8;
/// BERT drops white space, so its vocabulary sets no limit. These bound the time for one text.
const TOKEN_BYTES_MAX: usize = 64;
const READ_BYTES_MAX: usize = 1 << 20;
