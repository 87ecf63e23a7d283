//! The engine in these tests: this test program itself, started through a script.

use axum::Router;
use axum::body::Body;
use axum::http::HeaderName;
use axum::http::header::CONTENT_TYPE;
use axum::routing::{get, post};
use futures_util::{StreamExt, stream};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::sync::Notify;

const ARGUMENTS: &str = "STAND_IN_ARGUMENTS";
/// After a request with this body, it answers no probe. It sends an event during each of the next five, and then hangs.
pub const OVERLOAD: &str = "overload";
static PROBED: OnceLock<Notify> = OnceLock::new();

/// Runs as an engine when an agent starts it through the script, and does nothing as a test. The flags say
/// whether it is the built-in engine or a stock one.
///
/// The body of a request is the address of a gate. The first event comes at once. The last one comes when the gate
/// closes the connection.
#[test]
#[ignore = "the other tests start this as their engine"]
fn stand_in() {
    let arguments = std::env::var(ARGUMENTS).unwrap();
    if arguments.contains("--port") {
        let listen = ["--host", "--port"].map(|flag| argument(&arguments, flag)).join(":");
        let pages = Router::new().route("/v1/models", get("{}")).route("/metrics", get(""));
        return serve(&listen, pages);
    }
    assert_eq!(std::env::var("RHUMB_LIFELINE").unwrap(), "stdin");
    std::thread::spawn(|| {
        std::io::copy(&mut std::io::stdin(), &mut std::io::sink()).unwrap();
        std::process::exit(0);
    });
    let replica = argument(&arguments, "--replica");
    eprintln!("arguments: {arguments}");
    let load = "boot=1 seq=1 state=serving kv_free=5";
    let pages = Router::new()
        .route("/readyz", get(async move || ([(HeaderName::from_static("rhumb-replica"), replica)], "ok")))
        .route("/livez", get(livez))
        .route("/rhumb/v1/load", get(async move || load));
    serve(&argument(&arguments, "--listen"), pages);
}

fn serve(listen: &str, pages: Router) {
    let pages = pages.route("/v1/chat/completions", post(answer));
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        axum::serve(tokio::net::TcpListener::bind(listen).await.unwrap(), pages).await.unwrap();
    });
}

async fn livez() -> &'static str {
    if let Some(probed) = PROBED.get() {
        probed.notify_one();
        std::future::pending::<()>().await;
    }
    "ok"
}

async fn answer(gate: String) -> ([(HeaderName, &'static str); 1], Body) {
    if gate == OVERLOAD {
        let probed = PROBED.get_or_init(Notify::new);
        let events = stream::iter(0..5)
            .then(|_| probed.notified())
            .map(|()| Ok::<_, std::io::Error>("data: more\n\n"));
        return ([(CONTENT_TYPE, "text/event-stream")], Body::from_stream(events.chain(stream::pending())));
    }
    let first = stream::once(async { Ok::<_, std::io::Error>("data: first\n\n") });
    let last = stream::once(async move {
        TcpStream::connect(gate).await?.read_to_end(&mut Vec::new()).await?;
        Ok("data: [DONE]\n\n")
    });
    ([(CONTENT_TYPE, "text/event-stream")], Body::from_stream(first.chain(last)))
}

fn argument(arguments: &str, flag: &str) -> String {
    arguments.split(' ').skip_while(|word| *word != flag).nth(1).unwrap().to_owned()
}

/// A program that runs [`stand_in`].
pub fn program(dir: &Path) -> PathBuf {
    let this = std::env::current_exe().unwrap();
    let run = format!(
        "{ARGUMENTS}=\"$*\" exec {} --exact stand_in::stand_in --ignored --nocapture",
        this.display()
    );
    script(dir, "engine.sh", &run)
}

pub fn script(dir: &Path, name: &str, run: &str) -> PathBuf {
    let path = dir.join(name);
    std::fs::write(&path, format!("#!/bin/sh\n{run}\n")).unwrap();
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).unwrap();
    path
}
