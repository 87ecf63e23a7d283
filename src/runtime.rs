//! The runtime on which commands run.

use std::pin::{Pin, pin};

/// Runs a future on this thread. `#[tokio::main]` would compile tokio's scheduler again for each command.
pub fn block_on<T>(future: impl Future<Output = T>) -> T {
    let mut output = None;
    run(pin!(async { output = Some(future.await) }));
    output.expect("the future has ended")
}

#[tokio::main(flavor = "current_thread")]
async fn run(future: Pin<&mut dyn Future<Output = ()>>) {
    future.await;
}
