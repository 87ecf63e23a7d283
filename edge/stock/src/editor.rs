//! Takes the token ids out of a known engine's chunks, joins its stream to what the client has, and keeps a transcript.

use crate::chunk::{self, PROMPT_IDS};
use crate::echo::Echo;
use crate::json::{Object, list_to_json};
use crate::pattern::Pattern;
use crate::prompt_ids::{self, PromptIds};
use crate::replay::{Differs, Replay};
use crate::request::Added;
use crate::seam::Seam;
use crate::transcript::{Channel, Mark, Transcript};
use openai::reply::as_text;
use openai::sse::Memory;
use serde::de::IgnoredAny;
use std::borrow::Cow;
use types::Engine;

#[derive(Debug)]
pub(crate) struct Editor {
    engine: Engine,
    added: Added,
    start: Start,
    /// The number of the response's ids that the server counts as prompt, if it continues after them.
    kept: Option<usize>,
    /// The fields that name the response in its first stream. Clients expect them in all chunks.
    names: Vec<(&'static str, String)>,
    /// The name to put into each chunk.
    pub(crate) model: Option<String>,
    /// What has been read since the last call of [`Self::commit`].
    part: Transcript,
    prompt_tokens: Option<u64>,
    /// What was cut out of the chunk that is being read.
    cut_prompt: PromptIds,
    /// The chunk with the `finish_reason`. It waits for the usage, so that a stream never breaks between the two.
    finish: Option<String>,
    /// All content of a response whose JSON this stream has to complete.
    json: Option<String>,
    pattern: Option<Pattern>,
    edited: Vec<u8>,
}

/// How the stream relates to what the client has.
#[derive(Debug)]
pub(crate) enum Start {
    /// It begins the response.
    First,
    /// It begins the response again.
    Replay(Replay),
    /// It has only what follows a cut.
    ByIds(Seam),
    /// It goes on inside of a message with the text so far.
    ByText(Echo),
}

/// What a choice adds to the response.
#[derive(PartialEq)]
enum News {
    Nothing,
    /// One piece of text, as the server sent it.
    Text(Channel),
    Other,
}

impl Editor {
    pub(crate) fn new(engine: Engine, added: Added) -> Self {
        Self {
            engine,
            added,
            start: Start::First,
            kept: None,
            names: Vec::new(),
            model: None,
            part: Transcript::default(),
            prompt_tokens: None,
            cut_prompt: PromptIds::default(),
            finish: None,
            json: None,
            pattern: None,
            edited: Vec::new(),
        }
    }

    pub(crate) fn resuming(self, transcript: &Transcript, start: Start) -> Self {
        let part = transcript.part_after(transcript.position());
        Self { start, names: transcript.names.clone(), part, ..self }
    }

    /// For a server whose prompt ends with the first `kept` ids of the response.
    pub(crate) fn after_ids(self, kept: usize) -> Self {
        Self { kept: Some(kept), part: self.part.part_after(kept), ..self }
    }

    /// For a server whose prompt ends with the text so far, which has `kept` tokens there.
    pub(crate) fn after_text(self, kept: usize) -> Self {
        Self { kept: Some(kept), ..self }
    }

    /// For a server that is trusted to go on with this JSON. One that ignores its grammar would begin the value again.
    pub(crate) fn completing_json(self, json: Option<String>) -> Self {
        Self { json, ..self }
    }

    /// Reads a chunk if it differs from the last one that was emitted only in its text and its ids. Returns the chunk for
    /// the client, and its text.
    pub(crate) fn read_alike<'d>(&mut self, data: &'d [u8]) -> Option<(&[u8], &Channel, Cow<'d, str>)> {
        let (pattern, ids_before) = (self.pattern.as_ref()?, self.part.ids.len());
        let text = pattern.apply(data, &mut self.edited, &mut self.part.ids)?;
        self.add_text(pattern.channel.clone(), &text, self.part.ids.len() == ids_before + 1);
        Some((&self.edited, &self.pattern.as_ref()?.channel, text))
    }

