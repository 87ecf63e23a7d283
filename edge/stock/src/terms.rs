//! Writes a client's request for one server: with the tenant's policy, in the server's dialect, and with what the edge
//! needs to bill and resume the response. The body is not parsed again for that.

use crate::abilities::Abilities;
use crate::adapt::{Adapter, Uneditable};
use crate::derender::Derender;
use crate::dialect::{Adjusted, Dialect, Kind};
use crate::edited::Edited;
use crate::json::Object;
use crate::request::{EngineCall, Obstacle, Request, obstacle};
use crate::response::{Response, Shown};
use crate::short_ids;
use crate::transcript::Transcript;
use openai::outline::Field;
use openai::reply::{Expected, Meter, Reader};
use openai::view::{Demand, Shape};
use openai::{Endpoint, RequestView};
use std::sync::Arc;
use types::intent::{EnginePriority, PromptCache};
use types::{Engine, Priority};

/// What the edge knows of a request without reading its body again.
#[derive(Debug, Clone)]
pub struct Terms {
    pub endpoint: Endpoint,
    pub stream: bool,
    pub include_usage: bool,
    pub choices: u64,
    pub shape: Shape,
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
    /// Another server could resume the response, and the tenant lets tool calls wait if that depends on it.
    pub may_hold_calls: bool,
    /// The tenant accepts a continuation whose prompt has other tokens than the response began with.
    pub may_approximate: bool,
    /// An agent hosts the server, and no other edge will read the transcript.
    pub may_shorten_ids: bool,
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
    /// Set if the server's events have to go through this before `response` reads them.
    pub derender: Option<Box<Derender>>,
    /// Whether to send [`short_ids::HEADER`].
    pub shortens_ids: bool,
}

