//! The programs that `tests/bench` runs. The first argument names one of them.

#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "a measurement fails by panicking, and prints")]

mod canned_worker;
mod sse_client;

use bytes::BytesMut;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;

fn main() -> anyhow::Result<()> {
    match std::env::args().nth(1).as_deref() {
        Some("canned-worker") => canned_worker::main(),
        Some("sse-client") => sse_client::main(),
        _ => anyhow::bail!("usage: tools canned-worker|sse-client …"),
    }
    Ok(())
}

fn find(hay: &[u8], needle: &[u8]) -> Option<usize> {
    hay.windows(needle.len()).position(|window| window == needle)
}

/// Reads an HTTP head, and leaves what follows it in `received`. `None` if the peer has left.
async fn read_head(socket: &mut TcpStream, received: &mut BytesMut) -> std::io::Result<Option<String>> {
    loop {
        if let Some(at) = find(received, b"\r\n\r\n") {
            return Ok(Some(String::from_utf8_lossy(&received.split_to(at + 4)).into_owned()));
        }
        if socket.read_buf(received).await? == 0 {
            return Ok(None);
        }
    }
}

/// The value of a header, in an HTTP head that is in lower case.
fn value<'a>(head: &'a str, name: &str) -> Option<&'a str> {
    head.split("\r\n").find_map(|line| line.strip_prefix(name)?.strip_prefix(':').map(str::trim))
}
