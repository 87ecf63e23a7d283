//! A mock OpenAI-compatible server without an agent, which sends the bytes that a test sets.

use crate::world::SOON;
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use types::intent::{self, NodeKind, OpenAiServer, Resource};

/// What the server writes for a request, and what it does afterwards.
#[derive(Debug, Clone)]
pub struct Reply {
    bytes: Vec<u8>,
    /// More bytes, written after a pause.
    rest: Option<(Duration, Vec<u8>)>,
    then: Then,
}

#[derive(Debug, Clone, Copy)]
enum Then {
    /// Keeps the connection open for the next request.
    Keep,
    /// Closes the connection.
    Close,
    /// Closes the connection after [`Server::go_on`].
    CloseOnCue,
    /// Sends nothing more. [`Server::until_left`] waits until the edge closes the connection.
    Hang,
    /// Responds to nothing more, on any connection.
    Freeze,
}

#[derive(Debug, Clone)]
pub struct Seen {
    /// The number of the connection.
    pub connection: usize,
    pub head: String,
    pub body: String,
}

pub struct Server {
    pub address: SocketAddr,
    stage: Arc<Stage>,
}

#[derive(Default)]
struct Stage {
    replies: Mutex<VecDeque<Reply>>,
    seen: Mutex<Vec<Seen>>,
    cue: Notify,
    asked: Notify,
    left: Notify,
    probed: Notify,
    is_frozen: AtomicBool,
}

impl Server {
    /// Serves until the runtime ends.
    pub async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let stage = Arc::new(Stage::default());
        let on_stage = stage.clone();
        tokio::spawn(async move {
            for connection in 0..usize::MAX {
                let (stream, _) = listener.accept().await.unwrap();
                tokio::spawn(serve(on_stage.clone(), stream, connection));
            }
        });
        Self { address, stage }
    }

    /// Sets the replies to the next requests. All later streams are served.
    pub fn will(&self, replies: impl IntoIterator<Item = Reply>) {
        *self.stage.replies.lock().unwrap() = replies.into_iter().collect();
        self.stage.seen.lock().unwrap().clear();
    }

    pub fn seen(&self) -> Vec<Seen> {
        self.stage.seen.lock().unwrap().clone()
    }

    pub fn go_on(&self) {
        self.stage.cue.notify_one();
    }

    pub async fn until_asked(&self) {
        tokio::time::timeout(SOON, self.stage.asked.notified()).await.expect("no request");
    }

    pub async fn until_left(&self) {
        tokio::time::timeout(SOON, self.stage.left.notified())
            .await
            .expect("the edge keeps the connection open");
    }

    pub async fn until_probed(&self) {
        tokio::time::timeout(SOON, self.stage.probed.notified()).await.expect("no probe");
    }

    /// The server as a resource of intent.
    pub fn resource(&self, key: &str, slots: u32) -> Resource {
        Resource::Node(Box::new(intent::Node {
            key: key.parse().unwrap(),
            zone: "a".parse().unwrap(),
            kind: NodeKind::OpenAi(OpenAiServer {
                slots,
                ..OpenAiServer::new(
                    format!("http://{}/base/v1", self.address).parse().unwrap(),
                    vec!["m".parse().unwrap()],
                )
            }),
        }))
    }
}

impl Reply {
    pub fn raw(bytes: impl Into<Vec<u8>>) -> Self {
        Self { bytes: bytes.into(), rest: None, then: Then::Close }
    }

    /// A whole response with a length.
    pub fn json(status: u16, headers: &str, body: &str) -> Self {
        let length = body.len();
        let head = format!("HTTP/1.1 {status} X\r\n{headers}content-length: {length}\r\n\r\n{body}");
        Self { bytes: head.into(), rest: None, then: Then::Keep }
    }

    /// A complete chunked stream of these events, each in two chunks.
    pub fn events(events: &[&str]) -> Self {
        let mut reply = Self::unended(events);
        reply.bytes.extend_from_slice(b"0\r\n\r\n");
        Self { then: Then::Keep, ..reply }
    }

