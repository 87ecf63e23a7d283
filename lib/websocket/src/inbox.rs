//! Turns the bytes that have arrived into messages.

use crate::fragments::Fragments;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use std::io::{self, Cursor, Read, Write};
use tungstenite::Utf8Bytes;
use tungstenite::error::ProtocolError;
use tungstenite::protocol::frame::FrameHeader;
use tungstenite::protocol::frame::coding::{CloseCode, Data, OpCode};
use tungstenite::protocol::{Role, WebSocketConfig, WebSocketContext};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Message {
    Text(Utf8Bytes),
    Binary(Bytes),
}

/// Why no further message can be received.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Broken {
    #[error("the connection has ended")]
    Gone,
    #[error("the peer has closed the connection")]
    Closed(Option<CloseCode>),
    #[error("a message is larger than {0} bytes, or has more than {FRAMES_MAX} frames")]
    TooLarge(usize),
    #[error("a text message is not UTF-8")]
    NotUtf8,
    #[error("{0}")]
    Protocol(String),
    #[error("too many pings")]
    Flood,
}

pub(crate) enum Received {
    Message(Message),
    /// A ping or a pong.
    Control {
        ping: Option<Bytes>,
    },
    Nothing,
}

pub(crate) struct Inbox {
    role: Role,
    bytes_max: usize,
    unread: BytesMut,
    /// The length that the next frame has announced.
    announced: usize,
    begun: Option<Box<Fragments>>,
}

/// One frame, as the stream that tungstenite reads. The outbox has the replies, so those of tungstenite are dropped.
struct Frame<'a>(&'a [u8]);

impl Broken {
    /// The code with which to close the connection.
    pub fn code(&self) -> CloseCode {
        match self {
            Self::Gone | Self::Closed(_) => CloseCode::Normal,
            Self::TooLarge(_) => CloseCode::Size,
            Self::NotUtf8 => CloseCode::Invalid,
            Self::Protocol(_) => CloseCode::Protocol,
            Self::Flood => CloseCode::Policy,
        }
    }
}

impl Inbox {
    pub(crate) fn new(role: Role, bytes_max: usize) -> Self {
        Self { role, bytes_max, unread: BytesMut::new(), announced: 0, begun: None }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.announced + self.begun.as_ref().map_or(0, |begun| begun.len())
    }

    pub(crate) fn push(&mut self, bytes: &[u8]) {
        self.unread.extend_from_slice(bytes);
    }

    pub(crate) fn next(&mut self) -> Result<Received, Broken> {
        while !self.unread.is_empty() {
            let mut head = Cursor::new(&self.unread[..]);
            let Some((header, length)) = FrameHeader::parse(&mut head)? else { break };
            self.announced = usize::try_from(length).unwrap_or(usize::MAX).min(self.bytes_max + 1);
            if self.bytes() > self.bytes_max || self.begun.as_ref().is_some_and(|it| it.frames >= FRAMES_MAX)
            {
                return Err(Broken::TooLarge(self.bytes_max));
            }
            let start = head.position() as usize;
            let end = start + self.announced;
            let is_data = matches!(header.opcode, OpCode::Data(_));
            if !is_data && self.announced > CONTROL_BYTES_MAX {
                return Err(tungstenite::Error::from(ProtocolError::ControlFrameTooBig).into());
            }
            if self.unread.len() >= end {
                if let Some(received) = self.take_frame(&header, end)? {
                    return Ok(received);
                }
            } else if self.unread.len() >= start + PIECE_BYTES {
                self.split_frame(&header, start)?;
            } else {
                break;
            }
        }
        Ok(Received::Nothing)
    }

