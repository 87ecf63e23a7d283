//! Streams a request's body to an engine, bounds it, and records how it ended.
//!
//! The connection to the engine only reports that the body failed. The response to the edge depends on the reason: the
//! body was too large, the edge went away, or the engine failed although the whole body arrived.

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use hyper::body::Incoming;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::{Context, Poll, ready};

pub struct Upload {
    body: Incoming,
    left: u64,
    status: UploadStatus,
}

/// Why a body ended early.
#[derive(Debug, thiserror::Error)]
pub enum UploadError {
    #[error("the body is longer than {BODY_MAX} bytes")]
    TooLarge,
    #[error("the edge stopped sending")]
    Broken(#[source] hyper::Error),
}

/// How far the body has come, for the sender of the request.
#[derive(Clone)]
pub struct UploadStatus(Arc<AtomicU8>);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UploadState {
    Sending,
    Complete,
    TooLarge,
    Broken,
}

impl Upload {
    pub fn new(body: Incoming) -> Result<(Self, UploadStatus), UploadError> {
        // If the length is known, the request is refused before an engine gets it.
        if body.size_hint().lower() > BODY_MAX {
            return Err(UploadError::TooLarge);
        }
        let status = UploadStatus(Arc::new(AtomicU8::new(UploadState::Sending as u8)));
        if body.is_end_stream() {
            status.set(UploadState::Complete);
        }
        Ok((Self { body, left: BODY_MAX, status: status.clone() }, status))
    }
}

impl UploadStatus {
    pub fn state(&self) -> UploadState {
        let state = self.0.load(Ordering::Acquire);
        [UploadState::Complete, UploadState::TooLarge, UploadState::Broken]
            .into_iter()
            .find(|known| *known as u8 == state)
            .unwrap_or(UploadState::Sending)
    }

    /// Whether a missing response is the engine's fault and not that of the body.
    pub fn is_engine_fault(&self) -> bool {
        matches!(self.state(), UploadState::Sending | UploadState::Complete)
    }

    fn set(&self, state: UploadState) {
        self.0.store(state as u8, Ordering::Release);
    }
}

impl Body for Upload {
    type Data = Bytes;
    type Error = UploadError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, UploadError>>> {
        loop {
            let frame = match ready!(Pin::new(&mut self.body).poll_frame(context)) {
                None => {
                    self.status.set(UploadState::Complete);
                    return Poll::Ready(None);
                }
                Some(Err(error)) => {
                    self.status.set(UploadState::Broken);
                    return Poll::Ready(Some(Err(UploadError::Broken(error))));
                }
                Some(Ok(frame)) => frame,
            };
            // Trailers have no meaning here, and confuse HTTP/1.1 engines.
            let Ok(data) = frame.into_data() else { continue };
            let Some(left) = self.left.checked_sub(data.len() as u64) else {
                self.status.set(UploadState::TooLarge);
                return Poll::Ready(Some(Err(UploadError::TooLarge)));
            };
            self.left = left;
            if self.body.is_end_stream() {
                self.status.set(UploadState::Complete);
            }
            return Poll::Ready(Some(Ok(Frame::data(data))));
        }
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Edges accept 32 MiB from clients. The rest is for what they add to resume a stream.
pub const BODY_MAX: u64 = 33 * 1024 * 1024;