    /// A stream of these events without an end.
    pub fn unended(events: &[&str]) -> Self {
        let mut bytes =
            b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nTransfer-Encoding: chunked\r\n\r\n"
                .to_vec();
        for event in events {
            let event = format!("data: {event}\n\n");
            let (left, right) = event.split_at(event.len() / 2);
            for part in [left, right] {
                bytes.extend_from_slice(format!("{:X}\r\n{part}\r\n", part.len()).as_bytes());
            }
        }
        Self { bytes, rest: None, then: Then::Close }
    }

    /// Writes another reply after a pause.
    pub fn then_write(self, after: Duration, events: Self) -> Self {
        let head = events.bytes.windows(4).position(|four| four == b"\r\n\r\n").unwrap() + 4;
        Self { rest: Some((after, events.bytes[head..].to_vec())), then: events.then, ..self }
    }

    pub fn then_close(self) -> Self {
        Self { then: Then::Close, ..self }
    }

    pub fn then_close_on_cue(self) -> Self {
        Self { then: Then::CloseOnCue, ..self }
    }

    pub fn then_freeze(self) -> Self {
        Self { then: Then::Freeze, ..self }
    }

    pub fn then_hang(self) -> Self {
        Self { then: Then::Hang, ..self }
    }
}

pub const OPENING: &str = r#"{"choices":[{"index":0,"delta":{"role":"assistant","content":""}}]}"#;
pub const ONE: &str = r#"{"choices":[{"index":0,"delta":{"content":"one "}}]}"#;
pub const TWO: &str = r#"{"choices":[{"index":0,"delta":{"content":"two"},"finish_reason":"stop"}]}"#;
pub const USAGE: &str =
    r#"{"choices":[],"usage":{"prompt_tokens":11,"completion_tokens":7,"total_tokens":18}}"#;
pub const WHOLE: &str =
    r#"{"choices":[{"message":{"content":"hi"}}],"usage":{"prompt_tokens":3,"completion_tokens":1}}"#;
pub const DONE: &str = "[DONE]";

async fn serve(stage: Arc<Stage>, mut stream: TcpStream, connection: usize) -> Option<()> {
    for earlier in 0_usize.. {
        let (head, body) = request(&mut stream).await?;
        if stage.is_frozen.load(Relaxed) {
            std::future::pending::<()>().await;
        }
        if head.starts_with("GET /base/v1/models ") {
            stage.probed.notify_one();
            stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{}").await.ok()?;
            continue;
        }
        // After a failure on a reused connection, also one that only a probe used, the edge tries again on a new one.
        let is_silence = stage.replies.lock().unwrap().front().is_some_and(|reply| reply.bytes.is_empty());
        if is_silence && earlier > 0 {
            return None;
        }
        stage.seen.lock().unwrap().push(Seen { connection, head, body });
        let reply = stage.replies.lock().unwrap().pop_front();
        let reply = reply.unwrap_or_else(|| Reply::events(&[OPENING, ONE, TWO, DONE]));
        stream.write_all(&reply.bytes).await.ok()?;
        stage.asked.notify_one();
        if let Some((after, rest)) = reply.rest {
            tokio::time::sleep(after).await;
            stream.write_all(&rest).await.ok()?;
        }
        match reply.then {
            Then::Keep => {}
            Then::Freeze => stage.is_frozen.store(true, Relaxed),
            Then::Close => return None,
            Then::CloseOnCue => {
                stage.cue.notified().await;
                return None;
            }
            Then::Hang => {
                while stream.read(&mut [0; 64]).await.is_ok_and(|read| read > 0) {}
                stage.left.notify_one();
                return None;
            }
        }
    }
    None
}

/// Reads the next request, or `None` at the end of the connection.
async fn request(stream: &mut TcpStream) -> Option<(String, String)> {
    let mut bytes = Vec::new();
    let mut more = async |bytes: &mut Vec<u8>| stream.read_buf(bytes).await.ok().filter(|read| *read > 0);
    let end = loop {
        if let Some(end) = bytes.windows(4).position(|four| four == b"\r\n\r\n") {
            break end + 4;
        }
        more(&mut bytes).await?;
    };
    let head = String::from_utf8(bytes[..end].to_vec()).unwrap();
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
    let length: usize = length.map_or(0, |length| length.parse().unwrap());
    while bytes.len() < end + length {
        more(&mut bytes).await?;
    }
    assert_eq!(bytes.len(), end + length, "the edge must not pipeline requests");
    Some((head, String::from_utf8(bytes[end..].to_vec()).unwrap()))
}
