//! A simulated world: regions with a voter and some edges each, links with delays and cuts, and requests for one limit.
//! It runs in one thread from one seed. Messages, elections, the ledger and [`quota_model`] are simulated; the rest
//! is the real code.

use quota::{
    Ask, Contact, Credit, Grant, Kind, LimitId, LimitSpec, LocalBucket, Quorum, Share, Subject, UNIT,
};
use quota_model::{Message, Session};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use types::intent::{Limit, OnStale};

mod failures;
mod requests;

pub use quota_model::Process;

pub const MS: Duration = Duration::from_millis(1);
pub const SECOND: Duration = Duration::from_secs(1);

enum Event {
    Arrives {
        from: Process,
        to: Process,
        message: Message,
    },
    Tick(Process),
    Request {
        edge: usize,
        need: Credit,
    },
    HasWaited {
        edge: usize,
        id: u64,
    },
    /// A request ends and gives its slot back.
    Ends {
        edge: usize,
        started: u64,
        need: Credit,
    },
    Elect,
    /// The steps of a handover: the leader sees a higher term, its successor has the votes, and a voter learns of it.
    StepsDown(usize),
    Leads(usize),
    Learns(usize),
}

pub struct Voter {
    quota: quota_model::Voter,
    /// The leader has changed, which this voter does not know yet.
    is_behind: bool,
    alive: bool,
}

pub struct Edge {
    bucket: LocalBucket,
    /// The limit as the last request knew it.
    spec: LimitSpec,
    contact: Contact,
    up: Option<Session>,
    waiting: Vec<requests::Waiting>,
    pub was_alone: bool,
    pub alive: bool,
    /// Counts the processes that this edge has had.
    started: u64,
}

pub struct World {
    pub now: Duration,
    pub rng: fastrand::Rng,
    pub spec: LimitSpec,
    /// When the next day begins by a right clock. The clocks of the processes are up to five seconds fast or slow.
    pub midnight: Option<Duration>,
    limit: LimitId,
    /// By time, and then in the order in which they were added.
    events: BTreeMap<(Duration, u64), Event>,
    number: u64,
    pub voters: Vec<Voter>,
    pub edges: Vec<Edge>,
    edges_per_region: usize,
    pub leader: Option<usize>,
    /// Round trips between regions, the lower number first, where they are not about 100 ms.
    pub round_trips: BTreeMap<(usize, usize), Duration>,
    /// When the last message between two processes arrives. No later one overtakes it.
    arrivals: BTreeMap<(Process, Process), Duration>,
    /// What the tenant's policy says.
    pub on_stale: OnStale,
    /// What each process knows of the voters.
    quorums: BTreeMap<Process, Quorum>,
    /// Pairs of processes that cannot reach each other.
    pub cut: BTreeSet<(Process, Process)>,
    /// Messages that wait for the end of a cut.
    held: BTreeMap<(Process, Process), Vec<Message>>,
    /// When, at which edge and how much was admitted.
    pub admitted: Vec<(Duration, usize, Credit)>,
    pub refused: Vec<(Duration, usize)>,
    /// How long each request waited.
    pub waits: Vec<Duration>,
    /// If set, each request that ends or is refused is followed by another at any edge.
    pub next_request_within: Option<Duration>,
    /// What the last refused request was told: how much is left, if its edge had a response in time, and when to retry.
    pub told: Option<(Option<Credit>, Duration)>,
    /// How long requests take, for a limit of concurrent requests.
    pub request_time: Duration,
    pub running: Credit,
    pub most_running: Credit,
    /// What was drawn from the ledger, for each day.
    pub drawn: BTreeMap<Kind, Credit>,
    next_session: u64,
    next_request: u64,
}

impl Voter {
    fn new(number: usize, voters: usize, edges_per_region: usize, now: Duration) -> Self {
        let home = number * edges_per_region..(number + 1) * edges_per_region;
        Self { quota: quota_model::Voter::new(number, voters, home, now), is_behind: false, alive: true }
    }
}

impl Edge {
    fn new(spec: LimitSpec, share: Share) -> Self {
        Self {
            bucket: LocalBucket::default(),
            spec,
            contact: Contact::new(share),
            up: None,
            waiting: Vec::new(),
            was_alone: false,
            alive: true,
            started: 0,
        }
    }
}

