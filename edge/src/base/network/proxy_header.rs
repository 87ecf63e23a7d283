//! Reads the client's address from the header that load balancers send: the PROXY protocol, versions 1 and 2.
//!
//! Nothing after the header is read, because the TLS handshake or the request follows.

use ppp::v1;
use ppp::v2::{Addresses, Command, Header, PROTOCOL_PREFIX, Protocol};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt};

/// Why a connection has no usable PROXY header.
#[derive(Debug, thiserror::Error)]
pub(super) enum HeaderError {
    /// Load balancers check in this way whether the port is open.
    #[error("the connection closed before its first byte")]
    Empty,
    #[error("the connection does not begin with a PROXY header")]
    Absent,
    #[error("the header is longer than {HEADER_BYTES_MAX} bytes")]
    TooLong,
    #[error("the connection closed in the middle of the header")]
    CutShort(#[source] io::Error),
    #[error("the header did not arrive within {} s", HEADER_DEADLINE.as_secs())]
    Late,
    #[error("the header is malformed")]
    Malformed(#[source] Box<dyn std::error::Error + Send + Sync>),
}

impl HeaderError {
    /// The label of the metric. `None` means that this is no error.
    pub(super) fn reason(&self) -> Option<&'static str> {
        match self {
            Self::Empty => None,
            Self::Absent => Some("absent"),
            Self::TooLong => Some("too-long"),
            Self::CutShort(_) => Some("cut-short"),
            Self::Late => Some("late"),
            Self::Malformed(_) => Some("malformed"),
        }
    }
}

/// Reads the header. Returns `None` if it has no client address, as in health checks of the load balancer itself.
pub(super) async fn read(stream: impl AsyncRead + Unpin) -> Result<Option<SocketAddr>, HeaderError> {
    tokio::time::timeout(HEADER_DEADLINE, read_in_time(stream)).await.unwrap_or(Err(HeaderError::Late))
}

async fn read_in_time(mut stream: impl AsyncRead + Unpin) -> Result<Option<SocketAddr>, HeaderError> {
    let mut header = [0; HEADER_BYTES_MAX];
    let (first, rest) = header.split_at_mut(1);
    stream.read_exact(first).await.map_err(|_| HeaderError::Empty)?;
    stream.read_exact(&mut rest[..TEXT_BYTES_MIN - 1]).await.map_err(HeaderError::CutShort)?;
    if header.starts_with(b"PROXY ") {
        return read_text(stream, &mut header).await;
    }
    if !header.starts_with(PROTOCOL_PREFIX) {
        return Err(HeaderError::Absent);
    }
    stream.read_exact(&mut header[TEXT_BYTES_MIN..FIXED_BYTES]).await.map_err(HeaderError::CutShort)?;
    let end = FIXED_BYTES + usize::from(u16::from_be_bytes([header[14], header[15]]));
    let rest = header.get_mut(FIXED_BYTES..end).ok_or(HeaderError::TooLong)?;
    stream.read_exact(rest).await.map_err(HeaderError::CutShort)?;
    let header = Header::try_from(&header[..end]).map_err(|error| HeaderError::Malformed(error.into()))?;
    Ok(client(&header))
}

/// Reads the rest of a header of version 1. It has no length, so this goes byte by byte.
async fn read_text(
    mut stream: impl AsyncRead + Unpin,
    header: &mut [u8],
) -> Result<Option<SocketAddr>, HeaderError> {
    let mut end = TEXT_BYTES_MIN;
    while header[end - 1] != b'\n' {
        *header.get_mut(end).ok_or(HeaderError::TooLong)? =
            stream.read_u8().await.map_err(HeaderError::CutShort)?;
        end += 1;
    }
    let header =
        v1::Header::try_from(&header[..end]).map_err(|error| HeaderError::Malformed(error.into()))?;
    Ok(match header.addresses {
        v1::Addresses::Tcp4(addresses) => Some((addresses.source_address, addresses.source_port).into()),
        v1::Addresses::Tcp6(addresses) => {
            Some((addresses.source_address.to_canonical(), addresses.source_port).into())
        }
        v1::Addresses::Unknown => None,
    })
}

fn client(header: &Header<'_>) -> Option<SocketAddr> {
    if header.command == Command::Local || header.protocol != Protocol::Stream {
        return None;
    }
    let (address, port): (IpAddr, u16) = match header.addresses {
        Addresses::IPv4(addresses) => (addresses.source_address.into(), addresses.source_port),
        Addresses::IPv6(addresses) => (addresses.source_address.into(), addresses.source_port),
        Addresses::Unspecified | Addresses::Unix(_) => return None,
    };
    Some(SocketAddr::new(address.to_canonical(), port))
}

/// `PROXY UNKNOWN` and the end of the line. No header of either version is shorter.
const TEXT_BYTES_MIN: usize = 15;
/// The part before the addresses: signature, version and command, family and protocol, length.
const FIXED_BYTES: usize = 16;
/// The size that the specification requires every receiver to accept. Extensions at the end of a header are skipped.
const HEADER_BYTES_MAX: usize = 536;
/// Load balancers send the header at once. This leaves time to send a lost packet again.
const HEADER_DEADLINE: Duration = Duration::from_secs(3);

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn read_now(stream: impl AsyncRead + Unpin) -> Result<Option<SocketAddr>, HeaderError> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        runtime.block_on(read(stream))
    }

    /// `command` contains the version, `family` the protocol; `rest` follows the length.
    fn header(command: u8, family: u8, rest: &[u8]) -> Vec<u8> {
        let length = u16::try_from(rest.len()).unwrap().to_be_bytes();
        [PROTOCOL_PREFIX, &[command, family], &length, rest].concat()
    }

    const OVER_IPV4: &[u8] = &[203, 0, 113, 7, 192, 0, 2, 1, 0x12, 0x34, 0x01, 0xbb];

    fn over_ipv6(source: &str) -> Vec<u8> {
        let source: std::net::Ipv6Addr = source.parse().unwrap();
        [&source.octets()[..], &[0; 16], &[0x12, 0x34, 0x01, 0xbb]].concat()
    }

    #[test]
    fn client_address_is_read_and_extensions_are_skipped() {
        let extended = [OVER_IPV4, &[4, 0, 2, 9, 9]].concat();
        let longest = [OVER_IPV4, &[0; HEADER_BYTES_MAX - FIXED_BYTES - 12]].concat();
        for (family, rest, client) in [
            (0x11, OVER_IPV4, "203.0.113.7:4660"),
            (0x11, &extended, "203.0.113.7:4660"),
            (0x11, &longest, "203.0.113.7:4660"),
            (0x21, &over_ipv6("2001:db8::7"), "[2001:db8::7]:4660"),
            (0x21, &over_ipv6("::ffff:203.0.113.7"), "203.0.113.7:4660"),
        ] {
            assert_eq!(read_now(&header(0x21, family, rest)[..]).unwrap(), Some(client.parse().unwrap()));
        }
    }

    #[test]
    fn a_header_of_version_1_is_read_and_nothing_after_it() {
        for (header, client) in [
            ("PROXY TCP4 203.0.113.7 192.0.2.1 4660 443", Some("203.0.113.7:4660")),
            ("PROXY TCP6 2001:db8::7 2001:db8::1 4660 443", Some("[2001:db8::7]:4660")),
            ("PROXY UNKNOWN", None),
        ] {
            let bytes = format!("{header}\r\nGET");
            let mut rest = bytes.as_bytes();
            let stream = &mut rest;
            assert_eq!(read_now(stream).unwrap(), client.map(|client| client.parse().unwrap()));
            assert_eq!(rest, b"GET");
        }
    }

    #[test]
    fn headers_without_a_client_address_are_accepted() {
        let unix = [0; 216];
        for (command, family, rest) in [
            (0x20, 0x00, &[][..]),
            (0x20, 0x11, OVER_IPV4),
            (0x21, 0x00, &[]),
            (0x21, 0x00, &[4, 0, 0]),
            (0x21, 0x31, &unix),
            (0x21, 0x12, OVER_IPV4),
        ] {
            let read = read_now(&header(command, family, rest)[..]);
            assert_eq!(read.unwrap(), None, "{command:x} {family:x}");
        }
    }

    #[test]
    fn malformed_headers_are_refused_with_a_reason() {
        let whole = header(0x21, 0x11, OVER_IPV4);
        for (bytes, reason) in [
            (&b""[..], None),
            (b"PROXY TCP4 203.0.113.7 192.0.2.1 4660\r\n", Some("malformed")),
            (b"PROXY TCP4 203.0.113.7", Some("cut-short")),
            (&[&b"PROXY "[..], &[b'1'; HEADER_BYTES_MAX]].concat(), Some("too-long")),
            (b"GET / HTTP/1.1\r\nhost: a\r\n\r\n", Some("absent")),
            (&whole[..1], Some("cut-short")),
            (&whole[..15], Some("cut-short")),
            (&whole[..27], Some("cut-short")),
            (&header(0x11, 0x11, OVER_IPV4), Some("malformed")),
            (&header(0x22, 0x11, OVER_IPV4), Some("malformed")),
            (&header(0x21, 0x41, OVER_IPV4), Some("malformed")),
            (&header(0x21, 0x13, OVER_IPV4), Some("malformed")),
            (&header(0x21, 0x21, OVER_IPV4), Some("malformed")),
            (&header(0x21, 0x11, &[0; HEADER_BYTES_MAX - FIXED_BYTES + 1]), Some("too-long")),
            (&header(0x21, 0x11, &[0; 65_535]), Some("too-long")),
        ] {
            let refused = read_now(bytes).unwrap_err();
            assert_eq!(refused.reason(), reason, "{refused}");
        }
    }

    proptest! {
        /// The header may arrive in pieces. The bytes after it are not read.
        #[test]
        fn pieces_make_the_same_header(at in 0..=28_usize, after in prop::collection::vec(any::<u8>(), 0..40)) {
            let bytes = [&header(0x21, 0x11, OVER_IPV4)[..], &after].concat();
            let (one, mut other) = bytes.split_at(at);
            let mut one = one;
            let pieces = (&mut one).chain(&mut other);
            prop_assert_eq!(read_now(pieces).unwrap(), Some("203.0.113.7:4660".parse().unwrap()));
            prop_assert_eq!([one, other].concat(), after);
        }

        #[test]
        fn no_bytes_make_it_panic(
            honest in 0..=FIXED_BYTES,
            bytes in prop::collection::vec(any::<u8>(), 0..700),
        ) {
            let mut bytes = bytes;
            let begins = header(0x21, 0x11, OVER_IPV4);
            let honest = honest.min(bytes.len());
            bytes[..honest].copy_from_slice(&begins[..honest]);
            let _ = read_now(&bytes[..]);
        }
    }
}
