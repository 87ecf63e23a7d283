//! One HTTP/1.1 connection to a server without an agent. It writes head and body together, and reads responses without
//! copying them.
//!
//! These servers are not trusted: the size of their responses is bounded, and ambiguous framing is refused.

use super::plain_body::{BadFraming, Framing, Step};
use super::upstream::UpstreamError;
use bytes::Bytes;
use futures_util::FutureExt;
use httparse::ParserConfig;
use memchr::memmem::Finder;
use std::io::{self, IoSlice, Write};
use std::mem::MaybeUninit;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::LazyLock;
use std::task::{Context, Poll};
use std::time::Instant;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;

pub(super) struct Connection {
    stream: Stream,
    pub(super) peer: IpAddr,
    pub(super) opened: Instant,
    /// The head of the response, then the part of its body that has been received.
    read: Vec<u8>,
    head_bytes: usize,
    /// The end of the bytes in `read` that have been used.
    taken: usize,
    /// The buffer for the heads of requests. It is kept to reuse its memory.
    written: Vec<u8>,
}

pub(super) enum Stream {
    Tcp(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
}

/// Why the response of a server is invalid.
#[derive(Debug, thiserror::Error)]
enum BadResponse {
    #[error("the response headers are larger than {HEAD_BYTES_MAX} bytes")]
    HeadTooLarge,
    #[error("the response headers are not valid HTTP/1.1")]
    Head(#[from] httparse::Error),
    #[error(transparent)]
    Framing(#[from] BadFraming),
    #[error("the connection closed in the middle of the response")]
    EndedEarly,
    #[error("the server compresses its response with {0}, which the edge did not ask for and cannot read")]
    Encoding(String),
}

/// The content of a response's head.
pub(super) struct ResponseHead {
    pub(super) status: u16,
    pub(super) framing: Framing,
    pub(super) keeps: bool,
    /// The body is compressed with gzip.
    pub(super) is_packed: bool,
}

type Cause = Box<dyn std::error::Error + Send + Sync>;

impl Connection {
    pub(super) fn new(stream: Stream, peer: IpAddr) -> Box<Self> {
        let (read, written) = (Vec::with_capacity(READ_BYTES), Vec::new());
        Box::new(Self { stream, peer, opened: Instant::now(), read, head_bytes: 0, taken: 0, written })
    }

    /// Returns the next piece of the body as it was sent, or `None` at its end.
    pub(super) async fn read_body(
        &mut self,
        framing: &mut Framing,
        keeps: &mut bool,
    ) -> Result<Option<&[u8]>, UpstreamError> {
        loop {
            let unread = &self.read[self.taken..];
            match framing.step(unread).map_err(|error| UpstreamError::Broken(error.into()))? {
                Step::Data(range) => {
                    let begin = self.taken;
                    self.taken += range.end;
                    return Ok(Some(&self.read[begin + range.start..begin + range.end]));
                }
                Step::End(skipped) => {
                    self.taken += skipped;
                    return Ok(None);
                }
                Step::More(skipped) => {
                    self.taken += skipped;
                    let more = self.fill().await;
                    if !more.map_err(|error| UpstreamError::Broken(error.into()))? {
                        *keeps = false;
                        if framing.ends_with_connection() {
                            return Ok(None);
                        }
                        return Err(UpstreamError::Broken(BadResponse::EndedEarly.into()));
                    }
                }
            }
        }
    }

    /// Appends some of the next `left` bytes straight from the socket. Nothing may be [unread](Self::has_unread).
    pub(super) async fn read_past_buffer(
        &mut self,
        left: &mut u64,
        into: &mut Vec<u8>,
    ) -> Result<(), UpstreamError> {
        match (&mut self.stream).take(*left).read_buf(into).await {
            Ok(0) => return Err(UpstreamError::Broken(BadResponse::EndedEarly.into())),
            Ok(read) => *left -= read as u64,
            Err(error) => return Err(UpstreamError::Broken(error.into())),
        }
        Ok(())
    }

    /// Parses the head again for each call, because that is rarely needed.
    pub(super) fn header(&self, name: &str) -> Option<&str> {
        let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
        let mut response = httparse::Response::new(&mut headers);
        response.parse(&self.read[..self.head_bytes]).ok()?;
        let found = response.headers.iter().find(|header| header.name.eq_ignore_ascii_case(name))?;
        std::str::from_utf8(found.value).ok()
    }

    /// Whether any byte of a response was received.
    pub(super) fn has_reply(&self) -> bool {
        !self.read.is_empty()
    }

    /// Whether bytes were received that have not been used.
    pub(super) fn has_unread(&self) -> bool {
        self.taken < self.read.len()
    }

    pub(super) fn close(&self) {
        let tcp = match &self.stream {
            Stream::Tcp(tcp) => tcp,
            Stream::Tls(tls) => tls.get_ref().0,
        };
        // It fails only if the connection has ended already.
        socket2::SockRef::from(tcp).shutdown(std::net::Shutdown::Both).ok();
    }

    /// The connection after status 101, with what has arrived behind that.
    pub(super) fn into_duplex(mut self) -> Box<dyn websocket::Duplex> {
        let (unread, (reader, writer)) = (self.read.split_off(self.taken), tokio::io::split(self.stream));
        Box::new(tokio::io::join(io::Cursor::new(unread).chain(reader), writer))
    }

    /// Whether the connection is still open, and has received nothing since the last response.
    pub(super) fn is_alive(&mut self) -> bool {
        self.stream.read(&mut [0]).now_or_never().is_none()
    }

    /// Prepares for the next request. Frees memory that was needed only for a large response.
    pub(super) fn forget(&mut self) {
        self.read.clear();
        self.read.shrink_to(READ_BYTES);
        self.written.clear();
        (self.head_bytes, self.taken) = (0, 0);
    }

    pub(super) fn write_head(
        &mut self,
        base: &str,
        method: &str,
        path: &str,
        fixed: &str,
        headers: &[(&'static str, &str)],
        length: usize,
    ) {
        // As in SDKs, the base URL of a server already contains `/v1`. Other pages, such as `/metrics`, lie beside it.
        let (base, path) = match path.strip_prefix("/v1") {
            Some(path) => (base, path),
            None => (base.strip_suffix("/v1").unwrap_or(base), path),
        };
        let out = &mut self.written;
        for part in [method, " ", base, path, " HTTP/1.1\r\n", fixed] {
            out.extend_from_slice(part.as_bytes());
        }
        let mut has_type = false;
        // These headers are only for agents.
        for (name, value) in headers.iter().filter(|(name, _)| !name.starts_with("rhumb-")) {
            has_type |= *name == "content-type";
            for part in [name, ": ", value, "\r\n"] {
                out.extend_from_slice(part.as_bytes());
            }
        }
        if method != "GET" {
            if !has_type {
                out.extend_from_slice(b"content-type: application/json\r\n");
            }
            write!(out, "content-length: {length}\r\n").expect("memory takes every write");
        }
        out.extend_from_slice(b"\r\n");
    }

    pub(super) async fn write(&mut self, body: &[Bytes]) -> io::Result<()> {
        let slices = [&self.written[..]].into_iter().chain(body.iter().map(|slice| &slice[..]));
        let mut slices = Vec::from_iter(slices.map(IoSlice::new));
        let mut rest = &mut slices[..];
        while !rest.is_empty() {
            match self.stream.write_vectored(rest).await? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                written => IoSlice::advance_slices(&mut rest, written),
            }
        }
        self.stream.flush().await
    }

    pub(super) async fn read_head(&mut self) -> Result<ResponseHead, Cause> {
        let mut scanned = 0;
        loop {
            let Some(end) = BLANK_LINE.find(&self.read[scanned..]) else {
                if self.read.len() > HEAD_BYTES_MAX {
                    return Err(BadResponse::HeadTooLarge.into());
                }
                // The blank line may have begun in the last bytes.
                scanned = self.read.len().saturating_sub(3);
                if !self.fill().await? {
                    return Err(BadResponse::EndedEarly.into());
                }
                continue;
            };
            let head_bytes = scanned + end + 4;
            let head = parse_head(&self.read[..head_bytes])?;
            let is_asked_for =
                || head.status == 101 && memchr::memmem::find(&self.written, b"\nupgrade:").is_some();
            if (100..200).contains(&head.status) && !is_asked_for() {
                self.read.drain(..head_bytes);
                scanned = 0;
                continue;
            }
            (self.head_bytes, self.taken) = (head_bytes, head_bytes);
            return Ok(head);
        }
    }

    /// Reads the available bytes, or waits for some. Returns false at the end of the connection.
    async fn fill(&mut self) -> io::Result<bool> {
        let was_full = self.read.len() == self.read.capacity();
        if self.taken > self.head_bytes {
            self.read.drain(self.head_bytes..self.taken);
            self.taken = self.head_bytes;
        }
        // The buffer grows while reads fill it, and does not stay large for the rest of a stream.
        let room =
            if was_full { (4 * self.read.capacity()).min(LONG_READ_BYTES_MAX) } else { READ_BYTES / 2 };
        if !(room..=room + 2 * READ_BYTES).contains(&(self.read.capacity() - self.read.len())) {
            // Unlike `reserve`, this copies only the bytes in use.
            let mut read = Vec::with_capacity(self.read.len() + room + READ_BYTES / 2);
            read.extend_from_slice(&self.read);
            self.read = read;
        }
        Ok(self.stream.read_buf(&mut self.read).await? > 0)
    }
}

fn parse_head(head: &[u8]) -> Result<ResponseHead, BadResponse> {
    let mut headers = const { [MaybeUninit::uninit(); HEADERS_MAX] };
    let mut response = httparse::Response::new(&mut []);
    if ParserConfig::default()
        .parse_response_with_uninit_headers(&mut response, head, &mut headers)?
        .is_partial()
    {
        return Err(httparse::Error::Status.into());
    }
    let status = response.code.unwrap_or_default();
    let is_http11 = response.version == Some(1);
    let framing = Framing::from_head(status, response.headers)?;
    let says = |word: &str| {
        let connection =
            response.headers.iter().filter(|header| header.name.eq_ignore_ascii_case("connection"));
        let mut words = connection.flat_map(|header| header.value.split(|byte| *byte == b','));
        words.any(|said| said.trim_ascii().eq_ignore_ascii_case(word.as_bytes()))
    };
    let keeps = if is_http11 { !says("close") } else { says("keep-alive") };
    let is_packed = is_packed(response.headers)?;
    Ok(ResponseHead { status, keeps: keeps && !framing.ends_with_connection(), framing, is_packed })
}

fn is_packed(headers: &[httparse::Header<'_>]) -> Result<bool, BadResponse> {
    let encoding = headers.iter().find(|header| header.name.eq_ignore_ascii_case("content-encoding"));
    let Some(encoding) = encoding else { return Ok(false) };
    let name = String::from_utf8_lossy(encoding.value).trim().to_ascii_lowercase();
    match &*name {
        "" | "identity" => Ok(false),
        "gzip" | "x-gzip" => Ok(true),
        _ => Err(BadResponse::Encoding(name)),
    }
}

impl AsyncRead for Stream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_read(cx, into),
            Self::Tls(stream) => Pin::new(stream).poll_read(cx, into),
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_write(cx, bytes),
            Self::Tls(stream) => Pin::new(stream).poll_write(cx, bytes),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_write_vectored(cx, slices),
            Self::Tls(stream) => Pin::new(stream).poll_write_vectored(cx, slices),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_flush(cx),
            Self::Tls(stream) => Pin::new(stream).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_shutdown(cx),
            Self::Tls(stream) => Pin::new(stream).poll_shutdown(cx),
        }
    }
}

static BLANK_LINE: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(b"\r\n\r\n"));
const READ_BYTES: usize = 4096;
const LONG_READ_BYTES_MAX: usize = 128 << 10;
/// The same bound as for requests of clients.
const HEAD_BYTES_MAX: usize = super::HEAD_BYTES_MAX;
const HEADERS_MAX: usize = 100;
