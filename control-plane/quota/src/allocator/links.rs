//! What an allocator exchanges with its clients and its parent besides asks and grants: round trips, levels, reports.

use super::succession::{REPORTED_WITHIN, Report};
use super::{Allocator, Ask, ClientId, Grant, Issuer};
use crate::mirror::{Levels, Mirror};
use crate::wait::WAIT_MAX;
use std::collections::BTreeMap;
use std::time::Duration;

/// What a client's message says besides its asks.
#[derive(Debug, Clone, Default)]
pub struct Receipt {
    /// How long the last message that the client has received and this one were on their way together.
    pub round_trip: Option<Duration>,
    /// The number of the last levels that it has received; `None` from earlier releases, which keep no copy.
    pub levels_seen: Option<u64>,
    /// Only in a voter's first message.
    pub report: Option<Report>,
}

/// An allocator's message to one client.
#[derive(Debug, Clone, Default)]
pub struct Message {
    pub grants: Vec<Grant>,
    /// The longest round trip between the leader and a client, as far as the allocator knows.
    pub round_trip: Duration,
    /// In each message of a leader, unless it runs an earlier release.
    pub levels: Option<Levels>,
}

/// The connection to one client.
#[derive(Debug, Default)]
pub(super) struct Link {
    /// The number of grants that it was sent.
    pub(super) sent: u64,
    round_trip: Duration,
    pub(super) reported: Option<Reported>,
    /// It was sent all levels, so changes are enough from now on.
    is_in_step: bool,
}

/// What a client's [`Report`] contained.
#[derive(Debug, Clone, Copy)]
pub(super) struct Reported {
    pub(super) has_levels: bool,
    pub(super) lists_slots: bool,
}

impl Allocator {
    /// Handles the rest of a client's message, after its asks. Returns the grants to send now.
    pub fn received(&mut self, client: ClientId, receipt: &Receipt, now: Duration) -> Vec<(ClientId, Grant)> {
        let link = self.links.entry(client).or_default();
        link.round_trip = receipt.round_trip.unwrap_or(link.round_trip);
        if self.issuer != Issuer::Central {
            return Vec::new();
        }
        let mut grants = Vec::new();
        if link.reported.is_none() {
            let blank = Report::default();
            let report = receipt.report.as_ref().unwrap_or(&blank);
            let has_levels = report.levels.as_ref().is_some_and(|levels| levels.unlisted.is_some());
            link.reported = Some(Reported { has_levels, lists_slots: report.lists_slots });
            self.merge_report(report, now);
            self.take_over(now);
            grants = self.serve_all(now);
        }
        if self.succession.own != Some(client) {
            // A voter without a copy is as good as a witness: it cannot report a level that is too high.
            grants.extend(self.witnessed(receipt.levels_seen.unwrap_or(u64::MAX), now));
        }
        grants
    }

    /// The messages that carry `grants`, recalls and levels, one for each client. The client that has just `asked` gets
    /// one in any case.
    pub fn messages(
        &mut self,
        grants: Vec<(ClientId, Grant)>,
        asked: Option<ClientId>,
        now: Duration,
    ) -> BTreeMap<ClientId, Message> {
        let mut messages: BTreeMap<ClientId, Message> =
            asked.into_iter().map(|client| (client, Message::default())).collect();
        for (client, grant) in grants {
            messages.entry(client).or_default().grants.push(grant);
        }
        let (recalls, changed) = (self.recalls(now), self.changed_levels());
        if !recalls.is_empty() || !changed.limits.is_empty() {
            for client in self.links.keys() {
                messages.entry(*client).or_default().grants.extend(recalls.iter().cloned());
            }
        }
        let (round_trip, has_inherited) = (self.round_trip(), self.has_inherited());
        for (client, message) in &mut messages {
            message.round_trip = round_trip;
            if self.issuer != Issuer::Central {
                continue;
            }
            let link = self.links.entry(*client).or_default();
            let is_due = has_inherited && !std::mem::replace(&mut link.is_in_step, true);
            let all = self.mirror.as_ref().filter(|_| is_due).and_then(|mirror| mirror.levels(now));
            let levels = all.map_or_else(|| changed.clone(), |all| Levels { number: changed.number, ..all });
            message.levels = Some(levels);
        }
        messages
    }

    /// Handles the rest of the parent's message, before its grants.
    pub fn parent_told(&mut self, round_trip: Duration, levels: Option<&Levels>, now: Duration) {
        self.parent_round_trip = round_trip;
        match (levels, &mut self.mirror) {
            // This leader grants credit without sending levels.
            (None, _) => self.mirror = None,
            (Some(Levels { limits, unlisted: None, .. }), Some(mirror)) => mirror.update(limits, now),
            (Some(levels), _) => self.mirror = Mirror::from_levels(levels, now),
        }
    }

    /// A voter's first message to a leader. It returns no credit, because the call may fail. It already asks for what
    /// requests wait for, which saves them a round trip.
    pub fn report(&self, now: Duration) -> (Vec<Ask>, Report) {
        let asks = self.limits.iter().filter_map(|(limit, state)| state.first_ask(self.issuer, limit, now));
        let levels = self.mirror.as_ref().and_then(|mirror| mirror.levels(now));
        // After a restart, edges need a while to bring their slots back.
        let lists_slots = self.serves_since.is_some_and(|since| now >= since + REPORTED_WITHIN);
        (asks.collect(), Report { levels, lists_slots })
    }

    /// The farthest client counts, because a slot may have to come back from there. While the leader changes, requests
    /// wait as long as they may.
    fn round_trip(&self) -> Duration {
        let farthest = self.links.values().map(|link| link.round_trip).max().unwrap_or_default();
        match self.issuer {
            Issuer::Central if self.succession.knows_slots => farthest,
            Issuer::Voter { .. } if !self.is_orphan => self.parent_round_trip + farthest,
            Issuer::Central | Issuer::Voter { .. } => WAIT_MAX,
        }
    }
}
