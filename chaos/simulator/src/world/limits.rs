//! Limits at edges: requests take credit from the real buckets, or wait while the edge asks its voter.

use super::{Event, SECOND, World};
use crate::name;
use crate::plan::{Life, Plan, Process};
use quota::{Contact, LimitId, LimitSpec, LocalBucket, Quorum, Shortage, Subject, UNIT, Wait};
use quota_model::{Message, Process as Peer, Session};
use scenario::drill::Tenant;
use scenario::observation::End;
use std::collections::BTreeMap;
use std::time::Duration;
use types::intent::{self, OnStale};

pub(super) struct Limit {
    tenant: usize,
    id: LimitId,
    spec: LimitSpec,
}

/// What one edge has and knows.
pub(super) struct Credit {
    /// By limit.
    buckets: BTreeMap<usize, LocalBucket>,
    /// By request: its limit, what it needs, and how its bucket knows it.
    waiting: BTreeMap<usize, (usize, quota::Request, quota::Request)>,
    contact: Contact,
    quorum: Quorum,
    pub(super) up: Option<Session>,
}

pub(super) fn from_plan(plan: &Plan) -> Vec<Limit> {
    let limit = |(number, tenant): (usize, &Tenant)| {
        let (limit, per_minute) = (intent::Limit::RequestsPerMinute, tenant.requests_per_minute?);
        let id = LimitId { tenant: name(&format!("tenant-{number}")), subject: Subject::Tenant, limit };
        Some(Limit {
            tenant: number,
            id,
            spec: LimitSpec::new(limit, per_minute.into(), Tenant::BURST_SECONDS),
        })
    };
    plan.tenants.iter().enumerate().filter_map(limit).filter(|_| plan.settings.limits).collect()
}

impl Credit {
    /// The share of the process before it is on disk.
    pub(super) fn new(before: Option<&Self>) -> Self {
        let contact = Contact::new(before.map(|before| before.contact.share()).unwrap_or_default());
        Self {
            buckets: BTreeMap::new(),
            waiting: BTreeMap::new(),
            contact,
            quorum: Quorum::default(),
            up: None,
        }
    }
}

