//! What servers reject although it is valid, the words by which they say so, and what the edge sends instead.
//!
//! No quirk drops a requirement of the client, such as `response_format`, `tool_choice` or `strict: true`.

use super::turns;
use crate::json::{Object, list_to_json};
use crate::terms::Terms;
use serde_json::Value;

pub(super) struct Quirk {
    pub(super) name: &'static str,
    /// For operators.
    pub(super) effect: &'static str,
    /// A rejection names the quirk if it has all words of one of these lists.
    says: &'static [&'static [&'static str]],
    /// When it is tried for a rejection that names nothing.
    pub(super) guess: Option<Guess>,
    pub(super) scope: Scope,
    edit: Edit,
}

/// The order in which quirks are guessed: what loses least comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Guess {
    Fields,
    Hints,
    Turns,
    Ids,
    Usage,
    /// Last, because it takes back a guess of `Fields`.
    OtherLimit,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    /// The edge writes the field in the same way for all, so what two tenants have met holds for all.
    Server,
    Tenant,
    /// In a chat, the client has written the field itself, and gets the error.
    Translations,
}

enum Edit {
    /// The field is not added in the first place.
    None,
    Remove(&'static [&'static str]),
    Rename(&'static str, &'static str),
    /// Replaces these values of `reasoning_effort`, or removes the field.
    Effort(&'static [&'static str], Option<&'static str>),
    Body(fn(&mut Object<'_>, &Terms)),
    Functions(fn(&mut Object<'_>)),
    /// Edits each message in its place.
    Each(fn(&mut [Value])),
    Messages(fn(&mut Vec<Value>)),
}

/// A set of quirks, by their places in [`QUIRKS`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Quirks(u64);

pub(super) const USAGE: usize = 0;
pub(super) const IDS: usize = 1;
const OLD_LIMIT: usize = 2;
const NEW_LIMIT: usize = 3;

/// The server lists the efforts that it knows, or speaks of the value.
const OTHER_EFFORT: &[&[&str]] =
    &[&["effort", "medium"], &["think", "medium"], &["effort", "value"], &["think", "value"]];
const EFFORTS: &[&str] = &["none", "minimal", "low", "medium", "high", "xhigh", "max"];

const fn effort(
    name: &'static str,
    effect: &'static str,
    from: &'static [&str],
    to: Option<&'static str>,
) -> Quirk {
    Quirk {
        name,
        effect,
        says: OTHER_EFFORT,
        guess: None,
        scope: Scope::Tenant,
        edit: Edit::Effort(from, to),
    }
}

/// They are applied in this order, and the first that a rejection names is tried first.
pub(super) static QUIRKS: [Quirk; 34] = [
    Quirk {
        name: "no-stream-options",
        effect: "does not ask for usage in streams",
        says: &[&["stream_options"], &["include_usage"]],
        guess: Some(Guess::Usage),
        scope: Scope::Server,
        edit: Edit::Body(drop_plain_stream_options),
    },
    Quirk {
        name: "no-token-ids",
        effect: "does not ask for token ids, so streams are not resumed",
        says: &[&["return_token_ids"], &["n_probs"], &["post_sampling_probs"]],
        guess: Some(Guess::Ids),
        scope: Scope::Tenant,
        edit: Edit::None,
    },
    Quirk {
        name: "only-max-tokens",
        effect: "sends the token limit as `max_tokens` alone",
        says: &[&["max_completion_tokens"]],
        guess: Some(Guess::Fields),
        scope: Scope::Server,
        edit: Edit::Rename("max_completion_tokens", "max_tokens"),
    },
    Quirk {
        name: "only-max-completion-tokens",
        effect: "sends the token limit as `max_completion_tokens` alone",
        says: &[
            &["max_tokens", "instead"],
            &["max_tokens", "unsupported_parameter"],
            &["max_tokens", "deprecated"],
        ],
        guess: Some(Guess::OtherLimit),
        scope: Scope::Server,
        edit: Edit::Rename("max_tokens", "max_completion_tokens"),
    },
    Quirk {
        name: "no-priority",
        effect: "leaves out the `priority` of the tenant's class",
        says: &[&["priority"]],
        guess: None,
        scope: Scope::Tenant,
        edit: Edit::Body(drop_priority_of_class),
    },
    effort(
        "no-effort-max",
        "lowers the efforts `max` and `xhigh` to `high`",
        &["max", "xhigh"],
        Some("high"),
    ),
    effort("no-effort-high", "lowers the effort `high` to `medium`", &["high"], Some("medium")),
    effort("no-effort-medium", "lowers the effort `medium` to `low`", &["medium"], Some("low")),
    effort(
        "no-effort-none",
        "sends `low` for the efforts `none` and `minimal`",
        &["none", "minimal"],
        Some("low"),
    ),
    effort("no-effort-low", "leaves out the effort `low`", &["low"], None),
    Quirk {
        name: "no-effort-with-tools",
        effect: "sends the effort `none` if the request has tools",
        says: &[&["tools", "effort to 'none'"]],
        guess: None,
        scope: Scope::Tenant,
        edit: Edit::Body(|body, _| {
            if body.is_set("tools") {
                body.set(EFFORT, "none");
            }
        }),
    },
    Quirk {
        name: "no-effort",
        effect: "leaves out `reasoning_effort`",
        says: &[&["effort"], &["support", "thinking"], &["support", "reasoning "]],
        guess: Some(Guess::Hints),
        scope: Scope::Tenant,
        edit: Edit::Effort(EFFORTS, None),
    },
    Quirk {
        name: "no-verbosity",
        effect: "leaves out `verbosity`",
        says: &[&["verbosity"]],
        guess: Some(Guess::Hints),
        scope: Scope::Translations,
        edit: Edit::Remove(&["verbosity"]),
    },
    Quirk {
        name: "default-sampling",
        effect: "leaves out `temperature` and `top_p`",
        says: &[
            &["temperature", "support"],
            &["temperature", "only 1"],
            &["top_p", "support"],
            &["top_p", "both"],
        ],
        guess: None,
        scope: Scope::Translations,
        edit: Edit::Remove(&["temperature", "top_p"]),
    },
    Quirk {
        name: "no-top-k",
        effect: "leaves out `top_k`",
        says: &[
            &["top_k", "unknown"],
            &["top_k", "unrecognized"],
            &["top_k", "support"],
            &["top_k", "extra"],
        ],
        guess: None,
        scope: Scope::Translations,
        edit: Edit::Remove(&["top_k"]),
    },
    Quirk {
        name: "no-parallel-tool-calls",
        effect: "leaves out `parallel_tool_calls`",
        says: &[&["parallel_tool_calls"], &["parallel tool"]],
        guess: Some(Guess::Hints),
        scope: Scope::Translations,
        edit: Edit::Remove(&["parallel_tool_calls"]),
    },
    Quirk {
        name: "no-prefill-flags",
        effect: "leaves out `continue_final_message` and `add_generation_prompt`",
        says: &[&["continue_final_message"], &["add_generation_prompt"]],
        guess: Some(Guess::Hints),
        scope: Scope::Translations,
        edit: Edit::Remove(&["continue_final_message", "add_generation_prompt"]),
    },
    Quirk {
        name: "no-user",
        effect: "leaves out `user` and `prompt_cache_key`",
        says: &[&["user", "extra"], &["user", "unknown"], &["user", "unrecognized"], &["prompt_cache_key"]],
        guess: Some(Guess::Fields),
        scope: Scope::Translations,
        edit: Edit::Remove(&["user", "prompt_cache_key"]),
    },
    Quirk {
        name: "plain-functions",
        effect: "leaves `strict: false` and `$schema` out of tools",
        says: &[&["strict"], &["$schema"]],
        guess: Some(Guess::Fields),
        scope: Scope::Translations,
        edit: Edit::Functions(make_plain),
    },
    Quirk {
        name: "needs-descriptions",
        effect: "gives each function a `description`",
        says: &[&["description"]],
        guess: None,
        scope: Scope::Translations,
        edit: Edit::Functions(|function| {
            if !function.is_set("description") {
                function.set_json("description", function.json("name").unwrap_or("null").to_owned());
            }
        }),
    },
    Quirk {
        name: "no-named-tool-choice",
        effect: "offers only the chosen function, with `required`",
        says: &[&["tool_choice", "support"], &["tool_choice", "object"]],
        guess: None,
        scope: Scope::Tenant,
        edit: Edit::Body(offer_only_chosen),
    },
    Quirk {
        name: "needs-reasoning-content",
        effect: "gives each turn with tool calls a `reasoning_content`",
        says: &[&["reasoning_content", "missing"], &["reasoning_content", "must be passed"]],
        guess: None,
        scope: Scope::Tenant,
        edit: Edit::Each(turns::add_reasoning_content),
    },
    Quirk {
        name: "needs-thought-signature",
        effect: "marks tool calls of other models as Gemini asks",
        says: &[&["thought_signature", "missing"]],
        guess: None,
        scope: Scope::Tenant,
        edit: Edit::Each(turns::add_thought_signature),
    },
    Quirk {
        name: "no-reasoning-content",
        effect: "leaves `reasoning_content` out of earlier turns",
        says: &[&["reasoning_content"]],
        guess: Some(Guess::Hints),
        scope: Scope::Tenant,
        edit: Edit::Each(|messages| turns::remove(messages, "reasoning_content")),
    },
    Quirk {
        name: "no-reasoning",
        effect: "leaves `reasoning` out of earlier turns",
        says: &[&["messages", "reasoning"], &["reasoning", "unknown"], &["reasoning", "extra"]],
        guess: Some(Guess::Hints),
        scope: Scope::Tenant,
        edit: Edit::Each(|messages| turns::remove(messages, "reasoning")),
    },
    Quirk {
        name: "no-attachments",
        effect: "leaves out what other servers have attached to their turns",
        says: &[
            &["messages", "extra"],
            &["messages", "unknown"],
            &["messages", "unsupported"],
            &["extra_content"],
        ],
        guess: Some(Guess::Hints),
        scope: Scope::Tenant,
        edit: Edit::Each(turns::remove_attachments),
    },
    Quirk {
        name: "no-null-content",
        effect: "sends an empty `content` with tool calls",
        says: &[
            &["content", "null"],
            &["content", "none"],
            &["content", "required"],
            &["content", "missing"],
        ],
        guess: Some(Guess::Turns),
        scope: Scope::Tenant,
        edit: Edit::Each(turns::fill_content),
    },
    Quirk {
        name: "no-empty-results",
        effect: "puts an empty result of a tool in words",
        says: &[&["content", "empty"]],
        guess: Some(Guess::Turns),
        scope: Scope::Tenant,
        edit: Edit::Each(turns::fill_results),
    },
    Quirk {
        name: "one-call-per-turn",
        effect: "gives each earlier tool call a turn of its own",
        says: &[&["single tool"], &["one tool call"]],
        guess: None,
        scope: Scope::Tenant,
        edit: Edit::Messages(turns::split_calls),
    },
    Quirk {
        name: "needs-result-names",
        effect: "gives each result the `name` of its tool",
        says: &[&["function_response", "name"], &["tool", "name", "required"], &["tool", "name", "missing"]],
        guess: None,
        scope: Scope::Tenant,
        edit: Edit::Each(turns::name_results),
    },
    Quirk {
        name: "short-call-ids",
        effect: "makes the ids of tool calls unique, of nine letters and digits",
        says: &[
            &["call id"],
            &["duplicate id"],
            &["tool_use", "id"],
            &["call", "id", "unique"],
            &["call", "id", "duplicate"],
            &["call_id", "long"],
            &["call_id", "length"],
            &["tool_calls", ".id"],
        ],
        guess: Some(Guess::Turns),
        scope: Scope::Tenant,
        edit: Edit::Each(turns::shorten_call_ids),
    },
    Quirk {
        name: "alternating-roles",
        effect: "joins turns of one role, and puts one of the assistant between a tool and the user",
        says: &[
            &["alternate"],
            &["role", "after"],
            &["role", "developer"],
            &["system", "beginning"],
            &["successive"],
        ],
        guess: Some(Guess::Turns),
        scope: Scope::Tenant,
        edit: Edit::Messages(turns::alternate),
    },
    Quirk {
        name: "no-tool-role",
        effect: "sends the results of tools as turns of the user",
        says: &[&["alternate"], &["role", "tool"], &["only user", "roles"]],
        guess: None,
        scope: Scope::Tenant,
        edit: Edit::Messages(|messages| turns::as_user(messages, "tool")),
    },
    Quirk {
        name: "no-system-role",
        effect: "sends the system prompt in the first turn of the user",
        says: &[
            &["system", "role"],
            &["system", "support"],
            &["alternate"],
            &["only user", "roles"],
            &["developer instruction"],
        ],
        guess: Some(Guess::Turns),
        scope: Scope::Tenant,
        edit: Edit::Messages(|messages| turns::as_user(messages, "system")),
    },
];

impl Quirk {
    pub(super) fn is_named_in(&self, words: &str) -> bool {
        self.says.iter().any(|all| all.iter().all(|word| words.contains(word)))
    }
}

/// The quirks that a rejection names. A server that wants the newer name of the limit names both.
pub(super) fn named_in(words: &str) -> impl Iterator<Item = usize> {
    let is_named = |at: usize| QUIRKS[at].is_named_in(words);
    (0..QUIRKS.len()).filter(move |at| is_named(*at) && !(*at == OLD_LIMIT && is_named(NEW_LIMIT)))
}

pub(super) fn opposite(at: usize) -> Option<usize> {
    match at {
        OLD_LIMIT => Some(NEW_LIMIT),
        NEW_LIMIT => Some(OLD_LIMIT),
        _ => None,
    }
}

impl Quirks {
    pub(super) fn is_empty(self) -> bool {
        self.0 == 0
    }

    pub(super) fn has(self, at: usize) -> bool {
        self.0 & 1 << at != 0
    }

    /// If two quirks contradict each other, the one that is added last counts.
    #[must_use]
    pub(super) fn with(self, at: usize) -> Self {
        Self(self.0 & !opposite(at).map_or(0, |other| 1 << other) | 1 << at)
    }

    pub(super) fn apply(self, body: &mut Object<'_>, terms: &Terms) {
        // Parsed once for all quirks, beside a copy that shows whether they have changed anything.
        let mut messages: Option<(Vec<Value>, Vec<Value>)> = None;
        let quirks = QUIRKS.iter().enumerate().filter(|(at, _)| self.has(*at)).map(|(_, quirk)| quirk);
        for quirk in quirks.filter(|quirk| quirk.scope != Scope::Translations || terms.is_translated) {
            match quirk.edit {
                Edit::None => {}
                Edit::Remove(names) => names.iter().for_each(|name| body.remove(name)),
                Edit::Rename(..) if terms.endpoint != openai::Endpoint::Chat => {}
                Edit::Rename(from, to) if body.json(to).is_some() => body.remove(from),
                Edit::Rename(from, to) => {
                    body.remove(to);
                    body.rename(from, to);
                }
                Edit::Effort(from, _) if !body.get(EFFORT).is_some_and(|effort| from.contains(&effort)) => {}
                Edit::Effort(_, Some(to)) => body.set(EFFORT, to),
                Edit::Effort(_, None) => body.remove(EFFORT),
                Edit::Body(edit) => edit(body, terms),
                Edit::Functions(edit) => edit_functions(body, edit),
                Edit::Each(edit) => edit(&mut messages.get_or_insert_with(|| messages_twice(body)).0),
                Edit::Messages(edit) => edit(&mut messages.get_or_insert_with(|| messages_twice(body)).0),
            }
        }
        if let Some((edited, _)) = messages.filter(|(edited, before)| edited != before) {
            body.set("messages", edited);
        }
    }
}

/// Options of the client's own stay. Otherwise it could provoke the rejection, and so choose an estimate as its bill.
fn drop_plain_stream_options(body: &mut Object<'_>, terms: &Terms) {
    let options = body.get::<Object<'_>>("stream_options");
    if terms.stream && options.is_some_and(|options| options.to_json() == crate::terms::WITH_USAGE) {
        body.remove("stream_options");
    }
}

fn drop_priority_of_class(body: &mut Object<'_>, terms: &Terms) {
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

fn edit_functions(body: &mut Object<'_>, edit: fn(&mut Object<'_>)) {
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

fn make_plain(function: &mut Object<'_>) {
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

const EFFORT: &str = "reasoning_effort";
