//! The body of a chat's stream with [few of its prompt's ids](stock::short_ids).

use bytes::Bytes;
use http_body::{Body, Frame};
use hyper::body::Incoming;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use stock::short_ids::Shortener;

pub(super) struct Shortened {
    body: Incoming,
    shortener: Shortener,
}

impl Shortened {
    pub(super) fn new(body: Incoming) -> Self {
        Self { body, shortener: Shortener::default() }
    }
}

impl Body for Shortened {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        while let Some(frame) = ready!(Pin::new(&mut self.body).poll_frame(context)?) {
            let frame = frame.map_data(|data| self.shortener.push(data));
            if !frame.data_ref().is_some_and(Bytes::is_empty) {
                return Poll::Ready(Some(Ok(frame)));
            }
        }
        Poll::Ready(None)
    }
}
