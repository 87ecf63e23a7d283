//! WebSocket frames: reads of any size give the same messages, within the limit. The first byte chooses role and size.

#![no_main]

use inbox::{Broken, Inbox, Message, Received};
use libfuzzer_sys::fuzz_target;
use tungstenite::protocol::Role;

#[path = "../../../lib/websocket/src/fragments.rs"]
mod fragments;
#[allow(dead_code, reason = "the rest is for the connection around it")]
#[path = "../../../lib/websocket/src/inbox.rs"]
mod inbox;

const MESSAGE_BYTES_MAX: usize = 300;

fn receive(role: Role, bytes: &[u8], read_bytes: usize) -> (Vec<Message>, Option<Broken>) {
    let mut inbox = Inbox::new(role, MESSAGE_BYTES_MAX);
    let mut messages = Vec::new();
    for read in bytes.chunks(read_bytes) {
        inbox.push(read);
        loop {
            match inbox.next() {
                Ok(Received::Message(message)) => messages.push(message),
                Ok(Received::Control { ping }) => assert!(ping.is_none_or(|payload| payload.len() <= 125)),
                Ok(Received::Nothing) => break,
                Err(broken) => return (messages, Some(broken)),
            }
        }
        assert!(inbox.bytes() <= MESSAGE_BYTES_MAX, "it waits for a message that is too large");
    }
    (messages, None)
}

fuzz_target!(|input: &[u8]| {
    let Some((&first, bytes)) = input.split_first() else { return };
    let role = if first % 2 == 0 { Role::Server } else { Role::Client };
    let whole = receive(role, bytes, usize::MAX);
    assert_eq!(whole, receive(role, bytes, usize::from(first / 2) + 1));
    for message in whole.0 {
        let length = match message {
            Message::Text(text) => str::from_utf8(text.as_bytes()).unwrap().len(),
            Message::Binary(bytes) => bytes.len(),
        };
        assert!(length <= MESSAGE_BYTES_MAX);
    }
});