impl World {
    pub fn new(seed: u64, regions: usize, edges_per_region: usize, spec: LimitSpec) -> Self {
        let limit = LimitId {
            tenant: "acme".parse().unwrap(),
            subject: Subject::Tenant,
            limit: Limit::RequestsPerMinute,
        };
        let mut world = Self {
            now: Duration::ZERO,
            rng: fastrand::Rng::with_seed(seed),
            spec,
            midnight: None,
            limit,
            events: BTreeMap::new(),
            number: 0,
            voters: (0..regions)
                .map(|at| Voter::new(at, regions, edges_per_region, Duration::ZERO))
                .collect(),
            edges: (0..regions * edges_per_region).map(|_| Edge::new(spec, Share::default())).collect(),
            edges_per_region,
            leader: None,
            round_trips: BTreeMap::new(),
            arrivals: BTreeMap::new(),
            on_stale: OnStale::Hold,
            quorums: BTreeMap::new(),
            cut: BTreeSet::new(),
            held: BTreeMap::new(),
            admitted: Vec::new(),
            refused: Vec::new(),
            waits: Vec::new(),
            next_request_within: None,
            told: None,
            request_time: Duration::ZERO,
            running: 0,
            most_running: 0,
            drawn: BTreeMap::new(),
            next_session: 1,
            next_request: 0,
        };
        for voter in 0..regions {
            world.push(MS * u32::try_from(voter).unwrap(), Event::Tick(Process::Voter(voter)));
        }
        for edge in 0..world.edges.len() {
            let after = Duration::from_micros(world.rng.u64(0..100_000));
            world.push(after, Event::Tick(Process::Edge(edge)));
        }
        world.push(Duration::ZERO, Event::Elect);
        world
    }

    /// The limit as a process knows it by its own clock.
    fn spec_of(&self, process: Process) -> LimitSpec {
        let (Kind::Period { window }, Some(midnight)) = (self.spec.kind, self.midnight) else {
            return self.spec;
        };
        let (Process::Voter(number) | Process::Edge(number)) = process;
        let slow = SECOND * u32::try_from(number * 7 % 11).unwrap();
        let is_another = self.now + SECOND * 5 >= midnight + slow;
        LimitSpec { kind: Kind::Period { window: window + u32::from(is_another) }, ..self.spec }
    }

    fn look_at_clock(&mut self, edge: usize) {
        let now = self.spec_of(Process::Edge(edge));
        let Edge { bucket, spec, .. } = &mut self.edges[edge];
        bucket.follow(spec, &now);
        *spec = now;
    }

    /// Usage is recorded a second late.
    fn unused_if_overdrawn(&self, spec: LimitSpec) -> Option<Credit> {
        let recorded = self.admitted.iter().filter(|(at, ..)| *at + SECOND <= self.now);
        let unused = || (spec.capacity - recorded.map(|(.., need)| need).sum::<Credit>()).max(0);
        self.drawn.get(&spec.kind).is_some_and(|drawn| *drawn > spec.capacity).then(unused)
    }

    pub fn region_of(&self, edge: usize) -> usize {
        edge / self.edges_per_region
    }

    /// A request arrives at an edge in `after`.
    pub fn request(&mut self, after: Duration, edge: usize, need: Credit) {
        self.push(after, Event::Request { edge, need });
    }

    pub fn run(&mut self, until: Duration) {
        while self.events.first_key_value().is_some_and(|((at, _), _)| *at <= until) {
            let ((at, _), event) = self.events.pop_first().unwrap();
            self.now = at;
            self.happen(event);
        }
        self.now = until;
    }

    /// The bucket and the rate that the bounds in `control-plane/quota/src/lib.rs` allow. Each edge that was alone adds its share of
    /// the bucket and one request, and for a limit that is not split also its share of the rate.
    pub fn allowance(&self, need: Credit) -> (Credit, f64) {
        let alone = || self.edges.iter().filter(|edge| edge.was_alone);
        let burst: Credit = alone().map(|edge| edge.contact.burst(&self.spec, self.now) + need).sum();
        let shares: f64 = alone().map(|edge| f64::from(edge.contact.share().millionths) / 1e6).sum();
        let twice = if self.spec.is_split { 0.0 } else { shares };
        (self.spec.capacity + burst, self.spec.per_minute as f64 / UNIT as f64 * (1.0 + twice))
    }

