//! Sends requests to nodes, and reads the responses event by event.

mod duplex;

use super::agents::{Agents, Opened};
use super::plain::{self, Plain};
use super::tunnels::Tunnels;
use crate::base::alarm::timeout;
use bytes::Bytes;
use daemon::workers::Workers;
use identity::Live;
use openai::sse::{EventTooLong, Framer};
use pingora_core::protocols::http::v2::client::Http2Session;
use pingora_http::RequestHeader;
use routing::{Node, RoutingTable};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use types::intent::{Agent, NodeKind, OpenAiServer};
use types::{Condition, DialMap, ServerKey, header};

/// The connections to all nodes.
pub(crate) struct Upstreams {
    plain: Plain,
    agents: Arc<Agents>,
}

/// A request whose response has begun. Dropping it resets the stream or closes its connection, so that the node stops
/// working on the response.
pub(crate) struct Upstream {
    way: Way,
    framer: Framer,
}

enum Way {
    /// HTTP/2 to an agent.
    Agent(Box<Http2Session>),
    /// HTTP/1.1 to a server that no agent hosts.
    Plain(plain::Exchange),
}

/// An error of either protocol.
pub(super) type Cause = Box<dyn std::error::Error + Send + Sync>;

/// Why a request got no response, or why its stream broke.
#[derive(Debug, thiserror::Error)]
pub(crate) enum UpstreamError {
    #[error("cannot connect")]
    Connect(#[source] Cause),
    #[error("waited {} s for other requests that are connecting to the same node", .0.as_secs())]
    Undialled(Duration),
    /// The agent that hosts a server did not pass the request on.
    #[error("{detail}")]
    Unavailable { condition: Condition, detail: String },
    #[error("the connection broke before the response began")]
    NoHead(#[source] Cause),
    #[error("the stream broke")]
    Broken(#[source] Cause),
    #[error("the stream ended before [DONE]")]
    EndedEarly,
    #[error("no data for {} s", .0.as_secs())]
    Stalled(Duration),
    #[error("the stream is malformed")]
    Unreadable(#[from] EventTooLong),
}

impl UpstreamError {
    /// Returns false if the node cannot have received any part of the request.
    pub(crate) fn reached_the_node(&self) -> bool {
        !matches!(self, Self::Connect(_) | Self::Undialled(_) | Self::Unavailable { .. })
    }

    /// Whether this edge lacks the server's API key.
    pub(crate) fn is_missing_key(&self) -> bool {
        matches!(self, Self::Connect(cause) if cause.is::<plain::NoSecret>())
    }

    /// Whether the node itself ended the stream. The node is then up, but its engine may have failed.
    pub(crate) fn is_from_node(&self) -> bool {
        match self {
            Self::EndedEarly => true,
            Self::Broken(error) => {
                let error = error.downcast_ref::<Box<pingora_core::Error>>();
                error.is_some_and(|error| was_reset(error))
            }
            _ => false,
        }
    }
}

impl Upstreams {
    pub(crate) fn new(authority: &Path, identity: Arc<Live>, dial_map: DialMap, workers: &Workers) -> Self {
        let plain = Plain::new(authority, dial_map.clone(), workers.count());
        Self { plain, agents: Arc::new(Agents::new(identity, dial_map, workers)) }
    }

    /// Removes nodes that are no longer in the routing table.
    pub(crate) fn follow(&self, table: &RoutingTable) {
        self.plain.follow(table);
        self.agents.follow(table);
    }

    /// Closes the connections that have been idle for long. Call it now and then, because no probe comes by.
    pub(crate) fn close_idle(&self) {
        self.plain.close_idle();
        self.agents.close_idle();
    }

    pub(crate) fn tunnels(&self) -> &Arc<Tunnels> {
        &self.agents.tunnels
    }

    /// Sends a request, whose body may be in several slices, and waits for the head of the response.
    pub(crate) async fn send(
        &self,
        node: &Node,
        method: &str,
        path: &str,
        headers: &[(&'static str, &str)],
        body: &[Bytes],
        head_deadline: Duration,
    ) -> Result<Upstream, UpstreamError> {
        let server = match &node.kind {
            NodeKind::Agent(agent) => {
                // Boxed, because each future around this one would be as large, and is moved several times.
                return Box::pin(self.send_to_agent(agent, method, path, headers, body, head_deadline)).await;
            }
            NodeKind::OpenAi(server) => server,
        };
        let Some(url) = server.base_url() else {
            return Box::pin(self.send_via_agent(node, method, path, headers, body, head_deadline)).await;
        };
        let sent = self.plain.send((url, server), method, path, headers, body, head_deadline).await?;
        Ok(Upstream { way: Way::Plain(sent), framer: Framer::default() })
    }

    /// Sends a request to a server that an agent hosts. The agent passes request and response on as they are, or says
    /// why it cannot.
    async fn send_via_agent(
        &self,
        node: &Node,
        method: &str,
        path: &str,
        headers: &[(&'static str, &str)],
        body: &[Bytes],
        head_deadline: Duration,
    ) -> Result<Upstream, UpstreamError> {
        let unavailable =
            |condition, detail: &str| UpstreamError::Unavailable { condition, detail: detail.to_owned() };
        let (NodeKind::OpenAi(server), Some(via)) = (&node.kind, &node.via) else {
            return Err(unavailable(Condition::AgentDown, "the node that it names is no region agent"));
        };
        let key = plain::api_key(server.secret.clone(), server.key.clone());
        let key = key.map_err(|missing| UpstreamError::Connect(missing.into()))?;
        let bearer = key.as_ref().and_then(ServerKey::reveal).map(|key| format!("Bearer {key}"));
        let headers: Vec<_> = headers
            .iter()
            .copied()
            .chain(bearer.as_deref().map(|bearer| ("authorization", bearer)))
            .collect();
        let path = format!("{}{}{path}", header::SERVERS_PATH, via.server);
        let mut sent = self.send_to_agent(&via.agent, method, &path, &headers, body, head_deadline).await?;
        match sent.header(header::CONDITION).map(|condition| condition.parse().unwrap_or(Condition::Failing))
        {
            Some(condition) => {
                let detail = sent.read_all(DETAIL_BYTES_MAX, head_deadline).await?.unwrap_or_default();
                Err(unavailable(condition, &String::from_utf8_lossy(&detail)))
            }
            None if sent.header(header::PROTOCOL).is_none() => {
                Err(unavailable(Condition::AgentDown, "its agent is too old to host servers"))
            }
            None => Ok(sent),
        }
    }

    async fn send_to_agent(
        &self,
        agent: &Agent,
        method: &str,
        path: &str,
        headers: &[(&'static str, &str)],
        body: &[Bytes],
        head_deadline: Duration,
    ) -> Result<Upstream, UpstreamError> {
        // An idle connection may have broken unnoticed. That is no failure of the node, so the request is sent once
        // more.
        let (mut tried_again, length) = (false, body.iter().map(Bytes::len).sum());
        loop {
            let Opened { mut session, is_reused: reused } = Box::pin(self.agents.open(agent, length)).await?;
            let head = request_head(agent, method, path, headers, length);
            // A node reads the body only when an engine is free, so a write may take until the deadline.
            let answered = timeout(head_deadline, exchange(&mut session, head, body));
            match answered.await {
                Ok(Ok(())) => {
                    let way = Way::Agent(Box::new(session));
                    return Ok(Upstream { way, framer: Framer::default() });
                }
                Ok(Err(error)) if reused && !tried_again && !was_reset(&error) => tried_again = true,
                Ok(Err(error)) => {
                    session.shutdown();
                    return Err(UpstreamError::NoHead(error.into()));
                }
                Err(_) => {
                    session.shutdown();
                    return Err(UpstreamError::Stalled(head_deadline));
                }
            }
        }
    }
}

/// The key that a server gets, if it has one.
pub(crate) fn key_of(server: &OpenAiServer) -> Option<ServerKey> {
    plain::api_key(server.secret.clone(), server.key.clone()).ok()?
}

/// Reads `retry-after` in seconds, or OpenAI's header in milliseconds. Dates are ignored, because clocks differ.
pub(crate) fn retry_after(seconds: Option<&str>, millis: Option<&str>) -> Option<Duration> {
    let millis = millis.and_then(|millis| millis.trim().parse().ok()).map(Duration::from_millis);
    let wait = millis.or_else(|| seconds?.trim().parse().ok().map(Duration::from_secs))?;
    // No limit lasts longer than a month, and any clock can add that.
    Some(wait.min(Duration::from_secs(31 * 24 * 3600)))
}

/// Whether the node reset this stream. Its connection still works then.
fn was_reset(error: &pingora_core::Error) -> bool {
    error.root_cause().downcast_ref::<h2::Error>().is_some_and(h2::Error::is_reset)
}

async fn exchange(
    session: &mut Http2Session,
    head: RequestHeader,
    body: &[Bytes],
) -> Result<(), Box<pingora_core::Error>> {
    let stays_open = head.method == header::UPGRADE_METHOD;
    // Such a request ends with its head. An agent may respond to the head at once, and reset a stream that is still open.
    let is_empty = !stays_open && body.iter().all(Bytes::is_empty);
    session.write_request_header(Box::new(head), is_empty)?;
    if stays_open || is_empty {
        return session.read_response_header().await;
    }
    let Err(unwritten) = write(session, body).await else { return session.read_response_header().await };
    // A node that refuses a request early stops reading, so its response counts more than the failed write. A response
    // that comes much later is ignored, because it would be based on half a request.
    match timeout(EARLY_RESPONSE_TIMEOUT, session.read_response_header()).await {
        Ok(Ok(())) if session.response_header().is_some_and(|head| head.status != 200) => Ok(()),
        _ => Err(unwritten),
    }
}

async fn write(session: &mut Http2Session, body: &[Bytes]) -> Result<(), Box<pingora_core::Error>> {
    let last = body.iter().rposition(|slice| !slice.is_empty());
    for (at, slice) in body.iter().enumerate().filter(|(_, slice)| !slice.is_empty()) {
        session.write_request_body(slice.clone(), Some(at) == last).await?;
    }
    Ok(())
}

impl Upstream {
    pub(crate) fn status(&self) -> u16 {
        match &self.way {
            Way::Agent(session) => session.response_header().map_or(0, |head| head.status.as_u16()),
            Way::Plain(exchange) => exchange.status(),
        }
    }

    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        match &self.way {
            Way::Agent(session) => session.response_header()?.headers.get(name)?.to_str().ok(),
            Way::Plain(exchange) => exchange.header(name),
        }
    }

    /// Keeps the connection of a finished request for the next one. That to an agent has never left its pool.
    pub(crate) fn release(self) {
        if let Way::Plain(exchange) = self.way {
            exchange.release();
        }
    }

    /// Tells the node to stop, as dropping does.
    pub(crate) async fn close(&mut self) {
        match &mut self.way {
            Way::Agent(session) => session.shutdown(),
            Way::Plain(exchange) => exchange.close(),
        }
    }

    /// Reads the next bytes of a stream into its framer. Returns false at the regular end.
    pub(crate) async fn read_events(&mut self) -> Result<bool, UpstreamError> {
        match &mut self.way {
            Way::Agent(session) => match read(session).await? {
                Some(bytes) => self.framer.push(&bytes)?,
                None => return Ok(false),
            },
            Way::Plain(exchange) if let Some(expected) = exchange.long_chunk() => {
                exchange.read_chunk(self.framer.room(expected)?).await?;
            }
            Way::Plain(exchange) => match exchange.read().await? {
                Some(bytes) => self.framer.push(bytes)?,
                None => return Ok(false),
            },
        }
        Ok(true)
    }

    /// Returns the next bytes of a response that is passed through, or `None` at its regular end.
    pub(crate) async fn read_part(&mut self) -> Result<Option<Bytes>, UpstreamError> {
        loop {
            let part = match &mut self.way {
                Way::Agent(session) => read(session).await?,
                Way::Plain(exchange) => exchange.read().await?.map(Bytes::copy_from_slice),
            };
            if part.as_ref().is_none_or(|bytes| !bytes.is_empty()) {
                return Ok(part);
            }
        }
    }

    pub(crate) fn events(&mut self) -> &mut Framer {
        &mut self.framer
    }

    /// Reads the next bytes of a response that is not a stream. Returns false at its end.
    pub(crate) async fn read_more(&mut self, into: &mut Vec<u8>) -> Result<bool, UpstreamError> {
        match &mut self.way {
            Way::Agent(session) => match read(session).await? {
                Some(bytes) => into.extend_from_slice(&bytes),
                None => return Ok(false),
            },
            Way::Plain(exchange) => match exchange.read().await? {
                Some(bytes) => into.extend_from_slice(bytes),
                None => return Ok(false),
            },
        }
        Ok(true)
    }

    /// Reads a response that is not a stream. Returns `None` if it is longer than `bytes_max`.
    pub(crate) async fn read_all(
        &mut self,
        bytes_max: usize,
        deadline: Duration,
    ) -> Result<Option<Vec<u8>>, UpstreamError> {
        let read = async {
            let mut all = Vec::new();
            while self.read_more(&mut all).await? {
                if all.len() > bytes_max {
                    return Ok(None);
                }
            }
            Ok(Some(all))
        };
        timeout(deadline, read).await.unwrap_or(Err(UpstreamError::Stalled(deadline)))
    }
}

async fn read(session: &mut Http2Session) -> Result<Option<Bytes>, UpstreamError> {
    session.read_response_body().await.map_err(|error| UpstreamError::Broken(error.into()))
}

fn request_head(
    agent: &Agent,
    method: &str,
    path: &str,
    headers: &[(&'static str, &str)],
    length: usize,
) -> RequestHeader {
    let mut head = RequestHeader::build_no_case(method, path.as_bytes(), Some(headers.len() + 3))
        .expect("our own method and path");
    head.insert_header("host", &agent.server_name).expect("checked when the table was read");
    if length > 0 {
        head.insert_header("content-type", "application/json").expect("a header value");
    }
    if method != header::UPGRADE_METHOD {
        head.insert_header("content-length", length.to_string()).expect("digits are a header value");
    }
    for (name, value) in headers {
        head.insert_header(*name, value.as_bytes())
            .expect("ids, names and numbers have no control characters");
    }
    head
}

const EARLY_RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// One line, with the path of a log.
const DETAIL_BYTES_MAX: usize = 4096;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_read_in_seconds_or_milliseconds() {
        assert_eq!(retry_after(Some(" 2 "), None), Some(Duration::from_secs(2)));
        assert_eq!(retry_after(Some("2"), Some("1500")), Some(Duration::from_millis(1500)));
        assert_eq!(retry_after(Some("Fri, 20 Nov 2026 21:00:00 GMT"), None), None);
    }
}
