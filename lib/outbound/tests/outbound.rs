//! Clients against servers and a proxy on loopback.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use outbound::probe::{Probe, ProbeError};
use outbound::{Proxies, Server, Trust, TrustError};
use rustls::pki_types::PrivateKeyDer;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::sync::mpsc;

/// Sends `response` to every request, and reports the request's headers. It closes no connection.
async fn serve(
    response: &'static str,
    tls: Option<rustls::ServerConfig>,
) -> (SocketAddr, mpsc::UnboundedReceiver<String>) {
    async fn respond(mut stream: impl AsyncRead + AsyncWrite + Unpin, response: &str, seen: Seen) {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            head.push(stream.read_u8().await.unwrap().into());
        }
        let _ = seen.send(head);
        stream.write_all(response.as_bytes()).await.unwrap();
        let _ = stream.read_u8().await;
    }
    type Seen = mpsc::UnboundedSender<String>;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, (seen, requests)) = (listener.local_addr().unwrap(), mpsc::unbounded_channel());
    let tls = tls.map(|config| tokio_rustls::TlsAcceptor::from(Arc::new(config)));
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            match &tls {
                None => drop(tokio::spawn(respond(stream, response, seen.clone()))),
                Some(tls) => {
                    let Ok(stream) = tls.accept(stream).await else { continue };
                    tokio::spawn(respond(stream, response, seen.clone()));
                }
            }
        }
    });
    (address, requests)
}

const OK: &str = "HTTP/1.1 200 OK\r\ncontent-length: 5\r\nconnection: close\r\n\r\nhello";
const FORBIDDEN: &str = "HTTP/1.1 403 Forbidden\r\ncontent-length: 0\r\nconnection: close\r\n\r\n";
const REDIRECT: &str = "HTTP/1.1 302 Found\r\nlocation: /\r\ncontent-length: 0\r\nconnection: close\r\n\r\n";

#[tokio::test]
async fn only_remote_hosts_are_reached_through_the_proxy() {
    let ((server, _), (proxy, mut proxied)) = (serve(REDIRECT, None).await, serve(FORBIDDEN, None).await);
    let get = async |scheme: &str, host: &str, no_proxy: &str| {
        let mut proxies = Proxies::from_variables(|name| match name {
            "http_proxy" | "HTTPS_PROXY" => Some(format!("http://me:secret@{proxy}")),
            "NO_PROXY" => Some(no_proxy.to_owned()),
            _ => None,
        });
        proxies.bypass("http://keys.test:1/path");
        let client = outbound::client(&proxies).unwrap().resolve(host, server).build().unwrap();
        let response = client.get(format!("{scheme}://{host}:{}/", server.port())).send().await;
        response.ok().map(|response| response.status().as_u16())
    };
    assert_eq!(get("http", "hub.test", "").await, Some(403));
    assert!(proxied.try_recv().unwrap().starts_with("GET http://hub.test:"));
    assert_eq!(get("https", "hub.test", "other.test").await, None);
    let connect = proxied.try_recv().unwrap();
    assert!(connect.starts_with("CONNECT hub.test:") && connect.contains("Basic bWU6c2VjcmV0"), "{connect}");

    let direct = [("127.0.0.1", ""), ("localhost", ""), ("keys.test", ""), ("a.hub.test", "b, hub.test")];
    for (host, no_proxy) in direct.into_iter().chain([("hub.test", "*")]) {
        assert_eq!(get("http", host, no_proxy).await, Some(302), "{host}; the redirect is not followed");
    }
    let bad = Proxies::from_variables(|name| (name == "ALL_PROXY").then(|| "http://me:secret@[".to_owned()));
    let error = outbound::client(&bad).unwrap_err().to_string();
    assert!(error.starts_with("ALL_PROXY is not a URL") && !error.contains("secret"), "{error}");
}

#[tokio::test]
async fn a_probe_limits_time_and_size_and_follows_no_redirect() {
    let send = async |response, timeout_ms, bytes_max| {
        let probe = Probe { timeout: Duration::from_millis(timeout_ms), bytes_max, ..Probe::new("/") };
        probe.send(serve(response, None).await.0).await
    };
    assert_eq!(send(OK, 60_000, 5).await.unwrap().body(), "hello");
    assert_eq!(send(REDIRECT, 60_000, 5).await.unwrap().status(), 302);
    assert!(matches!(send(OK, 60_000, 4).await, Err(ProbeError::Body(..))));
    assert!(matches!(send(&OK[..OK.len() - 1], 50, 5).await, Err(ProbeError::Timeout(..))));
    assert!(matches!(send("SSH-2.0\r\n", 60_000, 5).await, Err(ProbeError::Http(..))));
}

#[tokio::test]
async fn a_server_is_verified_by_the_given_cas() {
    let dir = tempfile::tempdir().unwrap();
    let [own, other, bad] = ["own", "other", "bad"].map(|name| dir.path().join(name));
    let [issued, _] = [&own, &other].map(|path| {
        let issued = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        std::fs::write(path, issued.cert.pem()).map(|()| issued).unwrap()
    });
    let key = PrivateKeyDer::Pkcs8(issued.signing_key.serialize_der().into());
    let tls = rustls::ServerConfig::builder_with_provider(outbound::crypto_provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth();
    let (address, _) = serve(OK, tls.with_single_cert(vec![issued.cert.der().clone()], key).ok()).await;
    let get = async |trust: Trust<'_>| {
        Probe::new("/").send(Server { tls: Some(trust.load().unwrap().into()), ..address.into() }).await
    };
    assert!(get(Trust::Only(&own)).await.is_ok() && get(Trust::SystemAnd(&own)).await.is_ok());
    assert!(matches!(get(Trust::SystemAnd(&other)).await, Err(ProbeError::Connect(..))));

    assert!(matches!(Trust::Only(&bad).load(), Err(TrustError::Read(..))));
    std::fs::write(&bad, "nothing").unwrap();
    assert!(matches!(Trust::SystemAnd(&bad).load(), Err(TrustError::Empty(_))));
}