impl World<'_> {
    pub(super) fn received(&mut self, number: usize) {
        let super::Request { tenant, edge, end: None, .. } = self.requests[number] else { return };
        let Some(limit) = self.limits.iter().position(|limit| limit.tenant == tenant) else {
            return self.admitted(number);
        };
        let request = quota::Request { arrived: self.now, need: UNIT };
        if self.take(number, limit, request) {
            return;
        }
        let Credit { buckets, waiting, .. } = &mut self.edges[edge].credit;
        let registered = buckets.entry(limit).or_default().add_waiting(request, &self.limits[limit].spec);
        waiting.insert(number, (limit, request, registered));
        self.wait_for_credit(number);
        self.ask_soon(Process::Edge(edge));
    }

    /// Admits or rejects a request. Returns false if it has to wait.
    fn take(&mut self, number: usize, limit: usize, request: quota::Request) -> bool {
        let Credit { buckets, contact, .. } = &mut self.edges[self.requests[number].edge].credit;
        let (spec, contact) = (&self.limits[limit].spec, contact.with_policy(OnStale::default()));
        match buckets.entry(limit).or_default().take(request, spec, &contact, self.now) {
            Err(Shortage::Ask) => return false,
            taken => self.decide(number, limit, taken.is_ok()),
        }
        true
    }

    /// A request begins to wait, or has waited as long as it was told.
    pub(super) fn wait_for_credit(&mut self, number: usize) {
        let Credit { buckets, waiting, contact, .. } = &mut self.edges[self.requests[number].edge].credit;
        let Some(&(limit, request, _)) = waiting.get(&number) else { return };
        let (spec, bucket) = (&self.limits[limit].spec, buckets.entry(limit).or_default());
        let wait = Wait::decide([spec], contact, request.arrived, self.now);
        if let Wait::For(time) = wait {
            return self.after(time, Event::AsksForCredit(number));
        }
        let contact = contact.with_policy(OnStale::default());
        let is_admitted =
            wait == Wait::Alone && bucket.take_without_voters(request, spec, &contact, self.now).is_ok();
        self.decide(number, limit, is_admitted);
    }

    fn decide(&mut self, number: usize, limit: usize, is_admitted: bool) {
        let Credit { buckets, waiting, .. } = &mut self.edges[self.requests[number].edge].credit;
        let bucket = buckets.entry(limit).or_default();
        waiting.remove(&number).into_iter().for_each(|(.., registered)| bucket.remove_waiting(registered));
        if is_admitted {
            return self.admitted(number);
        }
        bucket.reject(UNIT, &self.limits[limit].spec);
        self.end(number, End::Limited);
    }

    fn serve_waiting(&mut self, edge: usize) {
        for (number, (limit, request, _)) in self.edges[edge].credit.waiting.clone() {
            self.take(number, limit, request);
        }
    }

    pub(super) fn edge_granted(&mut self, edge: usize, message: Message) {
        let Credit { buckets, contact, up: Some(up), .. } = &mut self.edges[edge].credit else { return };
        let Some(grants) = up.receive(message, contact, self.now) else { return };
        let is_recalled = grants.iter().any(|grant| grant.recall.is_some());
        for grant in grants {
            let limit = position(&self.limits, &grant.limit);
            buckets.entry(limit).or_default().granted(&grant, &self.limits[limit].spec, self.now);
        }
        self.serve_waiting(edge);
        if is_recalled || !self.edges[edge].credit.waiting.is_empty() {
            self.ask_soon(Process::Edge(edge));
        }
    }

    pub(super) fn ask_soon(&mut self, process: Process) {
        let at = self.urged.entry(process).or_default();
        if *at <= self.now {
            *at = self.now.max(*at + URGENT_PAUSE);
            let wait = *at - self.now;
            self.after(wait, Event::Urges(process));
        }
    }

    pub(super) fn urge(&mut self, process: Process) {
        match process {
            Process::Edge(edge) => self.edge_asks(edge, false),
            Process::Voter(voter) if self.voters[voter].life == Life::Up => {
                self.voters[voter].quota.ask(false, self.now);
                self.deliver(voter);
            }
            _ => {}
        }
    }

    pub(super) fn tick(&mut self, process: Process) {
        self.after(TICK, Event::Tick(process));
        match (process, self.life(process)) {
            (_, Life::Down | Life::Powerless) | (Process::Node(_), _) => {}
            (Process::Voter(voter), _) => self.tick_voter(voter),
            (Process::Edge(edge), _) => {
                if !self.edges[edge].credit.contact.is_connected(self.now) {
                    self.dial_voters(edge);
                }
                self.choose_voter(edge);
                self.edge_asks(edge, true);
                self.serve_waiting(edge);
            }
        }
    }

    /// Only refused connections show that there is no leader. Nothing can be learned of a voter behind a cut.
    fn dial_voters(&mut self, edge: usize) {
        let (region, now) = (self.edges[edge].region, self.now);
        for voter in 0..self.voters.len() {
            let (is_cut, resets) = (self.is_cut(region, voter), self.resets(region, voter));
            let quorum = &mut self.edges[edge].credit.quorum;
            match self.voters[voter].life {
                _ if is_cut => {}
                Life::Powerless => {}
                life if life == Life::Down || resets => quorum.refused(&voter.to_string(), now, now),
                _ => quorum.listens(&voter.to_string()),
            }
        }
        let Credit { quorum, contact, .. } = &mut self.edges[edge].credit;
        if let Some(until) = quorum.no_leader_until(self.voters.len() as u32, now) {
            contact.set_no_leader_until(until, now);
        }
    }

    /// An edge leaves a voter that is silent, and returns to that of its own region.
    fn choose_voter(&mut self, edge: usize) {
        let (region, up) = (self.edges[edge].region, self.edges[edge].credit.up);
        let serves = |voter: &usize| self.reaches_voter(region, *voter) && self.voters[*voter].quota.is_open;
        let nearest =
            (0..self.voters.len()).filter(serves).min_by_key(|voter| self.links[region][*voter].latency);
        let stays = |up: Session| {
            self.now - up.received_at <= SILENCE_MAX && (up.voter == region || nearest != Some(region))
        };
        if !up.is_some_and(stays) {
            self.edges[edge].credit.up = nearest.map(|voter| self.open_session(voter));
            self.edges[edge].credit.buckets.values_mut().for_each(LocalBucket::connection_changed);
        }
    }

    fn edge_asks(&mut self, edge: usize, also_idle: bool) {
        let Credit { buckets, contact, up: Some(up), .. } = &mut self.edges[edge].credit else { return };
        let ask = |(limit, bucket): (&usize, &mut LocalBucket)| {
            bucket.ask(&self.limits[*limit].id, &self.limits[*limit].spec, contact, self.now)
        };
        let (asks, up) = (Vec::from_iter(buckets.iter_mut().filter_map(ask)), *up);
        if also_idle || !asks.is_empty() {
            self.send_quota(Peer::Edge(edge), Peer::Voter(up.voter), up.asks(asks));
        }
    }

    pub(super) fn open_session(&mut self, voter: usize) -> Session {
        self.scheduled += 1;
        Session::new(voter, self.scheduled, self.now)
    }

    /// The connections from one region to the voter of another break.
    pub(super) fn end_sessions(&mut self, region: usize, voter: usize) {
        for edge in self.plan.edges_of(region) {
            self.edges[edge].credit.up.take_if(|up| up.voter == voter);
        }
        if self.voters.get(region).and_then(|own| own.quota.up).is_some_and(|up| up.voter == voter) {
            self.voters[region].quota.lose_leader(self.now);
            self.deliver(region);
        }
    }
}

pub(super) fn spec(limits: &[Limit], id: &LimitId) -> Option<LimitSpec> {
    Some(limits[position(limits, id)].spec)
}

fn position(limits: &[Limit], id: &LimitId) -> usize {
    limits.iter().position(|limit| limit.id == *id).expect("all credit is for a limit of the plan")
}

/// As in `control-plane/quota/client/src/lib.rs`.
const TICK: Duration = Duration::from_millis(100);
const URGENT_PAUSE: Duration = Duration::from_millis(5);
const SILENCE_MAX: Duration = SECOND;
