//! Writes a client's request for one server: with the tenant's policy, in the server's dialect, and with what the edge
//! needs to bill and resume the response. The body is not parsed again for that.

use crate::adapt::{Adapter, Uneditable};
use crate::dialect::{Adjusted, Dialect, Kind};
use crate::edited::Edited;
use crate::json::Object;
use crate::request::{EngineCall, Obstacle, Request};
use crate::response::{Response, Shown};
use crate::transcript::Transcript;
use openai::Endpoint;
use openai::outline::Field;
use openai::reply::{Expected, Meter, Reader};
use openai::view::{Demand, Shape};
use std::sync::Arc;

/// What the edge knows of a request without reading its body again.
#[derive(Debug, Clone)]
pub struct Terms {
    pub endpoint: Endpoint,
    pub stream: bool,
    pub include_usage: bool,
    pub choices: u64,
    pub shape: Shape,
    pub body_bytes: usize,
    /// Where the body has its fields, if that is known.
    pub fields: Option<Arc<Vec<Field>>>,
    /// The edge has written the chat for a client of another API.
    pub is_translated: bool,
    /// Whether the body may have `priority` or `cache_salt`.
    pub has_policy_fields: bool,
    pub policy: Adapter,
    /// The name of the model for the client, if the server has another one.
    pub shown_model: Option<String>,
    /// An estimate, or what an earlier server has counted.
    pub prompt_tokens: u64,
    /// What the client has from earlier streams.
    pub completion_tokens: u64,
}

/// What to send to a server, and how to read its response.
pub struct Call {
    pub endpoint: Endpoint,
    /// `None` if the client's body needs no change.
    pub body: Option<Edited>,
    pub response: Box<Response>,
    pub adjusted: Adjusted,
    /// Why no other server could continue the response.
    pub obstacle: Option<Obstacle>,
}

impl Terms {
    /// The call that begins the response. With a transcript, its reader checks and skips what the client already has.
    pub fn call(
        &self,
        body: &[u8],
        dialect: &Dialect,
        replayed: Option<&Transcript>,
    ) -> Result<Call, Uneditable> {
        let engine = dialect.engine_with_ids().filter(|_| self.stream);
        if replayed.is_some() && engine.is_none() {
            return Err(Uneditable);
        }
        let has_policy = self.has_policy_fields || self.policy.adds_anything(dialect.engine);
        let lacks_usage = self.stream && !self.include_usage;
        if engine.is_none() && !has_policy && !dialect.may_change(self) {
            match body.trim_ascii_end().strip_suffix(b"}") {
                _ if !lacks_usage => return Ok(self.plain(None, dialect)),
                Some(open) if !self.shape.has_stream_options => {
                    let asked = [open, br#","stream_options":"#, WITH_USAGE.as_bytes(), b"}"];
                    let asked = Edited::from_pieces(body, |add| asked.into_iter().for_each(add));
                    return Ok(self.plain(Some(asked), dialect));
                }
                _ => {}
            }
        }
        let (edited, adjusted) = match self.edit(body, dialect) {
            Err(Uneditable) if !has_policy && !lacks_usage && replayed.is_none() => {
                return Ok(self.plain(None, dialect));
            }
            edited => edited?,
        };
        if let Some(engine) = engine {
            let request = Request::new(engine, self.endpoint, edited, lacks_usage);
            let obstacle = request.obstacle(self.shape);
            let call = match replayed {
                Some(transcript) => request.replay(transcript),
                None => request.begin(),
            };
            return Ok(Call { adjusted, obstacle, ..self.engine_call(call, body, dialect) });
        }
        let shown = Shown { prefill: self.repeated_prefill(&edited, dialect), ..self.shown() };
        let response = Response::new(self.reader(dialect), None, shown);
        Ok(Call { adjusted, response, ..self.plain(Some(edited.to_edited(body)), dialect) })
    }

    /// The call that continues the response by its token ids, or `None` if it has to be replayed. `post` sends a body to
    /// a path of the new server, and returns the response if its status is 200.
    pub async fn by_ids<Reply: Future<Output = Option<Vec<u8>>>>(
        &self,
        body: &[u8],
        dialect: &Dialect,
        transcript: &Transcript,
        post: impl Fn(&'static str, String) -> Reply,
    ) -> Option<Call> {
        let (edited, _) = self.edit(body, dialect).ok()?;
        let request = Request::new(dialect.engine_with_ids()?, self.endpoint, edited, !self.include_usage);
        Some(self.engine_call(request.by_ids(transcript, dialect.context, post).await?, body, dialect))
    }

    pub(crate) fn edit<'a>(
        &self,
        body: &'a [u8],
        dialect: &Dialect,
    ) -> Result<(Object<'a>, Adjusted), Uneditable> {
        let mut body = match &self.fields {
            Some(fields) => Object::outlined(body, fields).ok_or(Uneditable)?,
            None => serde_json::from_slice(body).map_err(|_| Uneditable)?,
        };
        self.policy.edit(&mut body, dialect.engine);
        if self.stream && !self.include_usage && dialect.accepts_usage() {
            // The client's other options had no effect without this one.
            body.set_json("stream_options", WITH_USAGE.to_owned());
        }
        let adjusted = dialect.apply(&mut body, self);
        Ok((body, adjusted))
    }

    fn plain(&self, body: Option<Edited>, dialect: &Dialect) -> Call {
        let response = Response::new(self.reader(dialect), None, self.shown());
        Call {
            endpoint: self.endpoint,
            body,
            response,
            adjusted: Adjusted::new(),
            obstacle: Some(Obstacle::NoIds),
        }
    }

    fn engine_call(&self, call: EngineCall<'_>, original: &[u8], dialect: &Dialect) -> Call {
        let EngineCall { endpoint, body, mut editor } = call;
        // It writes each chunk again anyway.
        editor.model.clone_from(&self.shown_model);
        let shown = Shown { model: None, ..self.shown() };
        let response = Response::new(self.reader(dialect), Some(editor), shown);
        Call {
            endpoint,
            body: Some(body.to_edited(original)),
            response,
            adjusted: Adjusted::new(),
            obstacle: None,
        }
    }

    fn reader(&self, dialect: &Dialect) -> Reader {
        // A replay does not show the reader the calls that the client already has.
        let demand =
            if self.completion_tokens > 0 { Demand::Nothing } else { dialect.unenforced(self.shape.demand) };
        let Kind { ends_strictly: is_strict, counts_one_choice, .. } = dialect.kind;
        let expected = Expected { choices: self.choices, is_strict, counts_one_choice, demand };
        Reader::new(expected, Meter::new(self.prompt_tokens, self.completion_tokens))
    }

    fn shown(&self) -> Shown {
        Shown { model: self.shown_model.clone(), usage: self.include_usage || !self.stream, prefill: None }
    }

    /// Clients of other APIs expect only the rest of a text that they have begun.
    fn repeated_prefill(&self, body: &Object<'_>, dialect: &Dialect) -> Option<String> {
        let is_continued = self.is_translated && body.is_set("continue_final_message");
        let messages =
            (is_continued && dialect.kind.repeats_prefill).then(|| body.get::<Vec<Object<'_>>>("messages"));
        messages??.last()?.get("content")
    }
}

pub(crate) const WITH_USAGE: &str = r#"{"include_usage":true}"#;
