//! The requests of a checkup, and their responses. They are those of the Responses API, translated like any client's, so
//! they meet what coding agents meet.

use crate::thought_markers;
use openai::reply::{Cause, ServerError};
use openai::responses::ResponsesRequest;
use openai::translate::{Translated, Translation};
use serde_json::{Value, json};

#[derive(Debug, Clone, Copy)]
pub enum Prompt<'a> {
    Plain {
        stream: bool,
    },
    Tools {
        is_forced: bool,
    },
    /// The turn after this reply. `with_tools` makes it the result of a call.
    After {
        reply: &'a Reply,
        with_tools: bool,
    },
    Image,
    /// The question about the image alone.
    NoImage,
    Reasoning,
}

/// One request, and the way back for its response.
pub struct Exchange {
    pub chat: String,
    is_stream: bool,
    translation: Translation,
}

/// A complete response.
#[derive(Debug)]
pub struct Reply {
    response: Value,
    /// `None` unless the server has counted prompt and response.
    pub prompt_tokens: Option<u64>,
    /// What the edge has lowered or left out.
    pub adjusted: String,
}

#[derive(Debug, thiserror::Error)]
pub enum Failure {
    #[error("{}", told(.0))]
    Server(Box<ServerError>),
    #[error("{0}")]
    Broken(String),
    #[error("no complete response in time")]
    Late,
    #[error("a replay gave other tokens")]
    Differs,
}

impl Exchange {
    /// `is_greedy` makes small models repeat themselves from one test to the next. Some providers reject it.
    pub fn new(prompt: Prompt<'_>, model: &str, is_greedy: bool) -> Result<Self, Failure> {
        let mut request = json!({
            "model": model, "store": false, "stream": true, "max_output_tokens": SHORT_TOKENS,
            "instructions": "Be brief.", "input": [user(QUESTION)],
        });
        let mut set = |name: &str, value: Value| request[name] = value;
        match prompt {
            Prompt::Plain { stream } => set("stream", stream.into()),
            Prompt::Tools { is_forced } => {
                set("tools", tools());
                set("tool_choice", if is_forced { "required" } else { "auto" }.into());
                set("max_output_tokens", LONG_TOKENS.into());
            }
            Prompt::After { reply, with_tools } => {
                set("input", reply.history(with_tools).into());
                set("tools", if with_tools { tools() } else { json!([]) });
            }
            Prompt::Image => {
                let image = json!({"type": "input_image", "image_url": RED_SQUARE});
                let question = json!({"type": "input_text", "text": IMAGE_QUESTION});
                set("input", json!([user(json!([image, question]))]));
                set("max_output_tokens", LONG_TOKENS.into());
            }
            Prompt::NoImage => set("input", json!([user(IMAGE_QUESTION)])),
            Prompt::Reasoning => {
                set("input", json!([user("Is 391 a prime number?")]));
                set("reasoning", json!({"effort": "medium"}));
                set("max_output_tokens", LONG_TOKENS.into());
            }
        }
        if is_greedy {
            set("temperature", 0.into());
        }
        let parsed = ResponsesRequest::parse(request.to_string().as_bytes(), "test", None);
        let Translated { chat, translation, .. } = parsed.map_err(Failure::broken)?.translated;
        Ok(Self {
            chat: String::from_utf8_lossy(&chat).into(),
            is_stream: request["stream"] == true,
            translation,
        })
    }

    /// Reads a whole chat completion, or all events of a stream before its `[DONE]`.
    pub fn read(
        mut self,
        body: &[u8],
        prompt_tokens: Option<u64>,
        adjusted: String,
    ) -> Result<Reply, Failure> {
        let response = if self.is_stream {
            let events = self.translation.events(&[body, b"data: [DONE]\n\n"].concat());
            let data = events.rsplit(|byte| *byte == b'\n').filter_map(|line| line.strip_prefix(b"data: "));
            let mut events = data.filter_map(|data| serde_json::from_slice::<Value>(data).ok());
            events.find_map(|event| event.get("response").cloned())
        } else {
            serde_json::from_str(&self.translation.whole(body).map_err(Failure::broken)?).ok()
        };
        let response: Value = response.unwrap_or_default();
        match response["status"].as_str() {
            Some("completed" | "incomplete") => Ok(Reply { response, prompt_tokens, adjusted }),
            _ => Err(Failure::broken(
                response["error"]["message"].as_str().unwrap_or("the response has no end"),
            )),
        }
    }
}

/// A chat for a known engine whose response has exactly this many tokens, and begins alike each time.
pub fn counting_chat(model: &str, tokens: u64) -> String {
    let messages = [user("Count from one to a hundred.")];
    let chat = json!({
        "model": model, "messages": messages, "stream": true, "temperature": 0, "max_tokens": tokens, "ignore_eos": true,
    });
    chat.to_string()
}

/// A prompt of a few blocks that no server has cached.
pub fn transfer_chat(model: &str, random: u64) -> String {
    let content = format!("{random}. {}Say OK.", "The ship holds her course. ".repeat(30));
    let messages = [json!({ "role": "user", "content": content })];
    json!({ "model": model, "messages": messages, "max_tokens": 4, "stream": true }).to_string()
}

impl Reply {
    pub(super) fn is_cut_off(&self) -> bool {
        self.response["status"] == "incomplete"
    }

    pub(super) fn is_empty(&self) -> bool {
        self.text().trim().is_empty() && !self.has_reasoning()
    }

