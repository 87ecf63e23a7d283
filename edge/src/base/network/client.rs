//! One request of a client, and the response to it.

mod in_place;
mod upgrade;

use super::balancers::Balancers;
use crate::base::alarm::timeout;
use bytes::Bytes;
use futures_util::FutureExt;
use http::header::{self, AsHeaderName};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use openai::ErrorObject;
use openai::error::code;
use pingora_core::ErrorType;
use pingora_core::protocols::http::ServerSession;
use pingora_http::{RequestHeader, ResponseHeader};
use std::net::SocketAddr;
use std::pin::pin;
use std::time::{Duration, Instant};

/// The client left before its response was complete.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ClientGone;

/// Why the body of a request is incomplete.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BodyError {
    Gone,
    /// The client is connected but sends nothing.
    Stalled,
    /// It has not sent all of it in this time.
    TooSlow(Duration),
    /// A broken chunk, for example.
    Malformed,
}

/// Decides the form of errors and of the list of models.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Api {
    OpenAi,
    Anthropic,
}

pub(crate) struct Client {
    pub(crate) api: Api,
    /// On the heap, because each future that it passes through would need room for another copy.
    session: Box<ServerSession>,
    /// The bytes after the head that the session got with it. `None` for HTTP/2.
    read_ahead: Option<usize>,
    address: Option<SocketAddr>,
    more_headers: Vec<(&'static str, HeaderValue)>,
    state: State,
    received: Pace,
    sent: Pace,
    /// Set after an error in the body: it is unknown where the next request begins.
    lost_track: bool,
    /// The headers about the client's limits, which are sent with the head of the response.
    rate_limits: HeaderMap,
}

/// Bounds the total time that the edge waits for a client. Each byte adds some time. A timeout that started again
/// with each byte would let a client occupy an engine for hours.
#[derive(Debug, Clone, Copy, Default)]
struct Pace {
    waited: Duration,
    bytes: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// No part of the response has been sent.
    Asked,
    Answering,
    Answered,
    /// The response is incomplete.
    Broken,
}

impl Client {
    pub(super) fn new(mut session: Box<ServerSession>, read_ahead: Option<usize>) -> Self {
        configure(&mut session);
        Self {
            api: Api::OpenAi,
            session,
            read_ahead,
            address: None,
            more_headers: Vec::new(),
            state: State::Asked,
            received: Pace::default(),
            sent: Pace::default(),
            lost_track: false,
            rate_limits: HeaderMap::new(),
        }
    }

    pub(super) fn into_session(self) -> Box<ServerSession> {
        self.session
    }

    /// The bytes of the response so far.
    pub(crate) fn bytes_sent(&self) -> u64 {
        self.sent.bytes
    }

    /// Sends what is left of the client's limits with the head of the response.
    pub(crate) fn tell_limits(&mut self, limits: HeaderMap) {
        self.rate_limits = limits;
    }

    /// Whether the connection may carry another request.
    pub(super) fn is_reusable(&self) -> bool {
        self.state == State::Answered && !self.lost_track
    }

    pub(super) fn find_address(&mut self, balancers: &Balancers) {
        let peer = self.session.client_addr().and_then(|address| address.as_inet().copied());
        self.address = peer.map(|peer| {
            if balancers.forwards(peer.ip()) {
                balancers.client(
                    peer,
                    self.session
                        .req_header()
                        .headers
                        .get_all("x-forwarded-for")
                        .iter()
                        .map(HeaderValue::as_bytes),
                )
            } else {
                peer
            }
        });
    }

    /// The client's address: that of the connection, or the one that a load balancer has named.
    pub(crate) fn address(&self) -> Option<SocketAddr> {
        self.address
    }

    /// Adds a header to the response, whatever that will be.
    pub(crate) fn add_header(&mut self, name: &'static str, value: &str) {
        self.more_headers.push((name, header_value(value)));
    }

    pub(crate) fn method(&self) -> &str {
        self.session.req_header().method.as_str()
    }

    pub(crate) fn path(&self) -> &str {
        self.session.req_header().uri.path()
    }

