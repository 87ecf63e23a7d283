//! Turns the chunks of one server's stream into those that the client gets, and keeps a transcript of them.

use crate::chunk::{self, PROMPT_IDS};
use crate::json::{Object, list_to_json};
use crate::pattern::Pattern;
use crate::replay::{Differs, Replay};
use crate::request::Added;
use crate::transcript::{Channel, Mark, Transcript};
use types::Engine;

#[derive(Debug)]
pub struct Reader {
    engine: Engine,
    added: Added,
    start: Start,
    /// The fields that name the answer in its first stream. Clients expect them in all chunks.
    names: Vec<(&'static str, String)>,
    model: Option<String>,
    /// What has been read since the last call of [`Self::commit`].
    part: Transcript,
    prompt_tokens: Option<u64>,
    /// The chunk with the `finish_reason`. It waits for the usage, so that a stream never breaks between the two.
    finish: Option<String>,
    pattern: Option<Pattern>,
    edited: String,
}

/// How the stream relates to what the client has.
#[derive(Debug)]
pub(crate) enum Start {
    /// It begins the answer.
    First,
    /// It begins the answer again.
    Replay(Replay),
    /// It is a completion whose prompt ends with `kept` ids of the answer. `unsent` is the part of their text that the
    /// client lacks.
    ByIds { kept: usize, unsent: String, is_chat: bool },
}

/// Who an edited chunk is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Audience {
    Client,
    /// It has the usage, which the client did not ask for.
    EdgeOnly,
}

/// What a choice adds to the answer.
#[derive(PartialEq)]
enum News {
    Nothing,
    /// One piece of text, as the server sent it.
    Text(Channel),
    Other,
}

impl Reader {
    pub(crate) fn new(engine: Engine, added: Added) -> Self {
        Self {
            engine,
            added,
            start: Start::First,
            names: Vec::new(),
            model: None,
            part: Transcript::default(),
            prompt_tokens: None,
            finish: None,
            pattern: None,
            edited: String::new(),
        }
    }

    pub(crate) fn resuming(self, transcript: &Transcript, start: Start) -> Self {
        let from = match start {
            Start::ByIds { kept, .. } => kept,
            Start::First | Start::Replay(_) => transcript.position(),
        };
        Self { start, names: transcript.names.clone(), part: Transcript::after(from), ..self }
    }

    /// Makes all chunks name this model instead of what the server calls it.
    pub fn rename_model(&mut self, model: &str) {
        self.model = Some(model.to_owned());
    }

    /// Reads the data of one event, and calls `emit` for each chunk that results. Errors and other data that is not a
    /// chunk are emitted unchanged.
    pub fn read<E: From<Differs>>(
        &mut self,
        data: &[u8],
        mut emit: impl FnMut(&str, Audience) -> Result<(), E>,
    ) -> Result<(), E> {
        // The lossy conversion is several times slower, even for valid text.
        let data = str::from_utf8(data).map_or_else(|_| String::from_utf8_lossy(data), Into::into);
        if let Some(pattern) = &self.pattern
            && let Some((text, ids)) = pattern.apply(&data, &mut self.edited)
        {
            self.part.ids.extend_from_slice(&ids);
            self.add_text(pattern.channel.clone(), &text, ids.len() == 1);
            return emit(&self.edited, Audience::Client);
        }
        let Some(chunk) = Object::parse(&data).filter(|chunk| !chunk.is_set("error")) else {
            return emit(&data, Audience::Client);
        };
        let choices: Vec<Object<'_>> = chunk.get("choices").unwrap_or_default();
        if choices.is_empty() && chunk.is_set("usage") {
            return self.usage(chunk, emit);
        }
        self.flush(&mut emit)?;
        if !choices.iter().any(|choice| choice.is_set("finish_reason")) {
            return self.edit(chunk, Some(&data))?.map_or(Ok(()), |edited| emit(&edited, Audience::Client));
        }
        self.pattern = None;
        // A completion of llama.cpp has its usage in this chunk, but its chats have it in one of its own.
        if self.engine == Engine::LlamaCpp && matches!(self.start, Start::ByIds { is_chat: true, .. }) {
            let (mut finish, mut usage) = (chunk.clone(), chunk);
            ["usage", "timings"].into_iter().for_each(|name| finish.remove(name));
            usage.set_json("choices", list_to_json(&[]));
            self.finish = Some(finish.to_json());
            return self.usage(usage, emit);
        }
        self.finish = Some(data.to_string());
        Ok(())
    }

