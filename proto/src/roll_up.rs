//! Converts usage in sums.

use crate::bad::{BadMessage, parse, required};
use crate::v1;
use types::roll_up::{Dimension, EdgeId, LogId, Mode, RollUp, RollUpRefusal, RolledUp, Sums, UsageLine};
use types::{ModelVersion, UserId};

impl From<&RollUp> for v1::RollUpRequest {
    fn from(roll_up: &RollUp) -> Self {
        Self {
            log: roll_up.log.0.to_vec().into(),
            edge: roll_up.edge.to_string(),
            first: roll_up.first,
            last: roll_up.last,
            lines: roll_up.lines.iter().map(Into::into).collect(),
        }
    }
}

impl TryFrom<v1::RollUpRequest> for RollUp {
    type Error = BadMessage;

    fn try_from(wire: v1::RollUpRequest) -> Result<Self, BadMessage> {
        let line = |(at, line): (usize, v1::UsageLine)| {
            UsageLine::try_from(line).map_err(|bad| bad.within(&format!("lines[{at}]")))
        };
        Ok(Self {
            log: log_id("log", &wire.log)?,
            edge: parse("edge", &wire.edge)?,
            first: wire.first,
            last: wire.last,
            lines: wire.lines.into_iter().enumerate().map(line).collect::<Result<_, _>>()?,
        })
    }
}

impl From<&UsageLine> for v1::UsageLine {
    fn from(line: &UsageLine) -> Self {
        Self {
            tenant: line.tenant.to_string(),
            key: line.key.to_string(),
            model: line.model.to_string(),
            version: line.version.digest().to_vec().into(),
            region: line.region.to_string(),
            hour: line.hour,
            mode: mode_to_wire(line.mode),
            user: user_to_wire(line.user),
            sums: Some((&line.sums).into()),
        }
    }
}

impl TryFrom<v1::UsageLine> for UsageLine {
    type Error = BadMessage;

    fn try_from(wire: v1::UsageLine) -> Result<Self, BadMessage> {
        let version = <[u8; 32]>::try_from(wire.version.as_ref());
        let version = version.map_err(|_| BadMessage::malformed("version", "is not 32 bytes long"))?;
        Ok(Self {
            tenant: parse("tenant", &wire.tenant)?,
            key: parse("key", &wire.key)?,
            model: parse("model", &wire.model)?,
            version: ModelVersion::from_digest(version),
            region: parse("region", &wire.region)?,
            hour: wire.hour,
            mode: Mode::ALL.into_iter().find(|mode| mode.as_str() == wire.mode).unwrap_or_default(),
            user: user(&wire.user)?,
            sums: required("sums", wire.sums)?.into(),
        })
    }
}

impl From<&Sums> for v1::UsageSums {
    fn from(sums: &Sums) -> Self {
        Self {
            requests: sums.requests,
            prompt_tokens: sums.prompt_tokens,
            cached_tokens: sums.cached_tokens,
            completion_tokens: sums.completion_tokens,
            cost_nanos: sums.cost_nanos,
            unpriced_requests: sums.unpriced_requests,
            saved_tokens: sums.saved_tokens,
        }
    }
}

impl From<v1::UsageSums> for Sums {
    fn from(wire: v1::UsageSums) -> Self {
        Self {
            requests: wire.requests,
            prompt_tokens: wire.prompt_tokens,
            cached_tokens: wire.cached_tokens,
            completion_tokens: wire.completion_tokens,
            cost_nanos: wire.cost_nanos,
            unpriced_requests: wire.unpriced_requests,
            saved_tokens: wire.saved_tokens,
        }
    }
}

impl From<&RolledUp> for v1::RollUpReply {
    fn from(rolled_up: &RolledUp) -> Self {
        use v1::roll_up_reply::Outcome;
        let outcome = match rolled_up {
            RolledUp::Applied { last } => Outcome::Applied(*last),
            RolledUp::Repeated { last } => Outcome::Repeated(*last),
            RolledUp::Expected { next } => Outcome::Expected(*next),
            RolledUp::Refused(refusal) => Outcome::Refused(refusal.into()),
        };
        Self { outcome: Some(outcome) }
    }
}

impl TryFrom<v1::RollUpReply> for RolledUp {
    type Error = BadMessage;

