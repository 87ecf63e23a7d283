//! Sends a recipient what happens between the rounds of a response with hosted tools.

use super::Recipient;
use crate::base::network::client::ClientGone;
use crate::base::parse;
use openai::hosted::CallResult;
use openai::translate::rounds::RoundState;
use tools::rounds::Next;

impl Recipient<'_> {
    /// Whether the end of a chat is only that of a round.
    pub(super) fn is_between_rounds(&self) -> bool {
        self.translation.as_ref().is_some_and(|translation| translation.is_between_rounds())
    }

    /// Whether a round's stream has broken before the recipient has got any of it.
    pub(crate) fn has_lost_round(&self) -> bool {
        self.translation.as_ref().is_some_and(|translation| translation.round_state() == RoundState::Lost)
    }

    /// Prepares to ask for a round again that was refused. False if the recipient has some of it.
    pub(crate) fn restart_round(&mut self) -> bool {
        self.translation.as_mut().is_some_and(|translation| translation.restart_round())
    }

    /// Takes the result of a call, if any, and says what follows. Sends the events of that, or the whole response at its end.
    pub(crate) async fn advance_rounds(
        &mut self,
        answer: Option<(usize, CallResult)>,
        request_id: &str,
    ) -> Result<Next, ClientGone> {
        let wants_output = self.wants_output();
        // An error has ended the stream already.
        let translation =
            self.translation.take_if(|translation| translation.round_state() != RoundState::Over);
        let Some((mut translation, mut rounds)) = translation.zip(self.rounds.take()) else {
            return Ok(Next::End);
        };
        let is_streamed = rounds.is_streamed();
        let bytes = rounds.chat().len() + self.translated_bytes;
        let advance = move || {
            let mut written = Vec::new();
            if let Some((number, result)) = answer {
                rounds.answer(number, &result, &mut translation, &mut written);
            }
            let next = rounds.next(&mut translation, &mut written);
            if next == Next::End && !is_streamed {
                written = translation.whole_of_rounds().into();
            }
            let output = wants_output.then(|| translation.take_output()).flatten();
            (next, written, output, translation, rounds)
        };
        let tenant = self.tenant.as_ref().unwrap_or(&parse::NO_TENANT);
        let (next, written, output, translation, rounds) = parse::work(tenant, bytes, advance).await;
        // The chat has each result, and the translation has it twice.
        self.count(3 * rounds.chat().len() + written.len());
        self.rounds = Some(rounds);
        self.keep(output).await;
        // The translation is still set aside, because these bytes have passed it.
        let is_end = next == Next::End;
        let sent = if is_streamed && (is_end || !written.is_empty()) {
            self.write(written.into(), is_end).await
        } else if is_end {
            self.write_json(200, request_id, &[], written.into()).await
        } else {
            Ok(())
        };
        self.translation = Some(translation);
        sent.map(|()| next)
    }
}
