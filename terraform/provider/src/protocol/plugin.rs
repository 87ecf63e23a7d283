//! The process as a plugin: the handshake, and unary gRPC on a Unix socket.
//!
//! Terraform's client certificate uses the curve P-521, which `ring` cannot verify. So the socket's directory, which
//! only this user can enter, keeps other clients out.

use super::Catalog;
use super::calls::Calls;
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::ServerConfig;
use std::convert::Infallible;
use std::fs::Permissions;
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::parent_id;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::UnixListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

/// Serves until Terraform ends the plugin, or is gone.
pub async fn serve(catalog: Catalog) -> io::Result<()> {
    if std::env::var("TF_PLUGIN_MAGIC_COOKIE").as_deref() != Ok(COOKIE) {
        return Err(io::Error::other("this is a plugin, which Terraform or OpenTofu starts"));
    }
    // Ctrl-C reaches the whole process group. Terraform then calls `StopProvider`, and waits for the states.
    let _ignored = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    let mut builder = tempfile::Builder::new();
    builder.prefix("rhumb").permissions(Permissions::from_mode(0o700));
    let is_short = std::env::temp_dir().as_os_str().len() <= DIRECTORY_BYTES_MAX;
    let directory = if is_short { builder.tempdir() } else { builder.tempdir_in("/tmp") }?;
    let socket = directory.path().join("plugin");
    let listener = UnixListener::bind(&socket)?;
    let wants_tls = std::env::var_os("PLUGIN_CLIENT_CERT").is_some_and(|it| !it.is_empty());
    let (tls, certificate) = wants_tls.then(tls).transpose().map_err(io::Error::other)?.unzip();
    let (calls, shutdown, parent) = (Arc::new(Calls::new(catalog)), CancellationToken::new(), parent_id());
    writeln!(io::stdout(), "1|6|unix|{}|grpc|{}", socket.display(), certificate.unwrap_or_default())?;
    // After a `kill -9` of Terraform, nothing records what this process goes on to write.
    while parent_id() == parent {
        let stream = tokio::select! {
            accepted = listener.accept() => accepted?.0,
            () = tokio::time::sleep(PARENT_INTERVAL) => continue,
            () = shutdown.cancelled() => break,
        };
        let (tls, calls, shutdown) = (tls.clone(), calls.clone(), shutdown.clone());
        tokio::spawn(async move {
            match tls {
                Some(tls) => connection(tls.accept(stream).await?, calls, shutdown).await,
                None => connection(stream, calls, shutdown).await,
            }
        });
    }
    Ok(())
}

/// An acceptor, and its certificate as the handshake has it.
fn tls() -> Result<(TlsAcceptor, String), Box<dyn std::error::Error + Send + Sync>> {
    let rcgen::CertifiedKey { cert, signing_key } =
        rcgen::generate_simple_self_signed(["localhost".to_owned()])?;
    let key = rustls::pki_types::PrivatePkcs8KeyDer::from(signing_key.serialize_der());
    let mut config = ServerConfig::builder_with_provider(outbound::crypto_provider())
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(vec![cert.der().clone()], key.into())?;
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok((Arc::new(config).into(), data_encoding::BASE64_NOPAD.encode(cert.der())))
}

async fn connection(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    calls: Arc<Calls>,
    shutdown: CancellationToken,
) -> io::Result<()> {
    let service = hyper::service::service_fn(move |request: Request<Incoming>| {
        if request.uri().path() == "/plugin.GRPCController/Shutdown" {
            shutdown.cancel();
        }
        let calls = calls.clone();
        async move { Ok::<_, Infallible>(response(call(&calls, request).await)) }
    });
    // Terraform's `-parallelism` limits the streams.
    let mut server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
    let server = server.max_concurrent_streams(None);
    server.serve_connection(TokioIo::new(stream), service).await.map_err(io::Error::other)
}

async fn call(calls: &Calls, request: Request<Incoming>) -> Option<Vec<u8>> {
    let (head, body) = request.into_parts();
    let method = head.uri.path().strip_prefix("/tfplugin6.Provider/")?;
    let frame = Limited::new(body, REQUEST_BYTES_MAX).collect().await.ok()?.to_bytes();
    calls.respond(method, frame.get(FRAME_HEAD_BYTES..)?).await
}

/// Without a message, the status is `UNIMPLEMENTED`, which Terraform accepts for every optional call.
fn response(message: Option<Vec<u8>>) -> Response<BoxBody<Bytes, Infallible>> {
    let status = HeaderValue::from_static(if message.is_some() { "0" } else { "12" });
    let trailers = HeaderMap::from_iter([(HeaderName::from_static("grpc-status"), status)]);
    let frame = message.map(|message| [&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat());
    let body = Full::from(frame.unwrap_or_default()).with_trailers(std::future::ready(Some(Ok(trailers))));
    let mut response = Response::new(body.boxed());
    response.headers_mut().insert(http::header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}

/// The same for all providers. It is no secret, and only tells a plugin that Terraform has started it.
const COOKIE: &str = "d602bf8f470bc67ca7faa0386276bbdd4330efaf76d1a219cb4d6991ca9872b2";
/// The path of a socket has about 100 bytes at most.
const DIRECTORY_BYTES_MAX: usize = 80;
const PARENT_INTERVAL: Duration = Duration::from_millis(200);
/// A flag for compression, which Terraform does not use, and the length.
const FRAME_HEAD_BYTES: usize = 5;
/// Far above three copies of the largest resource that the admin API takes.
const REQUEST_BYTES_MAX: usize = 64 << 20;
