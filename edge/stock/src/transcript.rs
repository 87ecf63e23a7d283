//! What a client has received of a response: all that another server needs to continue it.

use crate::prompt_ids::PromptIds;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::collections::BTreeMap;

/// A response from its start, or the part of it that some chunks have added. Background responses store their parts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transcript {
    /// The fields that name the response in each chunk, as JSON. The events of a background response have none of them.
    #[serde(skip)]
    pub(crate) names: Vec<(&'static str, String)>,
    /// Empty if the engine does not report the ids of the prompt.
    #[serde(default, skip_serializing_if = "PromptIds::is_empty")]
    pub(crate) prompt: PromptIds,
    /// The position of the first of `ids` in the response.
    from: usize,
    pub(crate) ids: Vec<u32>,
    pub(crate) content: String,
    /// All other text, such as reasoning and tool calls.
    #[serde(serialize_with = "to_pairs", deserialize_with = "from_pairs")]
    pub(crate) other: BTreeMap<Channel, String>,
    /// The end of the last chunk with text. Edges from before cluster version 27 mark only content.
    pub(crate) mark: Option<Mark>,
    /// The number of ids from the start of the response to its last thought.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) thought_ids: usize,
    /// Some chunk had more than this can hold, such as audio.
    pub(crate) is_incomplete: bool,
}

/// A text that clients join from the pieces in chunks.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Channel {
    Content,
    /// Another field of the delta, such as `reasoning`.
    Field(String),
    /// The tool call with this index.
    ToolName(u32),
    ToolArguments(u32),
}

/// A position from which a response might be continued.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Mark {
    pub(crate) ids: usize,
    /// The last id released text. Otherwise it may be the first part of a character.
    pub(crate) ends_character: bool,
}

impl Channel {
    pub(crate) fn is_thought(&self) -> bool {
        matches!(self, Self::Field(_))
    }

    pub(crate) fn is_call(&self) -> bool {
        matches!(self, Self::ToolName(_) | Self::ToolArguments(_))
    }
}

impl Transcript {
    /// An empty part that follows the first `from` ids of this one.
    pub(crate) fn part_after(&self, from: usize) -> Self {
        Self { from, thought_ids: self.thought_ids.min(from), ..Self::default() }
    }

    /// The number of ids from the start of the response to the end of this part.
    pub(crate) fn position(&self) -> usize {
        self.from + self.ids.len()
    }

    pub(crate) fn add_text(&mut self, channel: Channel, text: &str) {
        match channel {
            Channel::Content => self.content += text,
            _ if text.is_empty() => {}
            _ if self.other.len() >= CHANNELS_MAX => self.is_incomplete = true,
            _ => *self.other.entry(channel).or_default() += text,
        }
    }

    /// Moves the contents of `part` here, and leaves it ready for the next chunks.
    pub fn append(&mut self, part: &mut Self) {
        // A server that continues a response generates the last ids again if their text was not delivered.
        self.ids.truncate(part.from);
        self.ids.extend_from_slice(&part.ids);
        self.content += &part.content;
        self.names.append(&mut part.names);
        if !part.prompt.is_empty() {
            self.prompt = std::mem::take(&mut part.prompt);
        }
        while let Some((channel, text)) = part.other.pop_first() {
            self.add_text(channel, &text);
        }
        self.mark = part.mark.or(self.mark);
        self.thought_ids = part.thought_ids;
        self.is_incomplete |= part.is_incomplete;
        part.clear();
    }

    /// Forgets the contents of a part. Its buffers stay, because this happens for each token.
    pub(crate) fn clear(&mut self) {
        (self.from, self.mark, self.prompt) = (self.position(), None, PromptIds::default());
        self.ids.clear();
        self.content.clear();
        self.other.clear();
    }

    /// Whether it has everything that the client has.
    pub fn is_complete(&self) -> bool {
        !self.is_incomplete
    }

    /// Whether ids stand for all that the client has. Otherwise only the text of another server can be compared with it.
    pub fn is_in_ids(&self) -> bool {
        self.has_ids() || !self.prompt.is_empty() && self.content.is_empty() && self.other.is_empty()
    }

    pub fn has_ids(&self) -> bool {
        !self.ids.is_empty()
    }

    /// Whether it has ids, and no parser has made reasoning or tool calls of them.
    pub fn is_plain_ids(&self) -> bool {
        self.other.is_empty() && self.has_ids()
    }

    pub(crate) fn has_calls(&self) -> bool {
        self.other.keys().any(Channel::is_call)
    }

    /// The memory that it holds.
    pub fn bytes(&self) -> usize {
        let other: usize = self.other.values().map(String::capacity).sum();
        self.prompt.bytes() + size_of::<u32>() * self.ids.capacity() + self.content.capacity() + other
    }
}

fn is_zero(count: &usize) -> bool {
    *count == 0
}

/// The keys of JSON can only be text.
fn to_pairs<S: Serializer>(texts: &BTreeMap<Channel, String>, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(texts)
}

fn from_pairs<'de, D: Deserializer<'de>>(deserializer: D) -> Result<BTreeMap<Channel, String>, D::Error> {
    Vec::deserialize(deserializer).map(BTreeMap::from_iter)
}

/// Enough for more than a hundred tool calls in one response.
const CHANNELS_MAX: usize = 256;
