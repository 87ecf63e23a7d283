//! Takes a response through its checks, in this order: the rules that block, the masks, and the models.
//!
//! So a mask hides no match from a rule that blocks, and no model of a guard gets a masked value.

use crate::hold::{Hold, Unreadable};
use crate::masker::Masker;
use crate::patterns::{Patterns, Rule};
use crate::placeholders::Placeholders;
use bytes::Bytes;
use std::sync::Arc;

pub use crate::masker::Halt;

/// `M` is the caller's note of how far the response has come with some events.
pub struct CheckedResponse<M> {
    /// The response as its server has sent it.
    pub incoming: Hold<M>,
    masking: Option<Box<(Masker<M>, Hold<M>)>>,
    /// Set unless it is a stream. [`Self::search`] masks it.
    pub whole: Option<Bytes>,
}

impl<M> CheckedResponse<M> {
    /// Without `placeholders`, nothing is masked.
    pub fn new(is_chat: bool, choices: u64, has_model: bool, placeholders: Option<Placeholders>) -> Self {
        let masking = placeholders.map(|placeholders| {
            Box::new((
                Masker::new(is_chat && choices <= 1, placeholders),
                Hold::new(is_chat, choices, has_model),
            ))
        });
        Self { incoming: Hold::new(is_chat, choices, has_model && masking.is_none()), masking, whole: None }
    }

    pub fn push_whole(&mut self, json: Bytes) -> Result<(), Unreadable> {
        self.incoming.push_whole(self.whole.insert(json))
    }

    /// Applies the rules to what has been pushed. They must be the same in each call.
    pub fn search(
        &mut self,
        blocking: &[&Patterns],
        masking: &[&Patterns],
        is_complete: bool,
    ) -> Result<(), Halt> {
        if is_complete {
            self.incoming.close();
        }
        if let Some(rule) = self.incoming.search(blocking) {
            return Err(Halt::Blocked(rule));
        }
        let Some((masker, outgoing)) = self.masking.as_deref_mut() else { return Ok(()) };
        if let Some(json) = &mut self.whole {
            masker.push_whole(json, masking)?;
            *json = masker.release()?.0.into();
            outgoing.push_whole(json)?;
        } else {
            let (events, mark) = self.incoming.release();
            masker.push(&events, mark, masking)?;
            if is_complete {
                masker.close(masking)?;
            }
            let (events, mark) = masker.release()?;
            outgoing.push_events(&events, mark)?;
        }
        if is_complete {
            outgoing.close();
        }
        Ok(())
    }

    /// The size of the events that the next search may have to mask.
    pub fn unmasked_bytes(&self) -> usize {
        let whole = self.whole.as_ref().map_or(0, Bytes::len);
        self.masking.as_ref().map_or(0, |it| whole + self.incoming.held_bytes() + it.0.held_bytes)
    }

    /// The response as models check it, and as the client gets it.
    pub fn outgoing(&mut self) -> &mut Hold<M> {
        match self.masking.as_deref_mut() {
            Some((_, outgoing)) => {
                outgoing.learn_from(&self.incoming);
                outgoing
            }
            None => &mut self.incoming,
        }
    }

    pub fn masks(&self) -> bool {
        self.masking.is_some()
    }

    /// The rules that have masked something so far.
    pub fn masked_by(&self) -> &[Arc<Rule>] {
        self.masking.as_ref().map_or(&[], |it| &it.0.rules)
    }
}
