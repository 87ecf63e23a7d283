//! The cases of `rollout start --eval`: one JSON object on each line. A line of an export of transcripts is a case too.

use regex::{Regex, RegexBuilder};
use serde::Deserialize;
use serde_json::{Value, json};
use types::ModelName;
use types::intent::Evaluation;

#[derive(Debug, Clone, Deserialize)]
pub struct Case {
    /// Counts from 1.
    #[serde(skip)]
    pub line: u32,
    messages: Vec<Value>,
    #[serde(default)]
    tools: Vec<Value>,
    expect: Expect,
}

/// A chat and its response, as TRL reads them.
#[derive(Deserialize)]
struct Exported {
    prompt: Vec<Value>,
    completion: [Value; 1],
    /// The list, or its JSON as a text.
    #[serde(default)]
    tools: Value,
}

/// What the response to a chat must have. A golden prompt expects a text.
#[derive(Debug, Clone, Deserialize)]
#[serde(
    untagged,
    deny_unknown_fields,
    expecting = r#"`expect` must be a text, {"pattern": …} or {"tool": …}"#
)]
pub enum Expect {
    Text(String),
    Pattern { pattern: String },
    Tool { tool: String },
}

#[derive(Debug, thiserror::Error)]
pub enum BadCases {
    #[error("it has no cases")]
    Empty,
    #[error("it has more than {} cases", Evaluation::CASES_MAX)]
    TooMany,
    #[error("line {line}: {problem}")]
    Line { line: u32, problem: String },
}

pub fn parse(text: &str) -> Result<Vec<Case>, BadCases> {
    let lines = (1..).zip(text.lines()).filter(|(_, text)| !text.trim().is_empty());
    match lines.clone().count() {
        0 => Err(BadCases::Empty),
        count if count > Evaluation::CASES_MAX as usize => Err(BadCases::TooMany),
        _ => lines
            .map(|(line, text)| Case::parse(line, text).map_err(|problem| BadCases::Line { line, problem }))
            .collect(),
    }
}

impl Case {
    fn parse(line: u32, text: &str) -> Result<Self, String> {
        if !text.trim_start().starts_with('{') {
            return Err("each line must be one JSON object, as in JSON Lines".to_owned());
        }
        let without_line = |error: serde_json::Error| error.to_string().replace("line 1 column", "column");
        let case = match serde_json::from_str(text) {
            Ok(case) => Self { line, ..case },
            Err(error) => {
                serde_json::from_str::<Exported>(text).map_err(|_| without_line(error))?.into_case(line)
            }
        };
        let has_tool = |name: &str| case.tools.iter().any(|tool| tool["function"]["name"] == name);
        match &case.expect {
            _ if case.messages.is_empty() => Err("`messages` is empty".to_owned()),
            _ if !case.messages.iter().all(|it| it["role"].is_string()) => {
                Err("a message has no `role`".to_owned())
            }
            Expect::Text(text) if text.is_empty() => Err("`expect` is empty".to_owned()),
            Expect::Tool { tool } if !has_tool(tool) => Err(format!("`tools` has no function {tool:?}")),
            Expect::Pattern { pattern } if let Err(error) = compile(pattern) => Err(error.to_string()),
            _ => Ok(case),
        }
    }

    /// The chat that both versions get.
    pub fn request(&self, model: &ModelName) -> String {
        let mut chat =
            json!({"model": model, "messages": self.messages, "temperature": 0, "max_tokens": TOKENS_MAX});
        if !self.tools.is_empty() {
            chat["tools"] = json!(self.tools);
        }
        chat.to_string()
    }

    pub fn is_met_by(&self, response: &[u8]) -> bool {
        self.expect.is_met_by(response)
    }
}

impl Exported {
    /// It expects the tool that was called, or else the text of the response.
    fn into_case(self, line: u32) -> Case {
        let Self { mut prompt, completion: [response], tools } = self;
        // Trainers take arguments as objects, and servers as texts.
        let calls = prompt.iter_mut().filter_map(|message| message.get_mut("tool_calls")?.as_array_mut());
        for arguments in calls.flatten().filter_map(|call| call.pointer_mut("/function/arguments")) {
            if arguments.is_object() {
                *arguments = arguments.to_string().into();
            }
        }
        let tools = match tools {
            Value::String(json) => serde_json::from_str(&json),
            list => serde_json::from_value(list),
        };
        let expect = match response["tool_calls"][0]["function"]["name"].as_str() {
            Some(tool) => Expect::Tool { tool: tool.to_owned() },
            None => Expect::Text(response["content"].as_str().unwrap_or_default().trim().to_owned()),
        };
        Case { line, messages: prompt, tools: tools.unwrap_or_default(), expect }
    }
}

