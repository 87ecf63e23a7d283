use super::*;
use proptest::prelude::*;

/// A client's frame, with a mask that changes nothing.
fn frame(first: u8, payload: &[u8]) -> Vec<u8> {
    [&[first, 0x80 | payload.len() as u8, 0, 0, 0, 0], payload].concat()
}

fn receive(bytes: &[u8], at_once: usize) -> Result<Vec<Message>, Broken> {
    let (mut inbox, mut messages) = (Inbox::new(Role::Server, 1000), Vec::new());
    for piece in bytes.chunks(at_once) {
        inbox.push(piece);
        loop {
            match inbox.next()? {
                Received::Message(message) => messages.push(message),
                Received::Control { .. } => {}
                Received::Nothing => break,
            }
        }
    }
    Ok(messages)
}

#[test]
fn frames_that_break_the_protocol_or_a_limit_get_their_close_code() {
    let endless = [frame(0x01, b""), frame(0x00, b"").repeat(1 << 16)].concat();
    let long = [frame(0x01, b""), frame(0x00, &[b'a'; 100]).repeat(11)].concat();
    for (bytes, code) in [
        (vec![0x81, 1, b'a'], 1002),
        (frame(0xc1, b"compressed"), 1002),
        (frame(0x83, b""), 1002),
        (frame(0x80, b"continues nothing"), 1002),
        ([frame(0x01, b"a"), frame(0x81, b"b")].concat(), 1002),
        (frame(0x09, b"half a ping"), 1002),
        (vec![0x89, 0xfe, 1, 0, 0, 0, 0, 0], 1002),
        (frame(0x41, b"compressed"), 1002),
        (frame(0x00, b"continues nothing"), 1002),
        (vec![0x01, 1, b'a'], 1002),
        (frame(0x81, b"\xff"), 1007),
        ([frame(0x01, b"a"), frame(0x80, b"\xe2\x82")].concat(), 1007),
        ([&[0x81, 0xff][..], &[0xff; 12]].concat(), 1009),
        (endless, 1009),
        (long, 1009),
    ] {
        assert_eq!(
            receive(&bytes, 4096).map_err(|broken| u16::from(broken.code())),
            Err(code),
            "{:?}",
            &bytes[..3]
        );
    }
}

#[tokio::test]
async fn a_large_frame_is_checked_while_it_arrives() {
    let receive = async |payload: &[u8], sent: usize| {
        let mask = [1, 2, 3, 4];
        let masked = Vec::from_iter(payload.iter().zip(mask.iter().cycle()).map(|(byte, mask)| byte ^ mask));
        let bytes =
            [&[0x81, 0xff], &(payload.len() as u64).to_be_bytes()[..], &mask, &masked[..sent]].concat();
        let mut socket = WebSocket::new(Box::new(std::io::Cursor::new(bytes)), Role::Server, payload.len());
        (socket.next().await, socket.incomplete_bytes())
    };
    // Pieces end inside of its characters.
    let text = "€".repeat(100_000);
    assert_eq!(receive(text.as_bytes(), 300_000).await, (Ok(Message::Text(text.as_str().into())), 0));
    assert_eq!(receive(text.as_bytes(), 200_000).await, (Err(Broken::Gone), 300_000));
    assert_eq!(receive(&text.as_bytes()[1..], 100_000).await.0, Err(Broken::NotUtf8));
}

#[tokio::test]
async fn pings_are_answered_until_they_are_a_flood() {
    let (near, mut far) = tokio::io::duplex(4096);
    far.write_all(&frame(0x89, b"hi").repeat(200)).await.unwrap();
    assert_eq!(WebSocket::new(Box::new(near), Role::Server, 1000).next().await, Err(Broken::Flood));
    let mut pongs = Vec::new();
    tokio::io::copy(&mut far, &mut pongs).await.unwrap();
    assert!(pongs.starts_with(&b"\x8a\x02hi".repeat(100)));
}

#[test]
fn the_accept_key_is_that_of_the_rfc() {
    assert_eq!(accept_key(b"dGhlIHNhbXBsZSBub25jZQ==").unwrap(), "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=");
    assert_eq!(accept_key(b"c2hvcnQ="), None);
}

proptest! {
    #[test]
    fn a_message_arrives_whole_wherever_frames_and_reads_split_it(text in ".{0,25}", at: prop::sample::Index, at_once in 1..40usize) {
        let (first, rest) = text.as_bytes().split_at(at.index(text.len() + 1));
        let bytes = [frame(0x01, first), frame(0x89, b"ping"), frame(0x80, rest)].concat().repeat(2);
        prop_assert_eq!(receive(&bytes, at_once), Ok(vec![Message::Text(text.into()); 2]));
    }

    #[test]
    fn any_bytes_can_be_received(bytes: Vec<u8>) {
        let _ = receive(&bytes, 7);
    }
}