    /// Rewrites the next frame, whose payload begins at `start`, as a first piece and its continuation. A large frame is
    /// then unmasked and checked while it arrives, and does not hold up its thread at the end.
    fn split_frame(&mut self, header: &FrameHeader, start: usize) -> Result<(), Broken> {
        let (piece, rest) = self.unread[start..].split_at(PIECE_BYTES);
        let mut frames = BytesMut::with_capacity(self.unread.len() + start).writer();
        FrameHeader { is_final: false, ..header.clone() }.format(PIECE_BYTES as u64, &mut frames)?;
        frames.get_mut().extend_from_slice(piece);
        let continuation = FrameHeader { opcode: OpCode::Data(Data::Continue), ..header.clone() };
        continuation.format((self.announced - PIECE_BYTES) as u64, &mut frames)?;
        frames.get_mut().extend_from_slice(rest);
        self.unread = frames.into_inner();
        Ok(())
    }

    /// Returns `None` if more frames of its message follow.
    fn take_frame(&mut self, header: &FrameHeader, end: usize) -> Result<Option<Received>, Broken> {
        let message = match header.opcode {
            OpCode::Data(kind) if !header.is_final || self.begun.is_some() => {
                let begun = self.read_fragment(kind, end)?;
                if !header.is_final {
                    self.begun = Some(begun);
                    return Ok(None);
                }
                begun.finish()?
            }
            OpCode::Data(_) | OpCode::Control(_) => self.read_frame(end)?,
        };
        Ok(Some(match message {
            tungstenite::Message::Text(text) => Received::Message(Message::Text(text)),
            tungstenite::Message::Binary(bytes) => Received::Message(Message::Binary(bytes)),
            tungstenite::Message::Close(frame) => return Err(Broken::Closed(frame.map(|it| it.code))),
            tungstenite::Message::Ping(payload) => Received::Control { ping: Some(payload) },
            tungstenite::Message::Pong(_) | tungstenite::Message::Frame(_) => {
                Received::Control { ping: None }
            }
        }))
    }

    fn read_fragment(&mut self, kind: Data, end: usize) -> tungstenite::Result<Box<Fragments>> {
        let mut begun = match (self.begun.take(), kind) {
            (Some(begun), Data::Continue) => begun,
            (None, Data::Text | Data::Binary) => Box::new(Fragments::new(kind == Data::Text)),
            (Some(_), _) => return Err(ProtocolError::ExpectedFragment(kind).into()),
            (None, _) => return Err(ProtocolError::UnexpectedContinueFrame.into()),
        };
        // tungstenite returns the payload of a frame only if that is a whole message.
        self.unread[0] = (self.unread[0] & RESERVED_BITS) | FINAL_BINARY_BITS;
        begun.push(&self.read_frame(end)?.into_data(), self.bytes_max)?;
        Ok(begun)
    }

    fn read_frame(&mut self, end: usize) -> tungstenite::Result<tungstenite::Message> {
        let config = WebSocketConfig::default().read_buffer_size(end.clamp(1 << 10, 64 << 10));
        let config = config.max_frame_size(None).max_message_size(None);
        let read = WebSocketContext::new(self.role, Some(config)).read(&mut Frame(&self.unread[..end]));
        self.announced = 0;
        self.unread.advance(end);
        if self.unread.is_empty() {
            self.unread = BytesMut::new();
        }
        read
    }
}

impl From<tungstenite::Error> for Broken {
    fn from(error: tungstenite::Error) -> Self {
        match error {
            tungstenite::Error::Utf8(_) => Self::NotUtf8,
            other => Self::Protocol(other.to_string()),
        }
    }
}

impl Read for Frame<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.0.is_empty() { Err(io::ErrorKind::WouldBlock.into()) } else { self.0.read(into) }
    }
}

impl Write for Frame<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The pieces of a large frame. A multiple of four, so that the same mask fits each.
const PIECE_BYTES: usize = 64 << 10;
/// In the first byte of a frame. From RFC 6455, section 5.2.
const RESERVED_BITS: u8 = 0x70;
const FINAL_BINARY_BITS: u8 = 0x82;
/// From RFC 6455, section 5.5.
const CONTROL_BYTES_MAX: usize = 125;
/// 32 MiB in frames of 512 bytes.
const FRAMES_MAX: usize = 1 << 16;
