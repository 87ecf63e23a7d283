//! Asks the other edges about a request that this one has no record of.

use futures_util::stream::{FuturesUnordered, StreamExt};
use http::StatusCode;
use outbound::probe::{Probe, ProbeError};
use std::fmt::{self, Display};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::sync::Semaphore;

/// The admin addresses of the other edges.
pub(crate) struct OtherEdges {
    addresses: Vec<SocketAddr>,
    questions: Semaphore,
}

/// Why no edge could explain the request.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NoExplanation {
    #[error("no record of the request at this edge or at the {0} others in `other_edges`")]
    Unknown(usize),
    #[error("this edge has no record of the request, and {}", Missing(.0))]
    Silent(Vec<(SocketAddr, NoResponse)>),
}

/// Why one edge did not answer.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NoResponse {
    #[error("no response within {} ms", RESPONSE_TIMEOUT.as_millis())]
    Late,
    #[error("{}", types::error::chain(.0))]
    Probe(ProbeError),
    #[error("status {0}")]
    Refused(StatusCode),
}

struct Missing<'a>(&'a [(SocketAddr, NoResponse)]);

impl OtherEdges {
    pub(crate) fn new(addresses: Vec<SocketAddr>) -> Self {
        Self { addresses, questions: Semaphore::new(QUESTIONS_MAX) }
    }

    /// Returns the page of the first edge that has a record of the request.
    pub(crate) async fn explain(&self, id: &str) -> Result<Vec<u8>, NoExplanation> {
        let ask = async |address| (address, self.ask(address, id).await);
        let mut responses: FuturesUnordered<_> = self.addresses.iter().copied().map(ask).collect();
        let mut silent = Vec::new();
        while let Some((address, response)) = responses.next().await {
            match response {
                Ok(Some(page)) => return Ok(page),
                Ok(None) => {}
                Err(reason) => silent.push((address, reason)),
            }
        }
        silent.sort_by_key(|(address, _)| *address);
        Err(if silent.is_empty() {
            NoExplanation::Unknown(self.addresses.len())
        } else {
            NoExplanation::Silent(silent)
        })
    }

    /// Returns `None` if the other edge has no record either.
    async fn ask(&self, address: SocketAddr, id: &str) -> Result<Option<Vec<u8>>, NoResponse> {
        // `only_here` keeps it from asking others in turn, without end.
        let path = format!("/requests/{id}?only_here=true");
        let asked = async {
            let _question = self.questions.acquire().await.expect("never closed");
            Probe { bytes_max: PAGE_BYTES_MAX, ..Probe::new(&path) }.send(address).await
        };
        let response = tokio::time::timeout(RESPONSE_TIMEOUT, asked).await.map_err(|_| NoResponse::Late)?;
        let response = response.map_err(NoResponse::Probe)?;
        match response.status() {
            StatusCode::OK => Ok(Some(response.into_body().into())),
            StatusCode::NOT_FOUND => Ok(None),
            other => Err(NoResponse::Refused(other)),
        }
    }
}

impl Display for Missing<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("other edges did not respond: ")?;
        for (at, (address, reason)) in self.0.iter().enumerate() {
            write!(f, "{}{address} ({reason})", if at == 0 { "" } else { ", " })?;
        }
        Ok(())
    }
}

/// Enough for three round trips around the world, and short enough for an operator who waits.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(1500);
/// Many times the size of one request's page.
const PAGE_BYTES_MAX: usize = 256 << 10;
/// Enough to ask all other edges at once. More questions at the same time wait, so that connections stay bounded.
const QUESTIONS_MAX: usize = crate::base::config::OTHER_EDGES_MAX;
