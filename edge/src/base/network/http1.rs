//! Serves the requests on an HTTP/1.1 connection, one after the other.

use super::client::{Client, refuse_unreadable};
use super::head::{self, BadHead};
use super::listen::{Answer, Listener};
use super::socket::read_some;
use super::{HEAD_BYTES_MAX, HEAD_DEADLINE};
use crate::base::alarm::{sleep, timeout};
use bytes::BytesMut;
use openai::ErrorObject;
use openai::error::code;
use pingora_core::protocols::Stream;
use pingora_core::protocols::http::ServerSession;
use std::time::Duration;
use tokio::io::AsyncWriteExt;

/// Serves the connection until it ends. `ahead` contains bytes that have already been read.
pub(super) async fn serve<A: Answer>(listener: &Listener<A>, stream: Stream, ahead: BytesMut) {
    let mut next = Some((stream, ahead));
    while let Some((stream, ahead)) = next {
        next = serve_one(listener, stream, ahead).await;
    }
}

/// Serves one request. Returns the connection if it can be used again.
async fn serve_one<A: Answer>(
    listener: &Listener<A>,
    mut stream: Stream,
    mut ahead: BytesMut,
) -> Option<(Stream, BytesMut)> {
    if ahead.is_empty() {
        await_first_byte(listener, &mut stream, &mut ahead).await?;
    }
    // Pingora has a timeout only for each read, and accepts heads of a megabyte. So the head is read here.
    let read_ahead = match timeout(HEAD_DEADLINE, gather_head(&mut stream, &mut ahead)).await {
        Ok(Ok(end)) => ahead.len() - end,
        Ok(Err(HeadError::Gone)) => return None,
        Ok(Err(HeadError::TooLarge)) => {
            let message = format!("the request headers are larger than {HEAD_BYTES_MAX} bytes");
            return refuse(stream, TOO_LARGE, &message, code::HEAD_TOO_LARGE).await;
        }
        Ok(Err(HeadError::Bad(bad @ BadHead::TooManyFields))) => {
            return refuse(stream, TOO_LARGE, &bad.to_string(), code::HEAD_TOO_LARGE).await;
        }
        Ok(Err(HeadError::Bad(bad))) => {
            return refuse(stream, "400 Bad Request", &bad.to_string(), code::INVALID_HTTP).await;
        }
        Err(_) => {
            let message = format!("the request headers did not arrive within {} s", HEAD_DEADLINE.as_secs());
            return refuse(stream, "408 Request Timeout", &message, code::HEAD_TIMEOUT).await;
        }
    };
    let mut session = Box::new(ServerSession::new_http1(stream));
    session.set_pipelined_prefix(ahead);
    // The head is complete, so if the parser waits for more, the head is malformed as well.
    if !matches!(timeout(PARSE_MAX, session.read_request()).await, Ok(Ok(true))) {
        Box::pin(refuse_unreadable(session)).await;
        return None;
    }
    if listener.drain.is_cancelled() {
        session.set_keepalive(None);
    }
    let mut client = Client::new(session, Some(read_ahead));
    let reusable = listener.answer(&mut client).await;
    let mut session = client.into_session();
    if !reusable {
        session.shutdown().await;
        // If the connection closed at once, a reset because of unread bytes could overtake the response.
        sleep(UNREAD_MAX).await;
        return None;
    }
    if !session.is_body_done() {
        Box::pin(linger(session)).await;
        return None;
    }
    // On the heap, because pingora passes the session by value through several calls, and each would need room for it
    // here.
    let (stream, rest) = Box::pin(session.finish()).await.ok()??.into_parts();
    Some((stream, rest.unwrap_or_default()))
}

/// Waits for the next request, which may still arrive for a while after a drain has begun.
async fn await_first_byte<A: Answer>(
    listener: &Listener<A>,
    stream: &mut Stream,
    ahead: &mut BytesMut,
) -> Option<()> {
    let read = tokio::select! {
        biased;
        read = timeout(listener.idle, read_some(stream, ahead)) => Some(read),
        () = listener.drain.cancelled() => None,
    };
    let read = match read {
        Some(read) => read,
        None => timeout(listener.idle_in_drain(), read_some(stream, ahead)).await,
    };
    (read.ok()?.ok()? > 0).then_some(())
}

enum HeadError {
    Gone,
    TooLarge,
    Bad(BadHead),
}

/// Reads until the blank line after the head, and checks it. Returns its length.
async fn gather_head(stream: &mut Stream, ahead: &mut BytesMut) -> Result<usize, HeadError> {
    let mut scanned = 0;
    loop {
        if let Some(end) = head::end(ahead, scanned).map_err(HeadError::Bad)? {
            if end > HEAD_BYTES_MAX {
                return Err(HeadError::TooLarge);
            }
            return head::check(&ahead[..end]).map(|()| end).map_err(HeadError::Bad);
        }
        if ahead.len() > HEAD_BYTES_MAX {
            return Err(HeadError::TooLarge);
        }
        scanned = ahead.len();
        match read_some(stream, ahead).await {
            Ok(0) | Err(_) => return Err(HeadError::Gone),
            Ok(_) => {}
        }
    }
}

/// Refuses a request before there is a session for it.
async fn refuse<T>(mut stream: Stream, status: &str, message: &str, code: &str) -> Option<T> {
    let body = ErrorObject::new(message, "invalid_request_error", code).to_json();
    let response = format!(
        "HTTP/1.1 {status}\r\ncontent-type: application/json\r\ncontent-length: {}\r\nconnection: close\r\n\r\n{body}",
        body.len()
    );
    let _ = stream.write_all(response.as_bytes()).await;
    let _ = stream.flush().await;
    let _ = AsyncWriteExt::shutdown(&mut stream).await;
    // Unread bytes would cause a reset, and the client might never see the reason for the refusal.
    let swallow = async {
        let mut ignored = BytesMut::new();
        let mut left = REFUSED_BYTES_MAX;
        while let Ok(1..) = read_some(&mut stream, &mut ignored).await {
            let Some(rest) = left.checked_sub(ignored.len()) else { return };
            left = rest;
            ignored.clear();
        }
    };
    let _ = timeout(LINGER_MAX, swallow).await;
    None
}

/// Ends a connection whose request was refused before its body was complete. Unread bytes cause a reset, which could
/// destroy the response. So this reads and ignores some of the body, for a bounded time and number of bytes.
async fn linger(mut session: Box<ServerSession>) {
    session.shutdown().await;
    let swallow = async {
        let mut left = LINGER_BYTES_MAX;
        while let Ok(Some(bytes)) = session.read_request_body().await {
            let Some(rest) = left.checked_sub(bytes.len()) else { return };
            left = rest;
        }
    };
    let _ = timeout(LINGER_MAX, swallow).await;
}

const TOO_LARGE: &str = "431 Request Header Fields Too Large";
const PARSE_MAX: Duration = Duration::from_millis(500);
/// Enough for the response to arrive.
const UNREAD_MAX: Duration = Duration::from_millis(500);
const LINGER_MAX: Duration = Duration::from_secs(2);
/// A little more than the largest body that the edge accepts.
const LINGER_BYTES_MAX: usize = 40 << 20;
/// Room for a few heads of the largest size.
const REFUSED_BYTES_MAX: usize = 256 << 10;
