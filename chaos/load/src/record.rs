//! The result of one request, and its line in `--record`. Pure.

use serde::Serialize;
use std::time::Duration;

/// A finished request. Times count from the start of the run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    pub target: usize,
    /// When it was planned. All times are measured from here, so that delays of this client show.
    pub scheduled: Duration,
    /// When this client started to send it, including the connection; none if it never did.
    pub sent: Option<Duration>,
    pub seen: Received,
    pub end: Duration,
    pub outcome: Outcome,
}

/// What was received of a response.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Received {
    /// The first event with text.
    pub first_token: Option<Duration>,
    /// Times between events with text, in microseconds.
    pub gaps: Vec<u32>,
    /// As the server counts them. If a stream ended before its usage, the number of events with text.
    pub output_tokens: u64,
    /// 0 if the server does not report it.
    pub prompt_tokens: u64,
    pub request_id: Option<String>,
    /// The hash of a stream's text, however it was split into events.
    pub text_hash: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// A stream up to `[DONE]`, or a whole response.
    Served,
    /// Status 4xx or 503.
    Refused(Cause),
    /// It ended before any text, or with another status 5xx.
    Failed(Cause),
    /// Some text came, then an error, or an end without `[DONE]`.
    Broken(Cause),
    /// Too many requests were running. It is not sent later, which would hide how slow the server is.
    NotSent,
    /// The run was ended while the request was running.
    Abandoned,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    Served,
    Refused,
    Failed,
    Broken,
    NotSent,
    Abandoned,
}

/// Why a request was not served.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cause {
    /// None if there was no response.
    pub status: Option<u16>,
    /// The error's `code` from the server, or one of this client's own codes.
    pub code: String,
}

/// A line of `--record`.
#[derive(Debug, Serialize)]
pub struct Line<'a> {
    scheduled_ms: f64,
    sent_ms: Option<f64>,
    /// Counts from `scheduled_ms`, like the summary.
    ttft_ms: Option<f64>,
    /// Counts from the start of the run.
    end_ms: f64,
    prompt_tokens: u64,
    output_tokens: u64,
    outcome: Kind,
    status: Option<u16>,
    code: Option<&'a str>,
    region: Option<&'a str>,
    request_id: Option<&'a str>,
}

impl Record {
    /// Counts from the planned time.
    pub fn time_to_first_token(&self) -> Option<Duration> {
        self.seen.first_token.map(|at| at.saturating_sub(self.scheduled))
    }

    pub fn line<'a>(&'a self, region: Option<&'a str>) -> Line<'a> {
        let cause = self.outcome.cause();
        Line {
            scheduled_ms: millis(self.scheduled),
            sent_ms: self.sent.map(millis),
            ttft_ms: self.time_to_first_token().map(millis),
            end_ms: millis(self.end),
            prompt_tokens: self.seen.prompt_tokens,
            output_tokens: self.seen.output_tokens,
            outcome: self.outcome.kind(),
            status: cause.and_then(|cause| cause.status),
            code: cause.map(|cause| cause.code.as_str()),
            region,
            request_id: self.seen.request_id.as_deref(),
        }
    }
}

impl Outcome {
    /// The result of a response with an error status.
    pub fn from_status(status: u16, code: String) -> Self {
        let cause = Cause { status: Some(status), code };
        match status {
            400..500 | 503 => Self::Refused(cause),
            _ => Self::Failed(cause),
        }
    }

    /// The result of a response that ended early.
    pub fn from_early_end(seen: &Received, status: Option<u16>, code: &str) -> Self {
        let cause = Cause { status, code: code.to_owned() };
        match seen.first_token {
            Some(_) => Self::Broken(cause),
            None => Self::Failed(cause),
        }
    }

    pub fn kind(&self) -> Kind {
        match self {
            Self::Served => Kind::Served,
            Self::Refused(_) => Kind::Refused,
            Self::Failed(_) => Kind::Failed,
            Self::Broken(_) => Kind::Broken,
            Self::NotSent => Kind::NotSent,
            Self::Abandoned => Kind::Abandoned,
        }
    }

    pub fn cause(&self) -> Option<&Cause> {
        match self {
            Self::Refused(cause) | Self::Failed(cause) | Self::Broken(cause) => Some(cause),
            Self::Served | Self::NotSent | Self::Abandoned => None,
        }
    }
}

types::text_enum! { Kind {
    Served: "served",
    Refused: "refused",
    Failed: "failed",
    Broken: "broken",
    NotSent: "not sent",
    Abandoned: "abandoned",
} }

/// Rounded to microseconds.
pub fn millis(time: Duration) -> f64 {
    time.as_micros() as f64 / 1000.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_and_failures_differ() {
        let kind = |status| Outcome::from_status(status, String::new()).kind();
        assert_eq!([400, 401, 404, 429, 503].map(kind), [Kind::Refused; 5]);
        assert_eq!([500, 502, 504, 302].map(kind), [Kind::Failed; 4]);
    }

    #[test]
    fn only_a_stream_that_had_begun_is_broken() {
        let none = Received::default();
        let some = Received { first_token: Some(Duration::ZERO), ..Received::default() };
        assert_eq!(Outcome::from_early_end(&none, Some(200), "no_done").kind(), Kind::Failed);
        assert_eq!(Outcome::from_early_end(&some, Some(200), "no_done").kind(), Kind::Broken);
    }

    #[test]
    fn a_line_is_the_contract() {
        let record = Record {
            target: 0,
            scheduled: Duration::from_millis(100),
            sent: Some(Duration::from_micros(100_500)),
            seen: Received {
                first_token: Some(Duration::from_millis(140)),
                gaps: vec![20_000],
                output_tokens: 2,
                prompt_tokens: 9,
                request_id: Some("ab".to_owned()),
                ..Received::default()
            },
            end: Duration::from_millis(170),
            outcome: Outcome::Broken(Cause { status: Some(200), code: "stream_interrupted".to_owned() }),
        };
        assert_eq!(
            serde_json::to_string(&record.line(Some("us-east"))).unwrap(),
            "{\"scheduled_ms\":100.0,\"sent_ms\":100.5,\"ttft_ms\":40.0,\"end_ms\":170.0,\"prompt_tokens\":9,\
             \"output_tokens\":2,\"outcome\":\"broken\",\"status\":200,\"code\":\"stream_interrupted\",\
             \"region\":\"us-east\",\"request_id\":\"ab\"}"
        );
    }
}
