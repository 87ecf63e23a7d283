//! Applies quirks to a body, and finds what they have cost it.

use super::quirks::{self, EFFORT, Loss, QUIRKS};
use super::{Dialect, schemas};
use crate::json::{Object, list_to_json};
use crate::terms::Terms;
use serde_json::Value;

pub(super) enum Edit {
    /// The field is not added in the first place.
    None,
    Remove(&'static [&'static str]),
    Rename(&'static str, &'static str),
    /// Replaces these values of `reasoning_effort`, or removes the field.
    Effort(&'static [&'static str], Option<&'static str>),
    Body(fn(&mut Object<'_>, &Terms)),
    Functions(fn(&mut Object<'_>)),
    /// Drops keywords from the schemas of tools, by their names and values.
    Keywords(fn(&str, &str) -> bool),
    /// Edits each message in its place.
    Each(fn(&mut [Value])),
    Messages(fn(&mut Vec<Value>)),
}

/// The messages, parsed once for all quirks, beside a copy that shows whether they have changed.
type Messages = Option<(Vec<Value>, Vec<Value>)>;

/// Returns the losses that no top-level value shows.
pub(super) fn apply(dialect: &Dialect, body: &mut Object<'_>, terms: &Terms) -> Vec<&'static str> {
    let (mut messages, mut told): (Messages, _) = (None, Vec::new());
    for at in dialect.quirks.places().filter(|at| !QUIRKS[*at].is_for_translations || terms.is_translated) {
        let edit = &QUIRKS[at].edit;
        if matches!(edit, Edit::Each(_) | Edit::Messages(_)) {
            messages.get_or_insert_with(|| messages_twice(body));
        }
        let Loss::Told(loss) = QUIRKS[at].loss else {
            edit.apply(body, &mut messages, terms);
            continue;
        };
        let before = (body.clone(), outline(&messages));
        edit.apply(body, &mut messages, terms);
        let is_lost = match at {
            quirks::USAGE => terms.stream && !body.is_set("stream_options"),
            quirks::IDS => terms.stream && dialect.engine.is_some(),
            _ => before.0 != *body || before.1 != outline(&messages),
        };
        if is_lost && !told.contains(&loss) {
            told.push(loss);
        }
    }
    if let Some((edited, _)) = messages.filter(|(edited, before)| edited != before) {
        body.set("messages", edited);
    }
    told
}

impl Edit {
    fn apply(&self, body: &mut Object<'_>, messages: &mut Messages, terms: &Terms) {
        match *self {
            Self::None => {}
            Self::Remove(names) => names.iter().for_each(|name| body.remove(name)),
            Self::Rename(..) if terms.endpoint != openai::Endpoint::Chat => {}
            Self::Rename(from, to) if body.json(to).is_some() => body.remove(from),
            Self::Rename(from, to) => {
                body.remove(to);
                body.rename(from, to);
            }
            Self::Effort(from, _) if !body.get(EFFORT).is_some_and(|effort| from.contains(&effort)) => {}
            Self::Effort(_, Some(to)) => body.set(EFFORT, to),
            Self::Effort(_, None) => body.remove(EFFORT),
            Self::Body(edit) => edit(body, terms),
            Self::Functions(edit) => edit_functions(body, edit),
            Self::Keywords(drops) => {
                edit_functions(body, |it| schemas::prune(it, &mut |name, json| drops(name, json)));
            }
            Self::Each(edit) => messages.iter_mut().for_each(|(messages, _)| edit(messages)),
            Self::Messages(edit) => messages.iter_mut().for_each(|(messages, _)| edit(messages)),
        }
    }
}

/// For each message, its role and how many fields it has with its calls.
fn outline(messages: &Messages) -> Vec<(Value, usize)> {
    let fields = |value: &Value| value.as_object().map_or(0, serde_json::Map::len);
    let one = |message: &Value| {
        let calls = message["tool_calls"].as_array().into_iter().flatten();
        let in_calls: usize = calls.map(|call| fields(call) + fields(&call["function"])).sum();
        (message["role"].clone(), fields(message) + in_calls)
    };
    messages.iter().flat_map(|(messages, _)| messages).map(one).collect()
}

/// Options of the client's own stay. Otherwise it could provoke the rejection, and so choose an estimate as its bill.
pub(super) fn drop_plain_stream_options(body: &mut Object<'_>, terms: &Terms) {
    let options = body.get::<Object<'_>>("stream_options");
    if terms.stream && options.is_some_and(|options| options.to_json() == crate::terms::WITH_USAGE) {
        body.remove("stream_options");
    }
}

pub(super) fn drop_priority_of_class(body: &mut Object<'_>, terms: &Terms) {
    if terms.policy.engine_priority == types::intent::EnginePriority::Class {
        body.remove("priority");
    }
}

pub(super) fn offer_only_chosen(body: &mut Object<'_>, _: &Terms) {
    let name = |tool: &Object<'_>| tool.get::<Object<'_>>("function")?.get::<String>("name");
    let Some(chosen) = body.get("tool_choice").as_ref().and_then(name) else { return };
    let mut tools: Vec<Object<'_>> = body.get("tools").unwrap_or_default();
    tools.retain(|tool| name(tool).as_ref() == Some(&chosen));
    if !tools.is_empty() {
        let tools = list_to_json(&tools);
        body.set_json("tools", tools);
        body.set("tool_choice", "required");
    }
}

fn messages_twice(body: &Object<'_>) -> (Vec<Value>, Vec<Value>) {
    let messages =
        body.get("messages").filter(|all: &Vec<Value>| all.iter().all(Value::is_object)).unwrap_or_default();
    (messages.clone(), messages)
}

fn edit_functions(body: &mut Object<'_>, edit: impl Fn(&mut Object<'_>)) {
    let Some(before) = body.get::<Vec<Object<'_>>>("tools") else { return };
    let mut tools = before.clone();
    for (tool, before) in tools.iter_mut().zip(&before) {
        let Some(function) = before.get::<Object<'_>>("function") else { continue };
        let mut edited = function.clone();
        edit(&mut edited);
        if edited != function {
            tool.set_json("function", edited.to_json());
        }
    }
    if tools != before {
        let tools = list_to_json(&tools);
        body.set_json("tools", tools);
    }
}

pub(super) fn make_plain(function: &mut Object<'_>) {
    if !function.is_set("strict") {
        function.remove("strict");
    }
    if let Some(mut schema) =
        function.get::<Object<'_>>("parameters").filter(|schema| schema.is_set("$schema"))
    {
        schema.remove("$schema");
        let schema = schema.to_json();
        function.set_json("parameters", schema);
    }
}
