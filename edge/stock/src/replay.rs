//! Compares a response that was started over with what the client already has, id by id and byte by byte.
//!
//! The two servers may group their tokens into different chunks, so chunks are not compared.

use crate::chunk;
use crate::json::Object;
use crate::prompt_ids::PromptIds;
use crate::transcript::{Channel, Transcript};
use std::collections::{BTreeMap, VecDeque};

/// What the new stream still has to repeat.
#[derive(Debug)]
pub(crate) struct Replay {
    prompt: PromptIds,
    ids: VecDeque<u32>,
    texts: BTreeMap<Channel, VecDeque<u8>>,
    /// The number of tool calls that had begun.
    calls: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the server's response differs from the part that the client already has")]
pub struct Differs;

impl Replay {
    pub(crate) fn from_transcript(transcript: &Transcript) -> Self {
        let Transcript { prompt, ids, content, mut other, .. } = transcript.clone();
        let calls = other.keys().map(|channel| match channel {
            Channel::ToolName(index) | Channel::ToolArguments(index) => index.saturating_add(1),
            Channel::Content | Channel::Field(_) => 0,
        });
        let calls = calls.max().unwrap_or(0);
        other.insert(Channel::Content, content);
        let texts = other.into_iter().map(|(channel, text)| (channel, text.into_bytes().into())).collect();
        Self { prompt, ids: ids.into(), texts, calls }
    }

    /// For a stream that does not repeat thoughts and text.
    pub(crate) fn expect_only_calls(&mut self) {
        self.texts.retain(|channel, _| channel.is_call());
    }

    pub(crate) fn has_caught_up(&self) -> bool {
        self.ids.is_empty() && self.texts.values().all(VecDeque::is_empty)
    }

    /// Another chat template or tokenizer makes another prompt of the same request.
    pub(crate) fn check_prompt(&self, prompt: &PromptIds) -> Result<(), Differs> {
        if self.prompt.has_same_ids(prompt) { Ok(()) } else { Err(Differs) }
    }

    /// Removes what the client already has from a choice and from its `ids`.
    pub(crate) fn skip(&mut self, choice: &mut Object<'_>, ids: &mut Vec<u32>) -> Result<(), Differs> {
        let known = repeated(&mut self.ids, ids)?;
        if known > 0 {
            ids.drain(..known);
            chunk::skip_tokens(choice, known);
        }
        // Both texts end with a whole character, so their common part does too.
        chunk::skip_texts(choice, self.calls, |channel, text| {
            self.texts.get_mut(channel).map_or(Ok(0), |expected| repeated(expected, text.as_bytes()))
        })
    }
}

/// Takes from `expected` what `new` repeats of it, and returns how much that is.
fn repeated<T: PartialEq + Copy>(expected: &mut VecDeque<T>, new: &[T]) -> Result<usize, Differs> {
    let count = expected.len().min(new.len());
    if expected.drain(..count).eq(new[..count].iter().copied()) { Ok(count) } else { Err(Differs) }
}
