//! The server on loopback.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::RecordType::{A, TXT};
use nameserver::{Limits, Server};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream, UdpSocket};
use tokio::time::timeout;

use crate::world::{Query, World, lines};

const TIMEOUT: Duration = Duration::from_secs(20);

fn start(address: &str, limits: Limits) -> (Server, SocketAddr) {
    let catalog = Arc::new(ArcSwap::from_pointee(World::new(0).catalog));
    let server = Server::start(&[address.parse().unwrap()], 2, limits, catalog).unwrap();
    let address = server.addresses()[0];
    (server, address)
}

/// It is connected, so it takes responses only from the address that it asks.
async fn udp(from: &str, server: SocketAddr) -> UdpSocket {
    let socket = UdpSocket::bind((from, 0)).await.unwrap();
    socket.connect(server).await.unwrap();
    socket
}

async fn receive(socket: &UdpSocket) -> Message {
    let mut buffer = [0; 2048];
    let length = timeout(TIMEOUT, socket.recv(&mut buffer)).await.unwrap().unwrap();
    Message::from_vec(&buffer[..length]).unwrap()
}

async fn ask(socket: &UdpSocket, name: &str) -> Message {
    socket.send(&Query::new(name, A).0).await.unwrap();
    receive(socket).await
}

async fn tcp(from: [u8; 4], server: SocketAddr) -> TcpStream {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind((from, 0).into()).unwrap();
    socket.connect(server).await.unwrap()
}

/// Sends all queries before it reads. `None` if the server closes the connection.
async fn pipeline(stream: &mut TcpStream, queries: &[Query]) -> Option<Vec<Message>> {
    let frame = |query: &Query| [&(query.0.len() as u16).to_be_bytes()[..], &query.0].concat();
    stream.write_all(&queries.iter().flat_map(frame).collect::<Vec<_>>()).await.ok()?;
    let mut responses = Vec::new();
    for _ in queries {
        let mut bytes = vec![0; timeout(TIMEOUT, stream.read_u16()).await.unwrap().ok()?.into()];
        stream.read_exact(&mut bytes).await.unwrap();
        responses.push(Message::from_vec(&bytes).unwrap());
    }
    Some(responses)
}

async fn is_served(stream: &mut TcpStream) -> bool {
    pipeline(stream, &[Query::new("api.test", A)]).await.is_some()
}

#[tokio::test]
async fn burst_with_garbage_reaches_the_right_clients() {
    let (server, address) = start("127.0.0.1:0", Limits::default());
    // In areas 0 and 1.
    let clients = [udp("127.0.0.1", address).await, udp("127.1.0.1", address).await];
    for id in 0..50 {
        for client in &clients {
            client.send(&[id]).await.unwrap();
            client.send(&Query::new("api.test", A).with_byte(1, id).0).await.unwrap();
        }
    }
    for (area, client) in clients.iter().enumerate() {
        let mut ids = Vec::new();
        for _ in 0..50 {
            let response = receive(client).await;
            assert_eq!(lines(&response.answers) == ["15 A 198.51.100.3"], area == 1);
            ids.push(response.metadata.id as u8);
        }
        ids.sort_unstable();
        assert!(ids.into_iter().eq(0..50));
    }
    let counts = server.counters().snapshot();
    assert_eq!((counts.udp, counts.no_error, counts.ignored), (200, 100, 100));
}

#[tokio::test]
async fn wildcard_listener_replies_from_the_address_asked() {
    let (_server, address) = start("0.0.0.0:0", Limits::default());
    let client = udp("127.0.0.1", ([127, 0, 0, 2], address.port()).into()).await;
    assert_eq!(ask(&client, "api.test").await.answers.len(), 1);
}

#[tokio::test]
async fn address_is_exclusive_until_the_server_stops() {
    let (first, address) = start("127.0.53.1:0", Limits::default());
    let catalog = Arc::<ArcSwap<_>>::default();
    let again = || Server::start(&[address], 1, Limits::default(), catalog.clone());
    assert_eq!(again().err().unwrap().source.kind(), std::io::ErrorKind::AddrInUse);
    let mut stream = tcp([127, 0, 0, 1], address).await;
    assert!(is_served(&mut stream).await);
    timeout(TIMEOUT, first.stop()).await.unwrap();
    assert!(!is_served(&mut stream).await);

    let _second = again().unwrap();
    let client = udp("127.0.0.1", address).await;
    assert_eq!(ask(&client, "api.test").await.metadata.response_code, ResponseCode::Refused);
    catalog.store(Arc::new(World::new(0).catalog));
    assert_eq!(ask(&client, "api.test").await.answers.len(), 1);
}

#[tokio::test]
async fn flood_of_missing_names_spares_good_queries_and_tcp() {
    let (server, address) =
        start("127.0.0.1:0", Limits { responses_per_second: 5, slip: 1, ..Limits::default() });
    let client = udp("127.0.0.1", address).await;
    let mut slipped = 0;
    for _ in 0..50 {
        let response = ask(&client, "missing.api.test").await;
        assert_eq!(response.metadata.truncation, response.authorities.is_empty());
        slipped += u64::from(response.metadata.truncation);
    }
    assert!(slipped > 25 && slipped == server.counters().snapshot().limited_slipped);
    assert_eq!(ask(&client, "api.test").await.answers.len(), 1);
    let queries = vec![Query::new("large.api.test", TXT); 20];
    let responses = pipeline(&mut tcp([127, 0, 0, 1], address).await, &queries).await.unwrap();
    assert!(responses.iter().all(|response| response.answers.len() == 1));
}

#[tokio::test]
async fn full_network_is_rejected_and_full_table_evicts_the_idlest() {
    let limits = Limits { tcp_connections: 2, tcp_connections_per_network: 1, ..Limits::default() };
    let (server, address) = start("127.0.0.1:0", limits);
    let mut oldest = tcp([127, 0, 1, 1], address).await;
    assert!(!is_served(&mut tcp([127, 0, 1, 2], address).await).await);
    let mut idlest = tcp([127, 0, 2, 1], address).await;
    assert!(is_served(&mut idlest).await && is_served(&mut oldest).await);
    assert!(is_served(&mut tcp([127, 0, 3, 1], address).await).await);
    assert!(is_served(&mut oldest).await && !is_served(&mut idlest).await);
    assert_eq!(server.counters().snapshot().tcp_rejected, 2);
}
