//! One question to one server.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use hickory_proto::op::{Edns, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AskError {
    #[error("{0:?} is not a valid domain name")]
    BadName(String),
    #[error("no response in time")]
    Timeout,
    #[error("this machine has no route to the address")]
    NoRoute,
    #[error("{0}")]
    Network(String),
    #[error("the response is malformed, or for another question")]
    Malformed,
    #[error("the response is {0}")]
    Rejected(String),
    #[error("the response is not authoritative")]
    NotAuthoritative,
}

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Mode {
    Authoritative,
    Recursive,
    /// Recursive, and also wants what fails DNSSEC validation.
    Unvalidated,
}

pub(crate) struct Question {
    query: Query,
    mode: Mode,
}

impl AskError {
    /// Names the code as `dig` does.
    pub(crate) fn rejected(code: ResponseCode) -> Self {
        Self::Rejected(format!("{code:?}").to_uppercase())
    }

    fn network(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::NetworkUnreachable | io::ErrorKind::AddrNotAvailable => Self::NoRoute,
            io::ErrorKind::UnexpectedEof => Self::Network("the server closed the connection".to_owned()),
            io::ErrorKind::ConnectionRefused => Self::Network("connection refused".to_owned()),
            _ => Self::Network(error.to_string()),
        }
    }
}

impl Question {
    pub fn new(name: &Name, kind: RecordType, mode: Mode) -> Self {
        Self { query: Query::query(name.clone(), kind), mode }
    }

    /// Asks as a resolver does: over UDP, and over TCP if the response is truncated.
    pub async fn ask(&self, server: SocketAddr) -> Result<Message, AskError> {
        let response = self.over_udp(server).await?;
        if response.truncation { self.over_tcp(server).await } else { Ok(response) }
    }

    pub async fn over_udp(&self, server: SocketAddr) -> Result<Message, AskError> {
        let (id, request) = self.encode()?;
        let any: IpAddr =
            if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        // This fails where IPv6 is switched off.
        let socket = UdpSocket::bind((any, 0)).await.map_err(|error| match server {
            SocketAddr::V4(_) => AskError::network(error),
            SocketAddr::V6(_) => AskError::NoRoute,
        })?;
        // A connected socket receives only from the server, and learns of a closed port.
        socket.connect(server).await.map_err(AskError::network)?;
        let mut failure = AskError::Timeout;
        let mut buffer = vec![0; u16::MAX.into()];
        for wait in UDP_WAITS {
            socket.send(&request).await.map_err(AskError::network)?;
            let receive = async {
                loop {
                    let length = socket.recv(&mut buffer).await.map_err(AskError::network)?;
                    match self.decode(id, &buffer[..length]) {
                        Some(response) => return Ok(response),
                        None => failure = AskError::Malformed,
                    }
                }
            };
            if let Ok(result) = timeout(wait, receive).await {
                return result;
            }
        }
        Err(failure)
    }

    pub async fn over_tcp(&self, server: SocketAddr) -> Result<Message, AskError> {
        let (id, request) = self.encode()?;
        let exchange = async {
            let mut stream = TcpStream::connect(server).await?;
            stream.write_all(&[&(request.len() as u16).to_be_bytes()[..], &request].concat()).await?;
            let mut response = vec![0; stream.read_u16().await?.into()];
            stream.read_exact(&mut response).await?;
            Ok(response)
        };
        let response = timeout(TCP_WAIT, exchange).await.map_err(|_| AskError::Timeout)?;
        self.decode(id, &response.map_err(AskError::network)?).ok_or(AskError::Malformed)
    }

    fn encode(&self) -> Result<(u16, Vec<u8>), AskError> {
        let id = getrandom::u32().map_err(|error| AskError::Network(error.to_string()))? as u16;
        let mut request = Message::new(id, MessageType::Query, OpCode::Query);
        request.metadata.recursion_desired = self.mode != Mode::Authoritative;
        request.metadata.checking_disabled = self.mode == Mode::Unvalidated;
        // Asks the resolver to say whether it validated the response (RFC 6840, section 5.7).
        request.metadata.authentic_data = self.mode == Mode::Recursive;
        let mut edns = Edns::new();
        edns.set_max_payload(UDP_BYTES_MAX);
        request.add_query(self.query.clone()).set_edns(edns);
        Ok((id, request.to_vec().map_err(|_| AskError::BadName(text(&self.query.name)))?))
    }

    /// `None` unless the bytes are a response to this question.
    fn decode(&self, id: u16, bytes: &[u8]) -> Option<Message> {
        let response = Message::from_vec(bytes).ok()?;
        let is_about_it = match response.queries.as_slice() {
            [query] => *query == self.query,
            // Some servers reject a question without repeating it. Such a response claims nothing about the name.
            [] => matches!(response.response_code, ResponseCode::Refused | ResponseCode::FormErr),
            _ => false,
        };
        (response.id == id && response.message_type == MessageType::Response && is_about_it)
            .then_some(response)
    }
}

pub(crate) fn parse_name(name: &str) -> Result<Name, AskError> {
    let mut parsed = Name::from_ascii(name).ok().filter(|parsed| parsed.num_labels() > 0);
    parsed.iter_mut().for_each(|parsed| parsed.set_fqdn(true));
    parsed.ok_or_else(|| AskError::BadName(name.to_owned()))
}

/// In lower case, without the final dot, and with unprintable bytes escaped.
pub(crate) fn text(name: &Name) -> String {
    let text = name.to_lowercase().to_ascii();
    text.strip_suffix('.').filter(|text| !text.is_empty()).unwrap_or(&text).to_owned()
}

pub(crate) fn owned_by<'a>(name: &'a Name, records: &'a [Record]) -> impl Iterator<Item = &'a Record> {
    records.iter().filter(move |record| record.name == *name)
}

/// The targets of the NS records of a zone.
pub(crate) fn name_servers<'a>(zone: &'a Name, records: &'a [Record]) -> impl Iterator<Item = &'a Name> {
    owned_by(zone, records)
        .filter_map(|record| if let RData::NS(target) = &record.data { Some(&target.0) } else { None })
}

/// How long to wait after each datagram. A resolver with a cold cache can take seconds.
const UDP_WAITS: [Duration; 3] = [Duration::from_secs(1), Duration::from_secs(2), Duration::from_secs(2)];

const TCP_WAIT: Duration = Duration::from_secs(5);

/// The largest size that is not fragmented on a path with IPv6's smallest MTU.
const UDP_BYTES_MAX: u16 = 1232;