    /// The largest amount by which any window had more than a bucket of `capacity` gives.
    pub fn excess_over(&self, capacity: Credit, per_minute: f64) -> Credit {
        let (mut level, mut at, mut worst) = (capacity as f64, Duration::ZERO, 0.0_f64);
        for (when, _, need) in &self.admitted {
            let issued = (*when - at).as_secs_f64() * per_minute / 60.0 * 1e6;
            level = (level + issued).min(capacity as f64) - *need as f64;
            at = *when;
            worst = worst.max(-level);
        }
        // Arithmetic loses a millionth of a request.
        worst as Credit - 100
    }

    fn push(&mut self, after: Duration, event: Event) {
        self.number += 1;
        self.events.insert((self.now + after, self.number), event);
    }

    fn delay(&mut self, from: Process, to: Process) -> Duration {
        let region = |process| match process {
            Process::Voter(voter) => voter,
            Process::Edge(edge) => self.region_of(edge),
        };
        let (a, b) = (region(from), region(to));
        if let Some(round_trip) = self.round_trips.get(&(a.min(b), a.max(b))) {
            return round_trip.mul_f64(0.5 - self.rng.f64() / 50.0);
        }
        let base = if a == b { 500 } else { 40_000 + 10_000 * (a.abs_diff(b) as u64) };
        Duration::from_micros(base + self.rng.u64(0..base / 4))
    }

    fn send(&mut self, from: Process, to: Process, mut message: Message) {
        message.measure(|| self.delay(from, to) + self.delay(to, from));
        let at = self.now + self.delay(from, to);
        let at = *self.arrivals.entry((from, to)).and_modify(|last| *last = at.max(*last)).or_insert(at);
        self.push(at - self.now, Event::Arrives { from, to, message });
    }

    /// Puts what a voter has sent on the links.
    fn deliver(&mut self, voter: usize) {
        for (to, message) in self.voters[voter].quota.take_sent() {
            self.send(Process::Voter(voter), to, message);
        }
    }

    fn arrive(&mut self, from: Process, to: Process, message: Message) {
        match to {
            Process::Voter(voter) if self.voters[voter].alive => {
                let spec = self.spec_of(to);
                let draws = matches!((from, &message), (Process::Voter(_), Message::Asks { asks, .. }) if !asks.is_empty());
                if draws && let Some(unused) = self.unused_if_overdrawn(spec) {
                    self.voters[voter].quota.overdrawn(&self.limit, spec, unused, self.now);
                }
                let quota = &mut self.voters[voter].quota;
                if quota.receive(from, message, |_| Some(spec), self.now) {
                    quota.ask(false, self.now);
                }
                self.deliver(voter);
            }
            Process::Edge(edge) => {
                let Edge { bucket, spec, contact, up: Some(up), alive: true, .. } = &mut self.edges[edge]
                else {
                    return;
                };
                let Some(grants) = up.receive(message, contact, self.now) else { return };
                grants.iter().for_each(|grant| bucket.granted(grant, spec, self.now));
                self.serve(edge);
                self.edge_asks(edge, false);
            }
            Process::Voter(_) => {}
        }
    }

    fn happen(&mut self, event: Event) {
        match event {
            Event::Tick(process) => {
                self.push(MS * 100, Event::Tick(process));
                match process {
                    Process::Voter(voter) if self.voters[voter].alive => self.tick_voter(voter),
                    Process::Edge(edge) if self.edges[edge].alive => self.tick_edge(edge),
                    _ => {}
                }
            }
            Event::Arrives { from, to, message } => {
                // A connection that is cut holds what was sent, and delivers it when it is repaired.
                if self.is_cut(from, to) {
                    return self.held.entry((from, to)).or_default().push(message);
                }
                for message in self.held.remove(&(from, to)).into_iter().flatten().chain([message]) {
                    self.arrive(from, to, message);
                }
            }
            Event::Request { edge, need } => self.ask(edge, need),
            Event::HasWaited { edge, id } => self.wait(edge, id),
            Event::Ends { edge, started, need } => {
                if self.edges[edge].started == started {
                    self.end(edge, need);
                }
            }
            Event::Elect => {
                self.push(MS * 300, Event::Elect);
                self.elect();
            }
            Event::StepsDown(leader) => self.depose(leader),
            Event::Leads(leader) => self.open_central(leader),
            Event::Learns(voter) => {
                self.voters[voter].is_behind = false;
                let leader = self.session_with_leader(voter);
                self.voters[voter].quota.follow(leader, self.now);
                self.deliver(voter);
            }
        }
    }

