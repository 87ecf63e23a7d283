//! Checks the edges as a name server does, and tells Route 53 and webhooks what has changed.

use crate::jobs::{Done, Job, JobError};
use futures_util::future::join_all;
use publish::{EdgeChecker, Route53, Snapshot};
use raft::Raft;
use state::State;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use steering::{Check, Edge, Fleet, Health, Levels, Situation};
use types::error::chain;
use types::intent::Domain;
use types::{DialMap, DomainName};

#[derive(Clone)]
pub(crate) struct Publishing {
    raft: Raft<State>,
    checker: EdgeChecker,
    health: Health,
    /// Checks since this voter leads, as far as `ROUNDS_MIN`.
    rounds: u8,
    route53: Option<Arc<Route53>>,
    sent: BTreeMap<(DomainName, Target), Sent>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Target {
    Route53(String),
    Webhook(String, types::SecretName),
}

#[derive(Clone)]
struct Sent {
    snapshot: Snapshot,
    again_at: Instant,
    problem: Option<String>,
}

impl Job for Publishing {
    const NAME: &'static str = "dns-publishing";
    const PERIOD: Duration = steering::health::CHECK_EVERY;

    async fn run(&mut self) -> Result<Done, JobError> {
        let domains = super::all(&self.raft.state());
        let targets =
            Vec::from_iter(domains.iter().flat_map(|it| targets(it).map(move |target| (it, target))));
        let is_wanted = |(name, old): &(DomainName, Target)| {
            targets.iter().any(|(it, target)| it.name == *name && target == old)
        };
        let withdrawn = self.withdraw(is_wanted).await;
        if targets.is_empty() {
            self.rounds = 0;
            return withdrawn.map(|()| Done::default());
        }
        let fleet = {
            let state = self.raft.state();
            Fleet::from_resources(
                Fleet::KINDS.into_iter().flat_map(|kind| state.by_kind(kind)).map(|it| &it.resource),
            )
        };
        self.checker.check_all(&fleet, &domains, &mut self.health).await;
        self.rounds = if fleet.edges.is_empty() { 0 } else { ROUNDS_MIN.min(self.rounds + 1) };
        if self.rounds < ROUNDS_MIN {
            return Ok(Done::default());
        }
        if self.route53.is_none() && targets.iter().any(|(_, target)| matches!(target, Target::Route53(_))) {
            self.route53 = Some(Arc::new(Route53::new()?));
        }
        let send = async |(domain, target): (&Domain, Target)| {
            let (key, snapshot) = ((domain.name.clone(), target), snapshot(domain, &fleet, &self.health));
            let waits =
                |it: &Sent| Instant::now() < it.again_at && (it.snapshot == snapshot || it.problem.is_some());
            if self.sent.get(&key).is_some_and(waits) {
                return None;
            }
            let sent = self.send(&key.1, snapshot).await;
            Some((key, sent))
        };
        let sent = join_all(targets.into_iter().map(send)).await;
        self.sent.extend(sent.into_iter().flatten());
        match self.sent.iter().find_map(|((domain, _), sent)| Some((domain, sent.problem.as_ref()?))) {
            Some((domain, problem)) => Err(format!("cannot publish {domain}: {problem}").into()),
            None => withdrawn.map(|()| Done::new(format!("published: {}", self.sent.len()))),
        }
    }
}

impl Publishing {
    pub(crate) fn new(raft: Raft<State>, dial_map: DialMap) -> Self {
        let checker = EdgeChecker::new(dial_map);
        Self { raft, checker, health: Health::default(), rounds: 0, route53: None, sent: BTreeMap::new() }
    }

    /// Records that nothing keeps current would one day lead to addresses that belong to others.
    async fn withdraw(&mut self, is_wanted: impl Fn(&(DomainName, Target)) -> bool) -> Result<(), JobError> {
        let unwanted = Vec::from_iter(self.sent.keys().filter(|key| !is_wanted(key)).cloned());
        for key in unwanted {
            // One try, because the zone or the right to it may be gone too.
            let has_worked = self.sent.remove(&key).is_some_and(|sent| sent.problem.is_none());
            if let ((domain, Target::Route53(zone)), Some(route53), true) = (&key, &self.route53, has_worked)
            {
                let failed = |error| {
                    format!("the records of {domain} stay in the hosted zone {zone}: {}", chain(&error))
                };
                route53.withdraw(zone, domain.as_str()).await.map_err(failed)?;
            }
        }
        Ok(())
    }

    async fn send(&self, target: &Target, snapshot: Snapshot) -> Sent {
        let failed = |error: publish::Error| (chain(&error), error.retry_after());
        let result = match (target, &self.route53) {
            (Target::Route53(zone), Some(route53)) => {
                route53.publish(zone, &snapshot).await.map(drop).map_err(failed)
            }
            (Target::Route53(_), None) => Ok(()),
            (Target::Webhook(url, secret), _) => match super::secret(secret) {
                Ok(secret) => publish::to_webhook(url, &secret, &snapshot).await.map_err(failed),
                Err(missing) => Err((missing, None)),
            },
        };
        let pause = result
            .as_ref()
            .err()
            .map_or(REPEAT_AFTER, |(_, asked)| asked.unwrap_or_default().max(RETRY_AFTER));
        Sent { snapshot, again_at: Instant::now() + pause, problem: result.err().map(|(problem, _)| problem) }
    }
}

fn targets(domain: &Domain) -> impl Iterator<Item = Target> + use<> {
    let webhook = domain.webhook.clone().map(|webhook| Target::Webhook(webhook.url, webhook.secret));
    domain.route53_zone.clone().map(Target::Route53).into_iter().chain(webhook)
}

fn snapshot(domain: &Domain, fleet: &Fleet, health: &Health) -> Snapshot {
    let regions = fleet.entrances();
    let name = |(name, allowed): (DomainName, Option<&[_]>)| publish::Name {
        name: name.into(),
        regions: regions
            .keys()
            .filter(|it| allowed.is_none_or(|allowed| allowed.contains(*it)))
            .cloned()
            .collect(),
    };
    // An edge has one state for all names there, so the domain's own name decides.
    let left_out =
        Situation { domain, name: &domain.name, fleet, health, levels: &Levels::default() }.left_out(None);
    let is_placed =
        |(address, _): &(&SocketAddr, &Edge)| !matches!(health.get(**address), Some(Check::Misplaced(_)));
    let edge = |(address, edge): (&SocketAddr, &Edge)| publish::Edge {
        region: edge.region.clone(),
        address: address.ip(),
        port: address.port(),
        is_tls: edge.is_tls,
        weight: if edge.is_drained { 0 } else { (edge.weight(domain) * 100.0).ceil() as u32 },
        is_healthy: health.get(*address).is_some_and(Check::is_up) && !left_out.contains(address),
    };
    Snapshot {
        domain: domain.name.to_string(),
        ttl_seconds: domain.ttl_seconds,
        names: domain.names().map(name).collect(),
        edges: fleet.edges.iter().filter(is_placed).map(edge).collect(),
        regions: regions.into_iter().map(|(name, place)| publish::Region { name, place }).collect(),
    }
}

/// So that a new leader does not publish the result of one lost packet.
const ROUNDS_MIN: u8 = 3;
/// Mends what an operator has changed by hand, and tells a receiver that has lost its state.
const REPEAT_AFTER: Duration = Duration::from_secs(300);
const RETRY_AFTER: Duration = Duration::from_secs(5);
