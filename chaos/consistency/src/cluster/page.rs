//! Reads a voter's pages for operators. Quick, also if the voter is dead or paused.

use http::Response;
use outbound::probe::Probe;
use std::net::SocketAddr;
use std::time::Duration;

/// Blocks. It has its own thread, because the caller's may belong to a runtime.
pub(super) fn get(address: SocketAddr, path: &str) -> Option<Response<String>> {
    let probe = Probe { timeout: TIMEOUT, ..Probe::new(path) };
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().ok();
    let send = || runtime()?.block_on(probe.send(address)).ok();
    let response = std::thread::scope(|scope| scope.spawn(send).join()).ok()??;
    Some(response.map(|body| String::from_utf8_lossy(&body).into_owned()))
}

/// The value of a metric without labels.
pub(super) fn metric(page: &str, name: &str) -> Option<u64> {
    page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
}

/// The time in the `date` header of a response, such as `Thu, 24 Dec 2026 16:21:05 GMT`.
pub(super) fn seconds_of_day(response: &Response<String>) -> Option<u64> {
    let date = response.headers().get("date")?.to_str().ok()?;
    let mut parts = date.split(' ').find(|word| word.contains(':'))?.split(':');
    let mut next = || parts.next()?.parse::<u64>().ok();
    Some((next()? * 60 + next()?) * 60 + next()?)
}

const TIMEOUT: Duration = Duration::from_millis(500);
