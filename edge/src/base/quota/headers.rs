//! The headers that tell clients what is left of their limits. OpenAI's SDKs read them.

use ::quota::{Credit, LimitSpec, UNIT};
use http::{HeaderMap, HeaderName, HeaderValue};
use std::sync::LazyLock;
use std::time::Duration;
use types::intent::{Limit, NearAction, NearLimit};

/// What is left of the tightest limit of requests, and of the tightest limit of tokens.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct RateLimits {
    requests: Option<Left>,
    tokens: Option<Left>,
    /// How the request was changed because little is left.
    degraded: Option<NearAction>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Left {
    limit: u64,
    remaining: u64,
    reset: Duration,
    /// What is left, in millionths of the bucket.
    millionths: u64,
}

impl RateLimits {
    pub(crate) fn add(&mut self, limit: Limit, spec: &LimitSpec, left: Credit) {
        let missing = (spec.capacity - left).max(0);
        let micros = i128::from(missing) * 60_000_000 / i128::from(spec.per_minute.max(1));
        let new = Left {
            limit: (spec.per_minute / UNIT).unsigned_abs(),
            remaining: (left / UNIT).max(0).unsigned_abs(),
            reset: Duration::from_micros(u64::try_from(micros).unwrap_or(u64::MAX)),
            millionths: u64::try_from(i128::from(left.max(0)) * 1_000_000 / i128::from(spec.capacity.max(1)))
                .unwrap_or(0),
        };
        let slot = match limit {
            Limit::RequestsPerMinute => &mut self.requests,
            Limit::TokensPerMinute => &mut self.tokens,
            // There are no headers for other limits.
            _ => return,
        };
        if slot.is_none_or(|left| new.millionths < left.millionths) {
            *slot = Some(new);
        }
    }

    /// How to change the request if little is left, as the tenant's policy says. A header tells the client.
    pub(crate) fn degrade(&mut self, near: Option<NearLimit>) -> Option<NearAction> {
        let near = near.filter(|near| self.used_percent() >= u64::from(near.from_percent))?;
        self.degraded = Some(near.action);
        self.degraded
    }

    /// How much of the tightest limit is used.
    fn used_percent(&self) -> u64 {
        let left = [self.requests, self.tokens].into_iter().flatten().map(|left| left.millionths).min();
        100 - left.unwrap_or(1_000_000).min(1_000_000) / 10_000
    }

    pub(crate) fn headers(&self) -> HeaderMap {
        let text = |text: String| HeaderValue::try_from(text).expect("digits and letters are a header value");
        let mut headers =
            TEMPLATES[usize::from(self.requests.is_some())][usize::from(self.tokens.is_some())].clone();
        let mut blanks = headers.values_mut();
        let mut fill_next = |value| *blanks.next().expect("the template has three for each limit") = value;
        for left in self.requests.iter().chain(&self.tokens) {
            fill_next(left.limit.into());
            fill_next(left.remaining.into());
            fill_next(text(shown(left.reset)));
        }
        let action = match self.degraded {
            None => return headers,
            Some(NearAction::LowerClass) => "lower-class".to_owned(),
            Some(NearAction::CapOutput { max_tokens }) => format!("cap-output={max_tokens}"),
        };
        headers.insert("rhumb-degraded", text(action));
        headers
    }
}

/// Formats a duration as OpenAI does: `6m0s`, `1s`, `20ms`.
pub(crate) fn shown(time: Duration) -> String {
    let (minutes, seconds) = (time.as_secs() / 60, time.as_secs() % 60);
    match (minutes, seconds) {
        (0, 0) => format!("{}ms", time.subsec_millis()),
        (0, seconds) => format!("{seconds}s"),
        (minutes, seconds) => format!("{minutes}m{seconds}s"),
    }
}

/// With blank values, by whether requests and whether tokens are limited. A copy does not hash the names again.
static TEMPLATES: LazyLock<[[HeaderMap; 2]; 2]> = LazyLock::new(|| {
    let template = |requests: &[&'static str], tokens: &[&'static str]| {
        let mut headers = HeaderMap::with_capacity(HEADERS_USUAL);
        for name in requests.iter().chain(tokens) {
            headers.insert(HeaderName::from_static(name), HeaderValue::from_static(""));
        }
        headers
    };
    [&[], REQUESTS].map(|requests| [&[], TOKENS].map(|tokens| template(requests, tokens)))
});
const REQUESTS: &[&str] =
    &["x-ratelimit-limit-requests", "x-ratelimit-remaining-requests", "x-ratelimit-reset-requests"];
const TOKENS: &[&str] =
    &["x-ratelimit-limit-tokens", "x-ratelimit-remaining-tokens", "x-ratelimit-reset-tokens"];
/// Enough for all headers of a response: six for limits, length, date, connection and others.
const HEADERS_USUAL: usize = 12;

#[cfg(test)]
mod tests {
    use super::*;
    use ::quota::units;

    #[test]
    fn headers_show_the_tightest_limit() {
        let mut limits = RateLimits::default();
        let wide = LimitSpec::new(Limit::RequestsPerMinute, 600, 60);
        let narrow = LimitSpec::new(Limit::RequestsPerMinute, 60, 60);
        limits.add(Limit::RequestsPerMinute, &wide, units(500));
        limits.add(Limit::RequestsPerMinute, &narrow, units(15));
        limits.add(Limit::TokensPerMinute, &LimitSpec::new(Limit::TokensPerMinute, 1_000, 360), -5);
        let lines = |limits: RateLimits| {
            Vec::from_iter(
                limits.headers().iter().map(|(name, value)| format!("{name}: {}", value.to_str().unwrap())),
            )
        };
        let headers = lines(limits);
        assert_eq!(lines(RateLimits { tokens: None, ..limits }), headers[..3]);
        assert_eq!(lines(RateLimits { requests: None, ..limits }), headers[3..]);
        assert_eq!(
            headers,
            [
                "x-ratelimit-limit-requests: 60",
                "x-ratelimit-remaining-requests: 15",
                "x-ratelimit-reset-requests: 45s",
                "x-ratelimit-limit-tokens: 1000",
                "x-ratelimit-remaining-tokens: 0",
                "x-ratelimit-reset-tokens: 6m0s",
            ]
        );
        assert_eq!(limits.used_percent(), 100);
        assert_eq!(RateLimits::default().used_percent(), 0);
        assert_eq!(shown(Duration::from_millis(20)), "20ms");
    }
}
