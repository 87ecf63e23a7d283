//! The embedder of one drill, which needs no download: a vector counts the words of its text. It runs in the runner, and
//! ends with that.

use axum::Router;
use axum::body::Bytes;
use axum::routing::{get, post};
use http::header::CONTENT_TYPE;
use scenario::drill::Command;
use serde_json::{Value, json};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::SocketAddr;
use tokio::net::TcpListener;
use tokio_util::task::AbortOnDropHandle;
use types::RegionName;

pub struct Embedder {
    address: SocketAddr,
    _server: AbortOnDropHandle<std::io::Result<()>>,
}

impl Embedder {
    pub const MODEL: &str = "drill-embedder";
    /// What it reports for each request.
    pub const TOKENS: u64 = 10;

    pub async fn start() -> anyhow::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?;
        let send = |json: Value| ([(CONTENT_TYPE, "application/json")], json.to_string());
        let routes = Router::new()
            .route("/v1/models", get(async move || send(json!({"data": [{"id": Self::MODEL}]}))))
            .route("/v1/embeddings", post(async move |body: Bytes| send(embeddings(&body))));
        let server = tokio::spawn(axum::serve(listener, routes).into_future());
        Ok(Self { address, _server: AbortOnDropHandle::new(server) })
    }

    /// The commands that add it to the cluster, and a search replica.
    pub fn creation(&self, region: &RegionName) -> [Command; 2] {
        [
            format!("node add http://{} --region {region} --name embedder", self.address),
            format!("deployment create rhumb-search --regions {region} --min 1 --max 1"),
        ]
        .map(Command)
    }
}

fn embeddings(body: &[u8]) -> Value {
    let input = serde_json::from_slice::<Value>(body).unwrap_or_default()["input"].take();
    let texts = input.as_array().map_or(std::slice::from_ref(&input), Vec::as_slice);
    let row = |(index, text): (usize, &Value)| {
        let mut vector = vec![0; DIMENSIONS];
        for word in text.as_str().unwrap_or_default().split_whitespace() {
            let mut hasher = DefaultHasher::new();
            word.hash(&mut hasher);
            vector[hasher.finish() as usize % DIMENSIONS] += 1;
        }
        json!({"index": index, "embedding": vector})
    };
    let usage = json!({"prompt_tokens": Embedder::TOKENS, "total_tokens": Embedder::TOKENS});
    json!({"data": Vec::from_iter(texts.iter().enumerate().map(row)), "usage": usage})
}

const DIMENSIONS: usize = 256;
