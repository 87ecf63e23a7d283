//! The token ids of a prompt, which vLLM sends in its first chunk. An agent's prompt has hundreds of thousands, and only a
//! resume needs them, so they stay text until then.

use crate::chunk::PROMPT_IDS;
use crate::short_ids::ShortIds;
use memchr::{memchr_iter, memchr3, memmem};
use openai::sse::Memory;
use std::ops::Range;

/// A list as JSON, or nothing.
#[derive(Debug, Clone, Default, Eq, serde::Serialize, serde::Deserialize)]
#[serde(from = "String", into = "String")]
pub(crate) struct PromptIds {
    memory: Option<Memory>,
    place: Range<usize>,
}

impl PromptIds {
    /// Keeps the memory of the event instead of a copy, if the list is nearly all of it.
    pub(crate) fn from_json(json: &str, event: Option<&Memory>) -> Self {
        let shared = event.filter(|memory| json.len() >= memory.len() / 8 * 7).and_then(|memory| {
            let begin = json.as_ptr().addr().checked_sub(memory.as_ptr().addr())?;
            (begin + json.len() <= memory.len()).then(|| (memory.clone(), begin))
        });
        let (memory, begin) = shared.unwrap_or_else(|| (Memory::new(json.into()), 0));
        Self { memory: Some(memory), place: begin..begin + json.len() }
    }

    /// A long chunk with [`CUT_OUT`] for the list, so that no parser has to skip it; and the list.
    pub(crate) fn cut(chunk: &str) -> Option<(String, &str)> {
        if chunk.len() < CUT_BYTES_MIN {
            return None;
        }
        // Inside of a string, the quote after the name would be escaped.
        let after_names =
            memmem::find_iter(chunk.as_bytes(), PROMPT_IDS).map(|at| &chunk[at + PROMPT_IDS.len()..]);
        let mut values = after_names.filter_map(|rest| Some(rest.strip_prefix("\":")?.trim_ascii_start()));
        let from_list = values.find(|value| value.starts_with('['))?;
        let length = memchr3(b']', b'[', b'"', &from_list.as_bytes()[1..])? + "[]".len();
        let (list, after) = from_list.split_at(length);
        list.ends_with(']')
            .then(|| ([&chunk[..chunk.len() - from_list.len()], CUT_OUT, after].concat(), list))
    }

    pub(crate) fn json(&self) -> &[u8] {
        self.memory.as_ref().map_or(&[], |memory| &memory[self.place.clone()])
    }

    /// `None` unless it is a list with something in it.
    pub(crate) fn count(&self) -> Option<u64> {
        if let Some(short) = ShortIds::read(self.json()) {
            return Some(short.count() as u64);
        }
        let inside = self.json().strip_prefix(b"[")?.strip_suffix(b"]")?.trim_ascii();
        (!inside.is_empty()).then(|| memchr_iter(b',', inside).count() as u64 + 1)
    }

    /// `None` if it [is short](Self::is_short).
    pub(crate) fn ids(&self) -> Option<Vec<u32>> {
        serde_json::from_slice(self.json()).ok()
    }

    /// `whole` must not be short.
    pub(crate) fn has_same_ids(&self, whole: &Self) -> bool {
        if self.is_short() {
            return whole.ids().is_some_and(|ids| self.completed(&ids).and_then(|it| it.ids()) == Some(ids));
        }
        self == whole || self.ids() == whole.ids()
    }

    /// Whether an agent has left most of the ids out.
    pub(crate) fn is_short(&self) -> bool {
        ShortIds::read(self.json()).is_some()
    }

    /// All ids of a short list, if `rendered` ends with those that are left out.
    pub(crate) fn completed(&self, rendered: &[u32]) -> Option<Self> {
        ShortIds::read(self.json())?.completed(rendered).map(Self::from)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.place.is_empty()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.memory.as_ref().map_or(0, |memory| memory.capacity())
    }
}

impl From<String> for PromptIds {
    fn from(json: String) -> Self {
        Self::from_json(&json, None)
    }
}

impl From<PromptIds> for String {
    fn from(ids: PromptIds) -> Self {
        Self::from_utf8_lossy(ids.json()).into_owned()
    }
}

impl PartialEq for PromptIds {
    fn eq(&self, other: &Self) -> bool {
        self.json() == other.json()
    }
}

/// No engine sends this.
pub(crate) const CUT_OUT: &str = "[-1]";
/// A shorter chunk is parsed faster than it is searched and copied.
const CUT_BYTES_MIN: usize = 512;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_event_that_is_mostly_the_list_is_kept() {
        let list = format!("[{}7]", "7,".repeat(999));
        for (other, is_kept) in [(100, true), (1_000, false)] {
            let event = Memory::new(format!("{}{list}}}", " ".repeat(other)).into());
            let inside = str::from_utf8(&event[other..event.len() - 1]).unwrap();
            // Invalid UTF-8 in an event makes the list part of a repaired copy.
            let ids = [inside, &list].map(|json| PromptIds::from_json(json, Some(&event)));
            assert_eq!(Memory::strong_count(&event), 1 + usize::from(is_kept));
            assert_eq!(ids[0].bytes(), if is_kept { event.capacity() } else { list.len() });
            assert!(ids.iter().all(|ids| ids.ids() == Some(vec![7; 1_000])));
        }
    }
}
