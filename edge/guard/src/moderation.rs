//! OpenAI's forms for checks that a client asks for: `/v1/moderations`, and the field `moderation` of a request.

use crate::verdict::Verdict;
use openai::BadRequest;
use openai::error::{code, parse};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::value::RawValue;
use serde_json::{Map, Value, json};

/// The field `moderation`. It adds to what guards do, and never takes anything away.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Asked {
    pub blocks_input: bool,
    pub blocks_output: bool,
}

/// The body of `/v1/moderations`.
#[derive(Debug, Deserialize)]
#[serde(expecting = "an object")]
pub struct Request<'a> {
    pub model: Option<String>,
    #[serde(borrow)]
    input: &'a RawValue,
}

impl Asked {
    pub fn parse(json: &str) -> Result<Self, BadRequest> {
        #[derive(Deserialize)]
        #[serde(deny_unknown_fields)]
        struct Field {
            #[serde(rename = "model")]
            _model: Option<String>,
            policy: Option<Policy>,
        }
        #[derive(Default, Deserialize)]
        #[serde(deny_unknown_fields)]
        struct Policy {
            input: Option<Mode>,
            output: Option<Mode>,
        }
        #[derive(Deserialize, PartialEq)]
        #[serde(tag = "mode", rename_all = "lowercase")]
        enum Mode {
            Score,
            Block,
        }
        let wrong = |error: serde_json::Error| BadRequest::WrongType {
            param: "moderation".to_owned(),
            reason: error.to_string(),
        };
        let Policy { input, output } =
            serde_json::from_str::<Field>(json).map_err(wrong)?.policy.unwrap_or_default();
        Ok(Self { blocks_input: input == Some(Mode::Block), blocks_output: output == Some(Mode::Block) })
    }
}

impl<'a> Request<'a> {
    pub fn parse(body: &'a [u8]) -> Result<Self, BadRequest> {
        parse(body)
    }

    /// Each gets a result. A list of parts is one text.
    pub fn texts(&self) -> Result<Vec<String>, BadRequest> {
        #[derive(Deserialize)]
        struct Part {
            text: String,
        }
        let json = self.input.get();
        let count = serde_json::from_str::<Vec<IgnoredAny>>(json).map_or(1, |all| all.len());
        let texts = || {
            let parts = || serde_json::from_str::<Vec<Part>>(json).ok();
            let joined = || Some(parts()?.into_iter().map(|part| part.text).collect::<Vec<_>>().join("\n"));
            serde_json::from_str(json)
                .ok()
                .or_else(|| Some(vec![serde_json::from_str(json).ok().or_else(joined)?]))
        };
        let expected = "a text, or a list of 1 to 256 texts or text parts; a guard cannot read images";
        (1..=256)
            .contains(&count)
            .then(texts)
            .flatten()
            .ok_or(BadRequest::OutOfRange { param: "input", expected })
    }
}

/// The response of `/v1/moderations`. Typed clients need all of OpenAI's categories. Those that the guard does not know
/// have no input type, which says that they were not applied.
pub fn response(id: &str, model: &str, verdicts: &[Verdict]) -> String {
    let results: Vec<_> = verdicts.iter().map(|verdict| result(verdict, &OPENAI_CATEGORIES)).collect();
    json!({"id": format!("modr-{id}"), "model": model, "results": results}).to_string()
}

/// The field `moderation` of a response, from the verdicts on input and output. `None` stands for a failure. A chat has
/// a list where the Responses API has one result.
pub fn field(model: &str, verdicts: [Option<Verdict>; 2], is_chat: bool) -> Value {
    let [input, output] = verdicts.map(|verdict| {
        let Some(verdict) = verdict else {
            return json!({"type": "error", "code": code::GUARD_UNAVAILABLE, "message": "the guard has given no verdict"});
        };
        let mut one = result(&verdict, &[]);
        (one["type"], one["model"]) = ("moderation_result".into(), model.into());
        if is_chat { json!({"type": "moderation_results", "model": model, "results": [one]}) } else { one }
    });
    json!({"input": input, "output": output})
}

fn result(verdict: &Verdict, also: &[&str]) -> Value {
    let [mut flags, mut scores, mut types]: [Map<String, Value>; 3] = Default::default();
    for name in also.iter().copied().chain(verdict.0.keys().map(String::as_str)) {
        let score = verdict.0.get(name);
        flags.insert(name.to_owned(), score.is_some_and(|score| score.is_flagged).into());
        scores.insert(name.to_owned(), score.map_or(0.0, |score| score.value).into());
        types.insert(name.to_owned(), score.iter().map(|_| "text").collect());
    }
    json!({"flagged": verdict.flagged().is_some(), "categories": flags, "category_scores": scores, "category_applied_input_types": types})
}

const OPENAI_CATEGORIES: [&str; 13] = [
    "harassment",
    "harassment/threatening",
    "hate",
    "hate/threatening",
    "illicit",
    "illicit/violent",
    "self-harm",
    "self-harm/instructions",
    "self-harm/intent",
    "sexual",
    "sexual/minors",
    "violence",
    "violence/graphic",
];
