//! Hands the connection of a request over to a WebSocket.

use super::{Client, ClientGone, State};
use tokio::io::AsyncWriteExt;
use websocket::Duplex;

impl Client {
    pub(crate) fn can_upgrade(&self) -> bool {
        let has_body = self.header("transfer-encoding").is_some()
            || self.header("content-length").is_some_and(|it| it != b"0");
        self.read_ahead == Some(0) && !has_body && self.session.req_header().version == http::Version::HTTP_11
    }

    /// Sends status 101. After this, nothing of the request can be read here, and no further one follows.
    pub(crate) async fn upgrade(&mut self) -> Result<Box<dyn Duplex>, ClientGone> {
        let mut head =
            b"HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: websocket\r\n".to_vec();
        let (more, limits) = (std::mem::take(&mut self.more_headers), std::mem::take(&mut self.rate_limits));
        let more = more.iter().map(|(name, value)| (*name, value));
        for (name, value) in more.chain(limits.iter().map(|(name, value)| (name.as_str(), value))) {
            head.extend([name.as_bytes(), b": ", value.as_bytes(), b"\r\n"].concat());
        }
        head.extend(b"\r\n");
        self.state = State::Broken;
        let mut stream = self.take_stream();
        stream.write_all(&head).await.map_err(|_| ClientGone)?;
        stream.flush().await.map_err(|_| ClientGone)?;
        Ok(Box::new(stream))
    }
}
