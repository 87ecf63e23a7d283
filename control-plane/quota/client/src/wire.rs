//! Converts asks, grants and levels to and from their messages.

use proto::v1;
use quota::drawn::{Drawn, DrawnPage};
use quota::reserve::SilenceReport;
use quota::{Ask, Credit, Grant, Levels, LimitId, Message, Report, Share, Unlisted};
use std::time::Duration;
use types::UnixMs;

/// `None` if the message is invalid.
pub fn ask_from_wire(wire: &v1::QuotaAsk) -> Option<Ask> {
    let credit = |amount: u64| Credit::try_from(amount).unwrap_or(quota::CREDIT_MAX).min(quota::CREDIT_MAX);
    Some(Ask {
        limit: LimitId::try_from(wire.limit.as_ref()?).ok()?,
        need: credit(wire.need),
        want: credit(wire.want),
        demand: credit(wire.demand),
        excess: credit(wire.excess),
        returned: credit(wire.returned),
        given: credit(wire.given),
        rejected: credit(wire.rejected),
        late: credit(wire.late),
    })
}

pub fn report_from_wire(wire: &v1::QuotaReport) -> Report {
    Report { levels: wire.levels.as_ref().map(levels_from_wire), lists_slots: wire.lists_slots }
}

pub fn message_to_wire(message: &Message, number: u64, share: Option<Share>) -> v1::QuotaGrants {
    v1::QuotaGrants {
        grants: message.grants.iter().map(grant_to_wire).collect(),
        number,
        share_millionths: share.map(|share| share.millionths),
        voters: share.map_or(0, |share| share.voters),
        round_trip_ms: to_ms(message.round_trip),
        levels: message.levels.as_ref().map(levels_to_wire),
        drawn: None,
    }
}

pub(super) fn amount_to_wire((limit, drawn): &(LimitId, Drawn)) -> v1::QuotaDrawn {
    v1::QuotaDrawn { limit: Some(limit.into()), window: drawn.window, amount: unsigned(drawn.amount) }
}

/// `None` if the message is invalid.
pub fn amount_from_wire(wire: &v1::QuotaDrawn) -> Option<(LimitId, Drawn)> {
    let amount = Credit::try_from(wire.amount).unwrap_or(Credit::MAX).min(quota::CREDIT_MAX);
    Some((LimitId::try_from(wire.limit.as_ref()?).ok()?, Drawn { window: wire.window, amount }))
}

pub fn drawn_to_wire(page: &DrawnPage) -> v1::QuotaDrawnPage {
    v1::QuotaDrawnPage {
        limits: page.limits.iter().map(amount_to_wire).collect(),
        is_first: page.is_first,
        is_last: page.is_last,
    }
}

pub(super) fn drawn_from_wire(wire: &v1::QuotaDrawnPage) -> DrawnPage {
    DrawnPage {
        limits: wire.limits.iter().filter_map(amount_from_wire).collect(),
        is_first: wire.is_first,
        is_last: wire.is_last,
    }
}

pub(super) fn message_from_wire(wire: &v1::QuotaGrants) -> (Message, Option<Share>) {
    let message = Message {
        // Credit of a grant that cannot be read is never spent.
        grants: wire.grants.iter().filter_map(grant_from_wire).collect(),
        round_trip: from_ms(wire.round_trip_ms),
        levels: wire.levels.as_ref().map(levels_from_wire),
    };
    (message, wire.share_millionths.map(|millionths| Share { millionths, voters: wire.voters }))
}

pub(super) fn report_to_wire(report: &Report) -> v1::QuotaReport {
    v1::QuotaReport { levels: report.levels.as_ref().map(levels_to_wire), lists_slots: report.lists_slots }
}

fn levels_to_wire(levels: &Levels) -> v1::QuotaLevels {
    let level = |(limit, refilled): &(LimitId, Duration)| v1::QuotaLevel {
        limit: Some(limit.into()),
        refilled_ms: to_ms(*refilled),
    };
    v1::QuotaLevels {
        number: levels.number,
        limits: levels.limits.iter().map(level).collect(),
        unlisted_refilled_ms: levels.unlisted.map(|unlisted| to_ms(unlisted.refilled)),
        new_after_unix_ms: levels.unlisted.map_or(0, |unlisted| unlisted.new_after.0),
    }
}

fn levels_from_wire(wire: &v1::QuotaLevels) -> Levels {
    let level = |level: &v1::QuotaLevel| {
        Some((LimitId::try_from(level.limit.as_ref()?).ok()?, from_ms(level.refilled_ms)))
    };
    let unlisted = |ms| Unlisted { refilled: from_ms(ms), new_after: UnixMs(wire.new_after_unix_ms) };
    Levels {
        number: wire.number,
        limits: wire.limits.iter().filter_map(level).collect(),
        unlisted: wire.unlisted_refilled_ms.map(unlisted),
    }
}

fn grant_to_wire(grant: &Grant) -> v1::QuotaGrant {
    let ms = |wait| to_ms(wait).max(1);
    v1::QuotaGrant {
        limit: Some((&grant.limit).into()),
        credit: unsigned(grant.credit),
        left: unsigned(grant.left),
        dry_ms: grant.retry_after.map(ms),
        call_ms: grant.recall.map(ms),
        call_all: grant.recalls_all,
    }
}

pub(super) fn ask_to_wire(ask: &Ask) -> v1::QuotaAsk {
    v1::QuotaAsk {
        limit: Some((&ask.limit).into()),
        need: unsigned(ask.need),
        want: unsigned(ask.want),
        demand: unsigned(ask.demand),
        excess: unsigned(ask.excess),
        returned: unsigned(ask.returned),
        given: unsigned(ask.given),
        rejected: unsigned(ask.rejected),
        late: unsigned(ask.late),
    }
}

fn grant_from_wire(wire: &v1::QuotaGrant) -> Option<Grant> {
    Some(Grant {
        limit: LimitId::try_from(wire.limit.as_ref()?).ok()?,
        credit: Credit::try_from(wire.credit).ok()?.min(quota::CREDIT_MAX),
        left: Credit::try_from(wire.left).unwrap_or(quota::CREDIT_MAX).min(quota::CREDIT_MAX),
        retry_after: wire.dry_ms.map(from_ms),
        recall: wire.call_ms.map(from_ms),
        recalls_all: wire.call_all,
    })
}

/// A message that says only this.
pub(super) fn silence_to_wire(SilenceReport { own, all }: SilenceReport) -> v1::QuotaAsks {
    v1::QuotaAsks {
        silent_millionths: own.millionths,
        silent_ms: to_ms(own.longest),
        all_silent_millionths: all.millionths,
        all_silent_ms: to_ms(all.longest),
        ..v1::QuotaAsks::default()
    }
}

pub(super) fn to_ms(time: Duration) -> u32 {
    u32::try_from(time.as_millis()).unwrap_or(u32::MAX)
}

fn from_ms(ms: u32) -> Duration {
    Duration::from_millis(ms.into())
}

fn unsigned(credit: Credit) -> u64 {
    credit.max(0).unsigned_abs()
}
