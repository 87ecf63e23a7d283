//! Continues a chat of vLLM in its thoughts or its text. The chat is sent again, with a prompt of ids that ends with the
//! response so far. Its parsers find their state in those ids, unless that is inside of a tool call.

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
        let delivered = [thoughts.map_or("", |(_, text)| text), &transcript.content];
        let last = transcript.mark?.ids.min(transcript.ids.len());
        let mut shortest = None;
        for kept in (0..=last).rev() {
            let text = if kept == 0 {
                String::new()
            } else {
                self.detokenize(&transcript.ids[..kept], post).await?
            };
            let Some(unsent) = text_after(&text, delivered) else { break };
            let is_enough = unsent.trim().is_empty();
            shortest = Some((kept, unsent.to_owned(), text));
            if is_enough {
                break;
            }
            if last - kept == CHUNK_IDS_MAX + CUTS_MAX {
                return None;
            }
        }
        let (kept, unsent, text) = shortest?;
        // The parser may have held back the end of this token, and all later ones too, as the start of a marker.
        let may_be_marker = unsent.contains(MARKER_STARTS) && kept < transcript.ids.len();
        let may_stop = self.stops().iter().any(|stop| ends_inside(&text, stop));
        let is_wrong = may_be_marker
            || unsent.contains(MARKER_ENDS)
            || may_stop
            || text.ends_with(char::REPLACEMENT_CHARACTER);
        (!is_wrong && !text.contains(HARMONY)).then_some(Cut { kept, channel: Some(channel), unsent })
    }
}

/// What follows the `delivered` thoughts and content in the text of a response. Their first places count, because a model
/// may repeat itself. Some tokenizers drop the space at the start of a text.
fn text_after<'t>(text: &'t str, delivered: [&str; 2]) -> Option<&'t str> {
    delivered.into_iter().try_fold(text, |text, part| {
        let without_space = part.strip_prefix(' ').filter(|rest| !rest.is_empty() && !text.starts_with(' '));
        let at_start = without_space.and_then(|rest| text.strip_prefix(rest));
        at_start.or_else(|| Some(text.split_once(part)?.1))
    })
}

const MARKER_STARTS: [char; 4] = ['<', '[', '{', '◁'];
/// If one of these follows a short text, that may have been found inside of a marker.
const MARKER_ENDS: [char; 3] = ['>', ']', '▷'];
/// A server that lags behind its engine sends several ids in a chunk. Each costs a round trip.
const CHUNK_IDS_MAX: usize = 26;
