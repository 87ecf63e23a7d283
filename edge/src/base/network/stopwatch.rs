//! Times a request without the handshakes before it, which say little about the distance to a node.

use std::cell::Cell;
use std::time::{Duration, Instant};

tokio::task_local! {
    static STARTED: Cell<Instant>;
}

/// Runs `request`, and returns how long it took from when it had a connection.
pub(crate) async fn timed<T>(request: impl Future<Output = T>) -> (T, Duration) {
    STARTED
        .scope(Cell::new(Instant::now()), async { (request.await, STARTED.with(Cell::get).elapsed()) })
        .await
}

/// Call it when a request had to wait for its connection. Does nothing outside of [`timed`].
pub(super) fn restart() {
    let _ = STARTED.try_with(|started| started.set(Instant::now()));
}
