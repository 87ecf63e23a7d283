//! Marks record sets and health checks as those of one domain in one zone. Nothing without the mark is changed.

use super::checks::HealthCheck;
use super::records::RecordSet;
use crate::Error;
use data_encoding::HEXLOWER;
use ring::digest::{SHA256, digest};
use std::net::SocketAddr;
use std::time::{SystemTime, UNIX_EPOCH};

pub(super) struct Owner {
    pub zone_id: String,
    /// In lower case, without the final dot.
    pub domain: String,
    /// Health checks belong to the account, and another cluster may have a domain below this one.
    mark: String,
}

impl Owner {
    pub fn new(zone_id: &str, domain: &str) -> Result<Self, Error> {
        // The API and the AWS CLI print ids with this prefix.
        let zone_id = zone_id.trim_start_matches("/hostedzone/");
        if zone_id.is_empty() || !zone_id.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
            return Err(Error::AwsSetting("the hosted zone must be an id such as Z0123456789ABCDEFGHIJ"));
        }
        let domain = canonical(domain);
        let mark = format!("rhumb:{}:", tag(&format!("{zone_id} {domain}")));
        Ok(Self { zone_id: zone_id.to_owned(), domain, mark })
    }

    /// It is unique in the zone, although only emulators of Route 53 need that.
    pub fn set_identifier(&self, name: &str, kind: &str, label: &str) -> String {
        format!("{}{label}:{}", self.mark, tag(&format!("{name} {kind}")))
    }

    /// It contains the time, since Route 53 rejects the reference of a deleted check for days.
    pub fn caller_reference(&self, address: SocketAddr, now: SystemTime) -> String {
        let microseconds = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_micros();
        format!("{}{}:{microseconds}", self.mark, tag(&address.to_string()))
    }

    pub fn owns_set(&self, set: &RecordSet) -> bool {
        set.set_identifier.as_ref().is_some_and(|identifier| identifier.starts_with(&self.mark))
    }

    pub fn owns_check(&self, check: &HealthCheck) -> bool {
        check.caller_reference.starts_with(&self.mark)
    }
}

pub(super) fn canonical(name: &str) -> String {
    name.trim_end_matches('.').to_ascii_lowercase()
}

/// Whether the name is `parent` or below it. Both have the final dot, or neither.
pub(super) fn is_within(name: &str, parent: &str) -> bool {
    name.strip_suffix(parent).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
}

/// Names are too long for a set identifier (128 characters) and a caller reference (64).
fn tag(text: &str) -> String {
    HEXLOWER.encode(&digest(&SHA256, text.as_bytes()).as_ref()[..6])
}
