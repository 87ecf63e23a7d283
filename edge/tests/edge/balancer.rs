//! The PROXY protocol: listed load balancers may name the client's address, and nobody else may.

use crate::access;
use crate::intent::key;
use crate::raw;
use crate::world::{SOON, Scene, World};
use bytes::Bytes;
use edge::File;
use http_body_util::Empty;
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use identity::Identity;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream, copy_bidirectional};
use tokio::net::{TcpSocket, TcpStream};
use tokio_rustls::TlsConnector;

const BALANCER: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 77));
const ANYBODY: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 78));
/// The client address in [`HEADER`].
const CLIENT: &str = "203.0.113.7:4660";
const HEADER: &[u8] = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\x00\x0c\xcb\x00\x71\x07\xc0\x00\x02\x01\x12\x34\x01\xbb";
/// A header by which a balancer names itself as the client.
const LOCAL: &[u8] = b"\r\n\r\n\0\r\nQUIT\n\x20\x00\x00\x00";

/// An edge with a plain and a TLS listener, which trusts [`BALANCER`].
struct Behind {
    world: World,
    secure: SocketAddr,
}

trait Connection: AsyncRead + AsyncWrite + Unpin + Send {}
impl<C: AsyncRead + AsyncWrite + Unpin + Send> Connection for C {}

impl Behind {
    async fn start() -> Self {
        access::keep();
        let scene = Scene::stored().await;
        let tls = scene.tls();
        let secure = tls.listen;
        let file = File { proxy_v2_from: vec![BALANCER.into()], tls: Some(tls), ..scene.file(None) };
        Self { world: scene.start_as(file).await, secure }
    }

    /// The client address that the edge logs for a request on this connection.
    async fn client_on(&self, connection: DuplexStream, tls: bool, h2: bool) -> String {
        let mut connection: Box<dyn Connection> = Box::new(connection);
        if tls {
            let identity = Identity::load(&self.world.file().identity).unwrap();
            let mut config = (*identity.client_config()).clone();
            config.alpn_protocols = if h2 { vec![b"h2".to_vec()] } else { Vec::new() };
            let name = "edge.test".try_into().unwrap();
            let connected = TlsConnector::from(Arc::new(config)).connect(name, connection).await;
            connection = Box::new(connected.unwrap());
        }
        let request = hyper::Request::get("http://test/v1/models")
            .header("host", "test")
            .header("authorization", format!("Bearer {}", key("anyone").reveal()))
            .body(Empty::<Bytes>::new())
            .unwrap();
        let io = TokioIo::new(connection);
        let response = if h2 {
            let (mut sender, driven) = http2::handshake(TokioExecutor::new(), io).await.unwrap();
            tokio::spawn(driven);
            sender.send_request(request).await.unwrap()
        } else {
            let (mut sender, driven) = http1::handshake(io).await.unwrap();
            tokio::spawn(driven);
            sender.send_request(request).await.unwrap()
        };
        assert_eq!(response.status(), 200);
        access::client_of(response.headers()["x-request-id"].to_str().unwrap()).await
    }
}

async fn connect(from: IpAddr, to: SocketAddr) -> TcpStream {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind((from, 0).into()).unwrap();
    socket.connect(to).await.unwrap()
}

/// Opens a connection that sends the header and the client's first bytes in one packet. Returns its own address and
/// the client's end.
async fn through(from: IpAddr, to: SocketAddr, header: &[u8]) -> (SocketAddr, DuplexStream) {
    let mut stream = connect(from, to).await;
    let own = stream.local_addr().unwrap();
    let (client, mut near) = tokio::io::duplex(64 << 10);
    let mut first = header.to_vec();
    tokio::spawn(async move {
        near.read_buf(&mut first).await.unwrap();
        stream.write_all(&first).await.unwrap();
        let _ = copy_bidirectional(&mut near, &mut stream).await;
    });
    (own, client)
}

