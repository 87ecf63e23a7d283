//! The token ids of a prompt, which vLLM sends in its first chunk. An agent's prompt has hundreds of thousands, and only a
//! resume needs them, so they stay text until then.

use crate::chunk::PROMPT_IDS;
use memchr::{memchr_iter, memchr3, memmem};

/// A list as JSON, or nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct PromptIds(String);

impl PromptIds {
    pub(crate) fn of(json: &str) -> Self {
        Self(json.to_owned())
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

    pub(crate) fn json(&self) -> &str {
        &self.0
    }

    /// `None` unless it is a list with something in it.
    pub(crate) fn count(&self) -> Option<u64> {
        let inside = self.0.strip_prefix('[')?.strip_suffix(']')?.trim_ascii();
        (!inside.is_empty()).then(|| memchr_iter(b',', inside.as_bytes()).count() as u64 + 1)
    }

    pub(crate) fn ids(&self) -> Option<Vec<u32>> {
        serde_json::from_str(&self.0).ok()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.0.capacity()
    }
}

/// No engine sends this.
pub(crate) const CUT_OUT: &str = "[-1]";
/// A shorter chunk is parsed faster than it is searched and copied.
const CUT_BYTES_MIN: usize = 512;
