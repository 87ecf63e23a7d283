//! Restricts a response to a JSON schema or to calls of tools, with llguidance.
//!
//! Which tokens are allowed depends only on the grammar and the tokens so far, so a resume only has to replay them.

mod keywords;
mod tighten;

use crate::json::JsonReader;
use crate::tokenizer::Tokenizer;
use crate::turn::{CALL, CALL_END, Markup, THINK, THINK_END, Thoughts};
use keywords::Suspect;
use llguidance::api::TopLevelGrammar;
use llguidance::toktrie::{ApproximateTokEnv, TokEnv, TokRxInfo, TokTrie};
use llguidance::{Matcher, ParserFactory};
use openai::{BadRequest, Function, ResponseSchema};
use serde_json::Value;
use std::sync::{Arc, OnceLock};

/// A grammar in llguidance's dialect of Lark.
#[derive(Debug)]
pub struct Grammar {
    lark: String,
    /// The field that errors name.
    param: &'static str,
    culprits: Vec<Culprit>,
}

/// A keyword that may not compile, in the schema of a tool or of the response.
#[derive(Debug)]
struct Culprit {
    tool: Option<String>,
    is_strict: bool,
    suspect: Suspect,
}

/// Reads the schemas of one request.
#[derive(Default)]
struct Schemas {
    json: JsonReader,
    culprits: Vec<Culprit>,
}

/// Compiles grammars for one model.
pub struct Compiler {
    tokenizer: Arc<Tokenizer>,
    vocabulary: usize,
    end_tokens: Vec<u32>,
    /// Built for the first grammar, because it takes megabytes.
    factory: OnceLock<Result<ParserFactory, String>>,
}

/// The state of one response in its grammar.
pub struct Constraint(Matcher);

#[derive(Debug, thiserror::Error)]
#[error("{param} cannot be enforced: {reason}")]
pub struct Unenforceable {
    pub param: &'static str,
    reason: String,
}

/// No token can follow, or finding them takes more work than one step may.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stuck;

