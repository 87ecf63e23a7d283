//! Takes the text of a response apart into thoughts, content and tool calls, in Qwen's format. Pure.
//!
//! ```text
//! <think>THOUGHTS</think>CONTENT<tool_call>{"name": "NAME", "arguments": {…}}</tool_call>
//! ```
//!
//! The state depends only on the text so far, and not on how it was split. So a resumed stream reads its earlier text
//! once, and then continues with the same chunks.

use openai::FinishReason;

/// What a response may have besides content. By default, nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Markup {
    pub thoughts: Thoughts,
    pub calls_max: usize,
    pub must_call: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Thoughts {
    #[default]
    Never,
    /// The response may begin with them.
    Possible,
    /// The prompt ends with their opening tag.
    Begun,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TurnReader {
    markup: Markup,
    state: State,
    /// Text whose meaning depends on what follows.
    held: String,
    calls: usize,
}

/// What some more text has added to the response.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Parts {
    pub reasoning: String,
    pub content: String,
    pub calls: Vec<CallPart>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CallPart {
    pub index: usize,
    /// Only in the first part of a call.
    pub name: Option<String>,
    pub arguments: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Start,
    /// In the white space after a tag.
    Gap {
        is_thinking: bool,
    },
    Thinking,
    Content,
    /// From the tag of a call to its arguments.
    Head,
    Arguments(Nesting),
    /// From the arguments to the closing tag.
    Tail,
}

/// Finds the end of a JSON object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
struct Nesting {
    depth: usize,
    is_in_string: bool,
    is_escaped: bool,
}

impl TurnReader {
    pub fn new(markup: Markup) -> Self {
        let state = match markup.thoughts {
            Thoughts::Never => State::Content,
            Thoughts::Possible => State::Start,
            Thoughts::Begun => State::Gap { is_thinking: true },
        };
        Self { markup, state, held: String::new(), calls: 0 }
    }

    pub fn read(&mut self, text: &str) -> Parts {
        let mut parts = Parts::default();
        self.held.push_str(text);
        while let Some(next) = self.advance(&mut parts) {
            self.state = next;
        }
        parts
    }

    /// Adds what was held back, and returns the reason that the client gets. A call that was cut off keeps `length`.
    pub fn finish(&mut self, parts: &mut Parts, reason: FinishReason) -> FinishReason {
        let held = std::mem::take(&mut self.held);
        let is_cut = reason == FinishReason::Length;
        match self.state {
            State::Thinking => parts.reasoning += held.trim_end(),
            State::Head if is_cut => {}
            State::Start | State::Content if self.markup.must_call => {}
            State::Start | State::Content | State::Head => parts.content += &held,
            State::Gap { .. } | State::Arguments(_) | State::Tail => {}
        }
        let has_called = self.calls > 0 && !matches!(self.state, State::Arguments(_));
        if has_called && !is_cut { FinishReason::ToolCalls } else { reason }
    }

    /// Takes what it can of the held text. Returns the next state, or `None` if it needs more text.
    fn advance(&mut self, parts: &mut Parts) -> Option<State> {
        match self.state {
            State::Start => match self.held.trim_start() {
                text if text.starts_with(THINK) => self.skip_past(THINK, State::Gap { is_thinking: true }),
                text => (!THINK.starts_with(text)).then_some(State::Content),
            },
            State::Gap { is_thinking } => {
                self.held = self.held.trim_start().to_owned();
                (!self.held.is_empty()).then_some(if is_thinking { State::Thinking } else { State::Content })
            }
            State::Thinking => {
                self.release_before(THINK_END, &mut parts.reasoning);
                self.skip_past(THINK_END, State::Gap { is_thinking: false })
            }
            State::Content if self.markup.calls_max == 0 => {
                parts.content += &std::mem::take(&mut self.held);
                None
            }
            State::Content => {
                self.release_before(CALL, &mut parts.content);
                self.held.contains(CALL).then_some(State::Head)
            }
            State::Head => self.head(parts),
            State::Arguments(mut nesting) => {
                let end = nesting.end_in(&self.held);
                let arguments: String = self.held.drain(..end.unwrap_or(self.held.len())).collect();
                match parts.calls.last_mut() {
                    Some(call) => call.arguments += &arguments,
                    None if arguments.is_empty() => {}
                    None => parts.calls.push(CallPart { index: self.calls - 1, name: None, arguments }),
                }
                self.state = State::Arguments(nesting);
                end.map(|_| State::Tail)
            }
            State::Tail if self.calls == self.markup.calls_max => {
                self.held.clear();
                None
            }
            State::Tail => self.skip_past(CALL_END, State::Gap { is_thinking: false }),
        }
    }

    fn head(&mut self, parts: &mut Parts) -> Option<State> {
        let Some((name, arguments)) = name_and_arguments(&self.held) else {
            // It is not a call, so the client gets it as the model wrote it.
            let end = self.held.find(CALL_END)? + CALL_END.len();
            parts.content.extend(self.held.drain(..end));
            return Some(State::Content);
        };
        parts.calls.push(CallPart {
            index: self.calls,
            name: Some(name.to_owned()),
            arguments: String::new(),
        });
        self.held = arguments.to_owned();
        self.calls += 1;
        Some(State::Arguments(Nesting::default()))
    }

    /// Releases the text before the tag or what may become the tag, except for the white space at its end.
    fn release_before(&mut self, tag: &str, out: &mut String) {
        let begun = || self.held.rfind('<').filter(|at| tag.starts_with(&self.held[*at..]));
        let end = self.held.find(tag).or_else(begun).unwrap_or(self.held.len());
        let end = self.held[..end].trim_end().len();
        out.extend(self.held.drain(..end));
    }

    fn skip_past(&mut self, tag: &str, next: State) -> Option<State> {
        let end = self.held.find(tag)? + tag.len();
        self.held.drain(..end);
        Some(next)
    }
}

/// The name of a call, and the text from the first brace of its arguments on.
fn name_and_arguments(call: &str) -> Option<(&str, &str)> {
    fn after<'a>(text: &'a str, words: &[&str]) -> Option<&'a str> {
        words.iter().try_fold(text, |text, word| text.trim_start().strip_prefix(word))
    }
    let (name, rest) = after(call, &[CALL, "{", "\"name\"", ":", "\""])?.split_once('"')?;
    let arguments = after(rest, &[",", "\"arguments\"", ":"])?.trim_start();
    (arguments.starts_with('{') && !name.is_empty() && !name.contains('<')).then_some((name, arguments))
}

