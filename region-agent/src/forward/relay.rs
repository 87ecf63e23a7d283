//! Relays an engine's response to the edge.
//!
//! However the response ends, its slot is freed. If the engine breaks off, the body ends with an error, which resets
//! the stream: an edge must never take a dead engine's response for a complete one. If the agent preempts the response,
//! it writes a comment between two events and ends the stream without `[DONE]`, because a reset could overtake the
//! comment.

use crate::dispatch::Ticket;
use crate::forward::in_flight::InFlight;
use crate::forward::load_comment::LoadComments;
use crate::metrics::Outcome;
use crate::slots::engine::{Connection, Engine};
use crate::upload::{UploadState, UploadStatus};
use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use hyper::body::Incoming;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use types::{Failure, header};

pub struct Relay {
    body: Incoming,
    /// `None` once the response has ended.
    exchange: Option<Exchange>,
    in_flight: InFlight,
    /// Only for event streams, as others carry no comments.
    comments: Option<LoadComments>,
    /// Tokens that were reported to the dispatch.
    reported: u64,
    preempted: Pin<Box<WaitForCancellationFutureOwned>>,
    /// What the edge has received so far ends with a whole event.
    is_between_events: bool,
}

/// One request on one engine, from the head of the response on.
pub struct Exchange {
    pub engine: Arc<Engine>,
    pub ticket: Ticket,
    /// How long it waited for its slot.
    pub queued: std::time::Duration,
    /// Cancelled when a request of a higher class needs the slot.
    pub preempted: CancellationToken,
    pub connection: Connection,
    pub upload: UploadStatus,
    /// Counted if the response is complete.
    pub outcome: Outcome,
}

#[derive(Debug, thiserror::Error)]
#[error("the engine aborted its response")]
pub struct BrokenOff(#[source] hyper::Error);

impl Relay {
    pub fn new(body: Incoming, exchange: Exchange, in_flight: InFlight, is_event_stream: bool) -> Self {
        let mut relay = Self {
            body,
            in_flight,
            comments: is_event_stream.then(LoadComments::default),
            reported: 0,
            preempted: Box::pin(exchange.preempted.clone().cancelled_owned()),
            is_between_events: false,
            exchange: Some(exchange),
        };
        if relay.body.is_end_stream() {
            relay.end();
        }
        relay
    }

    fn end(&mut self) {
        self.report_tokens(1);
        let Some(exchange) = self.exchange.take() else { return };
        self.in_flight.set_outcome(exchange.outcome);
        // If the engine answered without reading the whole body, the connection cannot serve another request.
        if exchange.upload.state() == UploadState::Complete {
            exchange.connection.finish();
        }
    }

    fn break_off(&mut self, error: hyper::Error) -> BrokenOff {
        self.report_tokens(1);
        if let Some(exchange) = self.exchange.take() {
            self.in_flight.set_outcome(Outcome::Broken);
            // Before the slot is free, so that the next request does not get it.
            if exchange.upload.is_engine_fault() {
                self.in_flight.node().slots.suspect(&exchange.engine);
            }
        }
        BrokenOff(error)
    }

    /// Frees the slot and returns the comment that tells the edge why. The stream then ends regularly, without
    /// `[DONE]`: a reset of an HTTP/2 stream may drop what was written before it.
    fn preempt(&mut self) -> Bytes {
        self.report_tokens(1);
        self.in_flight.set_outcome(Outcome::Failed(Failure::Preempted));
        // Dropping the connection in the middle of a response makes the engine stop.
        (self.exchange, self.comments) = (None, None);
        Bytes::from(format!(": {}{}\n\n", header::FAILURE_COMMENT, Failure::Preempted))
    }

    fn rewrite(&mut self, bytes: Bytes) -> Bytes {
        let (Some(comments), Some(exchange)) = (&mut self.comments, &self.exchange) else { return bytes };
        comments.pass(bytes, |reported| {
            let node = self.in_flight.node();
            node.slots.load_reported(&exchange.engine, reported);
            node.load(exchange.engine.version).unwrap_or(reported)
        })
    }

    /// Reports relayed tokens to the dispatch, if there are at least `min` new ones.
    fn report_tokens(&mut self, min: u64) {
        let (Some(comments), Some(exchange)) = (&self.comments, &self.exchange) else { return };
        let new = comments.tokens() - self.reported;
        if new >= min {
            self.reported += new;
            self.in_flight.node().metrics.completion_tokens.inc_by(new);
            self.in_flight.node().slots.tokens_relayed(exchange.engine.version, exchange.ticket, new);
        }
    }
}

impl Body for Relay {
    type Data = Bytes;
    type Error = BrokenOff;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BrokenOff>>> {
        loop {
            if self.is_between_events
                && self.comments.is_some()
                && self.exchange.is_some()
                && self.preempted.as_mut().poll(context).is_ready()
            {
                return Poll::Ready(Some(Ok(Frame::data(self.preempt()))));
            }
            if self.is_end_stream() {
                return Poll::Ready(None);
            }
            let frame = match ready!(Pin::new(&mut self.body).poll_frame(context)) {
                Some(Ok(frame)) => frame,
                Some(Err(error)) => return Poll::Ready(Some(Err(self.break_off(error)))),
                None => {
                    self.end();
                    let rest = self.comments.take().map(|mut comments| comments.rest()).unwrap_or_default();
                    return Poll::Ready((!rest.is_empty()).then(|| Ok(Frame::data(rest))));
                }
            };
            let Ok(bytes) = frame.into_data() else { continue };
            self.exchange.iter().for_each(|exchange| exchange.engine.has_output.store(true, Relaxed));
            let bytes = self.rewrite(bytes);
            let min = if self.reported == 0 { 1 } else { REPORT_TOKENS_MIN };
            self.report_tokens(min);
            // After the last byte of a known length, this function is not called again.
            if self.body.is_end_stream() && self.comments.is_none() {
                self.end();
            }
            if !bytes.is_empty() {
                self.is_between_events = bytes.ends_with(b"\n\n");
                return Poll::Ready(Some(Ok(Frame::data(bytes))));
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.exchange.is_none() && self.comments.is_none()
    }

    fn size_hint(&self) -> SizeHint {
        // Rewriting a load comment may change the length.
        if self.comments.is_some() { SizeHint::default() } else { self.body.size_hint() }
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        // If the edge has cancelled, the tokens that it received still count.
        self.report_tokens(1);
    }
}

/// Each report takes a lock that all requests of the node share, and a few tokens do not matter for fairness.
const REPORT_TOKENS_MIN: u64 = 8;
