//! Takes out of a continuation by text what the client has already.
//!
//! llama.cpp is asked to repeat the text so far, as its parser reads it. That shows whether the parser is in the right part
//! of the response, and leaves no doubt about a `<` that it holds back. SGLang repeats nothing, but its model may write the
//! white space again that was trimmed from the thoughts.

use crate::chunk;
use crate::json::Object;
use crate::replay::Differs;
use crate::transcript::Channel;

#[derive(Debug)]
pub(crate) struct Echo {
    /// The part of the response in which the text so far ends.
    channel: Channel,
    /// What is still to be repeated there. White space at its end need not be.
    expected: String,
    has_gone_on: bool,
}

impl Echo {
    pub(crate) fn new(channel: Channel, expected: &str) -> Self {
        Self { channel, expected: expected.to_owned(), has_gone_on: false }
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.expected.trim_start().is_empty()
    }

    /// Returns whether the text of the choice is still what the server sent.
    pub(crate) fn skip(&mut self, choice: &mut Object<'_>) -> Result<bool, Differs> {
        if self.has_gone_on {
            return Ok(true);
        }
        let (was_complete, is_in_content) = (self.is_complete(), self.channel == Channel::Content);
        chunk::skip_texts(choice, 0, |channel, text| {
            if *channel == self.channel {
                self.repeated(text)
            } else if text.is_empty() || !is_in_content {
                Ok(0)
            } else if was_complete {
                // Some parsers take all text for thoughts until they have seen the marker after them.
                Err(Differs)
            } else {
                // These thoughts had ended before the break.
                Ok(text.len())
            }
        })?;
        self.has_gone_on = chunk::texts(choice).is_none_or(|texts| !texts.is_empty());
        if self.has_gone_on && !self.is_complete() { Err(Differs) } else { Ok(false) }
    }

    /// The number of bytes at the start of `text` that the client has.
    fn repeated(&mut self, text: &str) -> Result<usize, Differs> {
        let same = self.expected.chars().zip(text.chars()).take_while(|(expected, new)| expected == new);
        let known = same.map(|(character, _)| character.len_utf8()).sum();
        self.expected.drain(..known);
        if known == text.len() || self.is_complete() { Ok(known) } else { Err(Differs) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// What the client gets of these deltas, or `None` if the continuation is refused.
    fn passed(channel: &str, expected: &str, deltas: &[(&str, &str)]) -> Option<String> {
        let channel = if channel == "content" { Channel::Content } else { Channel::Field(channel.into()) };
        let (mut echo, mut passed) = (Echo::new(channel, expected), String::new());
        for (field, text) in deltas {
            let choice = json!({"delta": {*field: text}}).to_string();
            let mut choice = Object::parse(&choice).unwrap();
            echo.skip(&mut choice).ok()?;
            passed.extend(chunk::texts(&choice).unwrap().into_iter().map(|(_, text)| text));
        }
        echo.is_complete().then_some(passed)
    }

    #[test]
    fn only_what_follows_the_text_so_far_passes() {
        let (thoughts, content) = ("reasoning_content", "content");
        for (channel, expected, deltas, wanted) in [
            (content, "é <", &[(thoughts, "so\n"), (content, "é "), (content, "<< x")][..], Some("< x")),
            (
                thoughts,
                "so\n\n",
                &[(thoughts, "so"), (thoughts, "\n"), (thoughts, "\n\nthen")],
                Some("\nthen"),
            ),
            (thoughts, "so\n", &[(thoughts, "so be"), (thoughts, "\n")], Some(" be\n")),
            (thoughts, "\n", &[(content, "yes"), (thoughts, "\n")], Some("yes\n")),
            (content, "yes", &[(content, " and")], None),
            (content, "yes", &[(content, "ye")], None),
            (content, "", &[(thoughts, " and")], None),
            (thoughts, "so", &[(content, "<think>so")], None),
        ] {
            assert_eq!(passed(channel, expected, deltas).as_deref(), wanted, "{deltas:?}");
        }
    }
}
