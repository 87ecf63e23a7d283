//! The translation of a background response, and where it is among its rounds.
//!
//! A runner applies each [`Mark`] here before it stores it, and one that takes over applies the stored ones. So both have
//! the same state, and write the same events.

use crate::base::origin::hosted::ChosenVersion;
use crate::features::batches::draft::{Checkpoint, Mark};
use batch::response::Input;
use bytes::Bytes;
use openai::translate::Translation;
use openai::translate::rounds::{Ending, RoundState};
use serde_json::Value;
use std::collections::BTreeMap;
use tools::rounds::{Call, Next, Rounds};
use types::StoredId;

pub(super) struct Replay {
    pub(super) translation: Translation,
    /// The end user that its request names.
    pub(super) user: Option<Vec<u8>>,
    first_chat: Bytes,
    rounds: Option<Rounds>,
    /// The calls that have no result, by number.
    pub(super) open_calls: BTreeMap<usize, OpenCall>,
    /// That of the last round that has ended.
    pub(super) version: Option<ChosenVersion>,
}

#[derive(Clone)]
pub(super) struct OpenCall {
    pub(super) call: Call,
    /// Set if it may have been sent.
    pub(super) sent: Option<SentCall>,
}

#[derive(Clone)]
pub(super) struct SentCall {
    pub(super) is_repeatable: bool,
    pub(super) bill: Box<usage::Record>,
}

impl Replay {
    /// Reads the checkpoints of all entries. Returns what they have of the current round too, also if the input or one of
    /// them cannot be read.
    pub(super) fn restore(
        input: Option<Input>,
        id: &StoredId,
        parts: Vec<Value>,
    ) -> (Option<Self>, Checkpoint) {
        let mut replay = input.and_then(|input| Self::new(input, id));
        let mut stored = Checkpoint::default();
        for part in parts {
            let Ok(mut checkpoint) = serde_json::from_value::<Checkpoint>(part) else {
                return (None, stored);
            };
            let Some(mark) = checkpoint.mark.take() else {
                stored.append(checkpoint);
                continue;
            };
            let round = std::mem::take(&mut stored);
            if let Some(replay) = &mut replay {
                replay.translation.events(&round.chat());
                replay.apply(&mark, &mut Vec::new());
            }
        }
        if let Some(replay) = &mut replay {
            replay.translation.events(&stored.chat());
        }
        (replay, stored)
    }

    /// That of the current round.
    pub(super) fn chat(&self) -> Bytes {
        self.rounds.as_ref().map_or(&self.first_chat, Rounds::chat).clone()
    }

    pub(super) fn has_rounds(&self) -> bool {
        self.rounds.is_some()
    }

    pub(super) fn round(&self) -> u32 {
        self.rounds.as_ref().map_or(1, Rounds::number)
    }

    /// Whether [`Mark::StartedOver`] can follow.
    pub(super) fn may_start_over(&self) -> bool {
        self.rounds.as_ref().is_some_and(|rounds| rounds.may_start_over(&self.translation))
    }

    /// Appends the client's events to `out`. Returns whether the response has ended.
    pub(super) fn apply(&mut self, mark: &Mark, out: &mut Vec<u8>) -> bool {
        let Self { translation, rounds: Some(rounds), open_calls, .. } = self else { return false };
        match mark {
            Mark::RoundEnded { rest, model, version } => {
                self.version = model.clone().zip(*version);
                out.extend(translation.events(rest.as_bytes()));
            }
            Mark::StartedOver => drop(rounds.start_over(translation)),
            Mark::Calling { call, is_repeatable, bill } => {
                if let Some(open) = open_calls.get_mut(call) {
                    open.sent = Some(SentCall { is_repeatable: *is_repeatable, bill: bill.clone() });
                }
            }
            Mark::Called { call, result } => {
                open_calls.remove(call);
                rounds.answer(*call, result, translation, out);
            }
        }
        match rounds.next(translation, out) {
            Next::Calls(calls) => {
                open_calls.extend(calls.into_iter().map(|call| (call.number, OpenCall { call, sent: None })));
                false
            }
            Next::Round | Next::Wait => false,
            Next::End => true,
        }
    }

    /// The last events of the response. It is cancelled unless `chat` ends it.
    pub(super) fn end_with(&mut self, chat: &[u8]) -> Vec<u8> {
        let mut events = self.translation.events(chat);
        if self.translation.round_state() == RoundState::Lost {
            self.translation.end_rounds(Ending::AsRound, &mut events);
        }
        events.extend(self.translation.cancel());
        events
    }

    fn new(input: Input, id: &StoredId) -> Option<Self> {
        let offer = input.offer().cloned();
        let translated = input.parse(id).ok()?.request.translated;
        let first_chat = translated.chat.into();
        let rounds = offer.and_then(|offer| Rounds::new(&translated.translation, &offer, &first_chat, true));
        let (open_calls, version) = Default::default();
        Some(Self {
            translation: translated.translation,
            user: translated.user,
            first_chat,
            rounds,
            open_calls,
            version,
        })
    }
}
