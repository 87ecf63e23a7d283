//! Reads and checks a request for embeddings, classes or ranks, in the words of OpenAI, vLLM, Cohere, Jina or TEI.

use super::inputs::{Cut, Inputs, entries};
use crate::http::refusal::Refusal;
use crate::http::served::{Pooler, Served};
use crate::kv::Salt;
use crate::model::encoder::Token;
use crate::model::head::Head;
use openai::BadRequest;
use openai::pass_through::COHERE_EMBED;
use serde::Deserialize;
use serde_json::value::RawValue;

/// What a request asks for, besides its inputs.
#[derive(Debug)]
pub struct Asked {
    pub model: String,
    pub form: Form,
    /// Whether to normalise vectors, or to turn logits into scores. `None`: as the model does.
    pub use_activation: Option<bool>,
    pub salt: Salt,
}

/// The form of the response. Lists of `documents` are empty if the client does not want them back.
#[derive(Debug)]
pub enum Form {
    Embeddings { dimensions: usize, is_base64: bool },
    CohereEmbeddings { dimensions: usize, has_floats: bool, has_base64: bool },
    TeiEmbeddings { dimensions: usize },
    Classes,
    TeiClasses { is_batch: bool },
    Ranks { top_n: usize, documents: Vec<String> },
    TeiRanks { documents: Vec<String> },
}

/// The fields of all endpoints. Lists are counted before they are parsed.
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
    top_n: Option<usize>,
    return_documents: Option<bool>,

    // vLLM.
    instruction: Option<String>,
    truncate_prompt_tokens: Option<i64>,
    truncation_side: Option<String>,
    add_special_tokens: Option<bool>,
    #[serde(alias = "normalize", alias = "activation")]
    use_activation: Option<bool>,
    cache_salt: Option<String>,

    // Cohere. TEI has `texts` too, and all three have `truncate`.
    #[serde(borrow)]
    texts: Option<&'a RawValue>,
    truncate: Option<Truncate>,
    input_type: Option<String>,
    embedding_types: Option<Names>,
    output_dimension: Option<usize>,
    max_tokens: Option<usize>,
    max_tokens_per_doc: Option<usize>,
    rank_fields: Option<Names>,

    // Jina.
    task: Option<String>,
    embedding_type: Option<Names>,
    normalized: Option<bool>,
    truncation: Option<bool>,
    max_doc_length: Option<usize>,
    late_chunking: Option<bool>,

    // TEI.
    #[serde(borrow)]
    inputs: Option<&'a RawValue>,
    prompt_name: Option<String>,
    truncation_direction: Option<String>,
    raw_scores: Option<bool>,
    return_text: Option<bool>,
}

#[derive(Deserialize)]
#[serde(untagged, expecting = "expected a boolean, NONE or END")]
enum Truncate {
    Switch(bool),
    Side(String),
}

#[derive(Deserialize)]
#[serde(untagged, expecting = "expected a name or a list of names")]
enum Names {
    One(String),
    Several(Vec<String>),
}

pub fn read(
    served: &Served,
    pooler: &Pooler,
    path: &str,
    tenant: Option<&str>,
    body: &[u8],
) -> Result<(Asked, Vec<Vec<Token>>), Refusal> {
    let body: Body<'_> = openai::error::parse(body)?;
    body.reject_unsupported()?;
    let (param, list) = body.list(path);
    let list = list.ok_or_else(|| missing(param))?;
    let special = body.add_special_tokens.unwrap_or(true);
    let mut inputs = Inputs::new(
        served,
        pooler,
        param,
        special,
        body.cut(path, served, pooler)?,
        body.prompt(served, pooler)?,
    );
    let mut use_activation =
        body.use_activation.or(body.normalized).or(body.raw_scores.map(|is_raw| !is_raw));
    let form = match path {
        "/v1/embeddings" => {
            inputs.add_all(&entries(list, param)?)?;
            Form::Embeddings { dimensions: body.dimensions(pooler)?, is_base64: body.is_base64()? }
        }
        COHERE_EMBED => {
            inputs.add_texts(&entries(list, param)?)?;
            let (has_floats, has_base64) = encodings(body.embedding_types.as_ref(), "embedding_types")?;
            Form::CohereEmbeddings { dimensions: body.dimensions(pooler)?, has_floats, has_base64 }
        }
        "/embed" => {
            inputs.add_all(&entries(list, param)?)?;
            // TEI normalises whatever the model says.
            use_activation.get_or_insert(true);
            Form::TeiEmbeddings { dimensions: body.dimensions(pooler)? }
        }
        "/predict" => Form::TeiClasses { is_batch: inputs.add_sequences(list)? },
        "/classify" | "/v1/classify" => {
            inputs.add_all(&entries(list, param)?)?;
            Form::Classes
        }
        _ => body.ranks(path, &entries(list, param)?, &mut inputs)?,
    };
    let salt = Salt::new(tenant, body.cache_salt.as_deref());
    let model = body.model.clone().unwrap_or_else(|| served.name.to_string());
    Ok((Asked { model, form, use_activation, salt }, inputs.finish()))
}

impl<'a> Body<'a> {
    /// The field with the inputs.
    fn list(&self, path: &str) -> (&'static str, Option<&'a RawValue>) {
        match path {
            "/embed" | "/predict" => ("inputs", self.inputs),
            COHERE_EMBED => ("texts", self.texts),
            _ if !path.ends_with("rerank") => ("input", self.input),
            _ if self.documents.is_none() && self.texts.is_some() => ("texts", self.texts),
            _ => ("documents", self.documents),
        }
    }