/// As an NLB sends them: with a header on either port, and from its own address or the client's.
#[tokio::test(flavor = "multi_thread")]
async fn health_checks_work_with_and_without_a_header() {
    let world = Behind::start().await.world;
    let admin = world.file().admin;
    let _silent = connect(BALANCER, admin).await;
    let text: &[u8] = b"PROXY TCP4 10.0.0.1 10.0.0.2 1 2\r\n";
    for (from, to, header, words) in [
        (BALANCER, admin, LOCAL, "ok\n"),
        (BALANCER, admin, text, "ok\n"),
        (BALANCER, admin, b"", "ok\n"),
        (BALANCER, world.edge, LOCAL, r#""ready":true"#),
        (ANYBODY, world.edge, b"", r#""ready":true"#),
    ] {
        let (mut stream, mut response) = (connect(from, to).await, String::new());
        stream.write_all(&[header, b"GET /readyz HTTP/1.0\r\n\r\n"].concat()).await.unwrap();
        stream.read_to_string(&mut response).await.unwrap();
        assert!(
            response.contains(" 200 OK\r\n") && response.contains(words),
            "{header:?} to {to}: {response}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_listed_balancer_is_trusted_on_every_kind_of_connection() {
    let behind = Behind::start().await;
    for tls in [false, true] {
        for h2 in [false, true] {
            let to = if tls { behind.secure } else { behind.world.edge };
            let (_, connection) = through(BALANCER, to, HEADER).await;
            assert_eq!(behind.client_on(connection, tls, h2).await, CLIENT, "TLS {tls}, h2 {h2}");
            let (own, connection) = through(BALANCER, to, LOCAL).await;
            assert_eq!(behind.client_on(connection, tls, h2).await, own.to_string(), "TLS {tls}, h2 {h2}");
            let (own, connection) = through(ANYBODY, to, b"").await;
            assert_eq!(behind.client_on(connection, tls, h2).await, own.to_string(), "TLS {tls}, h2 {h2}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_header_may_come_in_pieces() {
    let behind = Behind::start().await;
    let mut stream = connect(BALANCER, behind.world.edge).await;
    stream.set_nodelay(true).unwrap();
    let request = format!(
        "GET /v1/models HTTP/1.1\r\nhost: test\r\nauthorization: Bearer {}\r\nconnection: close\r\n\r\n",
        key("anyone").reveal()
    );
    for byte in [HEADER, request.as_bytes()].concat() {
        stream.write_all(&[byte]).await.unwrap();
        tokio::task::yield_now().await;
    }
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
    let id = response.lines().find_map(|line| line.strip_prefix("x-request-id: ")).unwrap();
    assert_eq!(access::client_of(id).await, CLIENT);
}

/// Everything that the edge sent before it closed the connection.
async fn refused(from: IpAddr, to: SocketAddr, bytes: &[u8]) -> Vec<u8> {
    let mut stream = connect(from, to).await;
    stream.write_all(bytes).await.unwrap();
    stream.shutdown().await.unwrap();
    let mut response = Vec::new();
    // The edge may also reset the connection.
    let _ = tokio::time::timeout(SOON, stream.read_to_end(&mut response)).await.expect("closed soon");
    response
}

#[tokio::test(flavor = "multi_thread")]
async fn other_clients_cannot_forge_an_address() {
    let behind = Behind::start().await;
    let request = [HEADER, b"GET /v1/models HTTP/1.1\r\nhost: test\r\n\r\n"].concat();
    let response = refused(ANYBODY, behind.world.edge, &request).await;
    assert!(response.starts_with(b"HTTP/1.1 400"), "{}", String::from_utf8_lossy(&response));
    let response = refused(ANYBODY, behind.secure, &request).await;
    assert!(!response.windows(4).any(|bytes| bytes == b"HTTP"), "there must be nothing but a TLS alert");
    assert_eq!(behind.world.metric("rhumb_edge_proxy_headers_refused_total").await, Some(0.0));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_balancer_without_a_valid_header_is_disconnected_and_counted() {
    let behind = Behind::start().await;
    let too_long = [&HEADER[..14], b"\xff\xff", &[0; 600]].concat();
    let version_3 = [&HEADER[..12], b"\x31", &HEADER[13..]].concat();
    let request = b"GET /v1/models HTTP/1.1\r\nhost: test\r\n\r\n";
    for bytes in [
        &b"PROXY TCP4 203.0.113.7 192.0.2.1\r\n"[..],
        request,
        &version_3,
        &too_long,
        &HEADER[..20],
        // Balancers check so whether the edge is listening.
        b"",
    ] {
        for to in [behind.world.edge, behind.secure] {
            assert_eq!(refused(BALANCER, to, bytes).await, b"");
        }
    }
    // A silent connection is closed after a timeout.
    let mut silent = connect(BALANCER, behind.secure).await;
    let ended = tokio::time::timeout(SOON, silent.read(&mut [0; 1])).await.expect("closed soon");
    assert!(matches!(ended, Ok(0) | Err(_)), "{ended:?}");
    behind.world.until_metric("rhumb_edge_connections", |open| open == 0.0).await;
    let metrics = behind.world.admin("/metrics").await.body;
    let counted: Vec<&str> = metrics
        .lines()
        .filter_map(|line| line.strip_prefix("rhumb_edge_proxy_headers_refused_total"))
        .collect();
    let expected = [
        r#"{reason="absent"} 2"#,
        r#"{reason="cut-short"} 2"#,
        r#"{reason="late"} 1"#,
        r#"{reason="malformed"} 4"#,
        r#"{reason="too-long"} 2"#,
    ];
    assert_eq!(counted, expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_http_balancer_names_the_client_and_is_left_after_its_idle_time() {
    access::keep();
    let world = World::start_as(|file| File {
        forwarded_for_from: vec!["127.0.0.0/8".parse().unwrap()],
        idle_seconds: 1,
        ..file
    })
    .await;
    let mut connection = raw::Connection::open(world.edge).await.unwrap();
    let request = format!(
        "GET /v1/models HTTP/1.1\r\n{}x-forwarded-for: 198.51.100.1, 203.0.113.7\r\n\r\n",
        raw::fields()
    );
    let head = connection.ask(request.as_bytes()).await.unwrap().head;
    let id = head.lines().find_map(|line| line.strip_prefix("x-request-id: ")).unwrap();
    assert_eq!(access::client_of(id).await, "203.0.113.7:0");
    assert!(raw::closes_within(&mut connection.stream, SOON).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_pages_of_listed_origins_are_allowed() {
    let world =
        World::start_as(|file| File { cors_origins: vec!["https://app.test".to_owned()], ..file }).await;
    let mut connection = raw::Connection::open(world.edge).await.unwrap();
    for (method, origin, status, is_allowed) in [
        ("OPTIONS", "https://app.test", 204, true),
        // A page must be able to read errors too.
        ("GET", "https://app.test", 401, true),
        ("OPTIONS", "https://app.test.example", 405, false),
    ] {
        let request = format!(
            "{method} /v1/models HTTP/1.1\r\nhost: test\r\norigin: {origin}\r\naccess-control-request-method: GET\r\n\r\n"
        );
        let response = connection.ask(request.as_bytes()).await.unwrap();
        assert_eq!(
            (response.status, response.head.contains("access-control-allow-origin")),
            (status, is_allowed),
            "{response:?}"
        );
    }
}
