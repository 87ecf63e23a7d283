//! Makes the built-in engine misbehave: `rhumb run engine --faults DIR` puts this proxy in front of it, in the same process.
//!
//! While the file [`PLAN`] is in that directory, the proxy spoils a share of the responses, and counts them in another
//! file.

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http::{Method, Request, Response, StatusCode};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, BodyStream, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper_util::rt::TokioIo;
use openai::sse::{Framer, write_event};
use scenario::fault::Misbehaviour;
use serde::{Deserialize, Serialize};
use std::io::{self, Write};
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::sleep;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Plan {
    pub does: Misbehaviour,
    pub percent: u8,
    /// Only engines of the version with this digest.
    pub version: Option<String>,
    /// Only the engine that listens here.
    pub address: Option<SocketAddr>,
    pub seed: u64,
}

struct Proxy {
    directory: PathBuf,
    listen: SocketAddr,
    engine: SocketAddr,
    version: String,
    requests: AtomicU64,
}

type Body = UnsyncBoxBody<Bytes, io::Error>;

/// Listens at `listen`, and returns where the engine must listen instead.
pub fn stand_before_engine(
    listen: SocketAddr,
    version: String,
    directory: PathBuf,
) -> io::Result<SocketAddr> {
    let listener = TcpListener::bind(listen)?;
    listener.set_nonblocking(true)?;
    // The port is free now, and no other process is likely to take it.
    let engine = TcpListener::bind((listen.ip(), 0))?.local_addr()?;
    let proxy = Arc::new(Proxy { directory, listen, engine, version, requests: AtomicU64::new(0) });
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    std::thread::spawn(move || runtime.block_on(proxy.serve(listener)));
    Ok(engine)
}

/// The responses that all engines with this directory have spoiled.
pub fn hits(directory: &Path) -> u64 {
    directory.join(HITS).metadata().map_or(0, |file| file.len())
}

impl Proxy {
    async fn serve(self: Arc<Self>, listener: TcpListener) -> io::Result<()> {
        let listener = tokio::net::TcpListener::from_std(listener)?;
        loop {
            let (client, _) = listener.accept().await?;
            client.set_nodelay(true)?;
            // So that an error resets the connection.
            socket2::SockRef::from(&client).set_linger(Some(Duration::ZERO))?;
            let proxy = self.clone();
            let service = hyper::service::service_fn(move |request| proxy.clone().respond(request));
            tokio::spawn(
                hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(client), service),
            );
        }
    }

    async fn respond(self: Arc<Self>, request: Request<Incoming>) -> io::Result<Response<Body>> {
        let does = if request.method() == Method::POST { self.draw() } else { None };
        match does {
            Some(Misbehaviour::Reset) => return Err(reset()),
            Some(Misbehaviour::Error) => return Ok(whole(StatusCode::INTERNAL_SERVER_ERROR, ERROR)),
            // Other routers ask for it, in `tests/bench/failure-drill`.
            _ if request.uri().path() == "/health" => return Ok(whole(StatusCode::OK, "{}")),
            _ => {}
        }
        let (head, body) = request.into_parts();
        let request =
            Request::from_parts(head, Full::new(body.collect().await.map_err(io::Error::other)?.to_bytes()));
        let (mut engine, _) =
            outbound::Server::from(self.engine).connect().await.map_err(io::Error::other)?;
        let response = engine.send_request(request).await.map_err(io::Error::other)?;
        let is_stream =
            response.headers().get("content-type").is_some_and(|it| it.as_bytes().starts_with(b"text/event"));
        Ok(response.map(|body| match does.filter(|_| is_stream) {
            Some(does) => spoil(body, does),
            None => body.map_err(io::Error::other).boxed_unsync(),
        }))
    }

    /// What happens to the next request.
    fn draw(&self) -> Option<Misbehaviour> {
        let plan: Plan = serde_json::from_slice(&std::fs::read(self.directory.join(PLAN)).ok()?).ok()?;
        let is_meant = plan.address.is_none_or(|address| address == self.listen)
            && plan.version.is_none_or(|version| self.version == version);
        let number = self.requests.fetch_add(1, Ordering::Relaxed) << 16 | u64::from(self.listen.port());
        if !is_meant || fastrand::Rng::with_seed(plan.seed ^ number).u8(..100) >= plan.percent {
            return None;
        }
        let hits = std::fs::OpenOptions::new().append(true).create(true).open(self.directory.join(HITS));
        hits.and_then(|mut hits| hits.write_all(b".")).ok().map(|()| plan.does)
    }
}

fn spoil(body: Incoming, does: Misbehaviour) -> Body {
    let mut framer = Framer::default();
    let events = BodyStream::new(body).flat_map(move |frame| {
        let bytes = frame.ok().and_then(|frame| frame.into_data().ok()).unwrap_or_default();
        let mut events = Vec::new();
        // The engine's events are never too long.
        let _ = framer.push(&bytes);
        while let Some(event) = framer.next_event() {
            let mut written = Vec::new();
            let id = event.id.map(String::from_utf8_lossy);
            event
                .data
                .into_iter()
                .for_each(|data| write_event(&mut written, id.as_ref().map(|id| id as _), data));
            events.push(written);
        }
        stream::iter(events)
    });
    let spoilt = events.filter(|event| std::future::ready(!event.is_empty())).enumerate().then(
        move |(number, event)| async move {
            let bytes = match (does, number.cmp(&EVENTS_BEFORE)) {
                (Misbehaviour::SlowTokens, _) => {
                    sleep(SLOW_STEP).await;
                    event
                }
                (Misbehaviour::WrongWeights, _) => misspell(&event),
                (Misbehaviour::HeadersOnly, _) => return break_off().await,
                (_, std::cmp::Ordering::Less) => event,
                (Misbehaviour::Hang, _) => std::future::pending().await,
                (Misbehaviour::Garbage, _) => b"data: {\"choices\":\xff\x00<html>\n\n".to_vec(),
                (Misbehaviour::HalfEvent, std::cmp::Ordering::Equal) => event[..event.len() / 2].to_vec(),
                _ => return break_off().await,
            };
            Ok(Frame::data(Bytes::from(bytes)))
        },
    );
    BodyExt::boxed_unsync(StreamBody::new(spoilt))
}

/// The text of an event, with other vowels.
fn misspell(event: &[u8]) -> Vec<u8> {
    let event = String::from_utf8_lossy(event);
    let Some((before, rest)) = event.split_once(r#""content":""#) else { return event.into_owned().into() };
    let (text, after) = rest.split_at(rest.find(['"', '\\']).unwrap_or(0));
    format!(r#"{before}"content":"{}{after}"#, text.replace(['a', 'e', 'i'], "u")).into()
}

/// Gives the client time to read first: some discard what they have received when a reset arrives.
async fn break_off<T>() -> io::Result<T> {
    sleep(Duration::from_millis(20)).await;
    Err(reset())
}

fn reset() -> io::Error {
    io::ErrorKind::ConnectionReset.into()
}

fn whole(status: StatusCode, json: &'static str) -> Response<Body> {
    let response = Response::builder().status(status).header("content-type", "application/json");
    response.body(Full::from(json).map_err(io::Error::other).boxed_unsync()).expect("the header is valid")
}

pub const PLAN: &str = "engine-fault.json";
/// It has a byte for each.
const HITS: &str = "engine-hits";
const ERROR: &str = r#"{"error":{"message":"the engine failed","type":"server_error","code":null}}"#;
const EVENTS_BEFORE: usize = 5;
/// Several steps of a sandbox's engine.
const SLOW_STEP: Duration = Duration::from_millis(200);
