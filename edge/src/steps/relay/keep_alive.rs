//! Sends comments to clients that wait for a stream, so that proxies do not close the idle connection.
//!
//! The head of a response is normally sent with its first event, so that a request that fails before gets an error
//! status. If the first event takes longer than the interval, the client gets the head and a comment, and another
//! comment after each further interval without an event. If all attempts fail after that, the error is sent as an
//! event.
//!
//! The head is not sent at once, because SDKs only retry by status: after the head, they do not retry a failed request.
//! Most failures show within the first interval.

use crate::Edge;
use crate::base::alarm::Alarm;
use crate::base::network::client::ClientGone;
use crate::steps::admitted::Admitted;
use crate::steps::recipient::Recipient;
use bytes::Bytes;
use std::time::Duration;
use tokio::time::Instant;

pub(crate) struct KeepAlive {
    /// `None` if nothing can be sent before the response.
    interval: Option<Duration>,
    request_id: String,
    /// When something was last sent, or when the wait began.
    since: Instant,
    alarm: Alarm,
}

impl KeepAlive {
    pub(crate) fn for_response(
        edge: &Edge,
        admitted: &Admitted,
        recipient: &mut Recipient<'_>,
        request_id: &str,
    ) -> Self {
        if admitted.stream && recipient.client().is_some() {
            Self::for_stream(edge, request_id)
        } else {
            Self::for_whole()
        }
    }

    pub(crate) fn for_stream(edge: &Edge, request_id: &str) -> Self {
        Self { interval: Some(edge.keep_alive), request_id: request_id.to_owned(), ..Self::for_whole() }
    }

    /// For a whole response, nothing can be sent before it.
    pub(crate) fn for_whole() -> Self {
        Self { interval: None, request_id: String::new(), since: Instant::now(), alarm: Alarm::default() }
    }

    /// Records that the client was sent something else.
    pub(crate) fn sent(&mut self) {
        self.since = Instant::now();
    }

    /// Runs `work`, and stops if the client leaves. The caller pins it, because pinning it here would store it twice.
    pub(crate) async fn during<T>(
        &mut self,
        recipient: &mut Recipient<'_>,
        mut work: impl Future<Output = T> + Unpin,
    ) -> Result<T, ClientGone> {
        loop {
            tokio::select! {
                biased;
                done = &mut work => return Ok(done),
                ClientGone = recipient.gone() => return Err(ClientGone),
                () = self.due() => {}
            }
            // Outside of `select!`, which could cancel it half-way. Boxed, because it is rare.
            Box::pin(self.send_comment(recipient)).await?;
        }
    }

    /// Sends a comment, after the head if that is missing.
    async fn send_comment(&mut self, recipient: &mut Recipient<'_>) -> Result<(), ClientGone> {
        recipient.begin_events(&self.request_id).await?;
        recipient.write(Bytes::from_static(COMMENT), false).await?;
        self.sent();
        Ok(())
    }

    async fn due(&mut self) {
        match self.interval {
            Some(interval) => self.alarm.at(self.since + interval).await,
            None => std::future::pending().await,
        }
    }
}

const COMMENT: &[u8] = b": keep-alive\n\n";
