//! The central allocator: it opens and closes with this voter's leadership, and draws credit of daily and monthly
//! limits from the ledger.

use super::connections::Connections;
use super::{Allocators, Quota};
use ::quota::reserve::{Reserves, Silence};
use ::quota::{Allocator, Ask, CREDIT_MAX, Credit, Grant, Issuer, LimitId, LimitSpec, Window};
use metering::{Command, Reply};
use std::collections::BTreeMap;
use std::time::Duration;
use tracing::{info, warn};
use types::{Draw, UnixMs};

pub(super) struct Central {
    pub(super) connections: Connections,
    /// What to draw from the ledger.
    draws: BTreeMap<LimitId, Ask>,
    reserves: Reserves,
}

impl Quota {
    /// Opens the central allocator when this voter begins to lead, and closes it when that ends.
    pub(super) async fn lead(&self) {
        let mut standing = self.0.metering.standing();
        loop {
            if standing.wait_for(|standing| standing.is_leader).await.is_err() {
                return std::future::pending().await;
            }
            let term = standing.borrow().term;
            let allocator = Allocator::new(Issuer::Central)
                .with_new_after(super::specs::new_after(&self.0.intent))
                .with_members(self.0.metering.members().all.len());
            let connections = Connections::new(allocator);
            self.allocators().central =
                Some(Central { connections, draws: BTreeMap::new(), reserves: Reserves::default() });
            info!(term, "central quota allocator opened");
            let is_over =
                standing.wait_for(|standing| !standing.is_leader || standing.term != term).await.is_err();
            self.close_central();
            info!(term, "central quota allocator closed");
            if is_over {
                return std::future::pending().await;
            }
        }
    }

    fn close_central(&self) {
        let Allocators { own, central, .. } = &mut *self.allocators();
        if let Some(Central { connections, .. }) = central.take() {
            let now = own.now();
            own.allocator.central_closed(&connections.allocator, connections.now(), now);
            let today = raft::now();
            let kind_now = |id: &LimitId| Window::for_limit(id.limit, today).map(Window::kind);
            own.allocator.take_drawn(connections.allocator, kind_now, now);
        }
    }

    /// For each ask, what recorded usage leaves of its day or month, if more was drawn than the limit allows now.
    pub(super) fn overdrawn(&self, asks: &[Ask], specs: &[Option<LimitSpec>]) -> Vec<Option<Credit>> {
        let today = raft::now();
        let unused = |(ask, spec): (&Ask, &Option<LimitSpec>)| {
            let draw = draw_of(ask, (*spec)?, today)?;
            Credit::try_from(self.0.metering.state().unused_if_overdrawn(&draw)?).ok()
        };
        asks.iter().zip(specs).map(unused).collect()
    }

    pub(super) fn tick_central(&self, Central { connections, draws, reserves }: &mut Central) {
        let now = connections.now();
        reserves.set_silent(self.silence(connections).millionths);
        // Without a majority, another voter may lead by now. It issues the credit then, and this one must not.
        let is_confirmed = self.0.metering.leading().is_some_and(|leading| leading.confirmed < CONFIRMED_MAX);
        connections.allocator.withhold(if is_confirmed { 0 } else { 1_000_000 }, now);
        self.find_own_client(connections);
        let (asks, grants) = connections.allocator.tick(now);
        connections.send(grants, None);
        if !asks.is_empty() {
            draws.extend(asks.into_iter().map(|ask| (ask.limit.clone(), ask)));
            self.0.needs_draw.notify_one();
        }
    }

    fn silence(&self, central: &Connections) -> Silence {
        let voters = u32::try_from(self.0.metering.members().voters().len()).unwrap_or(u32::MAX).max(1);
        Silence::in_cluster(voters, central.clients.values().filter_map(|voter| voter.silence))
    }

    /// The hour in which an edge fell silent, if that was under an earlier leader.
    fn inherited_silence_hour(&self) -> Option<u32> {
        let allocators = self.allocators();
        let connections = &allocators.central.as_ref()?.connections;
        let longest = self.silence(connections).longest;
        let began = Duration::from_millis(raft::now().0).saturating_sub(longest);
        if longest > connections.now() + RECONNECTED_WITHIN {
            u32::try_from(began.as_secs() / 3_600).ok()
        } else {
            None
        }
    }