    /// Reads the data of any event, and calls `emit` for each chunk that results. Errors and other data that is not a
    /// chunk are emitted unchanged.
    pub(crate) fn read<E: From<Differs>>(
        &mut self,
        data: &[u8],
        memory: Option<&Memory>,
        mut emit: impl FnMut(&str) -> Result<(), E>,
    ) -> Result<(), E> {
        let data = as_text(data);
        let cut = PromptIds::cut(&data);
        let Some(chunk) = Object::parse(cut.as_ref().map_or(&data, |(rest, _)| rest)) else {
            return emit(&data);
        };
        if chunk.is_set("error") {
            return emit(&data);
        }
        let data = cut.as_ref().map_or(&*data, |(rest, _)| rest);
        if let Some((_, prompt)) = &cut {
            self.cut_prompt = PromptIds::from_json(prompt, memory);
        }
        let choices: Vec<Object<'_>> = chunk.get("choices").unwrap_or_default();
        if choices.is_empty() && chunk.is_set("usage") {
            return self.usage(chunk, emit);
        }
        self.flush(&mut emit)?;
        if !choices.iter().any(|choice| choice.is_set("finish_reason")) {
            return self.edit(chunk, Some(data))?.map_or(Ok(()), |edited| emit(&edited));
        }
        self.pattern = None;
        // A completion of llama.cpp has its usage in this chunk, but its chats have it in one of its own.
        if self.engine == Engine::LlamaCpp
            && matches!(&self.start, Start::ByIds(seam) if seam.is_completion_for_chat())
        {
            let (mut finish, mut usage) = (chunk.clone(), chunk);
            ["usage", "timings"].into_iter().for_each(|name| finish.remove(name));
            usage.set_json("choices", list_to_json(&[]));
            self.finish = Some(finish.to_json());
            return self.usage(usage, emit);
        }
        self.finish = Some(data.to_owned());
        Ok(())
    }

    /// Whether the stream is known to continue what the client has. Until then, no chunk may be delivered.
    pub(crate) fn has_caught_up(&self) -> bool {
        match &self.start {
            Start::First | Start::ByIds(_) => true,
            Start::Replay(replay) => replay.has_caught_up(),
            Start::ByText(echo) => echo.is_complete(),
        }
    }

    /// Whether the server has yet to show that it has taken the prompt of a continued chat.
    pub(crate) fn is_unconfirmed(&self) -> bool {
        matches!(&self.start, Start::ByIds(seam) if seam.is_unconfirmed())
    }

    pub(crate) fn part(&self) -> &Transcript {
        &self.part
    }

    /// Records that the emitted chunks are being delivered, in the transcript if one is kept.
    pub(crate) fn commit(&mut self, transcript: Option<&mut Transcript>) {
        match transcript {
            Some(transcript) => transcript.append(&mut self.part),
            None => self.part.clear(),
        }
    }

    pub(crate) fn prompt_tokens(&self) -> Option<u64> {
        self.prompt_tokens
    }

    /// The tokens of the response so far, if the engine reports each of them. llama.cpp leaves out those without text.
    pub(crate) fn completion_tokens(&self) -> Option<u64> {
        Some(self.part.position() as u64).filter(|tokens| *tokens > 0 && self.engine == Engine::Vllm)
    }

    /// Emits the chunk that waits for the usage.
    pub(crate) fn flush<E: From<Differs>>(
        &mut self,
        mut emit: impl FnMut(&str) -> Result<(), E>,
    ) -> Result<(), E> {
        let finish = self.finish.take();
        let Some(finish) = finish.as_deref().and_then(Object::parse) else { return Ok(()) };
        self.edit(finish, None)?.map_or(Ok(()), |edited| emit(&edited))
    }

