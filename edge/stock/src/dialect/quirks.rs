//! What servers reject although it is valid, the words by which they say so, and what the edge sends instead.
//!
//! No quirk drops a requirement of the client, such as `response_format`, `tool_choice` or `strict: true`.

use super::change::Change;
use super::edits::{self, Edit};
use super::probe::{schema, tool, turns};
use super::{schemas, turns};
use crate::json::Object;

pub(super) struct Quirk {
    pub(super) name: &'static str,
    /// For operators.
    pub(super) effect: &'static str,
    /// A rejection names the quirk if it has all words of one of these lists.
    says: &'static [&'static [&'static str]],
    /// Probes also look for it when a rejection names nothing.
    pub(super) is_guessed: bool,
    /// In a chat, the client has written the field itself, and gets the error.
    pub(super) is_for_translations: bool,
    pub(super) loss: Loss,
    sample: Sample,
    pub(super) edit: Edit,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Loss {
    Nothing,
    /// The client is told the new value of the field.
    Value,
    /// The client is told this.
    Told(&'static str),
}

/// The fields of a probe that a server with the quirk rejects.
enum Sample {
    Json(&'static str),
    /// These fields of the request, with their values.
    Values(&'static [&'static str]),
    Constraints,
}

/// A set of quirks, by their places in [`QUIRKS`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Quirks(u64);

pub(super) const USAGE: usize = 0;
pub(super) const IDS: usize = 1;
const OLD_LIMIT: usize = 2;
const NEW_LIMIT: usize = 3;
/// It loses the limit at a server that ignores the newer name.
pub(super) const RENAMES_LIMIT: Change = Change::Quirk(NEW_LIMIT);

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
    let (loss, sample, edit) = (Loss::Value, Sample::Values(&[EFFORT]), Edit::Effort(from, to));
    Quirk { name, effect, says: OTHER_EFFORT, loss, sample, edit, ..NAMED }
}

const NAMED: Quirk = Quirk {
    name: "",
    effect: "",
    says: &[],
    is_guessed: false,
    is_for_translations: false,
    loss: Loss::Nothing,
    sample: Sample::Json("{}"),
    edit: Edit::None,
};
const GUESSED: Quirk = Quirk { is_guessed: true, ..NAMED };

/// They are applied in this order, and the first that a rejection names is tried first.
pub(super) static QUIRKS: [Quirk; 40] = [
    Quirk {
        name: "no-stream-options",
        effect: "does not ask for usage in streams",
        says: &[&["stream_options"], &["include_usage"]],
        loss: Loss::Told("stream_options=omitted"),
        sample: Sample::Json(r#"{"stream":true}"#),
        edit: Edit::Body(edits::drop_plain_stream_options),
        ..GUESSED
    },
    Quirk {
        name: "no-token-ids",
        effect: "does not ask for token ids, so streams are not resumed",
        says: &[&["return_token_ids"], &["n_probs"], &["post_sampling_probs"]],
        loss: Loss::Told("token_ids=omitted"),
        sample: Sample::Json(r#"{"stream":true}"#),
        edit: Edit::None,
        ..GUESSED
    },
    Quirk {
        name: "only-max-tokens",
        effect: "sends the token limit as `max_tokens` alone",
        says: &[&["max_completion_tokens"]],
        sample: Sample::Json(r#"{"max_completion_tokens":16}"#),
        edit: Edit::Rename("max_completion_tokens", "max_tokens"),
        ..GUESSED
    },
    Quirk {
        name: "only-max-completion-tokens",
        effect: "sends the token limit as `max_completion_tokens` alone",
        says: &[
            &["max_tokens", "instead"],
            &["max_tokens", "unsupported_parameter"],
            &["max_tokens", "deprecated"],
        ],
        edit: Edit::Rename("max_tokens", "max_completion_tokens"),
        ..GUESSED
    },
    Quirk {
        name: "no-priority",
        effect: "leaves out the `priority` of the tenant's class",
        says: &[&["priority"]],
        loss: Loss::Told("priority=omitted"),
        sample: Sample::Json(r#"{"priority":1}"#),
        edit: Edit::Body(edits::drop_priority_of_class),
        ..NAMED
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
        loss: Loss::Value,
        sample: Sample::Values(&["reasoning_effort"]),
        edit: Edit::Body(|body, _| {
            if body.is_set("tools") {
                body.set(EFFORT, "none");
            }
        }),
        ..NAMED
    },
    Quirk {
        name: "no-effort",
        effect: "leaves out `reasoning_effort`",
        says: &[&["effort"], &["support", "thinking"], &["support", "reasoning "]],
        loss: Loss::Value,
        sample: Sample::Values(&["reasoning_effort"]),
        edit: Edit::Effort(EFFORTS, None),
        ..GUESSED
    },
    Quirk {
        name: "no-verbosity",
        effect: "leaves out `verbosity`",
        says: &[&["verbosity"]],
        is_for_translations: true,
        loss: Loss::Value,
        sample: Sample::Values(&["verbosity"]),
        edit: Edit::Remove(&["verbosity"]),
        ..GUESSED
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
        is_for_translations: true,
        loss: Loss::Value,
        sample: Sample::Values(&["temperature", "top_p", EFFORT]),
        edit: Edit::Remove(&["temperature", "top_p"]),
        ..NAMED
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
        is_for_translations: true,
        loss: Loss::Value,
        sample: Sample::Values(&["top_k"]),
        edit: Edit::Remove(&["top_k"]),
        ..NAMED
    },
    Quirk {
        name: "no-parallel-tool-calls",
        effect: "leaves out `parallel_tool_calls`",
        says: &[&["parallel_tool_calls"], &["parallel tool"]],
        is_for_translations: true,
        loss: Loss::Value,
        sample: Sample::Values(&["parallel_tool_calls"]),
        edit: Edit::Remove(&["parallel_tool_calls"]),
        ..GUESSED
    },
    Quirk {
        name: "no-prefill-flags",
        effect: "leaves out `continue_final_message` and `add_generation_prompt`",
        says: &[&["continue_final_message"], &["add_generation_prompt"]],
        is_for_translations: true,
        loss: Loss::Value,
        sample: Sample::Json(r#"{"continue_final_message":false,"add_generation_prompt":true}"#),
        edit: Edit::Remove(&["continue_final_message", "add_generation_prompt"]),
        ..GUESSED
    },
    Quirk {
        name: "no-user",
        effect: "leaves out `user` and `prompt_cache_key`",
        says: &[&["user", "extra"], &["user", "unknown"], &["user", "unrecognized"], &["prompt_cache_key"]],
        is_for_translations: true,
        sample: Sample::Json(r#"{"user":"rhumb"}"#),
        edit: Edit::Remove(&["user", "prompt_cache_key"]),
        ..GUESSED
    },
    Quirk {
        name: "plain-functions",
        effect: "leaves `strict: false` and `$schema` out of tools",
        says: &[&["strict"], &["$schema"]],
        is_for_translations: true,
        sample: Sample::Json(concat!(
            r#"{"tools":"#,
            tool!(
                r#""description":"Tells the time","strict":false,"parameters":"#,
                r##"{"$schema":"http://json-schema.org/draft-07/schema#","type":"object","properties":{}}"##
            ),
            "}"
        )),
        edit: Edit::Functions(edits::make_plain),
        ..GUESSED
    },
    Quirk {
        name: "needs-descriptions",
        effect: "gives each function a `description`",
        says: &[&["description"]],
        is_for_translations: true,
        sample: Sample::Json(concat!(
            r#"{"tools":"#,
            tool!(r#""parameters":{"type":"object","properties":{}}"#),
            "}"
        )),
        edit: Edit::Functions(|function| {
            if !function.is_set("description") {
                function.set_json("description", function.json("name").unwrap_or("null").to_owned());
            }
        }),
        ..NAMED
    },
    Quirk {
        name: "no-unanchored-patterns",
        effect: "leaves a `pattern` without `^` and `$` out of tools",
        says: &[&["pattern", "start with"], &["pattern", "anchor"]],
        loss: Loss::Told("tools.pattern=omitted"),
        sample: Sample::Json(schema!(r#"{"type":"string","pattern":"a"}"#)),
        edit: Edit::Keywords(schemas::is_unanchored),
        ..GUESSED
    },
    Quirk {
        name: "no-large-bounds",
        effect: "leaves bounds of 2,000 characters or items and more out of tools",
        says: &[&["grammar"], &["repetition", "exceed"]],
        loss: Loss::Told("tools.bounds=omitted"),
        sample: Sample::Json(schema!(r#"{"type":"string","maxLength":2000}"#)),
        edit: Edit::Keywords(schemas::is_large_bound),
        ..GUESSED
    },
    Quirk {
        name: "plain-schemas",
        effect: "leaves all keywords that only narrow values out of tools",
        says: &[
            &["grammar"],
            &["schema", "conversion"],
            &["schema", "support"],
            &["schema", "invalid"],
            &["parameters", "unknown"],
            &["parameters", "support"],
            &["tools[", "unknown name"],
            &["keyword", "support"],
        ],
        loss: Loss::Told("tools.constraints=omitted"),
        sample: Sample::Constraints,
        edit: Edit::Keywords(schemas::is_constraint),
        ..GUESSED
    },
    Quirk {
        name: "no-named-tool-choice",
        effect: "offers only the chosen function, with `required`",
        says: &[&["tool_choice", "support"], &["tool_choice", "object"]],
        sample: Sample::Json(r#"{"tool_choice":{"type":"function","function":{"name":"now"}}}"#),
        edit: Edit::Body(edits::offer_only_chosen),
        ..NAMED
    },
    Quirk {
        name: "needs-reasoning-content",
        effect: "gives each turn with tool calls a `reasoning_content`",
        says: &[&["reasoning_content", "missing"], &["reasoning_content", "must be passed"]],
        sample: Sample::Json(turns!(user, call, result)),
        edit: Edit::Each(turns::add_reasoning_content),
        ..NAMED
    },
    Quirk {
        name: "needs-thought-signature",
        effect: "marks tool calls of other models as Gemini asks",
        says: &[&["thought_signature", "missing"]],
        sample: Sample::Json(turns!(user, call, result)),
        edit: Edit::Each(turns::add_thought_signature),
        ..NAMED
    },
    Quirk {
        name: "no-reasoning-content",
        effect: "leaves `reasoning_content` out of earlier turns",
        says: &[&["reasoning_content"]],
        loss: Loss::Told("messages.reasoning_content=omitted"),
        sample: Sample::Json(turns!(
            user,
            r#"{"role":"assistant","content":"OK","reasoning_content":"Easy."}"#,
            user
        )),
        edit: Edit::Each(|messages| turns::remove(messages, "reasoning_content")),
        ..GUESSED
    },
    Quirk {
        name: "no-reasoning",
        effect: "leaves `reasoning` out of earlier turns",
        says: &[&["messages", "reasoning"], &["reasoning", "unknown"], &["reasoning", "extra"]],
        loss: Loss::Told("messages.reasoning=omitted"),
        sample: Sample::Json(turns!(
            user,
            r#"{"role":"assistant","content":"OK","reasoning":"Easy."}"#,
            user
        )),
        edit: Edit::Each(|messages| turns::remove(messages, "reasoning")),
        ..GUESSED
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
        loss: Loss::Told("messages.attachments=omitted"),
        sample: Sample::Json(turns!(
            user,
            r#"{"role":"assistant","content":"OK","extra_content":{"google":{}}}"#,
            user
        )),
        edit: Edit::Each(turns::remove_attachments),
        ..GUESSED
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
        sample: Sample::Json(turns!(user, [r#""content":null"#, r#""id":"call00001""#], result)),
        edit: Edit::Each(turns::fill_content),
        ..GUESSED
    },
    Quirk {
        name: "no-empty-results",
        effect: "puts an empty result of a tool in words",
        says: &[&["content", "empty"]],
        sample: Sample::Json(turns!(
            user,
            call,
            r#"{"role":"tool","tool_call_id":"call00001","content":""}"#
        )),
        edit: Edit::Each(turns::fill_results),
        ..GUESSED
    },
    Quirk {
        name: "one-call-per-turn",
        effect: "gives each earlier tool call a turn of its own",
        says: &[&["single tool"], &["one tool call"]],
        sample: Sample::Json(turns!(
            user,
            [r#""content":"OK""#, r#""id":"call00001""#, r#"},{"id":"call00002""#],
            result,
            r#"{"role":"tool","tool_call_id":"call00002","content":"noon"}"#
        )),
        edit: Edit::Messages(turns::split_calls),
        ..NAMED
    },
    Quirk {
        name: "needs-result-names",
        effect: "gives each result the `name` of its tool",
        says: &[&["function_response", "name"], &["tool", "name", "required"], &["tool", "name", "missing"]],
        sample: Sample::Json(turns!(user, call, result)),
        edit: Edit::Each(turns::name_results),
        ..NAMED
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
        sample: Sample::Json(turns!(
            user,
            call,
            result,
            call,
            result,
            [r#""content":"OK""#, r#""id":"functions.now:0123456789012345678901234567890""#],
            r#"{"role":"tool","tool_call_id":"functions.now:0123456789012345678901234567890","content":"noon"}"#
        )),
        edit: Edit::Each(turns::shorten_call_ids),
        ..GUESSED
    },
    Quirk {
        name: "no-developer-role",
        effect: "sends turns of the developer as those of the system",
        says: &[&["role", "developer"], &["alternate"], &["unexpected", "role"]],
        sample: Sample::Json(turns!(r#"{"role":"developer","content":"Be brief."}"#, user)),
        edit: Edit::Each(turns::developer_as_system),
        ..GUESSED
    },
    Quirk {
        name: "no-user-after-tool",
        effect: "puts a turn of the assistant between a tool and the user",
        says: &[&["alternate"], &["role", "after"]],
        sample: Sample::Json(turns!(user, call, result, user)),
        edit: Edit::Messages(turns::answer_results),
        ..GUESSED
    },
    Quirk {
        name: "system-role-first",
        effect: "sends later turns of the system as those of the user",
        says: &[&["alternate"], &["role", "after"], &["system", "beginning"]],
        loss: Loss::Told("messages.system=user"),
        sample: Sample::Json(turns!(user, assistant, r#"{"role":"system","content":"Be brief."}"#, user)),
        edit: Edit::Messages(turns::late_system_as_user),
        ..GUESSED
    },
    Quirk {
        name: "alternating-roles",
        effect: "joins turns of one role",
        says: &[&["alternate"], &["role", "after"], &["successive"], &["system", "beginning"]],
        sample: Sample::Json(turns!(
            r#"{"role":"system","content":"Be brief."}"#,
            r#"{"role":"system","content":"Be brief."}"#,
            user,
            user
        )),
        edit: Edit::Messages(turns::join),
        ..GUESSED
    },
    Quirk {
        name: "no-tool-role",
        effect: "sends the results of tools as turns of the user",
        says: &[&["alternate"], &["role", "tool"], &["only user", "roles"]],
        loss: Loss::Told("messages.tool=user"),
        sample: Sample::Json(turns!(user, call, result)),
        edit: Edit::Messages(|messages| turns::as_user(messages, "tool")),
        ..NAMED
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
        loss: Loss::Told("messages.system=user"),
        sample: Sample::Json(turns!(r#"{"role":"system","content":"Be brief."}"#, user)),
        edit: Edit::Messages(|messages| turns::as_user(messages, "system")),
        ..GUESSED
    },
];

impl Quirk {
    pub(super) fn is_named_in(&self, words: &str) -> bool {
        self.says.iter().any(|all| all.iter().all(|word| words.contains(word)))
    }

    pub(super) fn copies_keywords(&self) -> bool {
        matches!(self.sample, Sample::Constraints)
    }

    /// `None` if the request has a value that may be a client's text.
    pub(super) fn sample(&self, request: &Object<'_>) -> Option<String> {
        let is_plain = |json: &str| {
            json.len() <= 24 && json.parse::<f64>().is_ok()
                || matches!(json, "true" | "false")
                || EFFORTS.contains(&json.trim_matches('"'))
        };
        match self.sample {
            Sample::Json(json) => Some(json.to_owned()),
            Sample::Constraints => schemas::sample(request),
            Sample::Values(names) => {
                let mut sample = Object::default();
                for (name, json) in names.iter().filter_map(|name| Some((name, request.json(name)?))) {
                    // Numbers are many, and only changes that a rejection names have a limit on their probes.
                    let is_listed = !self.is_guessed || json.parse::<f64>().is_err();
                    sample.set_json(name, (is_plain(json) && is_listed).then(|| json.to_owned())?);
                }
                Some(sample.to_json())
            }
        }
    }
}

/// The quirks that a rejection names. A server that wants the newer name of the limit names both.
pub(super) fn named_in(words: &str) -> impl Iterator<Item = usize> {
    let is_named = |at: usize| QUIRKS[at].is_named_in(words);
    (0..QUIRKS.len()).filter(move |at| is_named(*at) && !(*at == OLD_LIMIT && is_named(NEW_LIMIT)))
}

/// The name of the limit comes first, because each other probe has one.
pub(super) fn guessed() -> impl Iterator<Item = usize> {
    [NEW_LIMIT].into_iter().chain((0..QUIRKS.len()).filter(|at| QUIRKS[*at].is_guessed && *at != NEW_LIMIT))
}

fn opposite(at: usize) -> Option<usize> {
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

    pub(super) fn places(self) -> impl Iterator<Item = usize> {
        (0..(u64::BITS - self.0.leading_zeros()) as usize).filter(move |at| self.has(*at))
    }

    /// If two quirks contradict each other, the one that is added last counts.
    #[must_use]
    pub(super) fn with(self, at: usize) -> Self {
        Self(self.0 & !opposite(at).map_or(0, |other| 1 << other) | 1 << at)
    }
}

pub(super) const EFFORT: &str = "reasoning_effort";
