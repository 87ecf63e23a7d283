//! A simulated world: edges with their stores, the allocators of their voters and of the leader, and requests, from one
//! seed. All of them are the real code, and so is a Redis server. Time is simulated, unless a test paces it.

use crate::quota::charge::Charge;
#[cfg(feature = "redis")]
use crate::quota::redis::Redis;
use crate::quota::store::{Claim, Conditions, QuotaStore, Store};
use crate::quota::waiting::Waiting;
use crate::tenant_table::TenantEntry;
use ::quota::{
    Allocator, Ask, ClientId, Contact, Credit, Grant, Issuer, LimitId, LimitSpec, Share, Shortage, Subject,
};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use types::intent::Limit;
use types::{TenantName, UnixMs};

pub(crate) const MS: Duration = Duration::from_millis(1);
pub(crate) const SECOND: Duration = Duration::from_secs(1);

/// What one request reserves and uses of each limit.
pub(crate) type Needs = Vec<(Credit, Credit)>;

enum Event {
    EdgeTick(usize),
    VoterTick(usize),
    AsksVoter { edge: usize, seen: u64, asks: Vec<Ask> },
    AsksLeader { voter: usize, seen: u64, asks: Vec<Ask> },
    GrantsEdge { edge: usize, grants: Vec<Grant> },
    GrantsVoter { voter: usize, grants: Vec<Grant> },
    Request { edge: usize, needs: Needs },
    GivesUp { edge: usize, number: u64 },
    Settles { edge: usize, needs: Needs },
}

struct Edge {
    store: Store,
    contact: Contact,
    entry: Arc<TenantEntry>,
    seen: u64,
    waiting: Vec<(u64, Duration, Needs, Waiting)>,
}

pub(crate) struct World {
    pub(crate) now: Duration,
    pub(crate) rng: fastrand::Rng,
    tenant: TenantName,
    pub(crate) limits: Vec<(LimitId, LimitSpec)>,
    /// The limits were deleted, which only edges do not know yet.
    pub(crate) deleted: bool,
    /// By time, and then in the order in which they were added.
    events: BTreeMap<(Duration, u64), Event>,
    number: u64,
    edges: Vec<Edge>,
    voters: Vec<(Allocator, u64)>,
    central: Allocator,
    edges_per_voter: usize,
    /// When the world began, if it runs on tokio's clock.
    pub(crate) paced: Option<Instant>,
    /// When and at which edge a request was admitted, and what it used of each limit.
    pub(crate) admitted: Vec<(Duration, usize, Vec<Credit>)>,
    pub(crate) refused: Vec<Duration>,
    /// The longest time that a request waited for its store.
    pub(crate) slowest: Duration,
}

impl World {
    pub(crate) fn new(
        seed: u64,
        voters: usize,
        edges_per_voter: usize,
        limits: &[(Limit, LimitSpec)],
        store: &dyn Fn(usize) -> Store,
    ) -> Self {
        let tenant: TenantName = "acme".parse().unwrap();
        let limit = |(limit, spec): &(Limit, LimitSpec)| {
            (LimitId { tenant: tenant.clone(), subject: Subject::Tenant, limit: *limit }, *spec)
        };
        let edge = |edge: usize| Edge {
            store: store(edge / edges_per_voter),
            contact: Contact::new(Share::default()),
            entry: Arc::default(),
            seen: 0,
            waiting: Vec::new(),
        };
        let of = u32::try_from(voters).unwrap();
        let mut world = Self {
            now: Duration::ZERO,
            rng: fastrand::Rng::with_seed(seed),
            limits: limits.iter().map(limit).collect(),
            tenant,
            deleted: false,
            events: BTreeMap::new(),
            number: 0,
            edges: (0..voters * edges_per_voter).map(edge).collect(),
            voters: (0..voters).map(|_| (Allocator::new(Issuer::Voter { of }), 0)).collect(),
            central: Allocator::new(Issuer::Central),
            edges_per_voter,
            paced: None,
            admitted: Vec::new(),
            refused: Vec::new(),
            slowest: Duration::ZERO,
        };
        for edge in 0..world.edges.len() {
            let after = Duration::from_micros(world.rng.u64(0..100_000));
            world.push(after, Event::EdgeTick(edge));
        }
        for voter in 0..voters {
            world.push(MS, Event::VoterTick(voter));
        }
        world
    }

    pub(crate) fn request(&mut self, after: Duration, edge: usize, needs: Needs) {
        self.push(after, Event::Request { edge, needs });
    }

    pub(crate) async fn run(&mut self, until: Duration) {
        while self.events.first_key_value().is_some_and(|((at, _), _)| *at <= until) {
            let ((at, _), event) = self.events.pop_first().unwrap();
            self.reach(at).await;
            self.happen(event).await;
        }
        self.reach(until).await;
    }

    async fn reach(&mut self, at: Duration) {
        self.now = match self.paced {
            Some(began) => {
                tokio::time::sleep_until(began + at).await;
                began.elapsed().max(at)
            }
            None => at,
        };
    }

