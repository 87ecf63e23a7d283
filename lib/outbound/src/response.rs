//! Reads what a service outside the cluster responds, with limits.

use chrono::DateTime;
use flate2::read::GzDecoder;
use http::HeaderMap;
use http::header::{CONTENT_ENCODING, RETRY_AFTER};
use std::io::Read;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The body as text, cut off after `bytes_max`.
pub async fn text(mut response: reqwest::Response, bytes_max: usize) -> reqwest::Result<String> {
    // Buckets and CDNs send a file as it was stored, whatever the request accepts.
    let is_gzip = response
        .headers()
        .get(CONTENT_ENCODING)
        .is_some_and(|it| it.as_bytes().eq_ignore_ascii_case(b"gzip"));
    let mut body = Vec::new();
    while body.len() < bytes_max
        && let Some(chunk) = response.chunk().await.map_err(reqwest::Error::without_url)?
    {
        body.extend_from_slice(&chunk);
    }
    if is_gzip {
        // A damaged body is read as far as it goes, like one that is cut off.
        let _ = GzDecoder::new(&std::mem::take(&mut body)[..]).take(bytes_max as u64).read_to_end(&mut body);
    }
    body.truncate(bytes_max);
    Ok(String::from_utf8_lossy(&body).into_owned())
}

/// The beginning of a text from another system, as one line that is safe to print.
pub fn excerpt(text: &str) -> String {
    let words = text.split_whitespace().flat_map(|word| std::iter::once(' ').chain(word.chars())).skip(1);
    words.map(|c| if c == ' ' || c.is_ascii_graphic() { c } else { '?' }).take(EXCERPT_CHARS_MAX).collect()
}

/// `retry-after` is a number of seconds or a date. The caller limits the pause.
pub fn retry_after(headers: &HeaderMap, now: SystemTime) -> Option<Duration> {
    let value = headers.get(RETRY_AFTER)?.to_str().ok()?;
    value.parse().map(Duration::from_secs).ok().or_else(|| {
        let until = u64::try_from(DateTime::parse_from_rfc2822(value).ok()?.timestamp()).ok()?;
        Some(Duration::from_secs(until).saturating_sub(now.duration_since(UNIX_EPOCH).ok()?))
    })
}

/// Enough for the messages of the Kubernetes scheduler and of EC2.
const EXCERPT_CHARS_MAX: usize = 400;