    /// `None` if it has no calls.
    pub(super) fn has_valid_calls(&self) -> Option<bool> {
        let is_valid = |call: &Value| {
            let arguments = serde_json::from_str::<Value>(call["arguments"].as_str().unwrap_or_default());
            call["name"] == TOOL && arguments.is_ok_and(|arguments| arguments.is_object())
        };
        self.items("function_call").map(is_valid).reduce(|all, one| all && one)
    }

    pub(super) fn has_call_as_text(&self) -> bool {
        let text = self.text();
        let mut forms = [format!("\"{TOOL}\""), format!("{TOOL}(city"), format!("={TOOL}")].into_iter();
        text.contains("city") && forms.any(|form| text.contains(&form))
            || CALL_MARKS.iter().any(|mark| text.contains(mark))
    }

    /// Providers may only count it.
    pub(super) fn has_reasoning(&self) -> bool {
        let tokens = self.response["usage"]["output_tokens_details"]["reasoning_tokens"].as_u64();
        self.items("reasoning").next().is_some() || tokens > Some(0)
    }

    pub(super) fn has_reasoning_as_text(&self) -> bool {
        let text = self.text();
        thought_markers::occur_in(&text) || text.contains(CHANNEL_MARK)
    }

    pub(super) fn names_the_colour(&self) -> bool {
        self.text().split(|letter: char| !letter.is_alphabetic()).any(|word| word.eq_ignore_ascii_case("red"))
    }

    /// The conversation with this reply, as its client would send it back, and the next message.
    fn history(&self, with_tools: bool) -> Vec<Value> {
        let own = self.response["output"].as_array().into_iter().flatten().cloned();
        let result = |call: &Value| json!({"type": "function_call_output", "call_id": call["call_id"], "output": "Sunny, 21 degrees."});
        let call = json!({"type": "function_call", "call_id": "call_1", "name": TOOL, "arguments": r#"{"city":"Paris"}"#});
        let mut history = vec![user(QUESTION)];
        match with_tools {
            true if self.has_valid_calls() == Some(true) => {
                history.extend(own.chain(self.items("function_call").map(result)));
            }
            true => history.extend([call.clone(), result(&call)]),
            false if self.text().trim().is_empty() => {
                history.extend([json!({"role": "assistant", "content": "Sunny."}), user("And in Rome?")]);
            }
            false => history.extend(own.chain([user("And in Rome?")])),
        }
        history
    }

    fn text(&self) -> String {
        let parts = self.items("message").filter_map(|message| message["content"].as_array()).flatten();
        parts.filter_map(|part| part["text"].as_str()).collect()
    }

    fn items(&self, kind: &str) -> impl Iterator<Item = &Value> {
        self.response["output"].as_array().into_iter().flatten().filter(move |item| item["type"] == kind)
    }
}

impl Failure {
    pub fn broken(reason: impl ToString) -> Self {
        Self::Broken(reason.to_string())
    }

    /// Whether another request would hardly fare better.
    pub fn ends_the_test(&self) -> bool {
        matches!(self, Self::Late) || matches!(self, Self::Server(error) if error.cause == Cause::Account)
    }

    pub(super) fn is_transient(&self) -> bool {
        matches!(self, Self::Late) || matches!(self, Self::Server(error) if error.cause == Cause::NoRoom)
    }

    /// Whether the server's state caused it, and not the request. Many servers reject with status 500.
    pub(super) fn is_fault(&self) -> bool {
        let Self::Server(error) = self else { return true };
        !matches!(error.cause, Cause::Request | Cause::Unsupported | Cause::Unclear)
    }
}

fn told(error: &ServerError) -> String {
    match error.reason().filter(|_| !error.is_finish_reason()) {
        Some(reason) => format!("{error}: {}", reason.chars().take(REASON_CHARS_MAX).collect::<String>()),
        None => error.to_string(),
    }
}

fn user(content: impl Into<Value>) -> Value {
    json!({"role": "user", "content": content.into()})
}

/// With a closed list of values, even a model that is forced to call it comes to an end.
fn tools() -> Value {
    let city = json!({"type": "string", "enum": ["Paris", "Rome"]});
    let parameters = json!({"type": "object", "properties": {"city": city}, "required": ["city"]});
    let description = "Returns the current weather in a city.";
    json!([{"type": "function", "name": TOOL, "description": description, "parameters": parameters}])
}

const QUESTION: &str = "What is the weather in Paris right now?";
const IMAGE_QUESTION: &str = "Name the colour of this image in one word.";
const TOOL: &str = "get_weather";
const SHORT_TOKENS: u64 = 32;
/// Models that reason do so before they call a tool or name a colour.
const LONG_TOKENS: u64 = 384;
const REASON_CHARS_MAX: usize = 300;
/// How the models of Qwen, Mistral, Llama, DeepSeek and Kimi begin a call.
const CALL_MARKS: [&str; 5] = ["<tool_call>", "[TOOL_CALLS]", "<|python_tag|>", "tool▁call", "<|tool_call"];
/// How gpt-oss begins its thoughts, and each other part of a response.
const CHANNEL_MARK: &str = "<|channel|>";
/// 256 pixels wide, for which models need 49 tokens or more.
const RED_SQUARE: &str = "data:image/png;base64,\
    iVBORw0KGgoAAAANSUhEUgAAAQAAAAEAAQMAAABmvDolAAAAA1BMVEX/AAAZ4gk3AAAAH0lEQVR42u3BAQ0AAADCoPdPbQ43oAAA\
    AAAAAAAAvg0hAAABYOSdlwAAAABJRU5ErkJggg==";
