//! Takes what a server needs back in the next turn through the client, so that edges keep no state.
//!
//! A carrier is a string in a field that clients return unread: `signature`, the `data` of redacted thinking, or
//! `encrypted_content`. It is neither secret nor signed, since the client could send any chat itself. But it may be
//! forged, damaged or another provider's, so whatever is wrong with one is ignored.

use super::call_ids::is_plain;
use super::to_json;
use data_encoding::BASE64URL_NOPAD;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};
use std::collections::BTreeMap;

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Carrier {
    /// Thoughts that the client may not send back otherwise, or the summary of a compaction.
    pub(crate) text: String,
    pub(crate) attached: Vec<Attachment>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) calls: Vec<CarriedCall>,
}

/// A search with its result, for which neither API has a field that clients return.
#[derive(Serialize, Deserialize)]
pub(crate) struct CarriedCall {
    pub(crate) id: String,
    /// Calls of one round are one turn of the model.
    pub(crate) round: u32,
    pub(crate) arguments: String,
    pub(crate) result: String,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_in_files: bool,
}

/// A field of a turn that chats do not define: where it was, its name and its value.
pub(crate) type Attachment = (Holder, String, Box<RawValue>);
pub(super) type Fields = BTreeMap<String, Box<RawValue>>;

/// A part of a turn. Calls are named by the ids that the client has.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Holder<Call = String> {
    Message,
    Call(Call),
    Function(Call),
}

impl Carrier {
    /// Empties the carrier. `None` if there is nothing to carry.
    pub(crate) fn seal(&mut self) -> Option<String> {
        let mut carrier = std::mem::take(self);
        if carrier.text.len() > CARRIED_BYTES_MAX {
            carrier.text.clear();
        }
        (!carrier.text.is_empty() || !carrier.attached.is_empty() || !carrier.calls.is_empty())
            .then(|| format!("{PREFIX}{}", BASE64URL_NOPAD.encode(to_json(&carrier).as_bytes())))
    }

    pub(crate) fn open(field: Option<&RawValue>) -> Option<Self> {
        let sealed = field?.get().strip_prefix('"')?.strip_prefix(PREFIX)?.strip_suffix('"')?;
        if sealed.len() > SEALED_BYTES_MAX {
            return None;
        }
        let Self { text, attached, calls } =
            serde_json::from_slice(&BASE64URL_NOPAD.decode(sealed.as_bytes()).ok()?).ok()?;
        let checked = attached.into_iter().filter_map(|(holder, name, value)| {
            // Raw JSON may have strings and numbers that parsers reject.
            let mut value: Value = serde_json::from_str(value.get()).ok()?;
            // Edges of all releases must write the same bytes, by which a conversation finds its node.
            value.sort_all_objects();
            (holder.can_have(&name) && is_shallow(&value, DEPTH_MAX)).then_some((
                holder,
                name,
                to_raw_value(&value).ok()?,
            ))
        });
        Some(Self { text, attached: checked.collect(), calls })
    }
}

impl<Call> Holder<Call> {
    /// False for fields that the translation writes itself, that change how a message is read, or that only describe a
    /// response. Servers in Go match names in any case.
    pub(super) fn can_have(&self, name: &str) -> bool {
        let others: &[&str] = match self {
            Self::Message => &[
                "role",
                "content",
                "refusal",
                "reasoning",
                "reasoning_content",
                "tool_calls",
                "tool_call_id",
                "function_call",
                "name",
                "tools",
                "prefix",
                "partial",
                "index",
                "channel",
                "annotations",
                "audio",
                "images",
                "logprobs",
                "token_id",
                "token_ids",
            ],
            Self::Call(_) => &["index", "id", "type", "function", "custom"],
            Self::Function(_) => &["name", "arguments"],
        };
        (1..=64).contains(&name.len())
            && is_plain(name)
            && !others.iter().any(|one| one.eq_ignore_ascii_case(name))
    }
}

fn is_shallow(value: &Value, levels: usize) -> bool {
    match value {
        Value::Array(list) => levels > 0 && list.iter().all(|one| is_shallow(one, levels - 1)),
        Value::Object(fields) => levels > 0 && fields.values().all(|one| is_shallow(one, levels - 1)),
        _ => true,
    }
}

/// Clients keep carriers for as long as their conversations, so another format needs another prefix.
const PREFIX: &str = "rhumb1.";
/// For the attachments of a turn, and for its thoughts: about 250,000 tokens, more than models think in one turn.
pub(super) const CARRIED_BYTES_MAX: usize = 1 << 20;
/// Both of them, with room for escapes and base64.
const SEALED_BYTES_MAX: usize = 4 * CARRIED_BYTES_MAX;
/// Far enough below [`crate::scan::DEPTH_MAX`] that the chat around it stays within that.
const DEPTH_MAX: usize = 32;