impl Expect {
    pub fn is_met_by(&self, response: &[u8]) -> bool {
        let response: Value = serde_json::from_slice(response).unwrap_or_default();
        let message = &response["choices"][0]["message"];
        let (content, calls) =
            (message["content"].as_str().unwrap_or_default(), message["tool_calls"].as_array());
        match self {
            Self::Text(text) => content.to_lowercase().contains(&text.to_lowercase()),
            Self::Pattern { pattern } => compile(pattern).is_ok_and(|pattern| pattern.is_match(content)),
            Self::Tool { tool } => calls.into_iter().flatten().any(|call| call["function"]["name"] == **tool),
        }
    }
}

fn compile(pattern: &str) -> Result<Regex, regex::Error> {
    RegexBuilder::new(pattern).size_limit(PATTERN_BYTES_MAX).build()
}

/// Leaves room for some reasoning.
pub const TOKENS_MAX: u32 = 1_024;
/// The size of a compiled pattern.
const PATTERN_BYTES_MAX: usize = 1 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    fn line(expect: &str) -> String {
        let tools = r#"[{"type": "function", "function": {"name": "weather"}}]"#;
        format!(
            r#"{{"id": 7, "messages": [{{"role": "user", "content": "?"}}], "tools": {tools}, "expect": {expect}}}"#
        )
    }

    #[test]
    fn a_case_expects_a_text_a_pattern_or_a_tool() {
        let text = [r#""CANBERRA""#, r#"{"pattern": "^\\d+$"}"#, r#"{"tool": "weather"}"#]
            .map(line)
            .join("\r\n\r\n");
        let cases = parse(&text).unwrap();
        assert_eq!(Vec::from_iter(cases.iter().map(|case| case.line)), [1, 3, 5]);
        let calls = json!({"content": null, "tool_calls": [{"function": {"name": "weather"}}]});
        for (at, message) in
            [json!({"content": "It is Canberra."}), json!({"content": "42"}), calls].iter().enumerate()
        {
            let response = json!({"choices": [{"message": message}]}).to_string();
            assert!(
                cases
                    .iter()
                    .enumerate()
                    .all(|(own, case)| case.is_met_by(response.as_bytes()) == (own == at))
            );
        }
    }

    #[test]
    fn a_line_of_an_export_expects_what_was_delivered() {
        let prompt = json!([{"role": "assistant", "tool_calls": [{"function": {"arguments": {"a": 1}}}]}]);
        let tools = json!([{"function": {"name": "weather"}}]).to_string();
        let text = json!({"content": " Positive\n"});
        let call = json!({"content": "", "tool_calls": [{"function": {"name": "weather"}}]});
        for (message, other, tools) in [(&text, &call, "null"), (&call, &text, &tools)] {
            let cases =
                parse(&json!({"prompt": prompt, "completion": [message], "tools": tools}).to_string());
            let case = cases.unwrap().remove(0);
            let is_met =
                |message| case.is_met_by(json!({"choices": [{"message": message}]}).to_string().as_bytes());
            assert!(is_met(message) && !is_met(other), "{message}");
            assert_eq!(case.messages[0]["tool_calls"][0]["function"]["arguments"], r#"{"a":1}"#);
        }
    }

    #[test]
    fn a_bad_file_is_rejected_with_its_line() {
        let good = line(r#""a""#) + "\n";
        for (text, expected) in [
            (" \n\n".to_owned(), "it has no cases"),
            (good.repeat(2_001), "it has more than 2000 cases"),
            (good.clone() + "{", "line 2: EOF"),
            (format!("[{good}]"), "line 1: each line must be one JSON object"),
            (good + r#"{"messages": [{"role": "user"}]}"#, "line 2: missing field `expect` at column"),
            (line("42"), "line 1: `expect` must be a text"),
            (line(r#"{"pattern": "a", "tool": "weather"}"#), "line 1: `expect` must be a text"),
            (line(r#""""#), "line 1: `expect` is empty"),
            (line(r#"{"pattern": "("}"#), "line 1: regex parse error"),
            (line(r#"{"tool": "clock"}"#), r#"line 1: `tools` has no function "clock""#),
            (r#"{"messages": ["hi"], "expect": "a"}"#.to_owned(), "line 1: a message has no `role`"),
        ] {
            let error = parse(&text).unwrap_err().to_string();
            assert!(error.starts_with(expected), "{error}");
        }
    }
}
