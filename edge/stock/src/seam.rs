//! Joins the stream of a server that was given the response so far as part of its prompt, and checks its beginning.

use crate::chunk;
use crate::json::Object;
use crate::prompt_ids::PromptIds;
use crate::replay::Differs;
use crate::transcript::Channel;
use types::Engine;

/// Where a response is continued.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Cut {
    /// The number of its ids that become part of the prompt.
    pub(crate) kept: usize,
    /// The text in which they end. `None` if they are none.
    pub(crate) channel: Option<Channel>,
    /// The end of that text, which the client does not have yet.
    pub(crate) unsent: String,
}

#[derive(Debug)]
pub(crate) struct Seam {
    cut: Cut,
    form: Form,
    /// The number of new ids before the first new text, or `None` after it.
    silent_ids: Option<usize>,
}

/// What the server was asked for.
#[derive(Debug)]
pub(crate) enum Form {
    Completion,
    /// A completion, for a client that has asked for a chat.
    CompletionForChat,
    /// A chat, with the prompt that the server has yet to confirm. Some ignore it, and would begin a new response.
    Chat(Option<PromptIds>),
}

impl Seam {
    pub(crate) fn new(cut: Cut, form: Form) -> Self {
        Self { cut, form, silent_ids: Some(0) }
    }

    pub(crate) fn is_completion_for_chat(&self) -> bool {
        matches!(self.form, Form::CompletionForChat)
    }

    pub(crate) fn is_unconfirmed(&self) -> bool {
        matches!(self.form, Form::Chat(Some(_)))
    }

    pub(crate) fn check_prompt(&mut self, reported: &PromptIds) -> Result<(), Differs> {
        match &mut self.form {
            Form::Chat(Some(sent)) if !sent.has_same_ids(reported) => return Err(Differs),
            Form::Chat(unconfirmed) => *unconfirmed = None,
            Form::Completion | Form::CompletionForChat => {}
        }
        Ok(())
    }

    /// Makes a choice with this many ids follow what the client has. Returns whether its text is what the server sent.
    pub(crate) fn join(
        &mut self,
        engine: Engine,
        choice: &mut Object<'_>,
        ids: usize,
    ) -> Result<bool, Differs> {
        match self.form {
            Form::Chat(Some(_)) => return Err(Differs),
            Form::Chat(None) => chunk::remove_role(choice),
            Form::CompletionForChat => chunk::to_chat(choice),
            Form::Completion => {}
        }
        if engine == Engine::Vllm {
            self.check_first_text(choice, ids)?;
        }
        // A chat begins with a chunk that says nothing.
        let is_opening = ids == 0 && matches!(self.form, Form::Chat(_));
        match &self.cut.channel {
            Some(channel) if !self.cut.unsent.is_empty() && !is_opening => {
                chunk::prepend(choice, channel, &std::mem::take(&mut self.cut.unsent));
                Ok(false)
            }
            _ => Ok(true),
        }
    }

    fn check_first_text(&mut self, choice: &Object<'_>, ids: usize) -> Result<(), Differs> {
        let Some(ids) = self.silent_ids.map(|silent| silent + ids) else { return Ok(()) };
        let texts = chunk::texts(choice).unwrap_or_default();
        self.silent_ids = texts.is_empty().then_some(ids);
        // Some parsers take any response that begins with a bracket for a call, and drop it if it is none.
        if texts.is_empty() && ids > SILENT_END_IDS_MAX && choice.get("finish_reason") == Some("stop") {
            return Err(Differs);
        }
        let characters = texts.iter().flat_map(|(_, text)| text.chars()).filter(|it| !it.is_whitespace());
        // After a cut inside of a character, vLLM sends its whole prompt as text.
        if characters.count() > TOKEN_CHARACTERS_MAX * ids.max(1) {
            return Err(Differs);
        }
        // Between thoughts and text there is a marker. Without one, the parser has not found its state in the prompt.
        let (Some(before), [(after, text)]) = (&self.cut.channel, &texts[..]) else { return Ok(()) };
        // An emoji may have a token for each of its bytes.
        let is_emoji = text.chars().next().is_some_and(|first| first.len_utf8() == 4);
        let lacks_marker = ids <= if is_emoji { 4 } else { 1 };
        if lacks_marker && before.is_thought() != after.is_thought() { Err(Differs) } else { Ok(()) }
    }
}

/// Apart from white space. Only a few tokens for rules and underlines have more.
const TOKEN_CHARACTERS_MAX: usize = 100;
/// White space, the marker after the thoughts, more white space, and the end token.
const SILENT_END_IDS_MAX: usize = 4;
