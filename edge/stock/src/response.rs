//! Turns a server's response into the client's. [`openai::reply`] reads it; this takes out what the edge has asked for,
//! and puts in the client's name for the model and the usage that is billed.

mod mend;

use crate::editor::Editor;
use crate::json::{Object, has_field, list_to_json};
use crate::replay::Differs;
use crate::transcript::{Channel, Transcript};
use openai::reply::{Billed, Incomplete, Meter, Read, Reader, as_text};
use openai::sse::Memory;
use serde_json::json;

#[derive(Debug)]
pub struct Response {
    relay: Relay,
    /// For the stream of a known engine, which another can continue.
    editor: Option<Box<Editor>>,
    calls: Calls,
}

/// Whether tool calls wait for the end of the response, so that a break leaves the client before the first one.
#[derive(Debug)]
enum Calls {
    Live,
    /// They will wait.
    Expected,
    /// The first event with a call. It is read with the next, so that all text before it can be delivered first.
    Beginning(Vec<u8>),
    Held,
}

/// What the client must see.
#[derive(Debug, Default)]
pub(crate) struct Shown {
    pub(crate) model: Option<String>,
    pub(crate) usage: bool,
    /// A beginning of the text that the client already has.
    pub(crate) prefill: Option<String>,
    /// The token limit of all choices together, if the server was not given it.
    pub(crate) limit: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Broken {
    #[error(transparent)]
    Incomplete(#[from] Incomplete),
    #[error(transparent)]
    Differs(#[from] Differs),
}

/// Takes a chunk for the client, and whether it has a finish reason.
pub type Emit<'a> = &'a mut dyn FnMut(&[u8], bool);

#[derive(Debug)]
struct Relay {
    reader: Reader,
    shown: Shown,
    /// An earlier chunk, after which one with the usage can be modelled.
    sample: Vec<u8>,
    /// The last usage that the client was sent, if it was right at that time.
    told: Option<Billed>,
    /// The last chunk with a usage that the client has not asked for.
    hidden_usage: Vec<u8>,
    /// The edge has ended the response at the token limit.
    is_cut: bool,
}

impl Response {
    pub(crate) fn new(reader: Reader, editor: Option<Box<Editor>>, shown: Shown) -> Box<Self> {
        Box::new(Self {
            relay: Relay {
                reader,
                shown,
                sample: Vec::new(),
                told: None,
                hidden_usage: Vec::new(),
                is_cut: false,
            },
            editor,
            calls: Calls::Live,
        })
    }

    pub(crate) fn hold_calls(&mut self) {
        self.calls = Calls::Expected;
    }

    /// Whether the chunks so far must be delivered before the next event is read, because later ones are held.
    pub fn begins_to_hold(&self) -> bool {
        matches!(self.calls, Calls::Beginning(_))
    }

    /// Whether the chunks since the last [`Self::commit`] should wait, because they are tool calls that may yet break.
    pub fn is_holding(&self) -> bool {
        matches!(self.calls, Calls::Held) && !self.relay.reader.has_finished() && !self.relay.is_cut
    }

    /// Gives up holding. The response may then be lost inside of a call.
    pub fn release_calls(&mut self) {
        if self.is_holding() {
            self.calls = Calls::Live;
        }
    }

    /// Reads the data of an event other than `[DONE]`. Returns whether the response has advanced for the client.
    pub fn event(&mut self, data: &[u8], memory: Option<&Memory>, emit: Emit<'_>) -> Result<bool, Broken> {
        if self.begins_to_hold() {
            self.read_beginning(emit)?;
            if self.is_cut() {
                return Ok(true);
            }
        }
        // An event that looks like the one before it begins no call, so most are not searched.
        let alike = self.read_alike(data, emit);
        if alike.is_none() && matches!(self.calls, Calls::Expected) && has_field(data, "tool_calls", "[{") {
            self.calls = if self.is_replaying() { Calls::Held } else { Calls::Beginning(data.to_vec()) };
            if self.begins_to_hold() {
                return Ok(true);
            }
        }
        let mut read = alike.map_or_else(|| self.read(data, memory, emit), Ok);
        if let Err(Broken::Incomplete(Incomplete::Malformed)) = read
            && let Some(data) = mend::with_finite_numbers(data)
        {
            read = self.read(&data, memory, emit);
        }
        if let Some(limit) = self.relay.shown.limit.filter(|_| read.is_ok()) {
            self.relay.stop_at(limit, emit);
        }
        read
    }

    #[cold]
    fn read_beginning(&mut self, emit: Emit<'_>) -> Result<(), Broken> {
        let Calls::Beginning(data) = &mut self.calls else { return Ok(()) };
        let data = std::mem::take(data);
        self.calls = Calls::Held;
        self.event(&data, None, emit).map(drop)
    }

    /// Whether the edge has ended the response, and the server should stop. Call [`Self::end`] then.
    pub fn is_cut(&self) -> bool {
        self.relay.is_cut
    }

    /// Reads a whole response of a server that was asked for a stream, as if it were the only event. Call [`Self::end`] then.
    pub fn whole_as_event(&mut self, body: &[u8], emit: Emit<'_>) -> Result<(), Broken> {
        // Such a response has no ids, so nothing shows that it continues another.
        if self.is_replaying() || self.editor.as_ref().is_some_and(|editor| editor.is_unconfirmed()) {
            return Err(Differs.into());
        }
        self.calls = Calls::Live;
        self.relay.shown.model =
            self.editor.take().map_or(self.relay.shown.model.take(), |editor| editor.model);
        let body = mend::with_finite_numbers(body).unwrap_or_else(|| body.to_vec());
        let chunk = mend::as_chunk(as_text(&body).as_bytes()).ok_or(Incomplete::Malformed)?;
        self.event(&chunk, None, emit).map(drop)
    }

    /// `None` unless the event differs from the last one only in its text and its ids.
    fn read_alike(&mut self, data: &[u8], emit: Emit<'_>) -> Option<bool> {
        let (reader, editor) = (&mut self.relay.reader, self.editor.as_mut()?);
        let (chunk, channel, text) = editor.read_alike(data)?;
        reader.more_text(text.len());
        if let Channel::ToolArguments(call) = channel {
            reader.more_arguments(*call, &text);
        }
        emit(chunk, false);
        reader.meter.ids(editor.prompt_tokens(), editor.completion_tokens());
        Some(editor.has_caught_up())
    }

    fn read(&mut self, data: &[u8], memory: Option<&Memory>, emit: Emit<'_>) -> Result<bool, Broken> {
        let Self { relay, editor, .. } = self;
        let Some(editor) = editor else { return relay.chunk(as_text(data).as_bytes(), emit) };
        let (before, mut has_advanced) = (editor.completion_tokens(), false);
        editor.read(data, memory, |chunk| {
            relay.chunk(chunk.as_bytes(), emit).map(|more| has_advanced |= more)
        })?;
        relay.reader.meter.ids(editor.prompt_tokens(), editor.completion_tokens());
        Ok(editor.has_caught_up() && (has_advanced || editor.completion_tokens() > before))
    }

    /// Reads `[DONE]`, or the proper end of a body without it. Fails unless the response is complete.
    pub fn end(&mut self, has_done: bool, emit: Emit<'_>) -> Result<(), Broken> {
        if self.begins_to_hold() {
            self.read_beginning(emit)?;
        }
        if self.relay.is_cut {
            self.tell_usage(emit);
            return Ok(());
        }
        let Self { relay, editor, .. } = self;
        if let Some(editor) = editor {
            editor.flush(|chunk| relay.chunk(chunk.as_bytes(), emit).map(drop))?;
            relay.reader.meter.ids(editor.prompt_tokens(), editor.completion_tokens());
        }
        relay.reader.end(has_done)?;
        relay.shown.limit.into_iter().for_each(|limit| relay.reader.meter.cap(limit));
        if self.is_replaying() {
            return Err(Differs.into());
        }
        self.tell_usage(emit);
        Ok(())
    }

    fn tell_usage(&self, emit: Emit<'_>) {
        self.relay.tell_usage(self.part().map_or(0, |part| part.thought_ids as u64), emit);
    }

    /// Reads a response that is not streamed, and returns it for the client.
    pub fn whole(&mut self, mut body: Vec<u8>) -> Result<Vec<u8>, Broken> {
        if !body.is_ascii() {
            body = as_text(&body).into_owned().into_bytes();
        }
        let read = match self.relay.reader.whole(&body) {
            Err(Incomplete::Malformed) if let Some(finite) = mend::with_finite_numbers(&body) => {
                body = finite;
                self.relay.reader.whole(&body)
            }
            read => read,
        };
        let body = self.relay.mended(&body, read?, 0).unwrap_or(body);
        let Relay { reader, shown, .. } = &self.relay;
        let lacks_usage = !reader.meter.is_told();
        if !lacks_usage && shown.model.is_none() && shown.prefill.is_none() {
            return Ok(body);
        }
        let edited = edited(&body, |response| {
            rename(response, shown);
            if let Some(prefill) = &shown.prefill {
                mend::remove_prefill(response, prefill);
            }
            if lacks_usage {
                set_usage(response, reader.meter.billed());
            }
        });
        Ok(edited.unwrap_or(body))
    }

    /// Older releases of vLLM call all tokens cached that a prefill server has computed. `cached_tokens` are that one's.
    pub fn prefilled_elsewhere(&mut self, cached_tokens: u64) {
        self.relay.reader.meter.fix_cached(cached_tokens);
    }

    pub fn meter(&self) -> &Meter {
        &self.relay.reader.meter
    }

    /// Whether the server is still generating again what the client already has.
    pub fn is_replaying(&self) -> bool {
        self.editor.as_ref().is_some_and(|editor| !editor.has_caught_up())
    }

    /// The chunk with the usage that the client would have got, if it has not asked for one.
    pub fn hidden_usage(&self) -> Option<Vec<u8>> {
        let Relay { hidden_usage, shown, reader, .. } = &self.relay;
        edited(hidden_usage, |chunk| {
            rename(chunk, shown);
            chunk.set_json("choices", list_to_json(&[]));
            set_usage(chunk, reader.meter.billed());
        })
    }

    /// What the next [`Self::commit`] adds to a transcript.
    pub fn part(&self) -> Option<&Transcript> {
        self.editor.as_ref().map(|editor| editor.part())
    }

    /// Records that the emitted chunks are being delivered, in the transcript if one is kept.
    pub fn commit(&mut self, transcript: Option<&mut Transcript>) {
        if let Some(editor) = &mut self.editor {
            editor.commit(transcript);
        }
    }
}

impl Relay {
    fn chunk(&mut self, data: &[u8], emit: Emit<'_>) -> Result<bool, Broken> {
        let before = self.shown.limit.map_or(0, |_| self.reader.meter.billed().completion);
        let read = self.reader.chunk(data)?;
        let mended = self.mended(data, read, before);
        let (data, Self { reader, shown, sample, told, hidden_usage, .. }) =
            (mended.as_deref().unwrap_or(data), &mut *self);
        if (shown.usage || shown.limit.is_some())
            && sample.is_empty()
            && read.has_choices
            && data.len() <= SAMPLE_BYTES_MAX
        {
            sample.extend_from_slice(data);
        }
        let hides_usage = read.has_usage && !shown.usage;
        if hides_usage && data.len() <= SAMPLE_BYTES_MAX {
            data.clone_into(hidden_usage);
        }
        // Earlier numbers are not the last word.
        let corrects_usage =
            read.has_usage && shown.usage && !reader.meter.is_told() && reader.has_finished();
        if read.has_usage {
            *told = (corrects_usage || reader.meter.is_told()).then(|| reader.meter.billed());
        }
        let edit = |chunk: &mut Object<'_>| {
            rename(chunk, shown);
            if hides_usage {
                chunk.remove("usage");
            } else if corrects_usage {
                set_usage(chunk, reader.meter.billed());
            }
        };
        if read.has_choices || !hides_usage {
            let edited = (hides_usage || corrects_usage || shown.model.is_some()).then(|| edited(data, edit));
            emit(edited.flatten().as_deref().unwrap_or(data), read.finishes);
        }
        Ok(read.has_content || read.finishes)
    }

    /// The chunk or response without what is beyond the token limit, and with the true reason for its end. `before` counts the
    /// tokens of earlier chunks.
    fn mended(&mut self, data: &[u8], read: Read, before: u64) -> Option<Vec<u8>> {
        if let Some(limit) = self.shown.limit {
            let all = self.reader.meter.billed().completion;
            self.reader.meter.cap(limit);
            if all > limit && read.has_content {
                self.is_cut = true;
                return mend::shorten(data, limit.saturating_sub(before), all - before);
            }
        }
        let is_cut = |index: u64| read.cut_calls >> index.min(127) & 1 == 1;
        if read.cut_calls == 0 { None } else { mend::end_by_length(data, is_cut) }
    }

    /// Ends the choices that go on, if the response has reached its limit.
    fn stop_at(&mut self, limit: u64, emit: Emit<'_>) {
        self.reader.meter.cap(limit);
        if !self.is_cut && !self.reader.has_finished() && self.reader.meter.billed().completion == limit {
            self.is_cut = true;
            let end = |index| json!({ "index": index, "delta": {}, "finish_reason": "length" });
            let mut chunk = self.bare_chunk();
            chunk.set("choices", self.reader.unfinished().map(end).collect::<Vec<_>>());
            emit(chunk.to_json().as_bytes(), true);
        }
    }

    /// Adds a chunk with the usage, if the client has asked for one and does not have the right one. `thoughts` is the edge's
    /// own count, in case the server has given none.
    fn tell_usage(&self, thoughts: u64, emit: Emit<'_>) {
        let billed = self.reader.meter.billed();
        if !self.shown.usage || self.told == Some(billed) {
            return;
        }
        let mut chunk = self.bare_chunk();
        chunk.set_json("choices", list_to_json(&[]));
        let reasoning = if billed.reasoning > 0 { billed.reasoning } else { thoughts.min(billed.completion) };
        set_usage(&mut chunk, Billed { reasoning, ..billed });
        emit(chunk.to_json().as_bytes(), false);
    }

    /// A chunk with only the fields that name the response.
    fn bare_chunk(&self) -> Object<'static> {
        let sample: Object<'_> = serde_json::from_slice(&self.sample).unwrap_or_default();
        let mut chunk = Object::default();
        for (name, json) in
            sample.fields().filter(|(name, _)| matches!(*name, "id" | "object" | "created" | "model"))
        {
            chunk.set_json(name, json.to_owned());
        }
        rename(&mut chunk, &self.shown);
        chunk
    }
}

/// The response of a pass-through endpoint with the usage that is billed. `None` if it is not an object.
pub fn with_prompt_tokens(json: &[u8], tokens: u64) -> Option<Vec<u8>> {
    edited(json, |response| {
        edit_inside(response, "usage", |usage| {
            ["prompt_tokens", "total_tokens"].into_iter().for_each(|name| usage.set(name, tokens));
        });
    })
}

/// The same with this in `model`, if it has that field.
pub fn with_model(json: &[u8], model: String) -> Option<Vec<u8>> {
    edited(json, |response| rename(response, &Shown { model: Some(model), ..Shown::default() }))
}

fn edited(json: &[u8], edit: impl FnOnce(&mut Object<'_>)) -> Option<Vec<u8>> {
    let mut object = serde_json::from_slice(json).ok()?;
    edit(&mut object);
    Some(object.to_json().into_bytes())
}

/// Edits the object in a field. A value of another type is replaced.
fn edit_inside(outer: &mut Object<'_>, name: &str, edit: impl FnOnce(&mut Object<'_>)) {
    let mut inner: Object<'_> = outer.get(name).unwrap_or_default();
    edit(&mut inner);
    let inner = inner.to_json();
    outer.set_json(name, inner);
}

fn rename(response: &mut Object<'_>, shown: &Shown) {
    if let Some(model) = shown.model.as_ref().filter(|_| response.is_set("model")) {
        response.set("model", model);
    }
}

/// The server's other numbers stay.
fn set_usage(response: &mut Object<'_>, billed: Billed) {
    edit_inside(response, "usage", |usage| {
        usage.set("prompt_tokens", billed.prompt);
        usage.set("completion_tokens", billed.completion);
        usage.set("total_tokens", billed.prompt + billed.completion);
        let said =
            usage.get::<Object<'_>>("prompt_tokens_details").is_some_and(|it| it.is_set("cached_tokens"));
        if billed.cached > 0 || said {
            edit_inside(usage, "prompt_tokens_details", |details| {
                details.set("cached_tokens", billed.cached);
            });
        }
        if billed.reasoning > 0 {
            edit_inside(usage, "completion_tokens_details", |details| {
                details.set("reasoning_tokens", billed.reasoning);
            });
        }
    });
}

/// A chunk of a few tokens. Models that draw send megabytes in one.
const SAMPLE_BYTES_MAX: usize = 4 << 10;

#[cfg(test)]
mod tests;
