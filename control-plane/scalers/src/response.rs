//! Reads HTTP responses with a limit on their size.

/// The body as text, cut off after `bytes_max`.
pub(crate) async fn text(mut response: reqwest::Response, bytes_max: usize) -> reqwest::Result<String> {
    let mut body = Vec::new();
    while body.len() < bytes_max
        && let Some(chunk) = response.chunk().await.map_err(reqwest::Error::without_url)?
    {
        body.extend_from_slice(&chunk);
    }
    body.truncate(bytes_max);
    Ok(String::from_utf8_lossy(&body).into_owned())
}
