//! Whose turn it is when a small limit has too little for all clients.
//!
//! Each grant is owed to the clients in proportion to what they rejected lately, and the client that is owed most is
//! next. So each client rejects the same part of its requests, however far away it is and however often it asks.

use super::ClientId;
use crate::Credit;
use std::collections::BTreeMap;
use std::time::Duration;

/// Empty until a request is rejected.
#[derive(Debug, Default)]
pub(super) struct Turns(BTreeMap<ClientId, Turn>);

#[derive(Debug, Default)]
struct Turn {
    /// What the client's rejected requests needed. It fades with each grant.
    rejected: Credit,
    rejected_at: Duration,
    /// The last need that could not be met.
    need: Credit,
    /// Below zero if the client got more than its part.
    owed: Credit,
}

impl Turns {
    /// A client reports that it rejected requests which needed `credit`.
    pub(super) fn rejected(&mut self, client: ClientId, credit: Credit, now: Duration) {
        if credit > 0 {
            let turn = self.0.entry(client).or_default();
            (turn.rejected, turn.rejected_at) = (turn.rejected.saturating_add(credit), now);
        }
    }

    /// A client's need cannot be met now. That alone gives it a turn, because earlier releases report no rejections.
    pub(super) fn refused(&mut self, client: ClientId, need: Credit, now: Duration) {
        let turn = self.0.entry(client).or_default();
        (turn.need, turn.rejected, turn.rejected_at) = (need, turn.rejected.max(need), now);
    }

    /// `credit` is below zero to take a grant back.
    pub(super) fn granted(&mut self, client: ClientId, credit: Credit) {
        let all: i128 = self.0.values().map(|turn| i128::from(turn.rejected)).sum();
        if all == 0 || credit == 0 {
            return;
        }
        self.0.entry(client).or_default().owed -= credit;
        let most = self.0.values().map(|turn| turn.need).fold(credit.abs(), Credit::max) * OWED_NEEDS_MAX;
        for turn in self.0.values_mut() {
            let part = Credit::try_from(i128::from(credit) * i128::from(turn.rejected) / all).unwrap_or(0);
            turn.owed = (turn.owed + part).clamp(-most, most);
            turn.rejected -= turn.rejected / FADES_IN_GRANTS;
        }
    }

    pub(super) fn owed(&self, client: ClientId) -> Credit {
        self.0.get(&client).map_or(0, |turn| turn.owed)
    }

    /// The credit that `client` has to leave for those whose turn comes first, and whose next requests have not arrived.
    /// Only clients count that are owed more than `grace` of their needs.
    pub(super) fn set_aside(
        &self,
        client: ClientId,
        capacity: Credit,
        grace: Credit,
        now: Duration,
    ) -> Credit {
        let owed = self.owed(client);
        let before = self.0.values().filter(|turn| turn.need > 0 && turn.owed > owed.max(turn.need * grace));
        let kept = |turn: &Turn| {
            let needs = turn.owed.min(capacity / 4) / turn.need;
            match now.saturating_sub(turn.rejected_at) {
                silent if silent < ALL_KEPT_FOR => needs.max(1) * turn.need,
                silent if silent < PART_KEPT_FOR => needs * turn.need,
                _ => 0,
            }
        };
        before.map(kept).fold(0, Credit::saturating_add)
    }

    pub(super) fn retain(&mut self, mut is_kept: impl FnMut(ClientId) -> bool) {
        self.0.retain(|client, _| is_kept(*client));
    }
}

/// A client that stops asking must not save up turns.
const OWED_NEEDS_MAX: Credit = 8;
const FADES_IN_GRANTS: Credit = 16;
/// What is set aside may be the whole bucket, which gains nothing while it is full.
const ALL_KEPT_FOR: Duration = Duration::from_secs(10);
/// A quarter of the bucket costs the other clients some of their burst, and none of their rate.
const PART_KEPT_FOR: Duration = Duration::from_secs(60);
