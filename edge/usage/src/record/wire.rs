//! The protobuf form of records, tallies and journal entries. Field numbers are never reused. Newer releases may add
//! fields. `write` has the same numbers.

use crate::record::{Closed, Outcome, Record, Served};
use crate::tally::{Tally, TallyOf};
use types::roll_up::{EdgeId, Sums};
use types::{KeyId, ModelVersion, PerMillion, Price, Priority, RequestId, SubjectId, UnixMs, UserId};

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct RecordBody {
    #[prost(bytes = "vec", tag = "1")]
    id: Vec<u8>,
    #[prost(string, tag = "2")]
    tenant: String,
    #[prost(string, tag = "3")]
    key: String,
    #[prost(string, tag = "4")]
    model: String,
    #[prost(bytes = "vec", tag = "5")]
    version: Vec<u8>,
    #[prost(string, tag = "6")]
    edge: String,
    #[prost(string, optional, tag = "7")]
    region: Option<String>,
    /// 1 batch, 2 standard, 3 interactive.
    #[prost(uint32, tag = "8")]
    class: u32,
    #[prost(uint64, tag = "9")]
    started_unix_ms: u64,
    #[prost(uint64, optional, tag = "10")]
    first_token_ms: Option<u64>,
    #[prost(uint64, tag = "11")]
    ended_ms: u64,
    #[prost(uint64, tag = "12")]
    prompt_tokens: u64,
    #[prost(uint64, tag = "13")]
    cached_tokens: u64,
    #[prost(uint64, tag = "14")]
    completion_tokens: u64,
    /// The position in [`Outcome::ALL`], from 1.
    #[prost(uint32, tag = "15")]
    outcome: u32,
    #[prost(uint32, tag = "16")]
    resumed: u32,
    #[prost(message, optional, tag = "17")]
    price: Option<PriceBody>,
    #[prost(uint64, optional, tag = "18")]
    witness: Option<u64>,
    #[prost(bytes = "vec", optional, tag = "19")]
    subject: Option<Vec<u8>>,
    #[prost(uint64, optional, tag = "20")]
    saved_tokens: Option<u64>,
    #[prost(bytes = "vec", optional, tag = "21")]
    batch: Option<Vec<u8>>,
    #[prost(bytes = "vec", optional, tag = "22")]
    user: Option<Vec<u8>>,
    #[prost(bytes = "vec", optional, tag = "23")]
    response: Option<Vec<u8>>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct PriceBody {
    #[prost(uint64, tag = "1")]
    input: u64,
    #[prost(uint64, tag = "2")]
    cached_input: u64,
    #[prost(uint64, tag = "3")]
    output: u64,
    #[prost(uint32, tag = "4")]
    input_picos: u32,
    #[prost(uint32, tag = "5")]
    cached_input_picos: u32,
    #[prost(uint32, tag = "6")]
    output_picos: u32,
}

/// What is known once a node has begun to answer.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct ServedBody {
    #[prost(string, optional, tag = "1")]
    region: Option<String>,
    #[prost(uint64, optional, tag = "2")]
    first_token_ms: Option<u64>,
    #[prost(uint64, tag = "3")]
    prompt_tokens: u64,
    #[prost(uint64, tag = "4")]
    cached_tokens: u64,
    #[prost(uint32, tag = "5")]
    resumed: u32,
}

