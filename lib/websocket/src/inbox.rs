//! Turns the bytes that have arrived into messages.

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
    begun: Option<Box<Begun>>,
}

/// A message of which some frames have arrived.
struct Begun {
    protocol: WebSocketContext,
    frames: usize,
    bytes: usize,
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
        self.announced + self.begun.as_ref().map_or(0, |begun| begun.bytes)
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
                if let Some(received) = self.take_frame(end, is_data)? {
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

    fn take_frame(&mut self, end: usize, is_data: bool) -> Result<Option<Received>, Broken> {
        let mut begun = self.begun.take().unwrap_or_else(|| {
            let config = WebSocketConfig::default().read_buffer_size(end.clamp(1 << 10, 64 << 10));
            let config = config.max_frame_size(None).max_message_size(None);
            Box::new(Begun { protocol: WebSocketContext::new(self.role, Some(config)), frames: 0, bytes: 0 })
        });
        let read = begun.protocol.read(&mut Frame(&self.unread[..end]));
        let length = std::mem::take(&mut self.announced);
        (begun.frames, begun.bytes) =
            (begun.frames + usize::from(is_data), begun.bytes + if is_data { length } else { 0 });
        self.unread.advance(end);
        if self.unread.is_empty() {
            self.unread = BytesMut::new();
        }
        let received = match read {
            Ok(tungstenite::Message::Text(text)) => return Ok(Some(Received::Message(Message::Text(text)))),
            Ok(tungstenite::Message::Binary(bytes)) => {
                return Ok(Some(Received::Message(Message::Binary(bytes))));
            }
            Ok(tungstenite::Message::Close(frame)) => return Err(Broken::Closed(frame.map(|it| it.code))),
            Ok(tungstenite::Message::Ping(payload)) => Some(Received::Control { ping: Some(payload) }),
            Ok(_) => Some(Received::Control { ping: None }),
            Err(tungstenite::Error::Io(_)) => None,
            Err(error) => return Err(error.into()),
        };
        self.begun = (begun.frames > 0).then_some(begun);
        Ok(received)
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
/// From RFC 6455, section 5.5.
const CONTROL_BYTES_MAX: usize = 125;
/// 32 MiB in frames of 512 bytes.
const FRAMES_MAX: usize = 1 << 16;
