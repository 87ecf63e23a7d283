//! Reads and erases usage, for operators.

use super::hedge::ASK_MAX;
use super::{HEDGE_AFTER, MESSAGE_BYTES_MAX, Operator, OperatorError, all};
use proto::v1::metering_client::MeteringClient;
use proto::{BadMessage, v1};
use std::ops::Range;
use std::str::FromStr;
use std::time::Duration;
use tonic::Status;
use types::roll_up::Sums;
use types::spending::SpentLine;
use types::{KeyId, TenantName};

pub use types::usage::{Group, KeyHistory, Question, Usage};

impl Operator {
    /// Includes every roll-up that was acknowledged before this call. A long result is read in pages of tenants, each
    /// with a timeout of its own, so later tenants may have later roll-ups too.
    pub async fn usage(&self, question: &Question) -> Result<Usage, OperatorError> {
        let (mut usage, mut after) = self.usage_page(question, String::new()).await?;
        while let Some(tenant) = after {
            let page;
            (page, after) = self.usage_page(question, tenant).await?;
            usage = joined(usage, page);
            if usage.groups.len() > GROUPS_MAX {
                let text = format!(
                    "the result has more than {GROUPS_MAX} rows; choose a shorter period or group by fewer fields"
                );
                return Err(OperatorError::Denied(Status::out_of_range(text)));
            }
        }
        Ok(usage)
    }

    /// Also returns the tenant after which the next page begins.
    async fn usage_page(
        &self,
        question: &Question,
        after: String,
    ) -> Result<(Usage, Option<String>), OperatorError> {
        let request = v1::UsageRequest {
            after_tenant: Some(after),
            tenant: question.tenant.as_ref().map(ToString::to_string),
            key: question.key.map(|key| key.to_string()),
            from_hour: question.hours.start,
            to_hour: question.hours.end,
            by: question.by.iter().map(|by| v1::UsageDimension::from(*by).into()).collect(),
        };
        let replies = self
            .ask(SUMMING_MAX, |channel| {
                let mut client = MeteringClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
                let request = request.clone();
                async move { all(client.usage(request).await?.into_inner()).await }
            })
            .await?;
        let after = replies.first().and_then(|first| first.continues_after.clone());
        Ok((join_replies(replies)?, after))
    }

    /// What the fleet has cost on these days since 1970.
    pub async fn spending(&self, days: Range<u32>) -> Result<Vec<SpentLine>, OperatorError> {
        let request = v1::SpendingRequest { from_day: days.start, to_day: days.end };
        let ask = |channel| async move {
            all(MeteringClient::new(channel).spending(request).await?.into_inner()).await
        };
        let mut lines = Vec::new();
        for reply in self.ask(SUMMING_MAX, ask).await? {
            lines.extend(proto::json::parse::<Vec<SpentLine>>("lines", &reply.lines)?);
        }
        Ok(lines)
    }

    /// In the order of `keys`. Voters answer fastest if the keys of each tenant are together.
    pub async fn key_histories(&self, keys: &[KeyId]) -> Result<Vec<KeyHistory>, OperatorError> {
        let mut histories = Vec::new();
        for keys in keys.chunks(KEYS_MAX) {
            let request = v1::KeysRequest { keys: keys.iter().map(ToString::to_string).collect() };
            let ask = |channel| {
                let request = request.clone();
                async move { MeteringClient::new(channel).keys(request).await }
            };
            for v1::KeyHistory { created_by, last_used_hour } in
                self.ask(HEDGE_AFTER, ask).await?.into_inner().keys
            {
                histories.push(KeyHistory { created_by: parsed("created_by", created_by)?, last_used_hour });
            }
        }
        Ok(histories)
    }

    /// Deletes part of a tenant's usage and returns how many rows that were. Call it again until it returns 0. A call
    /// that was repeated at another voter may have deleted more rows than it returns.
    pub async fn erase(&self, tenant: &TenantName) -> Result<u64, OperatorError> {
        let request = v1::EraseRequest { tenant: tenant.to_string() };
        let erase = |channel| {
            let request = request.clone();
            async move { MeteringClient::new(channel).erase(request).await }
        };
        Ok(self.ask(SUMMING_MAX, erase).await?.into_inner().rows)
    }
}

/// A group may be in both, unless the groups are by tenant.
fn joined(mut usage: Usage, page: Usage) -> Usage {
    usage.totals.add(&page.totals);
    usage.groups.extend(page.groups);
    usage.groups.sort_by(|one, other| one.0.cmp(&other.0));
    usage.groups.dedup_by(|(group, sums), (kept, total)| {
        if group == kept {
            total.add(sums);
        }
        group == kept
    });
    // Old usage may have been summed up meanwhile.
    Usage { totals: usage.totals, groups: usage.groups, ..page }
}

fn join_replies(replies: Vec<v1::UsageReply>) -> Result<Usage, BadMessage> {
    let first = replies.first().ok_or_else(|| BadMessage::missing("the first reply"))?;
    let v1::UsageReply { revision, hourly_from, daily_from, kept_from, .. } = *first;
    let totals = first.totals.ok_or_else(|| BadMessage::missing("totals"))?.into();
    let reservations = if first.reservations.is_empty() {
        Vec::new()
    } else {
        proto::json::parse("reservations", &first.reservations)?
    };
    let groups = replies.into_iter().flat_map(|reply| reply.groups).map(group);
    Ok(Usage {
        revision,
        totals,
        hourly_from,
        daily_from,
        kept_from,
        groups: groups.collect::<Result<_, _>>()?,
        reservations,
    })
}

fn group(wire: v1::UsageGroup) -> Result<(Group, Sums), BadMessage> {
    let sums = wire.sums.ok_or_else(|| BadMessage::missing("sums"))?.into();
    let group = Group {
        day: wire.day,
        hour: wire.hour,
        tenant: parsed("tenant", wire.tenant)?,
        key: parsed("key", wire.key)?,
        model: parsed("model", wire.model)?,
        version: parsed("version", wire.version)?,
        region: parsed("region", wire.region)?,
        user: parsed("user", wire.user)?,
        mode: wire
            .mode
            .and_then(|name| types::roll_up::Mode::ALL.into_iter().find(|mode| mode.as_str() == name)),
    };
    Ok((group, sums))
}

fn parsed<T: FromStr<Err: std::fmt::Display>>(
    field: &str,
    text: Option<String>,
) -> Result<Option<T>, BadMessage> {
    text.map(|text| text.parse().map_err(|error| BadMessage::malformed(field, error))).transpose()
}

/// A large ledger takes a second or two to sum up; the rest of the time is for another voter.
const SUMMING_MAX: Duration = ASK_MAX.saturating_sub(Duration::from_secs(3));
/// Two for each of a million tenants. A report of that many takes about a gigabyte.
const GROUPS_MAX: usize = 2_000_000;
/// For one call.
pub const KEYS_MAX: usize = 10_000;
