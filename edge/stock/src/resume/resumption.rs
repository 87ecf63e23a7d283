//! Tries the ways in which one server may continue a response.

use super::Way;
use crate::dialect::Dialect;
use crate::request::Request;
use crate::terms::{Call, Terms};
use crate::transcript::Transcript;
use std::borrow::Cow;

pub struct Resumption<'a> {
    terms: &'a Terms,
    body: &'a [u8],
    dialect: &'a Dialect,
    /// `None` if the server cannot be asked for token ids.
    request: Option<Request<'a>>,
    /// It gets the whole prompt when a way first needs that.
    transcript: Cow<'a, Transcript>,
    has_rendered: bool,
    is_approximate: bool,
}

impl<'a> Resumption<'a> {
    pub fn new(terms: &'a Terms, body: &'a [u8], dialect: &'a Dialect, transcript: &'a Transcript) -> Self {
        Self {
            terms,
            body,
            dialect,
            request: terms.request(body, dialect),
            transcript: Cow::Borrowed(transcript),
            has_rendered: false,
            is_approximate: false,
        }
    }

    /// The best comes first. A replay is always among them.
    pub fn ways(&self) -> Vec<Way> {
        let Some(request) = &self.request else { return vec![Way::Replay] };
        request.ways(&self.transcript, self.terms.abilities(request, self.dialect))
    }

    /// The call for one of those ways, or `None` if it finds no safe place. That of a replay comes from [`Terms::call`].
    /// `post` sends a body to a path of the server, and returns the response if its status is 200.
    pub async fn call<Reply: Future<Output = Option<Vec<u8>>>>(
        &mut self,
        way: Way,
        post: impl Fn(&'static str, String) -> Reply,
    ) -> Option<Call> {
        let Self { terms, body, dialect, .. } = *self;
        let request = self.request.as_ref()?;
        if self.transcript.prompt.is_short() && !std::mem::replace(&mut self.has_rendered, true) {
            let whole = request.whole_prompt(&self.transcript.prompt, terms.may_approximate, &post).await?;
            self.is_approximate = !self.transcript.prompt.has_same_ids(&whole);
            self.transcript.to_mut().prompt = whole;
        }
        let transcript = &*self.transcript;
        let call = match way {
            Way::Completion => request.as_completion(transcript, dialect.context, &post).await,
            Way::Chat => request.as_chat(transcript, &post).await,
            Way::Derender => request.derendered(transcript, dialect.context, &post).await,
            Way::Text => request.as_text(transcript, &post).await,
            Way::Replay => None,
        };
        let holds_calls = way != Way::Derender && terms.holds_calls(request, dialect, Some(transcript));
        Some(terms.engine_call(call?, body, dialect, holds_calls))
    }

    /// Whether the server's prompt may have other tokens in this way than the response began with.
    pub fn is_approximate(&self, way: Way) -> bool {
        way == Way::Text || self.is_approximate && way != Way::Replay
    }
}