    fn usage<E: From<Differs>>(
        &mut self,
        chunk: Object<'_>,
        mut emit: impl FnMut(&str) -> Result<(), E>,
    ) -> Result<(), E> {
        // Engines add these to the last chunk, whichever that is.
        if let Some(mut finish) = self.finish.as_deref().filter(|_| self.added.usage).and_then(Object::parse)
        {
            let last = chunk.fields().filter(|(name, _)| matches!(*name, "system_fingerprint" | "timings"));
            last.for_each(|(name, json)| finish.set_json(name, json.to_owned()));
            self.finish = Some(finish.to_json());
        }
        self.flush(&mut emit)?;
        self.edit(chunk, None)?.map_or(Ok(()), |edited| emit(&edited))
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
        let bytes = |is_thought| -> usize {
            texts
                .iter()
                .filter(|(channel, _)| channel.is_thought() == is_thought)
                .map(|(_, text)| text.len())
                .sum()
        };
        let thought_bytes = bytes(true);
        let later_bytes = bytes(false);
        for (channel, text) in texts {
            self.add_text(channel, &text, is_as_sent && ids.len() == 1);
        }
        if let Some(json) = &self.json
            && choice.get("finish_reason") == Some("stop")
            && serde_json::from_str::<IgnoredAny>(json).is_err()
        {
            return Err(Differs);
        }
        // The thoughts may end inside of the chunk.
        if thought_bytes > 0 {
            self.part.thought_ids -= ids.len() * later_bytes / (thought_bytes + later_bytes);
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
            Start::ByIds(seam) => seam.join(self.engine, choice, ids.len()),
            Start::ByText(echo) => {
                chunk::remove_role(choice);
                echo.skip(choice)
            }
        }
    }

    fn add_text(&mut self, channel: Channel, text: &str, ends_character: bool) {
        let ids = self.part.position();
        self.part.mark = Some(Mark { ids, ends_character });
        if channel.is_thought() {
            self.part.thought_ids = ids;
        }
        if let (Some(json), Channel::Content) = (&mut self.json, &channel) {
            json.push_str(text);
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
        let prompt = match object.json(PROMPT_IDS) {
            None => return Ok(()),
            Some(prompt_ids::CUT_OUT) => std::mem::take(&mut self.cut_prompt),
            Some(json) => PromptIds::from_json(json, None),
        };
        match &self.start {
            Start::First if !self.added.ids => {
                object.set_json(PROMPT_IDS, as_text(prompt.json()).into_owned());
            }
            _ => object.clear(PROMPT_IDS),
        }
        match &mut self.start {
            Start::First => (self.prompt_tokens, self.part.prompt) = (prompt.count(), prompt),
            Start::Replay(replay) => replay.check_prompt(&prompt)?,
            Start::ByIds(seam) => seam.check_prompt(&prompt)?,
            Start::ByText(_) => {}
        }
        Ok(())
    }

    /// The server that continues a response counts the ids so far as part of the prompt, and cannot count its thoughts.
    fn correct_usage(&self, chunk: &mut Object<'_>) {
        let Some(kept) = self.kept else { return };
        let Some(mut usage) = chunk.get::<Object<'_>>("usage") else { return };
        let count = |name| usage.get::<usize>(name);
        let (Some(prompt), Some(completion)) = (count("prompt_tokens"), count("completion_tokens")) else {
            return;
        };
        let prompt = prompt.saturating_sub(kept);
        usage.set("prompt_tokens", prompt);
        usage.set("completion_tokens", completion.saturating_add(kept));
        if let Some(mut details) = usage.get::<Object<'_>>("prompt_tokens_details")
            && details.get("cached_tokens") > Some(prompt)
        {
            details.set("cached_tokens", prompt);
            usage.set_json("prompt_tokens_details", details.to_json());
        }
        let details = usage.get::<Object<'_>>("completion_tokens_details");
        // Only vLLM reports each id.
        if self.engine == Engine::Vllm && (details.is_some() || self.part.thought_ids > 0) {
            let mut details = details.unwrap_or_default();
            details.set("reasoning_tokens", self.part.thought_ids);
            usage.set_json("completion_tokens_details", details.to_json());
        }
        chunk.set_json("usage", usage.to_json());
    }
}

#[cfg(test)]
mod tests;