    fn try_from(wire: v1::RollUpReply) -> Result<Self, BadMessage> {
        use v1::roll_up_reply::Outcome;
        Ok(match required("outcome", wire.outcome)? {
            Outcome::Applied(last) => Self::Applied { last },
            Outcome::Repeated(last) => Self::Repeated { last },
            Outcome::Expected(next) => Self::Expected { next },
            Outcome::Refused(refusal) => Self::Refused(refusal.try_into()?),
        })
    }
}

impl From<&RollUpRefusal> for v1::RollUpRefusal {
    fn from(refusal: &RollUpRefusal) -> Self {
        use v1::roll_up_refusal::Why;
        let why = match refusal {
            RollUpRefusal::Malformed(text) => Why::Malformed(text.clone()),
            RollUpRefusal::OtherEdge(edge) => Why::OtherEdge(edge.to_string()),
            RollUpRefusal::TooManyLines { most } => Why::TooManyLines(*most),
            RollUpRefusal::TooManyLogs { most } => Why::TooManyLogs(*most),
            RollUpRefusal::Full { most } => Why::Full(*most),
            RollUpRefusal::TooOld { oldest } => Why::TooOld(*oldest),
            RollUpRefusal::Ahead { newest } => Why::Ahead(*newest),
        };
        Self { why: Some(why) }
    }
}

impl TryFrom<v1::RollUpRefusal> for RollUpRefusal {
    type Error = BadMessage;

    fn try_from(wire: v1::RollUpRefusal) -> Result<Self, BadMessage> {
        use v1::roll_up_refusal::Why;
        Ok(match required("refused.why", wire.why)? {
            Why::Malformed(text) => Self::Malformed(text),
            Why::OtherEdge(edge) => Self::OtherEdge(parse::<EdgeId>("refused.other_edge", &edge)?),
            Why::TooManyLines(most) => Self::TooManyLines { most },
            Why::TooManyLogs(most) => Self::TooManyLogs { most },
            Why::Full(most) => Self::Full { most },
            Why::TooOld(oldest) => Self::TooOld { oldest },
            Why::Ahead(newest) => Self::Ahead { newest },
        })
    }
}

impl From<Dimension> for v1::UsageDimension {
    fn from(dimension: Dimension) -> Self {
        match dimension {
            Dimension::Tenant => Self::Tenant,
            Dimension::Key => Self::Key,
            Dimension::Model => Self::Model,
            Dimension::Version => Self::Version,
            Dimension::Region => Self::Region,
            Dimension::Day => Self::Day,
            Dimension::Hour => Self::Hour,
            Dimension::Mode => Self::Mode,
            Dimension::User => Self::User,
        }
    }
}

impl TryFrom<v1::UsageDimension> for Dimension {
    type Error = BadMessage;

    fn try_from(wire: v1::UsageDimension) -> Result<Self, BadMessage> {
        Ok(match wire {
            v1::UsageDimension::Unspecified => return Err(BadMessage::missing("by")),
            v1::UsageDimension::Tenant => Self::Tenant,
            v1::UsageDimension::Key => Self::Key,
            v1::UsageDimension::Model => Self::Model,
            v1::UsageDimension::Version => Self::Version,
            v1::UsageDimension::Region => Self::Region,
            v1::UsageDimension::Day => Self::Day,
            v1::UsageDimension::Hour => Self::Hour,
            v1::UsageDimension::Mode => Self::Mode,
            v1::UsageDimension::User => Self::User,
        })
    }
}

/// The default takes no bytes, so voters of earlier releases write the same rows.
pub fn mode_to_wire(mode: Mode) -> String {
    if mode == Mode::default() { String::new() } else { mode.to_string() }
}

pub fn user_to_wire(user: Option<UserId>) -> prost::bytes::Bytes {
    user.map(|user| user.0.to_vec().into()).unwrap_or_default()
}

fn user(bytes: &[u8]) -> Result<Option<UserId>, BadMessage> {
    let user = (!bytes.is_empty()).then(|| bytes.try_into().map(UserId));
    user.transpose().map_err(|_| BadMessage::malformed("user", "is not 8 bytes long"))
}

/// Converts the id of a usage log.
pub fn log_id(field: &str, bytes: &[u8]) -> Result<LogId, BadMessage> {
    let id = <[u8; 16]>::try_from(bytes);
    id.map(LogId).map_err(|_| BadMessage::malformed(field, "is not 16 bytes long"))
}