    /// Leaves out of each draw what silent edges may spend, and what others have yet to pay.
    fn keep_reserves(&self, draws: &mut [Draw]) {
        let as_credit = |amount| Credit::try_from(amount).unwrap_or(CREDIT_MAX).min(CREDIT_MAX);
        let silence_hour = self.inherited_silence_hour();
        let before_silence = |draw| match silence_hour {
            Some(hour) => self.0.metering.state().used_before(draw, hour),
            None => self.0.metering.state().drawn_before(draw),
        };
        let drawn = Vec::from_iter(draws.iter().map(before_silence));
        let Allocators { central: Some(Central { reserves, .. }), unpaid, .. } = &mut *self.allocators()
        else {
            return;
        };
        for (draw, drawn) in draws.iter_mut().zip(drawn) {
            let stock = (draw.limit.clone(), draw.window);
            let owed = unpaid.amount(&stock);
            let most = reserves.most(stock, as_credit(draw.most), as_credit(drawn));
            draw.most = most.unsigned_abs().saturating_sub(owed);
        }
    }

    /// Tells the central allocator which of its clients is this voter, unless there is no other voter.
    pub(super) fn find_own_client(&self, central: &mut Connections) {
        let members = self.0.metering.members();
        let own = members.all.get(&self.0.metering.id()).filter(|_| members.voters().len() > 1);
        let own = own.and_then(|own| {
            central.clients.iter().find(|(_, client)| client.name.host_name() == own.server_name)
        });
        central.allocator.set_own_client(own.map(|(client, _)| *client));
    }

    /// Draws credit from the ledger. Whatever is needed during one write is drawn with the next.
    pub(super) async fn draw(&self) {
        loop {
            self.0.needs_draw.notified().await;
            let asks: Vec<Ask> = match &mut self.allocators().central {
                Some(Central { draws, .. }) => {
                    let asks = std::iter::from_fn(|| draws.pop_first()).take(DRAWS_MAX);
                    let asks = asks.map(|(_, ask)| ask).collect();
                    if !draws.is_empty() {
                        self.0.needs_draw.notify_one();
                    }
                    asks
                }
                None => continue,
            };
            let today = raft::now();
            let specs = self.specs(asks.iter().map(|ask| &ask.limit), today);
            let draws =
                asks.iter().zip(specs).filter_map(|(ask, spec)| Some((draw_of(ask, spec?, today)?, spec?)));
            let (mut draws, specs): (Vec<Draw>, Vec<LimitSpec>) = draws.unzip();
            if draws.is_empty() {
                continue;
            }
            self.keep_reserves(&mut draws);
            let amounts = match self.0.metering.write(Command::Draw(draws.clone())).await {
                Ok(Reply::Drawn { amounts }) => amounts,
                Ok(_) => continue,
                // If the write succeeded all the same, its credit is never spent.
                Err(error) => {
                    let error = &error as &dyn std::error::Error;
                    warn!(error, "cannot draw credit of daily and monthly limits from the ledger");
                    continue;
                }
            };
            let mut allocators = self.allocators();
            // If the leadership has changed meanwhile, this credit is lost or goes to the next allocator of this voter.
            let Some(Central { connections, .. }) = &mut allocators.central else { continue };
            let (now, mut grants) = (connections.now(), Vec::new());
            for ((draw, spec), amount) in draws.into_iter().zip(specs).zip(amounts) {
                let credit = Credit::try_from(amount).unwrap_or(0);
                let retry_after = (credit == 0).then_some(EXHAUSTED_RETRY_AFTER);
                let grant = Grant { retry_after, ..Grant::new(draw.limit, credit) };
                grants.extend(connections.allocator.granted(&grant, spec, now));
            }
            connections.send(grants, None);
        }
    }
}

/// What to draw from the ledger for an ask; `None` if the limit is neither daily nor monthly.
fn draw_of(ask: &Ask, spec: LimitSpec, today: UnixMs) -> Option<Draw> {
    let window = Window::for_limit(ask.limit.limit, today)?;
    Some(Draw {
        limit: ask.limit.clone(),
        window: window.number,
        since_hour: window.since_hour(),
        amount: ask.want.max(0).unsigned_abs(),
        most: spec.capacity.unsigned_abs(),
    })
}

/// Less than voters wait before they elect another leader.
const CONFIRMED_MAX: Duration = Duration::from_millis(900);
/// A write of some hundred kilobytes.
const DRAWS_MAX: usize = 1_000;
/// A daily or monthly limit stays used up until its window ends or it is raised.
const EXHAUSTED_RETRY_AFTER: Duration = Duration::from_secs(1);
/// All edges of a voter that has restarted are silent for about this long.
const RECONNECTED_WITHIN: Duration = Duration::from_secs(3);