    async fn happen(&mut self, event: Event) {
        let now = self.now;
        match event {
            Event::EdgeTick(edge) => {
                self.push(MS * 100, Event::EdgeTick(edge));
                #[cfg(feature = "redis")]
                if let (Store::Redis(redis), None) = (&self.edges[edge].store, self.paced) {
                    // In a paced world, the store's own loop does this.
                    redis.connect_if_lost().await;
                    redis.sync(vec![(self.tenant.clone(), self.edges[edge].entry.clone())], now).await;
                }
                self.edge_asks(edge, true);
            }
            Event::VoterTick(voter) => {
                self.push(MS * 50, Event::VoterTick(voter));
                self.voter_asks(voter, true);
                let (_, replies) = self.central.tick(now);
                self.send_to_voters(replies);
            }
            Event::AsksVoter { edge, seen, asks } => {
                let (voter, client) = (edge / self.edges_per_voter, ClientId(edge as u64));
                let mut replies = Vec::new();
                for ask in &asks {
                    match self.spec(&ask.limit) {
                        Some(spec) => replies.extend(self.voters[voter].0.ask(client, seen, ask, spec, now)),
                        None => {
                            let retry_after = Some(MS * 500);
                            let limit = ask.limit.clone();
                            replies.push((client, Grant { retry_after, ..Grant::new(limit, 0) }));
                        }
                    }
                }
                self.push(MS / 2, Event::GrantsEdge { edge, grants: Vec::new() });
                self.send_to_edges(replies);
                self.voter_asks(voter, false);
            }
            Event::AsksLeader { voter, seen, asks } => {
                let mut replies = Vec::new();
                for ask in &asks {
                    if let Some(spec) = self.spec(&ask.limit) {
                        replies.extend(self.central.ask(ClientId(voter as u64), seen, ask, spec, now));
                    }
                }
                let recalls = self.central.recalls(now);
                self.send_to_voters(replies);
                for voter in 0..self.voters.len() {
                    self.push(self.to_leader(voter), Event::GrantsVoter { voter, grants: recalls.clone() });
                }
            }
            Event::GrantsVoter { voter, grants } => {
                let mut replies = Vec::new();
                for grant in grants {
                    let Some(spec) = self.spec(&grant.limit) else { continue };
                    let (allocator, seen) = &mut self.voters[voter];
                    *seen += u64::from(grant.recall.is_none());
                    replies.extend(allocator.granted(&grant, spec, now));
                }
                self.send_to_edges(replies);
                self.voter_asks(voter, false);
            }
            Event::GrantsEdge { edge, grants } => {
                let Edge { contact, entry, seen, .. } = &mut self.edges[edge];
                contact.received(None, now);
                for grant in &grants {
                    *seen += 1;
                    let scope = (grant.limit.subject.clone(), grant.limit.limit);
                    if let Some(bucket) = entry.quota().buckets().get_mut(&scope) {
                        let spec = bucket.spec;
                        bucket.local.granted(grant, &spec, now);
                    }
                }
                if !grants.is_empty() {
                    self.serve(edge).await;
                }
            }
            Event::Request { edge, needs } => {
                match self.take(edge, &needs, now).await {
                    None => self.admit(edge, needs),
                    Some((short, Shortage::Ask)) => {
                        self.number += 1;
                        let number = self.number;
                        let mut request = Waiting::new(self.edges[edge].entry.clone(), now);
                        request.register(&self.charges(&needs), short);
                        self.edges[edge].waiting.push((number, now, needs, request));
                        self.push(MS * 300, Event::GivesUp { edge, number });
                        self.edge_asks(edge, false);
                    }
                    Some(_) => self.refused.push(self.now),
                };
            }
            Event::GivesUp { edge, number } => {
                let waiting = &mut self.edges[edge].waiting;
                if let Some(at) = waiting.iter().position(|waiting| waiting.0 == number) {
                    waiting.remove(at);
                    self.refused.push(now);
                }
            }
            Event::Settles { edge, needs } => {
                let entry = self.edges[edge].entry.clone();
                let mut is_awaited = false;
                for ((id, spec), (need, used)) in self.limits.iter().zip(needs) {
                    if let Some(bucket) = entry.quota().buckets().get_mut(&(id.subject.clone(), id.limit)) {
                        bucket.local.end(need, used, spec);
                        is_awaited |= bucket.local.can_serve_waiting();
                    }
                }
                if is_awaited {
                    self.serve(edge).await;
                }
            }
        }
    }

    fn charges(&self, needs: &Needs) -> Vec<Charge> {
        let charge = |((id, spec), (need, _)): (&(LimitId, LimitSpec), &(Credit, Credit))| Charge {
            scope: (id.subject.clone(), id.limit),
            spec: *spec,
            need: *need,
            is_waived: false,
        };
        self.limits.iter().zip(needs).map(charge).collect()
    }