    /// Reads `[DONE]`.
    pub fn end<E: From<Differs>>(
        &mut self,
        emit: impl FnMut(&str, Audience) -> Result<(), E>,
    ) -> Result<(), E> {
        self.flush(emit)?;
        if self.has_caught_up() { Ok(()) } else { Err(Differs.into()) }
    }

    /// Whether the stream is known to continue what the client has. Until then, no chunk may be delivered.
    pub fn has_caught_up(&self) -> bool {
        !matches!(&self.start, Start::Replay(replay) if !replay.has_caught_up())
    }

    /// Records that the emitted chunks are being delivered, in the transcript if one is kept.
    pub fn commit(&mut self, transcript: Option<&mut Transcript>) {
        match transcript {
            Some(transcript) => transcript.append(&mut self.part),
            None => self.part.clear(),
        }
    }

    pub fn prompt_tokens(&self) -> Option<u64> {
        self.prompt_tokens
    }

    /// The tokens of the answer so far, if the engine reports each of them. llama.cpp leaves out those without text.
    pub fn completion_tokens(&self) -> Option<u64> {
        Some(self.part.position() as u64).filter(|tokens| *tokens > 0 && self.engine == Engine::Vllm)
    }

    fn flush<E: From<Differs>>(
        &mut self,
        mut emit: impl FnMut(&str, Audience) -> Result<(), E>,
    ) -> Result<(), E> {
        let finish = self.finish.take();
        let Some(finish) = finish.as_deref().and_then(Object::parse) else { return Ok(()) };
        self.edit(finish, None)?.map_or(Ok(()), |edited| emit(&edited, Audience::Client))
    }

    fn usage<E: From<Differs>>(
        &mut self,
        chunk: Object<'_>,
        mut emit: impl FnMut(&str, Audience) -> Result<(), E>,
    ) -> Result<(), E> {
        // Engines add these to the last chunk, whichever that is.
        if let Some(mut finish) = self.finish.as_deref().filter(|_| self.added.usage).and_then(Object::parse)
        {
            let last = chunk.fields().filter(|(name, _)| matches!(*name, "system_fingerprint" | "timings"));
            last.for_each(|(name, json)| finish.set_json(name, json.to_owned()));
            self.finish = Some(finish.to_json());
        }
        self.flush(&mut emit)?;
        let audience = if self.added.usage { Audience::EdgeOnly } else { Audience::Client };
        self.edit(chunk, None)?.map_or(Ok(()), |edited| emit(&edited, audience))
    }

    /// Returns the chunk for the client, or `None` if the client has all of it. `received` is the chunk as it came, if
    /// others may look like it.
    fn edit(&mut self, chunk: Object<'_>, received: Option<&str>) -> Result<Option<String>, Differs> {
        let mut edited = chunk.clone();
        let mut choices: Vec<Object<'_>> = chunk.get("choices").unwrap_or_default();
        let is_usual = [&chunk].into_iter().chain(&choices).all(|object| !object.is_set(PROMPT_IDS))
            && !chunk.is_set("usage")
            && (self.added.ids || chunk::ids_field(self.engine).is_none());
        self.name(&mut edited);
        self.take_prompt(&mut edited)?;
        self.correct_usage(&mut edited);
        let mut news = choices.iter_mut().map(|choice| self.choice(choice)).collect::<Result<Vec<_>, _>>()?;
        if news == [News::Nothing] && !matches!(self.start, Start::First) {
            return Ok(None);
        }
        if !choices.is_empty() {
            edited.set_json("choices", list_to_json(&choices));
        }
        let edited = edited.to_json();
        if let (Some(News::Text(channel)), Some(received), true) = (news.pop(), received, is_usual) {
            self.pattern = Pattern::learn(self.engine, channel, received, &edited);
        }
        Ok(Some(edited))
    }