impl Terms {
    /// For a request of the edge's own, which names the model as the server does.
    pub fn own(body: &str) -> Result<Self, Uneditable> {
        let view = RequestView::parse(body.as_bytes()).map_err(|_| Uneditable)?;
        let engine_priority =
            if view.has_policy_fields { EnginePriority::Class } else { EnginePriority::Omit };
        let (tenant, class) = ("rhumb-probe".parse().map_err(|_| Uneditable)?, Priority::Interactive);
        Ok(Self {
            endpoint: if view.outline.is_chat { Endpoint::Chat } else { Endpoint::Completions },
            stream: view.stream,
            include_usage: view.include_usage,
            choices: view.n,
            shape: view.shape,
            fields: None,
            is_translated: true,
            has_policy_fields: view.has_policy_fields,
            policy: Adapter {
                model: None,
                tenant,
                class,
                engine_priority,
                prompt_cache: PromptCache::Tenant,
            },
            shown_model: None,
            prompt_tokens: 0,
            completion_tokens: 0,
            may_hold_calls: false,
            may_approximate: false,
            may_shorten_ids: false,
        })
    }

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
        let is_text = || simdutf8::basic::from_utf8(body).is_ok();
        if engine.is_none() && !has_policy && !dialect.may_change(self) && (self.is_translated || is_text()) {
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
            Err(Uneditable) if !has_policy && !lacks_usage && replayed.is_none() && is_text() => {
                return Ok(self.plain(None, dialect));
            }
            edited => edited?,
        };
        if let Some(engine) = engine {
            let request = Request::new(engine, self.endpoint, edited, lacks_usage);
            let obstacle = obstacle(&request.body, self.shape);
            let holds_calls = obstacle.is_none() && self.holds_calls(&request, dialect, replayed);
            // The whole prompt of a replay is compared with that of the first stream.
            let shortens_ids = self.may_shorten_ids
                && body.len() >= short_ids::REQUEST_BYTES_MIN
                && (engine, self.endpoint) == (Engine::Vllm, Endpoint::Chat)
                && request.added.ids
                && replayed.is_none();
            let call = match replayed {
                Some(transcript) => request.replay(transcript),
                None => request.begin(),
            };
            let call = self.engine_call(call, body, dialect, holds_calls);
            return Ok(Call { adjusted, obstacle, shortens_ids, ..call });
        }
        let shown = Shown { prefill: self.repeated_prefill(&edited, dialect), ..self.shown(dialect) };
        let response = Response::new(self.reader(dialect), None, shown);
        Ok(Call { adjusted, response, ..self.plain(Some(edited.to_edited(body)), dialect) })
    }

    pub(crate) fn request<'a>(&self, body: &'a [u8], dialect: &Dialect) -> Option<Request<'a>> {
        let (edited, _) = self.edit(body, dialect).ok()?;
        Some(Request::new(dialect.engine_with_ids()?, self.endpoint, edited, !self.include_usage))
    }

    /// Once the client has a part of a call, holding the rest would not help.
    pub(crate) fn holds_calls(
        &self,
        request: &Request<'_>,
        dialect: &Dialect,
        delivered: Option<&Transcript>,
    ) -> bool {
        self.may_hold_calls
            && !delivered.is_some_and(Transcript::has_calls)
            && dialect.abilities.is_some()
            && request.needs_whole_calls(self.abilities(request, dialect))
    }

    /// Those of the server that the tenant accepts.
    pub(crate) fn abilities(&self, request: &Request<'_>, dialect: &Dialect) -> Abilities {
        let abilities = dialect.abilities.unwrap_or(Abilities::presumed(request.engine));
        Abilities { continues_text: abilities.continues_text && self.may_approximate, ..abilities }
    }

    pub(crate) fn read<'a>(&self, body: &'a [u8]) -> Result<Object<'a>, Uneditable> {
        match &self.fields {
            Some(fields) => Object::outlined(body, fields).ok_or(Uneditable),
            None => serde_json::from_slice(body).map_err(|_| Uneditable),
        }
    }

    pub(crate) fn edit<'a>(
        &self,
        body: &'a [u8],
        dialect: &Dialect,
    ) -> Result<(Object<'a>, Adjusted), Uneditable> {
        let mut body = self.read(body)?;
        self.policy.edit(&mut body, dialect.engine);
        if self.stream && !self.include_usage && dialect.accepts_usage() {
            // The client's other options had no effect without this one.
            body.set_json("stream_options", WITH_USAGE.to_owned());
        }
        let adjusted = dialect.apply(&mut body, self);
        Ok((body, adjusted))
    }

    fn plain(&self, body: Option<Edited>, dialect: &Dialect) -> Call {
        let response = Response::new(self.reader(dialect), None, self.shown(dialect));
        Call {
            endpoint: self.endpoint,
            body,
            response,
            adjusted: Adjusted::new(),
            obstacle: Some(Obstacle::NoIds),
            derender: None,
            shortens_ids: false,
        }
    }

    pub(crate) fn engine_call(
        &self,
        call: EngineCall<'_>,
        original: &[u8],
        dialect: &Dialect,
        holds_calls: bool,
    ) -> Call {
        let EngineCall { endpoint, body, mut editor, derender } = call;
        // It writes each chunk again anyway.
        editor.model.clone_from(&self.shown_model);
        let shown = Shown { model: None, ..self.shown(dialect) };
        let mut response = Response::new(self.reader(dialect), Some(editor), shown);
        if holds_calls {
            response.hold_calls();
        }
        Call {
            endpoint,
            body: Some(body.to_edited(original)),
            response,
            adjusted: Adjusted::new(),
            obstacle: None,
            derender,
            shortens_ids: false,
        }
    }

    fn reader(&self, dialect: &Dialect) -> Reader {
        // A replay does not show the reader the calls that the client already has.
        let demand =
            if self.completion_tokens > 0 { Demand::Nothing } else { dialect.unenforced(self.shape.demand) };
        let Kind { ends_strictly: is_strict, counts_one_choice, .. } = dialect.kind;
        let expected = Expected {
            choices: self.choices,
            is_strict,
            counts_one_choice,
            demand,
            limit: dialect.limit(self),
        };
        Reader::new(expected, Meter::new(self.prompt_tokens, self.completion_tokens))
    }

    fn shown(&self, dialect: &Dialect) -> Shown {
        let limit =
            self.shape.limit.filter(|_| dialect.omits_limit(self)).map(|it| it.saturating_mul(self.choices));
        Shown {
            model: self.shown_model.clone(),
            usage: self.include_usage || !self.stream,
            prefill: None,
            limit,
        }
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