    async fn take(&mut self, edge: usize, needs: &Needs, arrived: Duration) -> Option<(usize, Shortage)> {
        let charges = self.charges(needs);
        let Edge { store, contact, entry, .. } = &self.edges[edge];
        let mut claim =
            Claim { tenant: &self.tenant, quota: entry.quota(), charges, fails_open: false, arrived };
        let (began, left) = (Instant::now(), MS * 300);
        let denied = store.take(&mut claim, Conditions { contact: *contact, now: self.now, left }).await;
        self.slowest = self.slowest.max(began.elapsed());
        denied
    }

    fn admit(&mut self, edge: usize, needs: Needs) {
        self.admitted.push((self.now, edge, needs.iter().map(|(_, used)| *used).collect()));
        if needs.iter().any(|(need, used)| need != used) {
            self.push(MS * 150, Event::Settles { edge, needs });
        }
    }

    /// Waiting requests try again, and ask for what is still missing.
    async fn serve(&mut self, edge: usize) {
        for (number, arrived, needs, mut request) in std::mem::take(&mut self.edges[edge].waiting) {
            match self.take(edge, &needs, arrived).await {
                None => self.admit(edge, needs),
                Some((short, Shortage::Ask)) => {
                    request.register(&self.charges(&needs), short);
                    self.edges[edge].waiting.push((number, arrived, needs, request));
                }
                Some(_) => self.refused.push(self.now),
            }
        }
        if !self.edges[edge].waiting.is_empty() {
            self.edge_asks(edge, false);
        }
    }

    fn edge_asks(&mut self, edge: usize, also_idle: bool) {
        let asks =
            self.edges[edge].entry.quota().asks(&self.tenant, &self.edges[edge].contact, self.now, UnixMs(0));
        if also_idle || !asks.is_empty() {
            let seen = self.edges[edge].seen;
            self.push(MS / 2, Event::AsksVoter { edge, seen, asks });
        }
    }

    fn voter_asks(&mut self, voter: usize, also_idle: bool) {
        let (allocator, seen) = &mut self.voters[voter];
        let (seen, (asks, replies)) = (*seen, allocator.tick(self.now));
        if also_idle || !asks.is_empty() {
            self.push(self.to_leader(voter), Event::AsksLeader { voter, seen, asks });
        }
        self.send_to_edges(replies);
    }

    fn send_to_edges(&mut self, replies: Vec<(ClientId, Grant)>) {
        for (ClientId(edge), grant) in replies {
            self.push(MS / 2, Event::GrantsEdge { edge: edge as usize, grants: vec![grant] });
        }
    }

    fn send_to_voters(&mut self, replies: Vec<(ClientId, Grant)>) {
        for (ClientId(voter), grant) in replies {
            let voter = voter as usize;
            self.push(self.to_leader(voter), Event::GrantsVoter { voter, grants: vec![grant] });
        }
    }

    /// The first voter leads.
    fn to_leader(&self, voter: usize) -> Duration {
        if voter == 0 { MS / 10 } else { MS * 40 }
    }

    fn spec(&self, id: &LimitId) -> Option<LimitSpec> {
        self.limits.iter().find(|(limit, _)| limit == id && !self.deleted).map(|(_, spec)| *spec)
    }

    fn push(&mut self, after: Duration, event: Event) {
        self.number += 1;
        self.events.insert((self.now + after, self.number), event);
    }

    /// What was used of a limit in that time, over what it allows.
    pub(crate) fn ratio(&self, limit: usize, from: Duration, until: Duration) -> f64 {
        let used = |(at, _, used): &(Duration, usize, Vec<Credit>)| {
            if (from..until).contains(at) { used[limit] as f64 } else { 0.0 }
        };
        let used: f64 = self.admitted.iter().map(used).sum();
        let per_minute = self.limits[limit].1.per_minute as f64;
        used / (per_minute * (until - from).as_secs_f64() / 60.0)
    }

    /// The largest amount in units by which any window had more than a bucket of that size gives.
    pub(crate) fn beyond(&self, limit: usize, bucket: Credit) -> f64 {
        let (bucket, per_minute) = (bucket as f64, self.limits[limit].1.per_minute as f64 / 1e6);
        let (mut level, mut at, mut worst) = (bucket, Duration::ZERO, 0.0_f64);
        for (when, _, used) in &self.admitted {
            level = (level + (*when - at).as_secs_f64() * per_minute / 60.0 * 1e6).min(bucket)
                - used[limit] as f64;
            at = *when;
            worst = worst.max(-level);
        }
        (worst - 100.0) / 1e6
    }
}

/// For tests of faulty servers.
#[cfg(feature = "redis")]
impl World {
    pub(crate) fn redis(&self) -> impl Iterator<Item = &Arc<Redis>> {
        self.edges.iter().filter_map(|edge| match &edge.store {
            Store::Redis(redis) => Some(redis),
            Store::Embedded(_) => None,
        })
    }

    pub(crate) fn entry(&self, edge: usize) -> Arc<TenantEntry> {
        self.edges[edge].entry.clone()
    }

    pub(crate) fn tenant(&self) -> TenantName {
        self.tenant.clone()
    }
}