    /// The leader leads while most voters reach it. Another is found two seconds after it is lost.
    fn elect(&mut self) {
        let hears = |world: &Self, leader: usize| {
            let voters = (0..world.voters.len()).filter(|voter| {
                world.voters[*voter].alive
                    && (*voter == leader || !world.is_cut(Process::Voter(*voter), Process::Voter(leader)))
            });
            world.voters[leader].alive && voters.count() > world.voters.len() / 2
        };
        if self.voters.iter().any(|voter| voter.is_behind) {
            return;
        }
        if let Some(leader) = self.leader {
            if hears(self, leader) {
                return;
            }
            self.depose(leader);
        }
        let candidate = (0..self.voters.len()).find(|candidate| hears(self, *candidate));
        // One in seven attempts succeeds, so an election takes 2.1 s on average.
        if let Some(leader) = candidate
            && (self.now < SECOND || self.rng.u32(0..7) == 0)
        {
            self.open_central(leader);
        }
    }

    fn open_central(&mut self, leader: usize) {
        self.leader = Some(leader);
        self.voters[leader].quota.lead(self.now);
    }

    /// Dials the voters, as edges do while none answers. Nothing can be learned of a voter behind a cut.
    fn no_leader_until(&mut self, process: Process) -> Option<Duration> {
        let now = self.now;
        let mut quorum = self.quorums.remove(&process).unwrap_or_default();
        for voter in 0..self.voters.len() {
            if self.is_cut(process, Process::Voter(voter)) || self.rng.bool() {
                continue;
            }
            if self.voters[voter].alive {
                quorum.listens(&voter.to_string());
            } else {
                quorum.refused(&voter.to_string(), now, now);
            }
        }
        let until = quorum.no_leader_until(u32::try_from(self.voters.len()).unwrap(), now);
        self.quorums.insert(process, quorum);
        until
    }

    fn tick_voter(&mut self, voter: usize) {
        let (leader, spec) = (self.session_with_leader(voter), self.spec_of(Process::Voter(voter)));
        // The ledger responds immediately here.
        let draw = |ask: Ask| {
            let drawn = self.drawn.entry(spec.kind).or_default();
            let credit = ask.want.min(spec.capacity - *drawn).max(0);
            *drawn += credit;
            let retry_after = (credit == 0).then_some(SECOND);
            Some((Grant { retry_after, ..Grant::new(ask.limit, credit) }, spec))
        };
        self.voters[voter].quota.tick(leader, draw, self.now);
        self.deliver(voter);
    }

    /// A new one, if the voter knows a leader and reaches it.
    fn session_with_leader(&mut self, voter: usize) -> Option<Session> {
        let is_reached = |leader: &usize| !self.is_cut(Process::Voter(voter), Process::Voter(*leader));
        let leader = self.leader.filter(is_reached).filter(|_| !self.voters[voter].is_behind)?;
        Some(self.open_session(leader))
    }

    fn open_session(&mut self, voter: usize) -> Session {
        self.next_session += 1;
        Session::new(voter, self.next_session, self.now)
    }

    fn tick_edge(&mut self, edge: usize) {
        let now = self.now;
        if !self.edges[edge].contact.is_connected(now)
            && let Some(until) = self.no_leader_until(Process::Edge(edge))
        {
            self.edges[edge].contact.set_no_leader_until(until, now);
        }
        match self.edges[edge].up {
            None => self.connect(edge, self.region_of(edge)),
            Some(up) if now - up.received_at > SECOND => {
                self.connect(edge, (up.voter + 1) % self.voters.len());
            }
            Some(_) => {}
        }
        self.edge_asks(edge, true);
        self.serve(edge);
    }

    fn connect(&mut self, edge: usize, voter: usize) {
        self.edges[edge].up = Some(self.open_session(voter));
        self.edges[edge].bucket.connection_changed();
    }

    fn edge_asks(&mut self, edge: usize, also_idle: bool) {
        let now = self.now;
        let Edge { bucket, up, spec, contact, .. } = &mut self.edges[edge];
        // An edge that was sent away sends nothing.
        let Some(up) = up.filter(|up| self.voters[up.voter].quota.is_open) else { return };
        let asks: Vec<Ask> = bucket.ask(&self.limit, spec, contact, now).into_iter().collect();
        if also_idle || !asks.is_empty() {
            self.send(Process::Edge(edge), Process::Voter(up.voter), up.asks(asks));
        }
    }
}
