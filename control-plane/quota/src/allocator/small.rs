//! Serves small limits, whose credit stays at the leader until a request needs it.
//!
//! A client asks again whenever what it waits for changes, without waiting for the last response. Otherwise a request
//! that arrives just after another would need two round trips. Each ask replaces the one before, and the allocator
//! subtracts the grants that are still on their way.

use super::limit_state::{HeldCredit, LimitState, UNANSWERED, Waiting};
use super::{Allocator, Ask, ClientId, Grant, Issuer};
use crate::Credit;
use crate::limit::{Kind, LimitId};
use std::cmp::Reverse;
use std::time::Duration;

/// What a waiting client gets.
enum Decision {
    Grant(Credit),
    Refusal,
    Later,
}

impl Allocator {
    /// Answers the waiting clients in their turns.
    pub(super) fn serve_small(&mut self, limit: &LimitId, now: Duration) -> Vec<(ClientId, Grant)> {
        let (issuer, has_inherited) = (self.issuer, self.has_inherited());
        let Some(state) = self.limits.get_mut(limit) else { return Vec::new() };
        let is_unknown = issuer == Issuer::Central && state.spec.is_rate() && !has_inherited;
        if is_unknown || (state.spec.is_concurrency() && now >= self.lends_until) {
            return Vec::new();
        }
        state.refill(issuer, self.clock.at(now), now);
        let (mut responses, mut queue) = (Vec::new(), std::mem::take(&mut state.waiting));
        while let Some(mut waiting) = {
            let next = (0..queue.len()).min_by_key(|at| Reverse(state.turns.owed(queue[*at].client)));
            next.and_then(|next| queue.remove(next))
        } {
            let Waiting { client, need, .. } = waiting;
            match state.answer(&waiting, issuer, now) {
                Decision::Grant(credit) => {
                    state.bucket.level -= credit;
                    state.turns.granted(client, credit);
                    responses.push((client, credit, None));
                    waiting.want -= credit;
                    if waiting.want > 0 {
                        queue.push_back(Waiting { need: need.min(waiting.want), ..waiting });
                    }
                }
                Decision::Refusal => {
                    state.turns.refused(client, need, now);
                    let need = need.saturating_add(state.set_aside(client, issuer, now));
                    // A short burst would overflow while all clients pause.
                    let need = need.min(state.bucket.level + state.spec.capacity / 8);
                    responses.push((client, 0, Some(state.retry_after(need, issuer, now))));
                }
                Decision::Later => state.waiting.push_back(waiting),
            }
        }
        if state.is_slot_wanted_elsewhere() {
            self.recalled.insert(limit.clone());
        }
        if state.spec.is_rate() {
            responses = self.publish(limit, responses, now);
        }
        let grant = |(client, credit, retry)| (client, self.grant(client, limit, credit, retry, now));
        responses.into_iter().map(grant).collect()
    }
}

impl LimitState {
    /// Takes note of a client's ask. Returns it without what is already on its way to the client.
    pub(super) fn note_small(&mut self, client: ClientId, ask: &Ask, issuer: Issuer, now: Duration) -> Ask {
        self.turns.rejected(client, ask.rejected, now);
        // A grant that came too late was not the client's turn.
        self.turns.granted(client, -ask.late);
        if issuer != Issuer::Central {
            self.rejected = self.rejected.saturating_add(ask.rejected);
            self.late = self.late.saturating_add(ask.late);
            if ask.returned > 0 {
                self.exhausted_until = Duration::ZERO;
            }
            if self.spec.is_concurrency() && self.recalled_until > now && self.bucket.level > 0 {
                // The leader decides who gets a slot that has become free.
                self.borrowed -= std::mem::take(&mut self.bucket.level);
                self.must_report = true;
            }
        }
        let on_its_way = self.clients.get(&client).filter(|_| ask.need > 0).map_or(0, HeldCredit::unseen);
        let want = (ask.want.max(ask.need) - on_its_way).max(0);
        Ask { need: ask.need.min(want), want, ..ask.clone() }
    }

