//! Where engines put token ids and text in one choice of a chunk, and how to take them out.

use crate::json::{Object, Text, is_empty, list_to_json};
use crate::transcript::Channel;
use serde::Deserialize;
use serde_json::value::RawValue;
use types::Engine;

/// The field of a choice that has its token ids.
pub(crate) fn ids_field(engine: Engine) -> Option<&'static str> {
    match engine {
        Engine::Vllm => Some("token_ids"),
        Engine::LlamaCpp => Some("logprobs"),
        Engine::Sglang => None,
    }
}

/// Reads the value of that field. Returns `None` if it is invalid.
pub(crate) fn parse_ids(engine: Engine, json: &str) -> Option<Vec<u32>> {
    #[derive(Deserialize)]
    struct Probabilities {
        content: Vec<Token>,
    }
    #[derive(Deserialize)]
    struct Token {
        id: u32,
    }
    if engine != Engine::LlamaCpp {
        return serde_json::from_str(json).ok();
    }
    let Probabilities { content } = serde_json::from_str(json).ok()?;
    Some(content.into_iter().map(|token| token.id).collect())
}

/// Makes a choice what the engine sends when it is not asked for ids.
pub(crate) fn hide_ids(engine: Engine, choice: &mut Object<'_>) {
    match engine {
        Engine::Vllm => ["token_ids", PROMPT_IDS].into_iter().for_each(|name| choice.clear(name)),
        Engine::LlamaCpp if choice.json("delta").is_some() => choice.remove("logprobs"),
        Engine::LlamaCpp => choice.clear("logprobs"),
        Engine::Sglang => {}
    }
}

/// Removes the first tokens from the lists of ids and log probabilities.
pub(crate) fn skip_tokens(choice: &mut Object<'_>, count: usize) {
    let skip = |object: &mut Object<'_>, name: &str| {
        if let Some(list) = object.get::<Vec<Box<RawValue>>>(name) {
            object.set(name, list.get(count..).unwrap_or_default());
        }
    };
    skip(choice, "token_ids");
    if let Some(mut logprobs) = choice.get::<Object<'_>>("logprobs") {
        for name in ["content", "tokens", "token_logprobs", "top_logprobs", "text_offset"] {
            skip(&mut logprobs, name);
        }
        choice.set_json("logprobs", logprobs.to_json());
    }
}

/// The pieces of text in a choice. Returns `None` if it has content that is not text.
pub(crate) fn texts(choice: &Object<'_>) -> Option<Vec<(Channel, String)>> {
    let mut texts: Vec<(Channel, String)> =
        choice.get("text").map(|text| (Channel::Content, text)).into_iter().collect();
    let delta: Object<'_> = choice.get("delta").unwrap_or_default();
    for (name, _) in delta.fields().filter(|(_, json)| !is_empty(json)) {
        match name {
            "role" => {}
            "tool_calls" => {
                for call in delta.get::<Vec<Object<'_>>>(name)? {
                    let function: Object<'_> = call.get("function").unwrap_or_default();
                    let parts = tool_channels(call.get("index")?).into_iter();
                    texts.extend(parts.filter_map(|(name, channel)| Some((channel, function.get(name)?))));
                }
            }
            _ => texts.push((channel_of(name), delta.get(name)?)),
        }
    }
    texts.retain(|(_, text)| !text.is_empty());
    Some(texts)
}

/// Removes from a choice what the client has from an earlier stream: the role, the ids of the first `calls` tool calls,
/// and as many bytes from the start of each text as `known` returns.
pub(crate) fn skip_texts<E>(
    choice: &mut Object<'_>,
    calls: u32,
    mut known: impl FnMut(&Channel, &str) -> Result<usize, E>,
) -> Result<(), E> {
    let mut skip = |object: &mut Object<'_>, name: &str, channel: Channel| {
        let Some(text) = object.get::<String>(name) else { return Ok(()) };
        let known = known(&channel, &text)?;
        if known > 0 {
            object.set(name, &text[known..]);
        }
        Ok(())
    };
    skip(choice, "text", Channel::Content)?;
    let Some(before) = choice.get::<Object<'_>>("delta") else { return Ok(()) };
    let mut delta = before.clone();
    delta.remove("role");
    for (name, _) in before.fields() {
        skip(&mut delta, name, channel_of(name))?;
    }
    if let Some(mut tool_calls) = before.get::<Vec<Object<'_>>>("tool_calls") {
        for call in &mut tool_calls {
            let Some(index) = call.get("index").filter(|index| *index < calls) else { continue };
            // Each server makes up its own id.
            ["id", "type"].into_iter().for_each(|name| call.remove(name));
            let mut function: Object<'_> = call.get("function").unwrap_or_default();
            for (name, channel) in tool_channels(index) {
                skip(&mut function, name, channel)?;
            }
            // Some clients replace the name with each piece instead of joining them.
            if !function.is_set("name") {
                function.remove("name");
            }
            call.set_json("function", function.to_json());
        }
        // Clients take another piece of an earlier call, even an empty one, for a call that is still open.
        tool_calls.retain(|call| {
            let function: Object<'_> = call.get("function").unwrap_or_default();
            call.is_set("id") || function.fields().any(|(_, json)| !is_empty(json))
        });
        if tool_calls.is_empty() {
            delta.remove("tool_calls");
        } else {
            delta.set_json("tool_calls", list_to_json(&tool_calls));
        }
    }
    choice.set_json("delta", delta.to_json());
    Ok(())
}

pub(crate) fn remove_role(choice: &mut Object<'_>) {
    if let Some(mut delta) = choice.get::<Object<'_>>("delta").filter(|delta| delta.is_set("role")) {
        delta.remove("role");
        choice.set_json("delta", delta.to_json());
    }
}

/// Puts `text` before the thoughts or the content of a choice.
pub(crate) fn prepend(choice: &mut Object<'_>, channel: &Channel, text: &str) {
    let prepend = |object: &mut Object<'_>, name: &str| {
        let rest: String = object.get(name).unwrap_or_default();
        object.set(name, [text, &rest].concat());
    };
    let Some(mut delta) = choice.get::<Object<'_>>("delta") else { return prepend(choice, "text") };
    prepend(&mut delta, if let Channel::Field(name) = channel { name } else { "content" });
    choice.set_json("delta", delta.to_json());
}

/// Turns the choice of a completion into that of a chat.
pub(crate) fn to_chat(choice: &mut Object<'_>) {
    let mut delta = Object::default();
    if let Some(Text(text)) = choice.get("text").filter(|Text(text)| !text.is_empty()) {
        delta.set("content", text);
    }
    choice.rename("text", "delta");
    choice.set_json("delta", delta.to_json());
    choice.remove(PROMPT_IDS);
}

fn channel_of(field: &str) -> Channel {
    if field == "content" { Channel::Content } else { Channel::Field(field.to_owned()) }
}

fn tool_channels(index: u32) -> [(&'static str, Channel); 2] {
    [("name", Channel::ToolName(index)), ("arguments", Channel::ToolArguments(index))]
}

/// vLLM sends them once: in the first chunk of a chat, or in the first choice of a completion.
pub(crate) const PROMPT_IDS: &str = "prompt_token_ids";
