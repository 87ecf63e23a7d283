//! Parses large bodies on another thread, so that the streams of this one do not wait.

use bytes::Bytes;

/// Parses a complete body.
pub(crate) async fn read<T: Send + 'static>(
    body: &Bytes,
    read: impl FnOnce(&[u8]) -> T + Send + 'static,
) -> T {
    read_as_large_as(body.len(), body, read).await
}

/// The same for a body that stands for `bytes`, with all that it refers to.
pub(crate) async fn read_as_large_as<T: Send + 'static>(
    bytes: usize,
    body: &Bytes,
    read: impl FnOnce(&[u8]) -> T + Send + 'static,
) -> T {
    if bytes <= READ_AT_ONCE_BYTES {
        return read(body);
    }
    let body = body.clone();
    match tokio::task::spawn_blocking(move || read(&body)).await {
        Ok(read) => read,
        Err(failed) => match failed.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            // The runtime is shutting down, and the request ends with it.
            Err(_) => std::future::pending().await,
        },
    }
}

/// Scanning this takes a fraction of a millisecond, and translating it about one.
const READ_AT_ONCE_BYTES: usize = 256 << 10;
