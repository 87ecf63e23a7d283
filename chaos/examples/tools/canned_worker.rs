//! A worker without a model: every stream has the same events at the same pace.
//!
//! ```text
//! tools canned-worker [engine] --listen ADDR [--events N] [--every-ms N] [--tokens N] [--owned-by vllm]
//! ```
//!
//! It is a plain OpenAI server. For a region agent it also acts as an engine: it sends positions and hashes if an
//! annotated stream is requested, and always reports free capacity. Each event has `--tokens` tokens. The bench
//! `edge-vs-peers` runs it. With `--owned-by vllm`, it sends token ids as vLLM does if it is asked for them, one for
//! four bytes of the request. The response to a long request has only one token.

use crate::{read_head, value};
use bytes::BytesMut;
use std::collections::BTreeMap;
use std::env;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{MissedTickBehavior, interval};
use types::{EventId, LoadFrame, LoadState, PrefixHash, StreamPosition, header};

struct Worker {
    events: u64,
    every: Duration,
    tokens: u32,
    replica: String,
    served_name: String,
    owned_by: String,
    slots: u32,
    frames: AtomicU64,
    /// With a comma before each. Those of a prompt are its start, so that a long one does not hold up other streams.
    ids: String,
}

#[tokio::main(flavor = "current_thread")]
pub async fn main() {
    let mut given = BTreeMap::new();
    let mut arguments = env::args().skip(2).skip_while(|one| !one.starts_with("--"));
    // If a flag is given twice, the last one counts, so that a script can override those of an agent.
    while let (Some(flag), Some(value)) = (arguments.next(), arguments.next()) {
        given.insert(flag, value);
    }
    let number = |flag: &str, default: u64| given.get(flag).map_or(default, |text| text.parse().unwrap());
    let text = |flag: &str| given.get(flag).cloned().unwrap_or_default();
    let worker = Arc::new(Worker {
        events: number("--events", 100),
        every: Duration::from_millis(number("--every-ms", 20)),
        tokens: number("--tokens", 1) as u32,
        replica: text("--replica"),
        served_name: text("--served-name"),
        owned_by: text("--owned-by"),
        slots: number("--slots", 16_384) as u32,
        frames: AtomicU64::new(1),
        ids: (0..PROMPT_TOKENS_MAX).map(|number| format!(",{}", token_id(number))).collect(),
    });
    let listener = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
    listener.set_reuse_address(true).unwrap();
    let address: std::net::SocketAddr = given["--listen"].parse().unwrap();
    listener.bind(&address.into()).unwrap();
    // Thousands of streams may begin at the same time.
    listener.listen(16_384).unwrap();
    listener.set_nonblocking(true).unwrap();
    let listener = TcpListener::from_std(listener.into()).unwrap();
    loop {
        let (client, _) = listener.accept().await.unwrap();
        let worker = worker.clone();
        // A client that leaves ends its own connection only.
        tokio::spawn(async move { worker.converse(client).await });
    }
}

impl Worker {
    async fn converse(&self, mut client: TcpStream) -> io::Result<()> {
        client.set_nodelay(true)?;
        let mut received = BytesMut::new();
        while let Some(mut head) = read_head(&mut client, &mut received).await? {
            head.make_ascii_lowercase();
            let length = value(&head, "content-length").map_or(0, |length| length.parse().unwrap());
            received.reserve(length);
            while received.len() < length {
                if client.read_buf(&mut received).await? == 0 {
                    return Ok(());
                }
            }
            let body = received.split_to(length);
            let is_annotated = value(&head, header::STREAM).is_some();
            let path = head.split(' ').nth(1).unwrap_or_default();
            if head.starts_with("post") && (is_annotated || has(&body, "\"stream\"")) {
                self.stream(&mut client, &body, is_annotated).await?;
            } else {
                client.write_all(self.whole(path, head.starts_with("post")).as_bytes()).await?;
            }
        }
        Ok(())
    }

    fn frame(&self) -> LoadFrame {
        LoadFrame {
            boot: u64::from(std::process::id()),
            sequence: self.frames.fetch_add(1, Ordering::Relaxed),
            state: LoadState::Serving,
            replicas: 1,
            slots: self.slots,
            kv_free_tokens: 1 << 30,
            // Edges resume a stream that is silent for much longer than a step.
            step_us: self.every.as_micros() as u32,
            prefill_tokens_per_s: 1_000_000,
            decode_tokens_per_s: 1_000_000,
            ..LoadFrame::default()
        }
    }