    fn reject_unsupported(&self) -> Result<(), BadRequest> {
        let unsupported = |param, reason| Err(BadRequest::Unsupported { param, reason });
        if self.truncation_side.as_deref().is_some_and(|side| side != "right") {
            return unsupported("truncation_side", "it can only drop the end of an input");
        }
        if self.late_chunking == Some(true) {
            return unsupported("late_chunking", "it embeds each input by itself");
        }
        if self.rank_fields.as_ref().is_some_and(|fields| fields.all().iter().any(|field| field != "text")) {
            return unsupported("rank_fields", "it reads only `text`; join the fields into one text");
        }
        Ok(())
    }

    fn ranks(&self, path: &str, list: &[&RawValue], inputs: &mut Inputs<'_>) -> Result<Form, Refusal> {
        let query = self.query.as_deref().ok_or_else(|| missing("query"))?;
        let mut documents = inputs.add_documents(query, self.instruction.as_deref(), list)?;
        let is_tei = path == "/rerank" && self.documents.is_none();
        if !self.return_documents.or(self.return_text).unwrap_or(!is_tei) {
            documents.clear();
        }
        if is_tei {
            return Ok(Form::TeiRanks { documents });
        }
        Ok(Form::Ranks { top_n: self.top_n.filter(|top_n| *top_n > 0).unwrap_or(usize::MAX), documents })
    }

    fn is_base64(&self) -> Result<bool, BadRequest> {
        match self.encoding_format.as_deref() {
            None => Ok(encodings(self.embedding_type.as_ref(), "embedding_type")? == (false, true)),
            Some("float") => Ok(false),
            Some("base64") => Ok(true),
            Some(_) => Err(BadRequest::OutOfRange { param: "encoding_format", expected: "float or base64" }),
        }
    }

    fn dimensions(&self, Pooler { head, width, .. }: &Pooler) -> Result<usize, BadRequest> {
        let param = if self.dimensions.is_some() { "dimensions" } else { "output_dimension" };
        let dimensions = self.dimensions.or(self.output_dimension).unwrap_or(*width);
        if !(1..=*width).contains(&dimensions) {
            return Err(BadRequest::OutOfRange {
                param,
                expected: "from 1 to the length of this model's vectors",
            });
        }
        if dimensions < *width && !matches!(head, Head::Embedding { is_matryoshka: true, .. }) {
            return Err(BadRequest::Unsupported { param, reason: "it was not trained for shorter vectors" });
        }
        Ok(dimensions)
    }

    /// A request that wants the beginning dropped gets no cut, and so an error only if an input is too long.
    fn cut(&self, path: &str, served: &Served, pooler: &Pooler) -> Result<Cut, BadRequest> {
        let document = self.max_tokens_per_doc.or(self.max_doc_length).filter(|most| *most > 0);
        let most = self.max_tokens.filter(|most| *most > 0 && path == COHERE_EMBED);
        let is_at_end =
            self.truncation_direction.as_deref().is_none_or(|side| side.eq_ignore_ascii_case("right"));
        let is_wanted = match &self.truncate {
            Some(Truncate::Switch(is_wanted)) => *is_wanted,
            Some(Truncate::Side(side)) => side.eq_ignore_ascii_case("end"),
            None => self.truncation.unwrap_or(pooler.truncates || document.or(most).is_some()),
        };
        let input = match self.truncate_prompt_tokens {
            None => (is_wanted && is_at_end).then_some(served.context_length.min(most.unwrap_or(usize::MAX))),
            Some(-1) => Some(served.context_length),
            Some(most @ 1..) if most as usize <= served.context_length => Some(most as usize),
            Some(_) => {
                let expected = "-1, or from 1 to the context length";
                return Err(BadRequest::OutOfRange { param: "truncate_prompt_tokens", expected });
            }
        };
        Ok(Cut { input, document: document.map(|most| most.min(served.context_length)) })
    }

    /// A model without prompts ignores what a request says about them.
    fn prompt<'p>(&self, served: &Served, Pooler { prompts, .. }: &'p Pooler) -> Result<&'p str, Refusal> {
        if prompts.is_empty() {
            return Ok("");
        }
        let purpose = self.input_type.as_deref().or(self.task.as_deref());
        match (
            &self.prompt_name,
            purpose.and_then(|purpose| prompts.for_purpose(purpose)),
            &served.defaults.prompt_name,
        ) {
            (Some(name), ..) | (None, None, Some(name)) => Ok(prompts.named(name)?),
            (None, prompt, _) => Ok(prompt.unwrap_or_default()),
        }
    }
}

impl Names {
    fn all(&self) -> &[String] {
        match self {
            Self::One(name) => std::slice::from_ref(name),
            Self::Several(names) => names,
        }
    }
}

/// Whether floats are wanted, and whether Base64 is.
fn encodings(names: Option<&Names>, param: &'static str) -> Result<(bool, bool), BadRequest> {
    let names = names.map_or(&[][..], Names::all);
    if names.iter().any(|name| name != "float" && name != "base64") {
        return Err(BadRequest::OutOfRange { param, expected: "float or base64" });
    }
    let has = |wanted: &str| names.iter().any(|name| name == wanted);
    Ok((names.is_empty() || has("float"), has("base64")))
}

fn missing(param: &str) -> BadRequest {
    BadRequest::Missing { param: param.to_owned() }
}
