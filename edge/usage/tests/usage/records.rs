//! A log, and records with plain values.

use std::path::Path;
use types::{KeyId, ModelVersion, Priority, RequestId, UnixMs};
use usage::{Closed, OpenError, Opened, Options, Outcome, Recovered, Served, TallyOf, UsageLog};

/// A child that another test starts holds this process's locks until its `exec`, so a log may be busy for a moment.
pub fn open(directory: &Path, options: Options) -> (UsageLog, Recovered) {
    kit::blocking::eventually("the log is unlocked", || {
        match UsageLog::open(directory, "us-east/e1".parse().unwrap(), options) {
            Err(OpenError::Busy { .. }) => None,
            opened => Some(opened.unwrap()),
        }
    })
}

pub fn opened(number: u128) -> Opened {
    let TallyOf { tenant, key, model, version } = tally_of("house/small");
    let (id, started_unix_ms) = (RequestId::from_random(number.to_be_bytes()), UnixMs(1_795_000_000_000));
    Opened {
        id,
        tenant,
        key,
        model,
        version,
        class: Priority::Standard,
        started_unix_ms,
        price: None,
        subject: None,
        saved_tokens: None,
        user: None,
        response: None,
    }
}

pub fn completed(completion_tokens: u64, served: Served) -> Closed {
    Closed { outcome: Outcome::Complete, ended_ms: 1, completion_tokens, witness: None, served }
}

pub fn tally_of(model: &str) -> TallyOf {
    let (key, version) = (KeyId::from_random([1; 10]), ModelVersion::from_digest([9; 32]));
    TallyOf { tenant: "acme".parse().unwrap(), key, model: model.parse().unwrap(), version }
}
