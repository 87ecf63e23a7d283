//! The headers that tell clients what is left of their limits. OpenAI's SDKs read them.

use ::quota::{Credit, LimitSpec, UNIT};
use http::{HeaderMap, HeaderName, HeaderValue};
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

    pub(crate) fn add_to(&self, headers: &mut HeaderMap) {
        let text = |text: String| HeaderValue::try_from(text).expect("digits and letters are a header value");
        for ([limit, remaining, reset], left) in [(&REQUESTS, self.requests), (&TOKENS, self.tokens)] {
            let Some(left) = left else { continue };
            headers.insert(limit, left.limit.into());
            headers.insert(remaining, left.remaining.into());
            headers.insert(reset, text(shown(left.reset)));
        }
        let action = match self.degraded {
            None => return,
            Some(NearAction::LowerClass) => "lower-class".to_owned(),
            Some(NearAction::CapOutput { max_tokens }) => format!("cap-output={max_tokens}"),
        };
        headers.insert("rhumb-degraded", text(action));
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

static REQUESTS: [HeaderName; 3] = [
    HeaderName::from_static("x-ratelimit-limit-requests"),
    HeaderName::from_static("x-ratelimit-remaining-requests"),
    HeaderName::from_static("x-ratelimit-reset-requests"),
];
static TOKENS: [HeaderName; 3] = [
    HeaderName::from_static("x-ratelimit-limit-tokens"),
    HeaderName::from_static("x-ratelimit-remaining-tokens"),
    HeaderName::from_static("x-ratelimit-reset-tokens"),
];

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
        let mut headers = HeaderMap::new();
        limits.add_to(&mut headers);
        let headers: Vec<String> =
            headers.iter().map(|(name, value)| format!("{name}: {}", value.to_str().unwrap())).collect();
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
