//! WebSockets to servers. To one that an agent hosts, a stream of HTTP/2 carries the bytes in both directions.

use super::{Upstream, UpstreamError, Upstreams, Way};
use bytes::{Buf, Bytes};
use pingora_core::protocols::http::v2::client::Http2Session;
use routing::Node;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use types::header;
use types::intent::NodeKind;
use websocket::Duplex;

struct ViaAgent {
    session: Box<Http2Session>,
    writer: h2::SendStream<Bytes>,
    unread: Bytes,
}

impl Upstreams {
    /// Asks a server for a WebSocket, and waits for the head of its response.
    pub(crate) async fn upgrade(
        &self,
        node: &Node,
        path: &str,
        headers: &[(&'static str, &str)],
        deadline: Duration,
    ) -> Result<Upstream, UpstreamError> {
        if matches!(&node.kind, NodeKind::OpenAi(server) if server.base_url().is_none()) {
            return self.send(node, header::UPGRADE_METHOD, path, headers, &[], deadline).await;
        }
        let upgrade = websocket::upgrade_headers();
        let upgrade = Vec::from_iter(upgrade.iter().map(|(name, value)| (*name, value.as_str())));
        self.send(node, "GET", path, &[headers, &upgrade].concat(), &[], deadline).await
    }
}

impl Upstream {
    pub(crate) fn is_upgraded(&self) -> bool {
        self.status() == if matches!(self.way, Way::Agent(_)) { 200 } else { 101 }
    }

    /// For a response that [is upgraded](Self::is_upgraded).
    pub(crate) fn into_duplex(self) -> Box<dyn Duplex> {
        match self.way {
            Way::Plain(exchange) => exchange.into_duplex(),
            Way::Agent(mut session) => {
                let writer = session.take_request_body_writer().expect("the request has been sent");
                Box::new(ViaAgent { session, writer, unread: Bytes::new() })
            }
        }
    }
}

impl AsyncRead for ViaAgent {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        while self.unread.is_empty() {
            let Some(part) = ready!(self.session.poll_read_response_body(cx)) else { break };
            self.unread = part.map_err(io::Error::other)?;
        }
        let length = self.unread.len().min(into.remaining());
        into.put_slice(&self.unread[..length]);
        self.unread.advance(length);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for ViaAgent {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.writer.reserve_capacity(bytes.len());
        while self.writer.capacity() == 0 {
            ready!(self.writer.poll_capacity(cx))
                .ok_or(io::ErrorKind::BrokenPipe)?
                .map_err(io::Error::other)?;
        }
        let length = self.writer.capacity().min(bytes.len());
        self.writer.send_data(Bytes::copy_from_slice(&bytes[..length]), false).map_err(io::Error::other)?;
        Poll::Ready(Ok(length))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(self.writer.send_data(Bytes::new(), true).map_err(io::Error::other))
    }
}
