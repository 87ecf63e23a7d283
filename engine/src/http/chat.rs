//! Makes the prompt of a chat, and decides what its response may have besides text.

use super::refusal::Refusal;
use super::served::Served;
use crate::grammar::Grammar;
use crate::json::JsonReader;
use crate::template::{ChatTemplate, Variables};
use crate::turn::{Markup, THINK, THINK_END, Thoughts};
use openai::{BadRequest, ChatRequest, Message};
use serde_json::Value;

#[derive(Debug)]
pub struct Chat {
    pub prompt: String,
    pub markup: Markup,
    pub grammar: Option<Grammar>,
}

pub fn prepare(served: &Served, request: &ChatRequest, created: u64) -> Result<Chat, Refusal> {
    let template = &served.template;
    let tools = request.tools.as_ref().filter(|tools| !tools.callable.is_empty());
    let must_call = tools.is_some_and(|tools| tools.is_required);
    let unsupported = |param, reason| Err(BadRequest::Unsupported { param, reason }.into());
    // A model that knows nothing of tools can still be made to call one.
    if tools.is_some() && !must_call && !template.knows_calls() {
        return unsupported(
            "tools",
            "its chat template does not describe them; force a call with tool_choice",
        );
    }
    // An empty message cannot be found in the prompt, so it is answered.
    let last = request.messages.last().map(|message| message.content.trim_start());
    let continued = last.filter(|text| request.continue_final_message && !text.is_empty());
    let opens_turn =
        if request.continue_final_message { continued.is_none() } else { request.add_generation_prompt };
    let mut variables = variables(request, opens_turn)?;
    let mut rendered = template.render(&variables, created);
    // Such a model must then be able to read the result.
    if rendered.is_err() && !template.knows_calls() && request.tools.is_some() {
        results_from_user(&mut variables);
        rendered = template.render(&variables, created);
    }
    let mut prompt = rendered?;
    if let Some(last) = continued {
        cut_after(&mut prompt, last)?;
    }
    let calls_max = tools.map_or(0, |tools| if tools.is_parallel { usize::MAX } else { 1 });
    let thoughts = thoughts(template, &prompt, continued.is_some());
    let markup = Markup { thoughts, calls_max, must_call };
    let grammar = Grammar::new(request.schema.as_ref(), tools.map_or(&[], |tools| &tools.callable), markup)?;
    for (param, is_set) in [
        ("ignore_eos", request.sampling.ignore_eos),
        ("min_tokens", request.sampling.min_tokens > 0),
        ("continue_final_message", request.continue_final_message),
    ] {
        if is_set && grammar.is_some() {
            return unsupported(
                param,
                "a schema or a forced call decides where the response begins and ends",
            );
        }
    }
    Ok(Chat { prompt, markup, grammar })
}

fn variables(request: &ChatRequest, opens_turn: bool) -> Result<Variables, BadRequest> {
    let mut json = JsonReader::default();
    let mut variables = Variables::new();
    // As in vLLM. This is how clients of the other APIs switch thoughts on and off.
    if let Some(effort) = &request.reasoning_effort {
        let effort = json.read(&effort.0, "reasoning_effort")?;
        let is_on = effort != "none";
        variables.insert("enable_thinking".to_owned(), is_on.into());
        variables.insert("reasoning_effort".to_owned(), effort);
    }
    if let Some(own) = &request.chat_template_kwargs {
        let param = "chat_template_kwargs";
        let Value::Object(own) = json.read(&own.0, param)? else {
            return Err(BadRequest::OutOfRange { param, expected: "an object" });
        };
        variables.extend(own);
    }
    // These come last, so that the client's own variables cannot replace them.
    let tools = request.tools.as_ref().map(|tools| json.read(&tools.json.0, "tools")).transpose()?;
    let messages = request.messages.iter().map(|one| message(one, &mut json)).collect::<Result<_, _>>()?;
    let fixed = [
        ("messages", Value::Array(messages)),
        ("tools", tools.unwrap_or_default()),
        ("add_generation_prompt", opens_turn.into()),
    ];
    variables.extend(fixed.map(|(name, value)| (name.to_owned(), value)));
    Ok(variables)
}

fn message(message: &Message, json: &mut JsonReader) -> Result<Value, BadRequest> {
    let texts = [("role", &message.role), ("content", &message.content)];
    let mut fields =
        Variables::from_iter(texts.map(|(name, text)| (name.to_owned(), Value::String(text.clone()))));
    for (name, value) in [
        ("name", message.name.as_ref()),
        ("reasoning_content", message.reasoning_content.as_ref().or(message.reasoning.as_ref())),
        ("tool_calls", message.tool_calls.as_ref()),
        ("tool_call_id", message.tool_call_id.as_ref()),
    ] {
        if let Some(value) = value {
            fields.insert(name.to_owned(), json.read(&value.0, "messages")?);
        }
    }
    if let Some(Value::Array(calls)) = fields.get_mut("tool_calls") {
        calls.iter_mut().for_each(parse_arguments);
    }
    Ok(Value::Object(fields))
}

fn results_from_user(variables: &mut Variables) {
    let messages = variables.get_mut("messages").and_then(Value::as_array_mut).into_iter().flatten();
    for result in messages.filter(|message| message["role"] == "tool") {
        result["role"] = "user".into();
    }
}

/// Templates expect an object, and the API has a text. That of a call that was cut off stays a text.
fn parse_arguments(call: &mut Value) {
    if let Some(arguments) = call.pointer_mut("/function/arguments")
        && let Value::String(text) = arguments
        && let Ok(parsed) = serde_json::from_str(text)
    {
        *arguments = parsed;
    }
}

/// Removes the end of the turn, so that the model continues it. Templates may trim a message.
fn cut_after(prompt: &mut String, last: &str) -> Result<(), BadRequest> {
    let trimmed = last.trim_end();
    let Some(at) = prompt.rfind(trimmed) else {
        let reason = "its chat template changes the final message";
        return Err(BadRequest::Unsupported { param: "continue_final_message", reason });
    };
    prompt.truncate(at + if prompt[at..].starts_with(last) { last.len() } else { trimmed.len() });
    Ok(())
}

fn thoughts(template: &ChatTemplate, prompt: &str, is_continued: bool) -> Thoughts {
    match prompt.trim_end() {
        _ if !template.knows_thoughts() => Thoughts::Never,
        prompt if prompt.ends_with(THINK) => Thoughts::Begun,
        // With empty thoughts in the prompt, a template switches them off.
        prompt if is_continued || prompt.ends_with(THINK_END) => Thoughts::Never,
        _ => Thoughts::Possible,
    }
}
