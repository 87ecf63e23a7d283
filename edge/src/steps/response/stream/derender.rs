//! Reads a completion that continues a chat, and has its server parse the ids. `stock::derender` writes the bodies.

use super::{Kind, Stream, StreamError};
use crate::base::network::upstream::{UpstreamError, Upstreams};
use openai::reply::Reader;
use openai::sse::DONE;
use routing::Node;
use std::sync::Arc;
use std::time::{Duration, Instant};
use stock::derender::{Derender, PATH, Unparsed};
use stock::response::Broken;

pub(super) struct Derendering {
    derender: Box<Derender>,
    upstreams: Arc<Upstreams>,
    node: Node,
    headers: Vec<(&'static str, String)>,
    /// No ids are sent before this time, unless they are the last ones.
    next_at: Instant,
    /// The completion's `[DONE]` has been read.
    has_ended: bool,
    /// Some ids have come back as chunks.
    has_begun: bool,
}

impl Stream {
    /// Makes the events go through `derender`. `headers` are those of the completion.
    pub(crate) fn derender(
        &mut self,
        derender: Box<Derender>,
        upstreams: Arc<Upstreams>,
        node: &Node,
        headers: &[(&'static str, &str)],
    ) {
        self.derendering = Some(Box::new(Derendering {
            derender,
            upstreams,
            node: node.clone(),
            headers: headers.iter().map(|(name, value)| (*name, (*value).to_owned())).collect(),
            next_at: Instant::now(),
            has_ended: false,
            has_begun: false,
        }));
    }

    /// New ids count as progress while they wait for their turn, so that the stream does not seem to hang.
    pub(super) async fn advance_derendered(&mut self) -> Result<(), StreamError> {
        let Self {
            upstream,
            kind: Kind::Events(response),
            batch,
            derendering: Some(derendering),
            server,
            ..
        } = self
        else {
            return Err(Unparsed.into());
        };
        loop {
            let mut has_news = false;
            while !derendering.has_ended
                && let Some(event) = upstream.events().next_event()
            {
                Reader::check(&event).map_err(Broken::from)?;
                match event.data {
                    None => {}
                    Some(data) if data.starts_with(DONE) => derendering.has_ended = true,
                    Some(data) if derendering.derender.read(data) => has_news = true,
                    Some(data) => {
                        // For the server's own error, if it is one.
                        response.event(data, None, &mut |_, _| {})?;
                        return Err(Unparsed.into());
                    }
                }
            }
            if let (Some(server), true) = (&server, has_news) {
                server.note_output();
            }
            if derendering.is_due() {
                for chunk in derendering.parse().await? {
                    if !response.is_cut() {
                        response.event(&chunk, None, &mut |chunk, finishes| batch.add(chunk, finishes))?;
                    }
                }
                batch.count(response.meter());
                has_news = true;
            }
            if response.is_cut() {
                upstream.close().await;
                return self.end(true);
            }
            if derendering.has_ended {
                return self.end(true);
            }
            if has_news && derendering.has_begun && !response.is_replaying() {
                return Ok(());
            }
            if !upstream.read_events().await? {
                return Err(UpstreamError::EndedEarly.into());
            }
        }
    }
}

impl Derendering {
    fn is_due(&self) -> bool {
        self.has_ended || self.derender.has_ids() && Instant::now() >= self.next_at
    }

    /// Nothing changes before the reply, so this may be cancelled.
    async fn parse(&mut self) -> Result<Vec<Vec<u8>>, StreamError> {
        let began = Instant::now();
        let headers: Vec<_> = self.headers.iter().map(|(name, value)| (*name, value.as_str())).collect();
        let body = [self.derender.request().into()];
        let mut sent = self.upstreams.send(&self.node, "POST", PATH, &headers, &body, REPLY_MAX).await?;
        let reply = sent.read_all(REPLY_BYTES_MAX, REPLY_MAX).await?.ok_or(Unparsed)?;
        sent.release();
        self.next_at = Instant::now() + (began.elapsed() * PAUSE_FACTOR).max(PAUSE_MIN);
        self.has_begun = true;
        Ok(self.derender.chunks(&reply)?)
    }
}

/// Each request carries the whole prompt, and has the whole response parsed again. So the pause is a multiple of its time.
const PAUSE_FACTOR: u32 = 4;
const PAUSE_MIN: Duration = Duration::from_millis(250);
const REPLY_MAX: Duration = Duration::from_secs(30);
/// A reply has the ids of the response so far, which are at most 131,072.
const REPLY_BYTES_MAX: usize = 4 << 20;