impl Grammar {
    /// `None` if the response is free. Calls that the model chooses are only restricted if a tool is strict.
    pub fn new(
        schema: Option<&ResponseSchema>,
        functions: &[Function],
        markup: Markup,
    ) -> Result<Option<Self>, BadRequest> {
        let is_strict = functions.iter().any(|function| function.strict == Some(true));
        let schema = schema.filter(|_| !markup.must_call);
        if schema.is_none() && !markup.must_call && !is_strict {
            return Ok(None);
        }
        let mut schemas = Schemas::default();
        let mut rules = vec![r"TEXT: /(.|\n)*/".to_owned()];
        let more_calls = if markup.calls_max > 1 { format!(r#"("\n{CALL}" call)*"#) } else { String::new() };
        let calls = format!(r#""{CALL}" call {more_calls}"#);
        let rest = match schema {
            Some(schema) => {
                let schema = schemas.enforced(&schema.json.0, None, schema.is_strict)?;
                rules.push(format!("json: %json {schema}"));
                if functions.is_empty() { "json".to_owned() } else { format!("json | {calls}") }
            }
            None if markup.must_call => calls,
            None => {
                rules.push(format!("text: TEXT\nbefore_call[lazy]: TEXT \"{CALL}\""));
                format!("text | before_call call {more_calls}")
            }
        };
        if !functions.is_empty() {
            let call = |function| schemas.call(function);
            let each: Vec<_> = functions.iter().map(call).collect::<Result<_, _>>()?;
            rules.push(format!(r#"call: ({}) "}}\n{CALL_END}""#, each.join(" | ")));
        }
        rules.push(format!("thoughts[lazy]: TEXT \"{THINK_END}\""));
        let thoughts = match markup.thoughts {
            Thoughts::Begun => r#"thoughts "\n\n""#.to_owned(),
            // Free text can begin with thoughts anyway.
            Thoughts::Possible if schema.is_some() || markup.must_call => {
                format!(r#"("{THINK}" thoughts "\n\n")?"#)
            }
            Thoughts::Possible | Thoughts::Never => String::new(),
        };
        let lark = format!("start: {thoughts} ({rest})\n{}\n", rules.join("\n"));
        let param = if schema.is_some() { "response_format" } else { "tools" };
        let mut culprits = schemas.culprits;
        // A schema that is not strict ignores most of its suspects.
        culprits.sort_by_key(|culprit| !culprit.is_strict);
        Ok(Some(Self { lark, param, culprits }))
    }
}

impl Schemas {
    /// From the tag of a call to the end of its arguments.
    fn call(&mut self, function: &Function) -> Result<String, BadRequest> {
        let parameters = function.parameters.as_ref().map_or(NO_PARAMETERS, |schema| &*schema.0);
        let schema = self.enforced(parameters, Some(&function.name), function.strict == Some(true))?;
        Ok(format!(r#""\n{{\"name\": \"{}\", \"arguments\": " %json {schema}"#, function.name))
    }

    /// The schema with the options of its compiler. Unless it `is_strict`, keywords that cannot be enforced are ignored.
    fn enforced(&mut self, schema: &str, tool: Option<&str>, is_strict: bool) -> Result<String, BadRequest> {
        let param = field_of(tool);
        let wrong = |expected| Err(BadRequest::OutOfRange { param, expected });
        if schema.len() > SCHEMA_BYTES_MAX {
            return wrong("smaller: a schema may have 64 KiB");
        }
        let Value::Object(mut schema) = self.json.read(schema, param)? else {
            return wrong("written with an object as its schema");
        };
        if param == "tools" && *schema.entry("type").or_insert("object".into()) != "object" {
            return wrong("functions whose parameters have the type object");
        }
        let mut suspects = Vec::new();
        if tighten::tighten(&mut schema, "#", is_strict, &mut suspects).is_err() {
            return wrong("without integers beyond 2^53 in const and enum; write them as strings");
        }
        let culprit = |suspect| Culprit { tool: tool.map(str::to_owned), is_strict, suspect };
        self.culprits.extend(suspects.into_iter().map(culprit));
        // With free white space, a model can write it for ever.
        let options = serde_json::json!({
            "whitespace_flexible": false, "item_separator": ", ", "key_separator": ": ", "lenient": !is_strict,
        });
        schema.insert("x-guidance".to_owned(), options);
        Ok(serde_json::to_string(&schema).expect("JSON always serialises"))
    }
}

impl Culprit {
    fn explain(&self, error: &str) -> Unenforceable {
        let Suspect { keyword, place, .. } = &self.suspect;
        let of_tool = self.tool.as_ref().map(|name| format!(" of the tool {name}")).unwrap_or_default();
        let remedy = match keyword.as_str() {
            "pattern" | "patternProperties" => format!("{}. Change or remove it", reason(error)),
            "oneOf" => "its cases may overlap. Write anyOf".to_owned(),
            _ => "it is not supported. Remove it".to_owned(),
        };
        let or_lenient = if self.is_strict { ", or set strict to false to have it ignored" } else { "" };
        let reason = format!("{keyword} at {place}{of_tool}: {remedy}{or_lenient}");
        Unenforceable { param: field_of(self.tool.as_deref()), reason }
    }
}

fn field_of(tool: Option<&str>) -> &'static str {
    if tool.is_some() { "tools" } else { "response_format" }
}

impl Compiler {
    pub fn new(tokenizer: Arc<Tokenizer>, vocabulary: usize, end_tokens: &[u32]) -> Self {
        let end_tokens = end_tokens.iter().copied().filter(|id| (*id as usize) < vocabulary).collect();
        Self { tokenizer, vocabulary, end_tokens, factory: OnceLock::new() }
    }

    /// Can take a second, so the step loop must not call it.
    pub fn compile(&self, Grammar { lark, param, culprits }: Grammar) -> Result<Constraint, Unenforceable> {
        let compile = || {
            let factory = self.factory.get_or_init(|| self.factory()).as_ref().map_err(String::clone)?;
            let mut matcher = Matcher::new(factory.create_parser(TopLevelGrammar::from_lark(lark)));
            // This finds grammars that allow no response at all.
            matcher.compute_mask_or_eos().map_err(|error| error.to_string())?;
            Ok(Constraint(matcher))
        };
        let compiled: Result<_, String> = std::thread::scope(|scope| {
            let thread = std::thread::Builder::new().stack_size(STACK_BYTES).spawn_scoped(scope, compile);
            let thread = thread.map_err(|error| error.to_string())?;
            thread.join().unwrap_or_else(|_| Err("its compiler failed".to_owned()))
        });
        compiled.map_err(|error| {
            // The rest of the error quotes the grammar, which has every keyword.
            let own = own_part(&error);
            match culprits.iter().find(|culprit| own.contains(&culprit.suspect.sign)) {
                Some(culprit) => culprit.explain(&error),
                None => Unenforceable { param, reason: reason(&error) },
            }
        })
    }

    fn factory(&self) -> Result<ParserFactory, String> {
        let end = *self.end_tokens.first().ok_or("the model has no token that ends a response")?;
        let word = |id: u32| {
            let spelling = self.tokenizer.spelling(id);
            // These have no text in a response, so they must not stand for any.
            let is_silent = self.tokenizer.is_special(id) || self.end_tokens.contains(&id);
            if is_silent { [&[TokTrie::SPECIAL_TOKEN_MARKER], &spelling[..]].concat() } else { spelling }
        };
        let words: Vec<_> = (0..self.vocabulary as u32).map(word).collect();
        let trie = TokTrie::from(&TokRxInfo::new(words.len() as u32, end), &words);
        let tokens: TokEnv = Arc::new(ApproximateTokEnv::new(trie.with_eos_tokens(&self.end_tokens)));
        let mut factory = ParserFactory::new_simple(&tokens).map_err(|error| error.to_string())?;
        factory.quiet().limits_mut().verbose_errors = false;
        factory.limits_mut().max_lexer_states = LEXER_STATES_MAX;
        Ok(factory)
    }
}

/// The part of an error of llguidance that is about the client's schema. The rest is about the grammar around it.
fn own_part(error: &str) -> &str {
    let own = error.split_once("failed to compile JSON schema: ").map_or(error, |(_, own)| own);
    own.split_once(" | ").map_or(own, |(own, _)| own)
}

fn reason(error: &str) -> String {
    if error.contains("NoExtensionBias") {
        return "no value can satisfy it".to_owned();
    }
    let mut lines = own_part(error).lines();
    let first = lines.next().unwrap_or_default();
    let of_pattern = lines.find_map(|line| line.strip_prefix("error:")).unwrap_or_default();
    first.chars().chain(of_pattern.chars()).take(REASON_MAX).collect()
}

impl Constraint {
    /// Makes the tokens impossible that cannot come next.
    pub fn mask(&mut self, logits: &mut [f32]) -> Result<(), Stuck> {
        let allowed = self.0.compute_mask_or_eos().map_err(|_| Stuck)?;
        for (token, logit) in (0..).zip(logits) {
            if !allowed.is_allowed(token) {
                *logit = f32::NEG_INFINITY;
            }
        }
        Ok(())
    }

    pub fn advance(&mut self, token: u32) {
        // The matcher keeps an error, and the next mask reports it.
        let _ = self.0.consume_token(token);
    }
}

impl std::fmt::Debug for Compiler {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Compiler")
    }
}

impl std::fmt::Debug for Constraint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Constraint")
    }
}

const NO_PARAMETERS: &str = r#"{"additionalProperties":false}"#;
const SCHEMA_BYTES_MAX: usize = 64 << 10;
/// llguidance follows references by recursion, and the largest schema can chain thousands. Only used pages take memory.
const STACK_BYTES: usize = 256 << 20;
/// Each takes up to 2 KiB, until its response ends.
const LEXER_STATES_MAX: usize = 50_000;
const REASON_MAX: usize = 300;
