//! Reads a large HTTP/1 body from the connection straight to where it stays.
//!
//! Pingora reads 64 KiB at a time and hands out a copy, which the edge would copy again to join the parts. It has no
//! other way to read, and does not lend its connection. So its session ends after the head, and a new one, which
//! expects no body, writes the response. Pingora has checked the length; chunks and HTTP/2 stay with it.

use super::{BodyError, Client, READ_STALL_MAX, RECEIVE_WAIT_MAX, configure};
use crate::base::alarm::timeout;
use bytes::{Bytes, BytesMut};
use pingora_core::protocols::Stream;
use pingora_core::protocols::http::ServerSession;
use std::io::Cursor;
use std::mem;
use std::time::{Duration, Instant};
use tokio::io::AsyncReadExt;

impl Client {
    /// Whether enough of a body of this length is still on its way to pay for a second session.
    pub(crate) fn can_read_in_place(&self, length: usize) -> bool {
        self.read_ahead.is_some_and(|ahead| length >= ahead + UNREAD_BYTES_MIN)
    }

    /// Reads the whole body, of which nothing was read before. Do not cancel it: until it returns, there is no session.
    pub(crate) async fn read_in_place(
        &mut self,
        length: usize,
        mut body: Vec<u8>,
        within: Duration,
    ) -> Result<Bytes, BodyError> {
        while Some(body.len()) < self.read_ahead {
            body.extend_from_slice(&self.read_body().await?.ok_or(BodyError::Malformed)?);
        }
        let (head, keepalive) = (self.session.req_header().clone(), self.session.get_keepalive());
        let mut stream = self.take_stream();
        let read = timeout(within, self.fill(&mut body, length, &mut stream)).await;
        let read = read.unwrap_or(Err(BodyError::TooSlow(within)));

        *self.session = ServerSession::new_http1(stream);
        self.session.set_pipelined_prefix(BytesMut::from("POST / HTTP/1.1\r\n\r\n"));
        self.session.read_request().await.expect("the head is valid, and needs no read");
        // Pingora settles the length of the body at this first question, before it has the real head again.
        self.session.is_body_done();
        *self.session.req_header_mut() = head;
        configure(&mut self.session);
        self.session.set_keepalive(keepalive.filter(|_| read.is_ok()));
        self.lost_track = read.is_err();
        read.map(|()| body.into())
    }

    /// Ends the session, and leaves one without a connection in its place.
    pub(super) fn take_stream(&mut self) -> Stream {
        let absent = ServerSession::new_http1(Box::new(Cursor::new(Vec::new())));
        let ServerSession::H1(session) = mem::replace(&mut *self.session, absent) else {
            unreachable!("only HTTP/1 has bytes that were read ahead");
        };
        session.into_inner()
    }

    /// Never reads beyond the body, where the next request begins.
    async fn fill(
        &mut self,
        body: &mut Vec<u8>,
        length: usize,
        stream: &mut Stream,
    ) -> Result<(), BodyError> {
        while let missing @ 1.. = length - body.len() {
            if body.len() == body.capacity() {
                body.reserve_exact(missing);
            }
            let (began, left) = (Instant::now(), self.received.left(RECEIVE_WAIT_MAX).min(READ_STALL_MAX));
            match timeout(left, (&mut *stream).take(missing as u64).read_buf(body)).await {
                Ok(Ok(bytes @ 1..)) => self.received.took(began.elapsed(), bytes),
                Ok(_) => return Err(BodyError::Gone),
                Err(_) => return Err(BodyError::Stalled),
            }
        }
        Ok(())
    }
}

/// To copy this twice costs about as much as the second session.
const UNREAD_BYTES_MIN: usize = 16 << 10;
