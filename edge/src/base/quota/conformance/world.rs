//! A simulated world: edges with their stores, the allocators of their voters and of the leader, and requests, from one
//! seed. All of them are the real code, and so is a Redis server. Time is simulated, unless a test paces it.

use crate::base::quota::charge::Charge;
#[cfg(feature = "redis")]
use crate::base::quota::redis::Redis;
use crate::base::quota::store::{Claim, Conditions, QuotaStore, Store};
use crate::base::quota::waiting::Waiting;
use crate::base::tenant_table::TenantEntry;
use ::quota::{Contact, Credit, LimitId, LimitSpec, Share, Shortage, Subject};
use quota_model::{Message, Process, Session, Voter};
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
    Arrives { from: Process, to: Process, message: Box<Message> },
    Request { edge: usize, needs: Needs },
    GivesUp { edge: usize, number: u64 },
    Settles { edge: usize, needs: Needs },
}

struct Edge {
    store: Store,
    contact: Contact,
    entry: Arc<TenantEntry>,
    up: Session,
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
    /// The first one leads.
    voters: Vec<Voter>,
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
            // Events have numbers that are higher, for the sessions of voters.
            up: Session::new(edge / edges_per_voter, edge as u64, Duration::ZERO),
            waiting: Vec::new(),
        };
        let mut world = Self {
            now: Duration::ZERO,
            rng: fastrand::Rng::with_seed(seed),
            limits: limits.iter().map(limit).collect(),
            tenant,
            deleted: false,
            events: BTreeMap::new(),
            number: 0,
            edges: (0..voters * edges_per_voter).map(edge).collect(),
            // Edges get no shares, so all credit comes through their stores.
            voters: (0..voters).map(|voter| Voter::new(voter, voters, 0..0, Duration::ZERO)).collect(),
            paced: None,
            admitted: Vec::new(),
            refused: Vec::new(),
            slowest: Duration::ZERO,
        };
        for edge in 0..world.edges.len() {
            let after = Duration::from_micros(world.rng.u64(0..100_000));
            world.push(after, Event::EdgeTick(edge));
        }
        world.voters[0].lead(Duration::ZERO);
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
                self.voters[voter].tick(Some(Session::new(0, self.number, now)), |_| None, now);
                self.deliver(voter);
            }
            Event::Arrives { from, to: Process::Voter(voter), message } => {
                let known = || self.limits.iter().filter(|_| !self.deleted);
                let specs = |id: &LimitId| known().find(|(limit, _)| limit == id).map(|(_, spec)| *spec);
                if self.voters[voter].receive(from, *message, specs, now) {
                    self.voters[voter].ask(false, now);
                }
                self.deliver(voter);
            }
            Event::Arrives { to: Process::Edge(edge), message, .. } => {
                let Edge { contact, entry, up, .. } = &mut self.edges[edge];
                let grants = up.receive(*message, contact, now).unwrap_or_default();
                for grant in &grants {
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
            least: *need,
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
            let up = self.edges[edge].up;
            self.send(Process::Edge(edge), Process::Voter(up.voter), up.asks(asks));
        }
    }

    fn deliver(&mut self, voter: usize) {
        for (to, message) in self.voters[voter].take_sent() {
            self.send(Process::Voter(voter), to, message);
        }
    }

    fn send(&mut self, from: Process, to: Process, mut message: Message) {
        let delay = match (from, to) {
            (Process::Edge(_), _) | (_, Process::Edge(_)) => MS / 2,
            _ if from == to => MS / 10,
            _ => MS * 40,
        };
        message.measure(|| delay * 2);
        self.push(delay, Event::Arrives { from, to, message: Box::new(message) });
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
