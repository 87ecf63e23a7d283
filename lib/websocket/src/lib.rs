//! WebSocket connections over any stream, in bounded memory.
//!
//! tungstenite checks and unmasks the frames. Its own stream would keep buffers as large as the largest message so
//! far, and allocate what a frame announces. So it gets only frames that have arrived, and lives for one of them.
//!
//! A connection runs in one task. Anything in that task adds to its [`Outbox`], and polling the [`WebSocket`] sends that.

mod fragments;
mod inbox;
mod outbox;

pub use inbox::{Broken, Message};
pub use outbox::Outbox;
pub use tungstenite::protocol::Role;
pub use tungstenite::protocol::frame::coding::CloseCode;

use inbox::{Inbox, Received};
use std::future::poll_fn;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};

pub trait Duplex: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Duplex for T {}

/// A connection whose handshake is over.
pub struct WebSocket {
    stream: Box<dyn Duplex>,
    inbox: Inbox,
    outbox: Arc<Outbox>,
    opened: Instant,
    pings: u64,
    is_flushed: bool,
}

impl WebSocket {
    pub fn new(stream: Box<dyn Duplex>, role: Role, message_bytes_max: usize) -> Self {
        let (inbox, outbox) = (Inbox::new(role, message_bytes_max), Arc::new(Outbox::new(role)));
        Self { stream, inbox, outbox, opened: Instant::now(), pings: 0, is_flushed: true }
    }

    pub fn outbox(&self) -> &Arc<Outbox> {
        &self.outbox
    }

    /// The bytes of the message that is arriving, with those that its frame has announced.
    pub fn incomplete_bytes(&self) -> usize {
        self.inbox.bytes()
    }

    /// Sends what it can, and waits for a message. Cancelling it loses nothing.
    pub async fn next(&mut self) -> Result<Message, Broken> {
        poll_fn(|cx| {
            let _ = self.poll_send(cx)?;
            self.poll_receive(cx)
        })
        .await
    }

    /// Is ready when the outbox is empty.
    pub fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Broken>> {
        let stream = &mut self.stream;
        ready!(self.outbox.poll_drain(|bytes| {
            self.is_flushed = false;
            Pin::new(&mut *stream).poll_write(cx, bytes)
        }))?;
        if !self.is_flushed {
            ready!(Pin::new(stream).poll_flush(cx)).map_err(|_| Broken::Gone)?;
            self.is_flushed = true;
        }
        Poll::Ready(Ok(()))
    }

    /// Answers pings by itself.
    pub fn poll_receive(&mut self, cx: &mut Context<'_>) -> Poll<Result<Message, Broken>> {
        loop {
            match self.inbox.next()? {
                Received::Message(message) => return Poll::Ready(Ok(message)),
                Received::Nothing => ready!(self.poll_fill(cx))?,
                Received::Control { ping } => {
                    self.pings += 1;
                    if self.pings > PINGS_PER_SECOND_MAX * (10 + self.opened.elapsed().as_secs()) {
                        return Poll::Ready(Err(Broken::Flood));
                    }
                    ping.into_iter().for_each(|payload| self.outbox.pong(payload));
                    let _ = self.poll_send(cx)?;
                }
            }
        }
    }

    /// Reads through the stack, so that an idle connection has no buffer.
    fn poll_fill(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Broken>> {
        let mut room = const { [MaybeUninit::uninit(); READ_BYTES] };
        let mut read = ReadBuf::uninit(&mut room);
        ready!(Pin::new(&mut self.stream).poll_read(cx, &mut read)).map_err(|_| Broken::Gone)?;
        self.inbox.push(read.filled());
        Poll::Ready(if read.filled().is_empty() { Err(Broken::Gone) } else { Ok(()) })
    }

    /// Sends the rest and a close frame. It then reads on for a moment, since unread bytes would cause a reset, which could
    /// overtake both. With a code that no frame may have, the connection just ends.
    pub async fn close(mut self, code: CloseCode, reason: &str) {
        if !code.is_allowed() {
            return;
        }
        self.outbox.close(code, reason);
        let closing = async {
            poll_fn(|cx| self.poll_send(cx)).await.ok()?;
            self.stream.shutdown().await.ok()?;
            tokio::io::copy(&mut self.stream, &mut tokio::io::sink()).await.ok()
        };
        let _ = tokio::time::timeout(CLOSE_MAX, Box::pin(closing)).await;
    }
}

/// The `sec-websocket-accept` for a `sec-websocket-key`, if that is valid.
pub fn accept_key(key: &[u8]) -> Option<String> {
    data_encoding::BASE64.decode(key).ok().filter(|nonce| nonce.len() == 16)?;
    let digest = ring::digest::digest(&ring::digest::SHA1_FOR_LEGACY_USE_ONLY, &[key, GUID].concat());
    Some(data_encoding::BASE64.encode(digest.as_ref()))
}

/// The headers with which a client asks for a WebSocket. The key only has to differ, not to be secret.
pub fn upgrade_headers() -> [(&'static str, String); 4] {
    [
        ("connection", "Upgrade".to_owned()),
        ("upgrade", "websocket".to_owned()),
        ("sec-websocket-version", VERSION.to_owned()),
        ("sec-websocket-key", data_encoding::BASE64.encode(&fastrand::u128(..).to_le_bytes())),
    ]
}

pub const VERSION: &str = "13";
/// From RFC 6455, section 1.3.
const GUID: &[u8] = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
const READ_BYTES: usize = 16 << 10;
/// Libraries send one in 20 s.
const PINGS_PER_SECOND_MAX: u64 = 10;
const CLOSE_MAX: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests;
