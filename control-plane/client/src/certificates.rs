//! Notices when connections to voters fail because of a certificate. The callers only see that a voter does not answer.

use crate::addresses::VoterAddress;
use crate::shared::Heard;
use identity::refusal::{REVOKED, Refusal, Warnings, utc};
use identity::{Identity, Live, Role};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;
use tokio_util::sync::CancellationToken;
use types::access::Trust;

/// Why certificates keep this process from voters. All clones of a dialer share it.
#[derive(Default)]
pub(crate) struct Refusals {
    /// By the voter's host name, until a connection succeeds.
    reasons: Mutex<BTreeMap<String, String>>,
    warnings: Warnings,
    pub(crate) revoked: CancellationToken,
}

/// A connection to a voter. In TLS 1.3, a server verifies the client's certificate after the client's part of the
/// handshake. So the client learns of a refusal when it reads the first response.
pub(crate) struct Connection {
    stream: TlsStream<TcpStream>,
    /// `None` after the first response.
    first: Option<First>,
    /// Only for a connection that is shared.
    heard: Option<Arc<Heard>>,
}

/// What the first response decides.
pub(crate) struct First {
    pub refusals: Arc<Refusals>,
    pub voter: VoterAddress,
    /// The identity that this process presented.
    pub own: Arc<Identity>,
    pub live: Arc<Live>,
}

impl Refusals {
    /// Why connections to this voter fail, if a certificate is the reason.
    pub(crate) fn reason(&self, voter: &VoterAddress) -> Option<String> {
        self.reasons.lock().get(&voter.server_name).cloned()
    }

    pub(crate) fn are_any(&self) -> bool {
        !self.reasons.lock().is_empty()
    }
}

impl First {
    /// Records why the connection failed, and warns, if a certificate is the reason.
    pub(crate) fn failed(&self, error: &io::Error) {
        let Some(refusal) = Refusal::from_io_error(error) else { return };
        let Self { refusals, voter, own, live } = self;
        // The voter has proven its name by then. An agent is not believed.
        if refusal == Refusal::Ours(REVOKED)
            && voter.server_name.split('.').nth(1) == Some(Role::ControlPlane.as_str())
        {
            let mut trust = Trust::default();
            trust.revoke(own.name().holder(), own.subject().enrolled + Duration::from_millis(1));
            // It names no authority, which is all that could be malformed.
            let _ = live.learn(&trust);
            if voter.server_name != own.name().host_name() {
                refusals.revoked.cancel();
            }
        }
        let (name, valid_until) = (voter.server_name.as_str(), utc(own.not_after()));
        let reason = match &refusal {
            Refusal::Theirs(fault) => format!("the certificate of {name} {fault}"),
            Refusal::Ours(hint) => {
                format!("{name} rejects the certificate of {}, valid until {valid_until}: {hint}", own.name())
            }
        };
        refusals.reasons.lock().insert(name.to_owned(), reason);
        if !refusals.warnings.is_due(name, Instant::now()) {
            return;
        }
        let address = &voter.address;
        match refusal {
            Refusal::Theirs(fault) => {
                tracing::warn!(voter = name, %address, reason = %fault, "rejected the certificate of a voter");
            }
            Refusal::Ours(reason) => {
                tracing::warn!(voter = name, %address, reason, valid_until, "a voter rejects the certificate of this process");
            }
        }
    }

    fn succeeded(&self) {
        self.refusals.reasons.lock().remove(&self.voter.server_name);
    }
}

impl Connection {
    pub(crate) fn new(stream: TlsStream<TcpStream>, first: First) -> Self {
        Self { stream, first: Some(first), heard: None }
    }

    pub(crate) fn noting(self, heard: Arc<Heard>) -> Self {
        Self { heard: Some(heard), ..self }
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let read = ready!(Pin::new(&mut self.stream).poll_read(context, buffer));
        if let Some(heard) = &self.heard {
            *heard.lock() = tokio::time::Instant::now();
        }
        if let Some(first) = self.first.take() {
            match &read {
                Ok(()) if buffer.filled().len() > before => first.succeeded(),
                // The voter closed the connection without a reason.
                Ok(()) => {}
                Err(error) => first.failed(error),
            }
        }
        Poll::Ready(read)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