    /// The leader has granted `credit`, for which edges may no longer wait.
    pub(super) fn note_late(&mut self, issuer: Issuer, credit: Credit) {
        if issuer != Issuer::Central && !self.spec.is_split {
            self.late = self.late.saturating_add((credit - self.need_and_want().1).max(0));
        }
    }

    /// What a voter's waiting edges need and want of the leader, unless the leader knows that already.
    pub(super) fn small_ask(&self, now: Duration) -> Option<(Credit, Credit)> {
        let need_and_want = self.need_and_want();
        let is_unanswered = self.asked_parent_at.is_none_or(|asked| now.saturating_sub(asked) > UNANSWERED);
        (need_and_want != self.asked_for || is_unanswered || self.must_report).then_some(need_and_want)
    }

    /// What a voter tells a new leader about this limit before the leader has answered.
    pub(super) fn first_ask(&self, issuer: Issuer, limit: &LimitId, now: Duration) -> Option<Ask> {
        let (need, want) = if self.spec.is_split { (0, 0) } else { self.need_and_want() };
        let excess = self.excess(issuer);
        let is_news = need > 0 || (excess > 0 && self.spec.is_concurrency());
        is_news.then(|| Ask { need, want, excess, demand: self.demand(now), ..Ask::new(limit.clone()) })
    }

    /// The credit that `client` has to leave for others. Slots are not set aside, because a free slot is never refused.
    pub(super) fn set_aside(&self, client: ClientId, issuer: Issuer, now: Duration) -> Credit {
        // While a voter refuses its edges, its own turn at the leader goes unused. So it does that only for an edge that
        // has missed a whole turn.
        let grace = Credit::from(issuer != Issuer::Central);
        if self.spec.is_small_rate() {
            self.turns.set_aside(client, self.spec.capacity, grace, now)
        } else {
            0
        }
    }

    fn need_and_want(&self) -> (Credit, Credit) {
        let Some(least) = self.waiting.iter().map(|waiting| waiting.need).min() else { return (0, 0) };
        let want = self.waiting.iter().fold(0, |sum: Credit, waiting| sum.saturating_add(waiting.want));
        let need = (least - self.bucket.level).max(1);
        (need, (want - self.bucket.level).max(need))
    }

    fn answer(
        &self,
        &Waiting { client, need, want, .. }: &Waiting,
        issuer: Issuer,
        now: Duration,
    ) -> Decision {
        let (level, set_aside) = (self.bucket.level, self.set_aside(client, issuer, now));
        // A voter holds only what requests wait for. What it sets aside stays at the leader.
        let free = if issuer == Issuer::Central { level.saturating_sub(set_aside) } else { level };
        if free >= need {
            return Decision::Grant(if free >= want { want } else { free / need * need });
        }
        let is_refused = match (issuer, self.spec.kind) {
            (Issuer::Central, Kind::Rate) => true,
            // A slot may be on its way back. The edge gives up when none can be any more.
            (Issuer::Central, Kind::Concurrency) => false,
            (Issuer::Central, Kind::Period { .. }) => self.exhausted_until > now,
            (Issuer::Voter { .. }, _) => {
                self.is_exhausted(issuer, need - level, now)
                    || (set_aside > 0 && level + self.elsewhere.level - need < set_aside)
            }
        };
        if is_refused { Decision::Refusal } else { Decision::Later }
    }

    /// A client waits for a slot that another one would pass on to its own next request.
    fn is_slot_wanted_elsewhere(&self) -> bool {
        let is_held_by_other = |waiting: &Waiting| {
            self.clients.iter().any(|(client, held)| *client != waiting.client && held.unspent() > 0)
        };
        self.spec.is_concurrency() && self.waiting.iter().any(is_held_by_other)
    }
}