    pub(crate) fn query(&self) -> &str {
        self.session.req_header().uri.query().unwrap_or_default()
    }

    pub(crate) fn header(&self, name: impl AsHeaderName) -> Option<&[u8]> {
        self.session.req_header().headers.get(name).map(HeaderValue::as_bytes)
    }

    pub(crate) fn headers(&self) -> impl Iterator<Item = (&str, &[u8])> {
        self.session.req_header().headers.iter().map(|(name, value)| (name.as_str(), value.as_bytes()))
    }

    /// Whether the request has the header more than once, with different values.
    pub(crate) fn contradicts_itself(&self, name: &HeaderName) -> bool {
        let mut values = self.session.req_header().headers.get_all(name).iter();
        let first = values.next();
        values.any(|value| Some(value) != first)
    }

    /// Whether the request has a `host` header, as HTTP/1.1 requires.
    pub(crate) fn names_its_host(&self) -> bool {
        let head = self.session.req_header();
        head.version != http::Version::HTTP_11 || head.headers.contains_key(header::HOST)
    }

    /// Frees the memory of the request's headers, which a stream would otherwise hold for minutes.
    pub(crate) fn forget_headers(&mut self) {
        let head = self.session.req_header_mut();
        let stripped = RequestHeader::build_no_case(head.method.clone(), head.raw_path(), Some(0));
        if let Ok(mut stripped) = stripped {
            stripped.set_version(head.version);
            *head = stripped;
        }
    }

    /// Whether the head of the response has been sent, so that its status can no longer change.
    pub(crate) fn has_begun(&self) -> bool {
        self.state != State::Asked
    }

    fn is_head_request(&self) -> bool {
        self.method() == "HEAD"
    }

    /// Answers `expect: 100-continue`, for which HTTP/1.1 clients wait before they send the body.
    pub(crate) async fn invite_body(&mut self) -> Result<(), ClientGone> {
        let waits = self
            .header(header::EXPECT)
            .is_some_and(|expected| expected.eq_ignore_ascii_case(b"100-continue"));
        if waits && !self.session.is_http2() {
            // Pingora takes this for an early response, after which the connection would have to close.
            let keepalive = self.session.get_keepalive();
            self.session.write_continue_response().await.map_err(|_| ClientGone)?;
            self.session.set_keepalive(keepalive);
        }
        Ok(())
    }

    pub(crate) fn has_sent_all(&mut self) -> bool {
        self.session.is_body_done()
    }

    /// Returns the next part of the body, or `None` at its end. After an error, the connection ends with the response.
    pub(crate) async fn read_body(&mut self) -> Result<Option<Bytes>, BodyError> {
        if self.has_sent_all() {
            return Ok(None);
        }
        let read = self.read_part().await;
        if read.is_err() {
            self.lost_track = true;
            self.session.set_keepalive(None);
        }
        read
    }

    async fn read_part(&mut self) -> Result<Option<Bytes>, BodyError> {
        let began = Instant::now();
        let left = self.received.left(RECEIVE_WAIT_MAX).min(READ_STALL_MAX);
        let read = timeout(left, self.session.read_request_body()).await;
        let read = read.map_err(|_| BodyError::Stalled)?.map_err(|error| match error.etype() {
            ErrorType::ReadError | ErrorType::ConnectionClosed | ErrorType::H2Error => BodyError::Gone,
            _ => BodyError::Malformed,
        })?;
        self.received.took(began.elapsed(), read.as_ref().map_or(0, Bytes::len));
        Ok(read)
    }

    /// Waits until the client disconnects. Call it only after the body has been read. If an HTTP/1.1 client has already
    /// sent part of its next request, only a failed write shows that it has gone, because pingora stops reading.
    pub(crate) async fn gone(&mut self) -> ClientGone {
        while self.session.read_body_or_idle(true).await.is_ok() {}
        ClientGone
    }