impl Nesting {
    /// If the model forgets a brace, the object ends before the next tag.
    fn end_in(&mut self, text: &str) -> Option<usize> {
        for (at, byte) in text.bytes().enumerate() {
            match (self.is_in_string, byte) {
                _ if self.is_escaped => self.is_escaped = false,
                (true, b'\\') => self.is_escaped = true,
                (_, b'"') => self.is_in_string = !self.is_in_string,
                (false, b'{') => self.depth += 1,
                (false, b'}') if self.depth == 1 => return Some(at + 1),
                (false, b'}') => self.depth -= 1,
                (false, b'<') => return Some(at),
                _ => {}
            }
        }
        None
    }
}

pub const THINK: &str = "<think>";
pub const THINK_END: &str = "</think>";
pub const CALL: &str = "<tool_call>";
pub const CALL_END: &str = "</tool_call>";

#[cfg(test)]
mod tests {
    use super::*;
    use FinishReason::{Length, Stop, ToolCalls};
    use proptest::prelude::*;

    const ALL: Markup = Markup { thoughts: Thoughts::Possible, calls_max: usize::MAX, must_call: false };

    /// The reader, and the thoughts, the content and each call, joined by `|`.
    fn read(
        markup: Markup,
        pieces: &[&str],
        end: Option<FinishReason>,
    ) -> (TurnReader, String, Option<FinishReason>) {
        let mut reader = TurnReader::new(markup);
        let mut all: Vec<_> = pieces.iter().map(|piece| reader.read(piece)).collect();
        all.push(Parts::default());
        let reason = end.map(|reason| reader.finish(all.last_mut().unwrap(), reason));
        let mut texts = vec![String::new(); 2 + reader.calls];
        for parts in all {
            texts[0] += &parts.reasoning;
            texts[1] += &parts.content;
            for call in parts.calls {
                texts[2 + call.index] += &(call.name.unwrap_or_default() + &call.arguments);
            }
        }
        (reader, texts.join("|"), reason)
    }

    #[test]
    fn a_response_is_taken_apart() {
        let call = |arguments: &str| format!("<tool_call>\n{{\"name\": \"f\", \"arguments\": {arguments}");
        let (one, tricky) = (call("{}}\n</tool_call>"), r#"{"a": {"b": "}\"</tool_call>"}}"#);
        let two = format!("{one}\n{}}}\n</tool_call>\n", call(tricky));
        let begun = Markup { thoughts: Thoughts::Begun, ..ALL };
        for (markup, text, end, wanted, reason) in [
            (ALL, "<think>\na <b\n</think>\n\nc <think> \n", Stop, "a <b|c <think> \n", Stop),
            (ALL, " <thin", Stop, "| <thin", Stop),
            (begun, "a</think>b", Stop, "a|b", Stop),
            (begun, "a </thi", Length, "a </thi|", Length),
            (ALL, &format!("Well.\n{two}"), Stop, &format!("|Well.|f{{}}|f{tricky}"), ToolCalls),
            (Markup { calls_max: 1, ..ALL }, &two, Stop, "||f{}", ToolCalls),
            (Markup::default(), &one, Stop, &format!("|{one}"), Stop),
            (ALL, &call("{\"a\": "), Length, "||f{\"a\": ", Length),
            (ALL, &call("{\"a\": "), Stop, "||f{\"a\": ", Stop),
            (ALL, "a<tool_call>{\"na", Length, "|a", Length),
            (Markup { must_call: true, ..ALL }, "<tool_", Length, "|", Length),
            (ALL, "a <tool_call>f()</tool_call> b", Stop, "|a <tool_call>f()</tool_call> b", Stop),
        ] {
            let (_, found, why) = read(markup, &[text], Some(end));
            assert_eq!((found.as_str(), why), (wanted, Some(reason)), "{text}");
        }
    }

    proptest! {
        #[test]
        fn splitting_the_text_changes_nothing(
            words in prop::collection::vec(prop::sample::select(vec![
                THINK, THINK_END, CALL, CALL_END, "<tool_call>{\"name\":\"f\",\"arguments\":{",
                "{", "}", "\"", "\\", "<", "é", " ", "\n",
            ]), 0..16),
            calls_max in 0..3usize,
        ) {
            let (text, markup) = (words.concat(), Markup { calls_max, ..ALL });
            let characters: Vec<&str> = text.split_inclusive(|_| true).collect();
            prop_assert_eq!(read(markup, &characters, None), read(markup, &[&text], None));
        }
    }
}