/// The end of a request.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct ClosedBody {
    #[prost(message, optional, tag = "1")]
    served: Option<ServedBody>,
    /// As in a record.
    #[prost(uint32, tag = "2")]
    outcome: u32,
    #[prost(uint64, tag = "3")]
    ended_ms: u64,
    #[prost(uint64, tag = "4")]
    completion_tokens: u64,
    #[prost(uint64, optional, tag = "5")]
    witness: Option<u64>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct TallyBody {
    /// Empty for the row of everything else, as are key, model and version.
    #[prost(string, tag = "1")]
    tenant: String,
    #[prost(string, tag = "2")]
    key: String,
    #[prost(bytes = "vec", tag = "3")]
    version: Vec<u8>,
    #[prost(uint64, tag = "4")]
    hour: u64,
    #[prost(uint64, tag = "5")]
    requests: u64,
    #[prost(uint64, tag = "6")]
    prompt_tokens: u64,
    #[prost(uint64, tag = "7")]
    cached_tokens: u64,
    #[prost(uint64, tag = "8")]
    completion_tokens: u64,
    #[prost(uint64, tag = "9")]
    cost_nanos: u64,
    #[prost(uint64, tag = "10")]
    unpriced: u64,
    #[prost(string, tag = "11")]
    model: String,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadRecord {
    #[error("the record is not a valid protobuf message")]
    Malformed(#[source] prost::DecodeError),
    #[error("the record's {field} is missing or unknown to this release")]
    Field { field: &'static str },
}

fn field(field: &'static str) -> BadRecord {
    BadRecord::Field { field }
}

impl TryFrom<RecordBody> for Record {
    type Error = BadRecord;

    fn try_from(body: RecordBody) -> Result<Self, BadRecord> {
        Ok(Self {
            id: RequestId::from_random(body.id.try_into().map_err(|_| field("id"))?),
            tenant: body.tenant.parse().map_err(|_| field("tenant"))?,
            key: body.key.parse().map_err(|_| field("key"))?,
            model: body.model.parse().map_err(|_| field("model"))?,
            version: version(body.version)?,
            edge: body.edge.parse::<EdgeId>().map_err(|_| field("edge"))?,
            region: body.region.map(|name| name.parse()).transpose().map_err(|_| field("region"))?,
            class: match body.class {
                1 => Priority::Batch,
                2 => Priority::Standard,
                3 => Priority::Interactive,
                _ => return Err(field("class")),
            },
            started_unix_ms: UnixMs(body.started_unix_ms),
            first_token_ms: body.first_token_ms,
            ended_ms: body.ended_ms,
            prompt_tokens: body.prompt_tokens,
            cached_tokens: body.cached_tokens,
            completion_tokens: body.completion_tokens,
            outcome: outcome(body.outcome)?,
            resumed: body.resumed,
            price: body.price.map(|price| Price {
                input: PerMillion::from_parts(price.input, price.input_picos),
                cached_input: PerMillion::from_parts(price.cached_input, price.cached_input_picos),
                output: PerMillion::from_parts(price.output, price.output_picos),
            }),
            witness: body.witness,
            subject: body
                .subject
                .map(TryInto::try_into)
                .transpose()
                .map_err(|_| field("subject"))?
                .map(SubjectId),
            saved_tokens: body.saved_tokens,
            batch: body
                .batch
                .map(TryInto::try_into)
                .transpose()
                .map_err(|_| field("batch"))?
                .map(RequestId::from_random),
            user: body.user.map(TryInto::try_into).transpose().map_err(|_| field("user"))?.map(UserId),
            response: body
                .response
                .map(TryInto::try_into)
                .transpose()
                .map_err(|_| field("response"))?
                .map(RequestId::from_random),
        })
    }
}

impl TryFrom<ServedBody> for Served {
    type Error = BadRecord;

    fn try_from(body: ServedBody) -> Result<Self, BadRecord> {
        Ok(Self {
            region: body.region.map(|name| name.parse()).transpose().map_err(|_| field("region"))?,
            first_token_ms: body.first_token_ms,
            prompt_tokens: body.prompt_tokens,
            cached_tokens: body.cached_tokens,
            resumed: body.resumed,
        })
    }
}

impl TryFrom<ClosedBody> for Closed {
    type Error = BadRecord;

    fn try_from(body: ClosedBody) -> Result<Self, BadRecord> {
        Ok(Self {
            served: body.served.unwrap_or_default().try_into()?,
            outcome: outcome(body.outcome)?,
            ended_ms: body.ended_ms,
            completion_tokens: body.completion_tokens,
            witness: body.witness,
        })
    }
}

impl From<&Tally> for TallyBody {
    fn from(tally: &Tally) -> Self {
        let of = tally.of.as_ref();
        Self {
            tenant: of.map(|of| of.tenant.to_string()).unwrap_or_default(),
            key: of.map(|of| of.key.to_string()).unwrap_or_default(),
            version: of.map(|of| of.version.digest().to_vec()).unwrap_or_default(),
            model: of.map(|of| of.model.to_string()).unwrap_or_default(),
            hour: tally.hour,
            requests: tally.sums.requests,
            prompt_tokens: tally.sums.prompt_tokens,
            cached_tokens: tally.sums.cached_tokens,
            completion_tokens: tally.sums.completion_tokens,
            cost_nanos: tally.sums.cost_nanos,
            unpriced: tally.sums.unpriced_requests,
        }
    }
}

impl TryFrom<TallyBody> for Tally {
    type Error = BadRecord;

    fn try_from(body: TallyBody) -> Result<Self, BadRecord> {
        let of = if body.tenant.is_empty() {
            None
        } else {
            Some(TallyOf {
                tenant: body.tenant.parse().map_err(|_| field("tenant"))?,
                key: body.key.parse::<KeyId>().map_err(|_| field("key"))?,
                model: body.model.parse().map_err(|_| field("model"))?,
                version: version(body.version)?,
            })
        };
        Ok(Self {
            of,
            hour: body.hour,
            sums: Sums {
                requests: body.requests,
                prompt_tokens: body.prompt_tokens,
                cached_tokens: body.cached_tokens,
                completion_tokens: body.completion_tokens,
                cost_nanos: body.cost_nanos,
                unpriced_requests: body.unpriced,
                saved_tokens: 0,
            },
        })
    }
}

pub(super) fn number_of(outcome: Outcome) -> u32 {
    match outcome {
        Outcome::Complete => 1,
        Outcome::CutOff => 2,
        Outcome::ClientGone => 3,
        Outcome::RefusedByEngine => 4,
        Outcome::Failed => 5,
        Outcome::EdgeLost => 6,
        Outcome::Blocked => 7,
    }
}

fn outcome(number: u32) -> Result<Outcome, BadRecord> {
    let found = usize::try_from(number).ok().and_then(|number| Outcome::ALL.get(number.checked_sub(1)?));
    found.copied().ok_or(field("outcome"))
}

fn version(digest: Vec<u8>) -> Result<ModelVersion, BadRecord> {
    Ok(ModelVersion::from_digest(digest.try_into().map_err(|_| field("version"))?))
}
