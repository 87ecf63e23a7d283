//! The frames that wait to be sent. Adding one never blocks, so a sender waits for [room](Outbox::room) by itself.

use crate::Broken;
use bytes::Bytes;
use parking_lot::Mutex;
use std::io;
use std::task::{Poll, ready};
use tokio::sync::Notify;
use tungstenite::protocol::Role;
use tungstenite::protocol::frame::coding::{CloseCode, Control, Data, OpCode};
use tungstenite::protocol::frame::{Frame, FrameHeader};

pub struct Outbox {
    role: Role,
    /// With the number of bytes that have been sent.
    frames: Mutex<(Vec<u8>, usize)>,
    emptied: Notify,
}

impl Outbox {
    pub(crate) fn new(role: Role) -> Self {
        Self { role, frames: Mutex::default(), emptied: Notify::new() }
    }

    /// Adds one message, whose parts are UTF-8 together.
    pub fn text(&self, parts: &[&[u8]]) {
        self.add(OpCode::Data(Data::Text), parts);
    }

    pub fn binary(&self, bytes: &[u8]) {
        self.add(OpCode::Data(Data::Binary), &[bytes]);
    }

    /// Keeps proxies from closing a connection that is idle.
    pub fn ping(&self) {
        self.add(OpCode::Control(Control::Ping), &[]);
    }

    pub fn has_room(&self) -> bool {
        self.frames.lock().0.len() < ROOM_BYTES
    }

    pub async fn room(&self) {
        while !self.has_room() {
            // Only this task empties the outbox, so nothing can happen between the check and the wait.
            self.emptied.notified().await;
        }
    }

    pub(crate) fn pong(&self, payload: Bytes) {
        self.add(OpCode::Control(Control::Pong), &[&payload]);
    }

    pub(crate) fn close(&self, code: CloseCode, reason: &str) {
        let reason = &reason[..reason.floor_char_boundary(REASON_BYTES_MAX)];
        self.add(OpCode::Control(Control::Close), &[&u16::from(code).to_be_bytes(), reason.as_bytes()]);
    }

    pub(crate) fn poll_drain(
        &self,
        mut write: impl FnMut(&[u8]) -> Poll<io::Result<usize>>,
    ) -> Poll<Result<(), Broken>> {
        let (frames, sent) = &mut *self.frames.lock();
        while *sent < frames.len() {
            *sent +=
                ready!(write(&frames[*sent..])).ok().filter(|written| *written > 0).ok_or(Broken::Gone)?;
        }
        if std::mem::take(sent) >= ROOM_BYTES {
            self.emptied.notify_waiters();
        }
        frames.clear();
        frames.shrink_to(KEPT_BYTES);
        Poll::Ready(Ok(()))
    }

    fn add(&self, opcode: OpCode, parts: &[&[u8]]) {
        let (frames, _) = &mut *self.frames.lock();
        let header = FrameHeader { opcode, ..FrameHeader::default() };
        let written = match self.role {
            Role::Server => header
                .format(parts.iter().map(|part| part.len() as u64).sum(), frames)
                .map(|()| parts.iter().for_each(|part| frames.extend_from_slice(part))),
            Role::Client => {
                let header = FrameHeader { mask: Some(fastrand::u32(..).to_le_bytes()), ..header };
                Frame::from_payload(header, parts.concat().into()).format(frames)
            }
        };
        written.expect("memory takes every write");
    }
}

/// Some hundred events. For a slow peer, their source waits.
const ROOM_BYTES: usize = 64 << 10;
/// Enough for an event, so that each does not allocate.
const KEPT_BYTES: usize = 1 << 10;
/// A control frame has at most 125 bytes, two of which are the code.
const REASON_BYTES_MAX: usize = 123;