    fn whole(&self, path: &str, is_post: bool) -> String {
        let Self { served_name: name, owned_by, .. } = self;
        let body = match path {
            "/rhumb/v1/load" => self.frame().to_string(),
            "/v1/models" => format!(
                r#"{{"object":"list","data":[{{"id":"{name}","object":"model","owned_by":"{owned_by}"}}]}}"#
            ),
            _ if is_post => format!(
                r#"{{"id":"chatcmpl-0","object":"chat.completion","created":1700000000,"model":"{name}","choices":[{{"index":0,"message":{{"role":"assistant","content":"word"}},"finish_reason":"stop"}}],"usage":{{"prompt_tokens":1,"completion_tokens":1,"total_tokens":2}}}}"#
            ),
            _ => "{}".to_owned(),
        };
        format!(
            "HTTP/1.1 200 OK\r\ncontent-type: application/json\r\n{}: {}\r\ncontent-length: {}\r\n\r\n{body}",
            header::REPLICA,
            self.replica,
            body.len()
        )
    }

    async fn stream(&self, client: &mut TcpStream, body: &[u8], is_annotated: bool) -> io::Result<()> {
        let prompt = PrefixHash::from_prompt(&[1, 2, 3]);
        let mut position = StreamPosition::start(prompt);
        let mut head =
            "HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\ntransfer-encoding: chunked\r\n".to_owned();
        if is_annotated {
            let values = [
                (header::REPLICA, self.replica.clone()),
                (header::PROMPT_TOKENS, "3".to_owned()),
                (header::PREFIX_HASH, prompt.to_string()),
                (header::LOAD, self.frame().to_string()),
            ];
            for (name, value) in values {
                head.push_str(&format!("{name}: {value}\r\n"));
            }
        }
        client.write_all(format!("{head}\r\n").as_bytes()).await?;
        let has_ids = self.owned_by == "vllm" && has(body, "\"return_token_ids\":true");
        if !is_annotated {
            let share = self.ids.len() * (body.len() / 4).min(PROMPT_TOKENS_MAX as usize)
                / PROMPT_TOKENS_MAX as usize;
            let ids = if has_ids { &self.ids[1..self.ids[..share].rfind(',').unwrap().max(1)] } else { "" };
            let (before, after) = if has_ids { ("[", "]") } else { ("null", "") };
            let choice = r#"{"index":0,"delta":{"role":"assistant","content":""},"logprobs":null,"finish_reason":null}"#;
            let data = format!(r#"{{{NAMES},"choices":[{choice}],"prompt_token_ids":{before}{ids}{after}}}"#);
            client.write_all(chunk(None, &data).as_bytes()).await?;
        }
        let events = if body.len() > LONG_BYTES_MIN { 1 } else { self.events };
        let mut ticks = interval(self.every);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        for number in 1..=events {
            ticks.tick().await;
            let id = is_annotated.then(|| position.release((0..self.tokens).map(token_id).collect()));
            let finish = if number == events { "\"stop\"" } else { "null" };
            let ids = match &*self.owned_by {
                "vllm" if has_ids => format!(r#","token_ids":[{}]"#, token_id(number as u32)),
                "vllm" => r#","token_ids":null"#.to_owned(),
                _ => String::new(),
            };
            let data = format!(
                r#"{{{NAMES},"choices":[{{"index":0,"delta":{{"content":" word"}},"logprobs":null,"finish_reason":{finish}{ids}}}]}}"#
            );
            client.write_all(chunk(id, &data).as_bytes()).await?;
        }
        client.write_all(format!("{}0\r\n\r\n", chunk(None, "[DONE]")).as_bytes()).await
    }
}

fn has(body: &[u8], text: &str) -> bool {
    memchr::memmem::find(body, text.as_bytes()).is_some()
}

/// Token ids as in real text, where rare tokens mostly have larger ids: half of them are below 358.
fn token_id(number: u32) -> u32 {
    let (vocabulary, golden_ratio) = (128_000_f64, 0.618_033_988_75);
    vocabulary.powf((f64::from(number) * golden_ratio).fract()) as u32
}

fn chunk(id: Option<EventId>, data: &str) -> String {
    let id = id.map(|id| format!("id: {id}\n")).unwrap_or_default();
    let length = id.len() + data.len() + 8;
    format!("{length:x}\r\n{id}data: {data}\n\n\r\n")
}

const NAMES: &str = r#""id":"chatcmpl-0123456789abcdef0123456789abcdef","object":"chat.completion.chunk","created":1700000000,"model":"stub""#;
const PROMPT_TOKENS_MAX: u32 = 300_000;
const LONG_BYTES_MIN: usize = 32 << 10;