    fn choice(&mut self, choice: &mut Object<'_>) -> Result<News, Differs> {
        self.take_prompt(choice)?;
        let ids = chunk::ids_field(self.engine).and_then(|field| choice.json(field));
        let ids = ids.map_or(Some(Vec::new()), |json| chunk::parse_ids(self.engine, json));
        self.part.is_incomplete |= ids.is_none() || choice.is_set("index");
        let mut ids = ids.unwrap_or_default();
        let is_as_sent = self.join(choice, &mut ids)?;
        if self.added.ids {
            chunk::hide_ids(self.engine, choice);
        }
        self.part.ids.extend_from_slice(&ids);
        let Some(texts) = chunk::texts(choice) else {
            self.part.is_incomplete = true;
            return Ok(News::Other);
        };
        let news = match &texts[..] {
            [] if ids.is_empty() && !choice.is_set("finish_reason") => News::Nothing,
            [(channel, _)] if is_as_sent => News::Text(channel.clone()),
            _ => News::Other,
        };
        for (channel, text) in texts {
            self.add_text(channel, &text, is_as_sent && ids.len() == 1);
        }
        Ok(news)
    }

    /// Makes a choice follow what the client has. Returns whether its text is still what the server sent.
    fn join(&mut self, choice: &mut Object<'_>, ids: &mut Vec<u32>) -> Result<bool, Differs> {
        match &mut self.start {
            Start::First => Ok(true),
            Start::Replay(replay) => {
                let had_caught_up = replay.has_caught_up();
                replay.skip(choice, ids)?;
                Ok(had_caught_up)
            }
            Start::ByIds { unsent, is_chat, .. } => {
                let is_as_sent = unsent.is_empty();
                if !is_as_sent {
                    let text: String = choice.get("text").unwrap_or_default();
                    choice.set("text", std::mem::take(unsent) + &text);
                }
                if *is_chat {
                    chunk::to_chat(choice);
                }
                Ok(is_as_sent)
            }
        }
    }

    fn add_text(&mut self, channel: Channel, text: &str, ends_character: bool) {
        if channel == Channel::Content {
            self.part.mark = Some(Mark { ids: self.part.position(), ends_character });
        }
        self.part.add_text(channel, text);
    }

    fn name(&mut self, chunk: &mut Object<'_>) {
        if let Some(model) = &self.model {
            chunk.set("model", model);
        }
        if !matches!(self.start, Start::First) {
            self.names.iter().for_each(|(name, json)| chunk.set_json(name, json.clone()));
        } else if self.names.is_empty() {
            let names = ["id", "object", "created", "model"].into_iter();
            self.names = names.filter_map(|name| Some((name, chunk.json(name)?.to_owned()))).collect();
            self.part.names.clone_from(&self.names);
        }
    }

    fn take_prompt(&mut self, object: &mut Object<'_>) -> Result<(), Differs> {
        match (object.get::<Vec<u32>>(PROMPT_IDS), &self.start) {
            (Some(prompt), Start::First) => {
                self.prompt_tokens = Some(prompt.len() as u64);
                self.part.prompt = prompt;
            }
            (Some(prompt), Start::Replay(replay)) => replay.check_prompt(&prompt)?,
            (None, _) | (_, Start::ByIds { .. }) => {}
        }
        if self.added.ids || !matches!(self.start, Start::First) {
            object.clear(PROMPT_IDS);
        }
        Ok(())
    }

    /// The server that continues an answer counts the ids so far as part of the prompt.
    fn correct_usage(&self, chunk: &mut Object<'_>) {
        let (Start::ByIds { kept, .. }, Some(mut usage)) = (&self.start, chunk.get::<Object<'_>>("usage"))
        else {
            return;
        };
        let count = |name| usage.get::<usize>(name);
        let (Some(prompt), Some(completion)) = (count("prompt_tokens"), count("completion_tokens")) else {
            return;
        };
        let prompt = prompt.saturating_sub(*kept);
        usage.set("prompt_tokens", prompt);
        usage.set("completion_tokens", completion.saturating_add(*kept));
        if let Some(mut details) = usage.get::<Object<'_>>("prompt_tokens_details")
            && details.get("cached_tokens") > Some(prompt)
        {
            details.set("cached_tokens", prompt);
            usage.set_json("prompt_tokens_details", details.to_json());
        }
        chunk.set_json("usage", usage.to_json());
    }
}

#[cfg(test)]
mod tests;
