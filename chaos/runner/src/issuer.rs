//! An issuer of JWTs for one drill. It runs in the runner, so it and its faults end with that.

use crate::order::Order;
use data_encoding::BASE64URL_NOPAD;
use http::{Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use ring::rand::{SystemRandom, generate};
use ring::signature::{Ed25519KeyPair, KeyPair};
use scenario::Fault;
use scenario::observation::Outcome;
use serde_json::{Value, json};
use std::future::ready;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

pub struct Issuer {
    state: Arc<Mutex<State>>,
    _server: AbortOnDropHandle<()>,
}

#[derive(Default)]
struct State {
    url: String,
    /// Oldest first. A key's place is its id.
    keys: Vec<Ed25519KeyPair>,
    is_rotating: bool,
    is_down: bool,
    /// The tokens that it has signed.
    tokens: u64,
    /// The requests for its keys that it has served.
    fetches: u64,
    /// The connections that it has closed while it was down.
    dropped: u64,
}

impl Issuer {
    pub const AUDIENCE: &str = "rhumb";

    pub async fn start() -> anyhow::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let (url, keys) = (format!("http://{}", listener.local_addr()?), vec![new_key()?]);
        let state = Arc::new(Mutex::new(State { url, keys, ..State::default() }));
        Ok(Self { _server: AbortOnDropHandle::new(tokio::spawn(serve(listener, state.clone()))), state })
    }

    pub fn url(&self) -> String {
        self.state.lock().url.clone()
    }

    /// No two tokens are the same, so that an edge needs its keys for each one.
    pub fn sign(&self, subject: &str) -> String {
        let state = &mut *self.state.lock();
        state.tokens += 1;
        let key = state.keys.len() - 1 - usize::from(state.is_rotating && state.tokens.is_multiple_of(2));
        let expires = (UNIX_EPOCH.elapsed().unwrap_or_default() + TOKEN_LIFE).as_secs();
        let claims = json!({
            "iss": state.url, "aud": Self::AUDIENCE, "sub": subject, "exp": expires, "jti": state.tokens.to_string(),
        });
        let signed = format!("{}.{}", header(key), encode(&claims));
        format!("{signed}.{}", BASE64URL_NOPAD.encode(state.keys[key].sign(signed.as_bytes()).as_ref()))
    }

    /// Each of its tokens begins with one of these.
    pub fn token_headers(&self) -> Vec<String> {
        (0..self.state.lock().keys.len()).map(header).collect()
    }

    /// Makes one of its faults, which has no effect unless clients send tokens meanwhile.
    pub async fn carry_out(&self, order: &Order, abort: &CancellationToken) -> anyhow::Result<Outcome> {
        let is_outage = order.fault == Fault::IssuerOutage {};
        let switch = |is_on| {
            let state = &mut *self.state.lock();
            *(if is_outage { &mut state.is_down } else { &mut state.is_rotating }) = is_on;
            (state.tokens, if is_outage { state.dropped } else { state.fetches })
        };
        if !is_outage {
            self.state.lock().keys.push(new_key()?);
        }
        let before = switch(true);
        abort.run_until_cancelled(tokio::time::sleep(order.lasts.0)).await;
        let after = switch(false);
        let (tokens, calls) = (after.0 - before.0, after.1 - before.1);
        let what = if is_outage { "failed" } else { "fetched the keys" };
        let bite =
            (tokens > 0).then(|| format!("clients sent {tokens} tokens, and {calls} calls of edges {what}"));
        Ok(Outcome { bite, ..Outcome::default() })
    }
}

impl State {
    fn respond(&mut self, path: &str) -> http::Result<Response<String>> {
        let public = |(id, key): (usize, &Ed25519KeyPair)| {
            let x = BASE64URL_NOPAD.encode(key.public_key().as_ref());
            json!({"kty": "OKP", "crv": "Ed25519", "kid": id.to_string(), "x": x})
        };
        let body = match path {
            "/.well-known/openid-configuration" => {
                json!({"issuer": self.url, "jwks_uri": format!("{}/keys", self.url)})
            }
            "/keys" => {
                self.fetches += 1;
                json!({"keys": Vec::from_iter(self.keys.iter().enumerate().rev().take(PUBLISHED_MAX).map(public))})
            }
            _ => return Response::builder().status(StatusCode::NOT_FOUND).body(String::new()),
        };
        Response::builder().body(body.to_string())
    }
}

async fn serve(listener: TcpListener, shared: Arc<Mutex<State>>) {
    while let Ok((edge, _)) = listener.accept().await {
        let mut state = shared.lock();
        if state.is_down {
            state.dropped += 1;
            continue;
        }
        let shared = shared.clone();
        let respond = service_fn(move |it: Request<Incoming>| ready(shared.lock().respond(it.uri().path())));
        // A connection that is kept alive would outlive the start of an outage.
        tokio::spawn(http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(edge), respond));
    }
}

fn new_key() -> anyhow::Result<Ed25519KeyPair> {
    let seed = generate::<[u8; 32]>(&SystemRandom::new()).ok();
    let key = seed.and_then(|seed| Ed25519KeyPair::from_seed_unchecked(&seed.expose()).ok());
    key.ok_or_else(|| anyhow::anyhow!("cannot generate a key"))
}

fn header(key: usize) -> String {
    encode(&json!({"alg": "EdDSA", "kid": key.to_string()}))
}

fn encode(part: &Value) -> String {
    BASE64URL_NOPAD.encode(part.to_string().as_bytes())
}

/// Longer than a WebSocket, which keeps the token that has opened it.
const TOKEN_LIFE: Duration = Duration::from_secs(2 * 3600);
/// Edges reject a set with very many keys.
const PUBLISHED_MAX: usize = 8;
