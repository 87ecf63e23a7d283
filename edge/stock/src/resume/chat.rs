//! Continues a chat of vLLM in its thoughts or its text. The chat is sent again, with a prompt of ids that ends with the
//! response so far. Its parsers find their state in those ids, unless that is inside of a tool call.

use super::delivered::{MARKER_ENDS, MARKER_STARTS, delivered_part};
use super::{CUTS_MAX, HARMONY, LIMITS, TRANSFER_PARAMS, ends_inside};
use crate::chunk::PROMPT_IDS;
use crate::editor::Start;
use crate::json::to_json;
use crate::json_rest;
use crate::prompt_ids::PromptIds;
use crate::request::{EngineCall, Request};
use crate::seam::{Cut, Form, Seam};
use crate::transcript::{Channel, Transcript};
use openai::Endpoint;

impl<'a> Request<'a> {
    pub(super) async fn as_chat<Reply: Future<Output = Option<Vec<u8>>>>(
        &self,
        transcript: &Transcript,
        post: &impl Fn(&'static str, String) -> Reply,
    ) -> Option<EngineCall<'a>> {
        let prompt = transcript.prompt.ids().filter(|prompt| !prompt.is_empty())?;
        let cut = self.cut_after_text(transcript, post).await?;
        let ids = self.kept_ids(transcript, &cut)?;
        let prompt = to_json([&prompt, ids].concat());
        let mut body = self.body.clone();
        body.set_json(TRANSFER_PARAMS, format!(r#"{{"{PROMPT_IDS}":{prompt}}}"#));
        if self.has_format() && !transcript.content.trim().is_empty() {
            let beginning = [&*transcript.content, &cut.unsent].concat();
            body.set_json(
                "response_format",
                json_rest::response_format(self.body.json("response_format")?, &beginning)?,
            );
            // The response is JSON instead of a call, and the grammar for tools would replace this one.
            ["tools", "tool_choice", "parallel_tool_calls"].into_iter().for_each(|name| body.remove(name));
        }
        for name in LIMITS {
            if let Some(limit) = self.body.get::<usize>(name) {
                body.set(name, limit.checked_sub(ids.len()).filter(|left| *left > 0)?);
            }
        }
        self.carry_over(ids, &mut body);
        let kept = cut.kept;
        let start = Start::ByIds(Seam::new(cut, Form::Chat(Some(PromptIds::from(prompt)))));
        let editor = self.editor().resuming(transcript, start).after_ids(kept);
        let editor = Box::new(editor.completing_json(self.json_so_far(transcript)));
        Some(EngineCall { endpoint: Endpoint::Chat, body, editor, derender: None })
    }

    /// Finds the id with the last text that the client has.
    ///
    /// Later ids have given none, because they are markers or parts of a character, or because a parser holds them back.
    /// They are generated again. The parsers would miss a marker in the prompt, or one that begins there.
    async fn cut_after_text<Reply: Future<Output = Option<Vec<u8>>>>(
        &self,
        transcript: &Transcript,
        post: &impl Fn(&'static str, String) -> Reply,
    ) -> Option<Cut> {
        let thoughts = transcript.other.first_key_value();
        let channel = match thoughts {
            _ if !transcript.content.is_empty() => Channel::Content,
            Some((channel, _)) => channel.clone(),
            None => return Some(Cut { kept: 0, channel: None, unsent: String::new() }),
        };
        let thoughts = thoughts.map_or("", |(_, text)| text);
        let last = transcript.mark?.ids.min(transcript.ids.len());
        if last == 0 {
            return None;
        }
        let mut kept = last;
        let mut text = self.detokenize(&transcript.ids[..kept], post).await?;
        let has_stops = !self.stops().is_empty();
        let delivered = delivered_part(&text, thoughts, &transcript.content, has_stops)?.to_owned();
        while kept > 1 && !text[delivered.len()..].trim().is_empty() {
            if last - kept == CHUNK_IDS_MAX + CUTS_MAX {
                return None;
            }
            let shorter = self.detokenize(&transcript.ids[..kept - 1], post).await?;
            if !shorter.starts_with(&delivered) {
                break;
            }
            kept -= 1;
            text = shorter;
        }
        let unsent = text[delivered.len()..].to_owned();
        // The parser may have held back the end of this token, and all later ones too, as the start of a marker.
        let may_be_marker = unsent.contains(MARKER_STARTS) && kept < transcript.ids.len();
        let may_stop = self.stops().iter().any(|stop| ends_inside(&text, stop));
        // A short text may have been found inside of a marker.
        let is_in_marker = unsent.contains(MARKER_ENDS);
        let is_wrong =
            may_be_marker || is_in_marker || may_stop || text.ends_with(char::REPLACEMENT_CHARACTER);
        (!is_wrong && !text.contains(HARMONY)).then_some(Cut { kept, channel: Some(channel), unsent })
    }
}

/// A server that lags behind its engine sends several ids in a chunk. Each costs a round trip.
const CHUNK_IDS_MAX: usize = 26;
