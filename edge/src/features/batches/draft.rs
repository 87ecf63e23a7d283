//! A background response between its request and its job: what has arrived, and is not stored yet.
//!
//! The request notes each [`Step`] as an engine sends it, and writes the same bytes once guards have passed them. The job
//! stores both. Another request takes those steps again, and so is where a broken stream would be.
//!
//! If guards mask, the request writes the same number of events with other bytes. Then the job stores those too.

use openai::hosted::CallResult;
use openai::sse::split_events;
use serde::{Deserialize, Serialize};
use stock::Transcript;
use types::{ModelName, ModelVersion};

/// A response from its start, or what an entry adds to it. This is a stored form. Fields may be added.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Checkpoint {
    pub(crate) head: Option<Head>,
    pub(crate) steps: Vec<Step>,
    /// How many bytes of the steps' events have passed the guards.
    pub(crate) released: usize,
    /// The events that have passed after those, with their masks. An edge from before cluster version 25 sees none of them.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) masked: String,
    pub(crate) is_approximate: bool,
    /// What is billed if the response goes no further.
    pub(crate) bill: Option<usage::Record>,
    /// An entry with a mark has nothing else.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) mark: Option<Mark>,
}

/// What has happened between the rounds of a response with hosted tools. The steps before it belong to a round that is over.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Mark {
    /// `rest` has the last events of its chat.
    RoundEnded {
        rest: String,
        model: Option<ModelName>,
        version: Option<ModelVersion>,
    },
    /// The round was lost before its client had any of it.
    StartedOver,
    /// A call is about to be sent. `bill` is its record if nothing more is known of it.
    Calling {
        call: usize,
        is_repeatable: bool,
        bill: Box<usage::Record>,
    },
    Called {
        call: usize,
        result: CallResult,
    },
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Head {
    pub(crate) model: ModelName,
    pub(crate) version: ModelVersion,
    pub(crate) seed: u64,
    pub(crate) prompt_tokens: u64,
    pub(crate) source: Source,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Source {
    Agent,
    Server {
        weights: u64,
        fingerprint: Option<String>,
    },
    /// No other node could continue it.
    Other,
}

/// Some events of a chat, and what they add to its position.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Step {
    pub(crate) events: String,
    pub(crate) position: (u64, String),
    pub(crate) token_ids: Vec<u32>,
    pub(crate) transcript: Option<Transcript>,
    /// The tokens of the prompt, if they were reported, and how many of them were cached.
    pub(crate) prompt: (Option<u64>, u64),
    pub(crate) is_estimated: bool,
}

#[derive(Debug)]
pub(crate) struct Draft {
    /// Whether a client may be reading. Otherwise a response that cannot be resumed is stored only at its end, so that it can
    /// be started over.
    is_streamed: bool,
    new: Checkpoint,
    /// The bytes of all steps that are not released.
    held: usize,
    /// Takes the place of `held` if guards mask: the number of such events.
    held_events: usize,
    is_masked: bool,
    /// What has been released before, and comes again when the steps are taken again. Reversed.
    repeated: Vec<u8>,
    written: Vec<u8>,
    is_frozen: bool,
    pub(crate) is_resumable: bool,
}

/// The response is too long.
pub(crate) struct Full;

impl Checkpoint {
    pub(crate) fn append(&mut self, more: Self) {
        self.head = self.head.take().or(more.head);
        self.steps.extend(more.steps);
        self.released += more.released;
        self.masked += &more.masked;
        self.is_approximate |= more.is_approximate;
        self.bill = self.larger_bill(more.bill);
    }

    /// The events that clients have, before their translation.
    pub(crate) fn chat(&self) -> Vec<u8> {
        self.steps
            .iter()
            .flat_map(|step| step.events.bytes())
            .take(self.released)
            .chain(self.masked.bytes())
            .collect()
    }

    pub(crate) fn chat_bytes(&self) -> usize {
        self.released + self.masked.len()
    }

    /// A later try may have ended before it had caught up.
    pub(crate) fn larger_bill(&self, later: Option<usage::Record>) -> Option<usage::Record> {
        self.bill
            .clone()
            .into_iter()
            .chain(later)
            .max_by_key(|it| (it.completion_tokens, it.prompt_tokens > 0))
    }
}

impl Draft {
    pub(crate) fn new(stored: &Checkpoint, is_streamed: bool) -> Self {
        let held =
            stored.steps.iter().map(|step| step.events.len()).sum::<usize>().saturating_sub(stored.released);
        let chat = stored.chat();
        let events: usize =
            stored.steps.iter().map(|step| split_events(step.events.as_bytes()).count()).sum();
        Self {
            is_streamed,
            new: Checkpoint::default(),
            held,
            held_events: events.saturating_sub(split_events(&chat).count()),
            is_masked: !stored.masked.is_empty(),
            repeated: chat.into_iter().rev().collect(),
            written: Vec::new(),
            is_frozen: false,
            is_resumable: true,
        }
    }

    /// Call it before the first write.
    pub(crate) fn expect_masks(&mut self) {
        self.is_masked = true;
    }

    pub(crate) fn begin(&mut self, head: Head) {
        self.new.head = Some(head);
    }

    pub(crate) fn resumed_approximately(&mut self) {
        self.new.is_approximate = true;
    }

    /// The last events are stored only with the end of the response, so there is always something left to resume.
    pub(crate) fn note(&mut self, step: Step, is_last: bool, is_resumable: bool) {
        self.is_resumable = is_resumable;
        self.is_frozen |= is_last || !is_resumable && !self.is_streamed;
        if !self.is_frozen {
            self.held += step.events.len();
            self.held_events += split_events(step.events.as_bytes()).count();
            self.new.steps.push(step);
        }
    }