    /// Sends a complete response, with `more` than the usual headers.
    pub(crate) async fn answer_json(
        &mut self,
        status: u16,
        request_id: &str,
        more: &[(&'static str, &str)],
        json: Bytes,
    ) -> Result<(), ClientGone> {
        let mut headers = self.headers_of(more);
        headers.insert(header::CONTENT_TYPE, const { HeaderValue::from_static(JSON.1) });
        headers.insert(REQUEST_ID, header_value(request_id));
        self.write_whole(status, headers, json).await
    }

    pub(crate) async fn answer(
        &mut self,
        status: u16,
        headers: &[(&'static str, &str)],
        body: Bytes,
    ) -> Result<(), ClientGone> {
        let headers = self.headers_of(headers);
        self.write_whole(status, headers, body).await
    }

    async fn write_whole(
        &mut self,
        status: u16,
        mut headers: HeaderMap,
        body: Bytes,
    ) -> Result<(), ClientGone> {
        headers.insert(header::CONTENT_LENGTH, body.len().into());
        let body = if self.is_head_request() { Bytes::new() } else { body };
        self.write_head(status, headers).await?;
        self.write(body, true).await
    }

    /// Sends the head of a response that is passed through.
    pub(crate) async fn begin(
        &mut self,
        status: u16,
        content_type: Option<&str>,
        length: Option<u64>,
        request_id: &str,
    ) -> Result<(), ClientGone> {
        let mut headers = self.headers_of(&[("x-request-id", request_id)]);
        if let Some(content_type) = content_type {
            headers.insert(header::CONTENT_TYPE, header_value(content_type));
        }
        if status == 204 {
            // Such a response has no body and must not have a length: RFC 9110, 8.6 and RFC 9112, 6.1.
        } else if let Some(length) = length {
            headers.insert(header::CONTENT_LENGTH, length.into());
        } else {
            self.announce_chunks(&mut headers);
        }
        self.write_head(status, headers).await
    }

    /// Sends the head of an event stream, unless it has already been sent.
    pub(crate) async fn begin_events(&mut self, request_id: &str) -> Result<(), ClientGone> {
        if self.has_begun() {
            return Ok(());
        }
        let mut headers = self.headers_of(&[
            EVENTS,
            ("cache-control", "no-cache"),
            UNBUFFERED,
            ("x-request-id", request_id),
        ]);
        self.announce_chunks(&mut headers);
        self.write_head(200, headers).await
    }

    /// HTTP/1.0 has no chunks, so its body ends with the connection.
    fn announce_chunks(&self, headers: &mut HeaderMap) {
        if self.session.req_header().version == http::Version::HTTP_11 {
            headers.insert(header::TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
        }
    }

    /// Sends a part of a stream.
    pub(crate) async fn write(&mut self, part: Bytes, last: bool) -> Result<(), ClientGone> {
        let length = part.len();
        let mut writing = pin!(self.session.write_response_body(part, last));
        // Usually there is room at once, so no timeout is needed.
        let (written, took) = match writing.as_mut().now_or_never() {
            Some(written) => (written.is_ok(), Duration::ZERO),
            None => {
                let (began, left) = (Instant::now(), self.sent.left(WRITE_STALL_MAX));
                let written = timeout(left, writing).await;
                (matches!(written, Ok(Ok(_))), began.elapsed())
            }
        };
        if !written {
            self.state = State::Broken;
            return Err(ClientGone);
        }
        self.sent.took(took, length);
        if last {
            self.state = State::Answered;
        }
        Ok(())
    }

    /// Sends an error if the response has not begun. Otherwise the response stays incomplete.
    pub(super) async fn refuse_after_panic(&mut self) {
        if self.state == State::Asked {
            self.session.set_keepalive(None);
            let error = ErrorObject::new("the edge failed", "server_error", code::INTERNAL_ERROR);
            let _ = self.answer(500, &[JSON], error.to_json().into()).await;
        }
        self.state = State::Broken;
    }

    fn headers_of(&mut self, listed: &[(&'static str, &str)]) -> HeaderMap {
        with_headers(std::mem::take(&mut self.rate_limits), listed)
    }

    async fn write_head(&mut self, status: u16, mut headers: HeaderMap) -> Result<(), ClientGone> {
        self.state = State::Answering;
        if self.api == Api::Anthropic
            && let Some(id) = headers.get(REQUEST_ID).cloned()
        {
            headers.insert("request-id", id);
        }
        for (name, value) in std::mem::take(&mut self.more_headers) {
            headers.insert(name, value);
        }
        let written = self.session.write_response_header(Box::new(response_head(status, headers))).await;
        written.map_err(|_| {
            self.state = State::Broken;
            ClientGone
        })
    }
}

impl Pace {
    fn left(&self, at_first: Duration) -> Duration {
        let earned = Duration::from_millis(self.bytes.saturating_mul(1000) / BYTES_PER_SECOND_MIN);
        (at_first + earned).saturating_sub(self.waited)
    }

    fn took(&mut self, time: Duration, bytes: usize) {
        self.waited += time;
        self.bytes += bytes as u64;
    }
}

fn configure(session: &mut ServerSession) {
    if session.is_http2() {
        // For streams whose window stays closed. `Socket` has a cheaper timeout for clients that read nothing.
        session.set_write_timeout(Some(WRITE_STALL_MAX));
    } else {
        // Otherwise, bytes of the next request that arrive during this one count as a broken body.
        session.set_pipelining_enabled(true);
    }
    // `read_part` has a timeout for both protocols.
    session.set_read_timeout(None);
}

/// Refuses a connection whose request head cannot be parsed.
pub(super) async fn refuse_unreadable(mut session: Box<ServerSession>) {
    let error =
        ErrorObject::new("the request is not valid HTTP", "invalid_request_error", code::INVALID_HTTP);
    let body = Bytes::from(error.to_json());
    let head = response_head(
        400,
        with_headers(HeaderMap::new(), &[JSON, ("content-length", &body.len().to_string())]),
    );
    let _ = session.write_error_response(head, body).await;
    session.shutdown().await;
}

/// Pingora's `insert_header` would parse and copy each name again.
fn response_head(status: u16, headers: HeaderMap) -> ResponseHeader {
    let (mut head, ()) = http::Response::new(()).into_parts();
    (head.status, head.headers) = (StatusCode::from_u16(status).expect("a status code"), headers);
    head.into()
}

fn with_headers(mut headers: HeaderMap, listed: &[(&'static str, &str)]) -> HeaderMap {
    for (name, value) in listed {
        headers.insert(HeaderName::from_static(name), header_value(value));
    }
    headers
}

/// The text is ours, or was a header value before. It need not be ASCII, which `from_str` requires.
fn header_value(text: &str) -> HeaderValue {
    HeaderValue::from_bytes(text.as_bytes()).expect("it has no control characters")
}

const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");
const EVENTS: (&str, &str) = ("content-type", "text/event-stream");
/// nginx holds responses back otherwise.
const UNBUFFERED: (&str, &str) = ("x-accel-buffering", "no");
const JSON: (&str, &str) = ("content-type", "application/json");
/// The same as in `Socket`, for clients that read nothing.
const WRITE_STALL_MAX: Duration = Duration::from_secs(30);
const READ_STALL_MAX: Duration = Duration::from_secs(30);
/// The same as for the head of a request.
const RECEIVE_WAIT_MAX: Duration = Duration::from_secs(10);
/// A tenth of the slowest link that is usable for a chat.
const BYTES_PER_SECOND_MIN: u64 = 1024;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_that_send_single_bytes_get_less_time_than_slow_ones() {
        let time_of = |bytes: usize, every: Duration| {
            let (mut pace, mut time) = (Pace::default(), Duration::ZERO);
            while pace.left(RECEIVE_WAIT_MAX) >= every && time < Duration::from_secs(600) {
                pace.took(every, bytes);
                time += every;
            }
            time
        };
        assert_eq!(time_of(1, Duration::from_secs(1)), RECEIVE_WAIT_MAX);
        assert_eq!(time_of(2048, Duration::from_secs(1)), Duration::from_secs(600));
        // Without bytes, there is no additional time.
        assert_eq!(time_of(0, Duration::from_secs(11)), Duration::ZERO);
    }
}
