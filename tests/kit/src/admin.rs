//! Reads the admin port of a process.

use std::net::SocketAddr;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// The whole response, with status line and headers. `None` if nothing listens.
pub async fn get(admin: SocketAddr, path: &str) -> Option<String> {
    let mut stream = TcpStream::connect(admin).await.ok()?;
    let request = format!("GET {path} HTTP/1.1\r\nhost: admin\r\nconnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await.ok()?;
    Some(response)
}

/// Sums the samples of `name`, or those of `name{text}` whose labels contain `text`. `None` if there are none.
pub fn metric(metrics: &str, selector: &str) -> Option<f64> {
    fn split(series: &str) -> (&str, &str) {
        series.trim_end_matches('}').split_once('{').unwrap_or((series, ""))
    }
    let (name, text) = split(selector);
    let samples = metrics.lines().filter_map(|line| {
        let (series, value) = line.rsplit_once(' ')?;
        let (found, labels) = split(series);
        (found == name && labels.contains(text)).then(|| value.parse::<f64>().unwrap())
    });
    samples.reduce(|sum, value| sum + value)
}