    /// Whether another try can follow what has been stored.
    pub(crate) fn may_try_again(&self) -> bool {
        self.is_resumable || !self.is_streamed
    }

    pub(crate) fn write(&mut self, mut part: &[u8]) -> Result<(), Full> {
        let repeats = part.iter().zip(self.repeated.iter().rev()).all(|(new, old)| new == old);
        if repeats {
            let length = part.len().min(self.repeated.len());
            self.repeated.truncate(self.repeated.len() - length);
            part = &part[length..];
        } else if self.is_masked && !is_early_end(part) {
            // The rules have changed. Clients keep the events that they have.
            while !self.repeated.is_empty()
                && let Some(event) = split_events(part).next()
            {
                part = &part[event.len()..];
                self.repeated.truncate(self.repeated.windows(2).rposition(|two| two == b"\n\n").unwrap_or(0));
            }
        } else {
            // A guard has blocked what it had passed before. This is the end of the response.
            (self.repeated, self.held, self.held_events) = Default::default();
            self.is_frozen = true;
        }
        self.written.extend_from_slice(part);
        if self.written.len() > BYTES_MAX { Err(Full) } else { Ok(()) }
    }

    /// The events that can be stored, and the checkpoint for them. `None` if there are none.
    pub(crate) fn take(&mut self) -> Option<(Vec<u8>, Checkpoint)> {
        if self.is_masked {
            return self.take_masked();
        }
        let released = Some(self.written.len().min(self.held)).filter(|bytes| *bytes > 0)?;
        self.held -= released;
        Some((
            self.written.drain(..released).collect(),
            Checkpoint { released, ..std::mem::take(&mut self.new) },
        ))
    }

    fn take_masked(&mut self) -> Option<(Vec<u8>, Checkpoint)> {
        let events =
            split_events(&self.written).take(self.held_events).take_while(|event| !is_early_end(event));
        let (count, bytes) = events.fold((0, 0), |(count, bytes), event| (count + 1, bytes + event.len()));
        if count == 0 {
            return None;
        }
        self.held_events -= count;
        let events = Vec::from_iter(self.written.drain(..bytes));
        let masked = String::from_utf8_lossy(&events).into_owned();
        Some((events, Checkpoint { masked, ..std::mem::take(&mut self.new) }))
    }

    /// All events that are not stored, once the response has ended.
    pub(crate) fn take_rest(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.written)
    }
}

/// Whether the edge ends a response with these events, in place of those that a guard holds.
fn is_early_end(events: &[u8]) -> bool {
    let first = split_events(events).next().unwrap_or_default();
    first.starts_with(br#"data: {"error""#) || first.ends_with(b"\"finish_reason\":\"content_filter\"}]}\n\n")
}

/// This much may wait for a store that is down.
const BYTES_MAX: usize = 64 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    fn step(events: &str) -> Step {
        let (position, prompt) = Default::default();
        Step {
            events: events.to_owned(),
            position,
            token_ids: Vec::new(),
            transcript: None,
            prompt,
            is_estimated: false,
        }
    }

    /// A guard has passed `ab` of `abc`.
    fn stored() -> Checkpoint {
        let mut draft = Draft::new(&Checkpoint::default(), true);
        draft.note(step("abc"), false, true);
        assert!(draft.take().is_none() && draft.write(b"ab").is_ok());
        draft.take().unwrap().1
    }

    #[test]
    fn a_takeover_stores_only_what_is_new_and_nothing_of_the_end() {
        let mut draft = Draft::new(&stored(), true);
        draft.note(step("d"), false, true);
        draft.note(step("e"), true, true);
        assert!(draft.write(b"a").is_ok() && draft.take().is_none() && draft.write(b"bcde!").is_ok());
        let ((events, more), mut all) = (draft.take().unwrap(), stored());
        all.append(more);
        assert_eq!([events, all.chat(), draft.take_rest()], [&b"cd"[..], b"abcd", b"e!"]);
    }

    #[test]
    fn a_takeover_repeats_no_masked_event_whatever_its_own_rules_are() {
        let mut draft = Draft::new(&Checkpoint::default(), true);
        draft.expect_masks();
        draft.note(step("a\n\nsecret\n\nb\n\n"), false, true);
        assert!(draft.write(b"a\n\n[X]\n\n").is_ok());
        let (_, stored) = draft.take().unwrap();
        assert_eq!(stored.released, 0, "an older edge would show that many bytes of the steps");
        for again in ["[X]", "secret", "[OTHER_1]"] {
            let mut draft = Draft::new(&stored, true);
            assert!(draft.write(format!("a\n\n{again}\n\nb\n\nend\n\n").as_bytes()).is_ok());
            let mut all = stored.clone();
            all.append(draft.take().unwrap().1);
            assert_eq!([all.chat(), draft.take_rest()], [&b"a\n\n[X]\n\nb\n\n"[..], b"end\n\n"]);
        }
    }

    #[test]
    fn a_block_after_a_takeover_releases_nothing_that_was_held() {
        let mut draft = Draft::new(&stored(), true);
        assert!(draft.write(b"aX").is_ok() && draft.take().is_none());
        assert_eq!(draft.take_rest(), b"aX");
    }

    #[test]
    fn what_cannot_be_resumed_is_stored_early_only_for_a_stream() {
        for is_streamed in [true, false] {
            let mut draft = Draft::new(&Checkpoint::default(), is_streamed);
            draft.note(step("a"), false, false);
            assert!(draft.write(b"a").is_ok());
            assert_eq!((draft.take().is_some(), draft.may_try_again()), (is_streamed, !is_streamed));
        }
    }
}
