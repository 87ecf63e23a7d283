//! The chat of the next round: that of the last one, with the model's turn and the results of its calls.
//!
//! The earlier messages keep their bytes, so engines find the prompt in their caches.

use super::{NextRound, Round};
use crate::translate::carrier::Carrier;
use crate::translate::conversation::Conversation;
use crate::translate::functions::{ToolNames, constant};
use crate::translate::message::Part;
use crate::translate::names::Origin;
use crate::translate::to_json;
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};
use std::collections::BTreeMap;

#[derive(Serialize)]
struct Chat<'a> {
    model: Option<&'a RawValue>,
    messages: Vec<&'a RawValue>,
    #[serde(flatten)]
    others: BTreeMap<&'a str, &'a RawValue>,
}

/// The beginning of the model's turn, which the client has written.
#[derive(Default, Deserialize)]
struct Prefill {
    content: String,
}

/// `chat` is one that this package has written.
pub(super) fn after(chat: &[u8], round: Round, names: &ToolNames, next: NextRound) -> Vec<u8> {
    let mut others: BTreeMap<&str, &RawValue> = serde_json::from_slice(chat).unwrap_or_default();
    let earlier = others.remove("messages").and_then(|json| serde_json::from_str(json.get()).ok());
    let mut messages: Vec<&RawValue> = earlier.unwrap_or_default();
    let mut prefill = Prefill::default();
    if others.remove("continue_final_message").is_some() {
        others.remove("add_generation_prompt");
        prefill = messages.pop().and_then(|json| serde_json::from_str(json.get()).ok()).unwrap_or_default();
    }
    let added = turn(prefill, round, names);
    messages.extend(added.iter().map(AsRef::as_ref));
    // A call that the client has demanded would otherwise be repeated in each round.
    if next.may_call {
        others.remove("tool_choice");
    } else {
        others.insert("tool_choice", constant(r#""none""#));
    }
    let max_tokens = next.max_tokens.and_then(|tokens| to_raw_value(&tokens).ok());
    others.extend(max_tokens.as_deref().map(|tokens| ("max_completion_tokens", tokens)));
    to_json(&Chat { model: others.remove("model"), messages, others }).into()
}

/// The messages of a round, as a later request would translate them.
fn turn(prefill: Prefill, round: Round, names: &ToolNames) -> Vec<Box<RawValue>> {
    let origin = Origin::Field("tools");
    let mut conversation = Conversation::default();
    conversation
        .restore(origin, Carrier { text: round.thoughts, attached: round.attached, calls: Vec::new() });
    conversation.say(origin, "assistant".into(), vec![Part::text(prefill.content + &round.text)]);
    for call in &round.calls {
        conversation.call(origin, &call.id, names.function_of(&call.tool), call.arguments.as_str().into());
    }
    for call in &round.calls {
        conversation.answer_call(
            origin,
            &call.id,
            call.result.as_deref().map(Part::text).into_iter().collect(),
        );
    }
    conversation.finish().messages.iter().filter_map(|message| to_raw_value(message).ok()).collect()
}
