//! A group of instances in any cloud.
//!
//! A cloud accepts a request immediately and acts later. Meanwhile it may show the state before, fail in one zone and
//! succeed in the next, or take an instance away. This file has what follows from that for all clouds.

#[cfg(feature = "rest")]
pub(crate) mod by_name;

use crate::desired::Goal;
use crate::error::Error;
use crate::other_writer::Ledger;
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};
use types::UnixMs;
use types::fleet::{ScalerReport, Unit};

pub(crate) struct Group<C> {
    cloud: C,
    history: History,
    last_report: ScalerReport,
}

pub(crate) trait Cloud {
    const PACE: Pace;

    async fn describe(&mut self) -> Result<Description, Error>;

    /// Brings the group closer to the goal. Returns why it lacks instances.
    async fn carry_out(
        &mut self,
        round: &mut Round<'_>,
        wanted: u32,
        goal: &Goal,
    ) -> Result<Option<Shortage>, Error>;
}

/// How long a report is reused. All groups of an account share a rate limit.
pub(crate) struct Pace {
    pub steady: Duration,
    pub changing: Duration,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Description {
    /// The number that it is set to. Instances that are leaving do not count.
    pub size: u32,
    pub min: u32,
    pub max: Option<u32>,
    /// 0 if the cloud does not tell.
    pub zones: usize,
    /// The cloud lowers `size` by itself when it takes an instance away, or cannot supply one.
    pub may_shrink: bool,
    pub instances: Vec<Instance>,
}

#[derive(Debug, Clone)]
pub(crate) struct Instance {
    /// What requests call it.
    pub handle: String,
    /// The name under which it joins. Absent until it exists.
    pub id: Option<String>,
    pub state: State,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum State {
    Starting,
    Running,
    /// It could not be created, and still counts towards the size.
    Failed(Failure),
    /// The cloud has stopped it, and it still counts towards the size.
    Lost,
    Leaving,
}

/// An attempt to create an instance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Failure {
    pub why: String,
    pub zone: Option<String>,
    /// A quota is for the whole region, so no other zone helps.
    pub is_quota: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Shortage {
    Retrying(String),
    Final(String),
}

/// One call of the driver.
pub(crate) struct Round<'a> {
    /// With the size that was written last, if the cloud shows an older one.
    pub group: Description,
    pub shown_size: u32,
    pub history: &'a mut History,
    pub time: UnixMs,
    pub now: Instant,
}

pub(crate) struct History {
    pub ledger: Ledger,
    /// The instances that were known to be leaving within [`LAG`], and when.
    leaving: BTreeMap<String, Instant>,
    /// When an instance that is not wanted last held a part of the quota.
    held_at: Option<Instant>,
    /// The instances that ran in the last description that was believed, and were to stay.
    running: BTreeSet<String>,
    /// Since when descriptions have shown one of them as gone.
    missed_since: Option<Instant>,
}

impl<C: Cloud> Group<C> {
    pub fn new(cloud: C) -> Self {
        let (leaving, held_at, running, missed_since) = Default::default();
        let history = History { ledger: Ledger::new(LAG), leaving, held_at, running, missed_since };
        Self { cloud, history, last_report: ScalerReport::default() }
    }

    /// Also returns how long the report may be reused.
    pub async fn sync(
        &mut self,
        goal: &Goal,
        time: UnixMs,
        now: Instant,
    ) -> Result<(ScalerReport, Duration), Error> {
        let mut group = self.cloud.describe().await?;
        if !self.history.believes(&group, goal, now) {
            return Ok((self.last_report.clone(), C::PACE.changing));
        }
        // The goal still counts a lost instance, and perhaps its replacement too. So the planner hears of it first.
        let is_goal_old = self.history.lacks_one(&group, goal, Instance::is_alive);
        self.history.follow(&mut group, goal, now);
        let seen = self.history.ledger.see(group.size, goal.wanted, now);
        let shown_size = std::mem::replace(&mut group.size, seen.number);
        let mut round = Round { group, shown_size, history: &mut self.history, time, now };
        let wanted = goal.wanted.filter(|_| !seen.has_other_writer && !is_goal_old);
        let shortage = match wanted {
            Some(wanted) => self.cloud.carry_out(&mut round, wanted, goal).await?,
            None => None,
        };
        let is_steady = !is_goal_old && round.group.is_steady(wanted, goal);
        let pause = if is_steady { C::PACE.steady } else { C::PACE.changing };
        let other_writer = seen
            .has_other_writer
            .then(|| "a scaling policy, a scheduled action or another client".to_owned());
        self.last_report = ScalerReport { other_writer, ..round.group.report(shortage) };
        Ok((self.last_report.clone(), pause))
    }
}

impl History {
    /// The host of an instance that is gone is revoked for good. So one description that lacks a running instance, or
    /// shows it as broken, is not enough.
    fn believes(&mut self, group: &Description, goal: &Goal, now: Instant) -> bool {
        let is_missed = self.lacks_one(group, goal, |it| it.is_alive() || it.state == State::Leaving);
        self.missed_since = is_missed.then(|| self.missed_since.unwrap_or(now));
        self.missed_since.take_if(|since| now >= *since + LOSS_CONFIRMED_IN);
        self.missed_since.is_none()
    }

    /// Whether an instance that ran, and is to stay, is no longer among those for which this holds.
    fn lacks_one(&self, group: &Description, goal: &Goal, holds: impl Fn(&Instance) -> bool) -> bool {
        let shown = BTreeSet::from_iter(
            group.instances.iter().filter(|it| holds(it)).filter_map(|it| it.id.as_ref()),
        );
        self.running.iter().any(|id| !shown.contains(id) && !goal.stopping.contains(id))
    }

    fn follow(&mut self, group: &mut Description, goal: &Goal, now: Instant) {
        self.leaving.retain(|_, at| now.duration_since(*at) < LAG);
        for instance in &mut group.instances {
            let Some(id) = &instance.id else { continue };
            if instance.state == State::Leaving {
                self.leaving.insert(id.clone(), now);
            } else if self.leaving.contains_key(id) {
                // The description is old, or the deletion has failed. Then the instance counts again.
                self.ledger.excuse(Ordering::Greater, group.size, now);
                instance.state = State::Leaving;
            }
            if matches!(instance.state, State::Leaving | State::Lost) || goal.stopping.contains(id) {
                self.held_at = Some(now);
            }
        }
        let running =
            group.instances.iter().filter(|it| it.state == State::Running).filter_map(|it| it.id.clone());
        self.running = running.filter(|id| !goal.stopping.contains(id)).collect();
        group.instances.sort_by(|one, other| one.id.cmp(&other.id));
        if group.may_shrink {
            self.ledger.excuse(Ordering::Less, group.size, now);
        }
    }
}

impl Round<'_> {
    /// What follows from the failures since the request, of which the newest is the last.
    pub fn judge(&self, failures: &[&Failure]) -> Option<Shortage> {
        let (failure, is_final) = match failures.iter().rfind(|failure| failure.is_quota) {
            Some(quota) => {
                (quota, self.history.held_at.is_none_or(|at| self.now.duration_since(at) >= QUOTA_RETURNS_IN))
            }
            None => {
                let tried: BTreeSet<_> = failures.iter().filter_map(|it| it.zone.as_ref()).collect();
                (failures.last()?, self.group.zones > 0 && tried.len() >= self.group.zones)
            }
        };
        let why = failure.why.clone();
        Some(if is_final { Shortage::Final(why) } else { Shortage::Retrying(why) })
    }

    /// The cloud has confirmed the end of this instance, but may still show it for a while.
    #[cfg(feature = "aws")]
    pub fn has_left(&mut self, id: &str) {
        self.history.leaving.insert(id.to_owned(), self.now);
        self.group.instances.retain(|instance| instance.id.as_deref() != Some(id));
    }
}

impl Description {
    /// The ids of the instances that serve, or will.
    pub fn ids(&self) -> impl Iterator<Item = &String> {
        self.instances.iter().filter(|it| it.is_alive()).filter_map(|instance| instance.id.as_ref())
    }

    pub fn count(&self, holds: impl Fn(&Instance) -> bool) -> u32 {
        self.instances.iter().filter(|instance| holds(instance)).count().try_into().unwrap_or(u32::MAX)
    }

    fn is_steady(&self, wanted: Option<u32>, goal: &Goal) -> bool {
        self.instances.iter().all(|it| matches!(it.state, State::Running | State::Leaving))
            && self.count(Instance::is_alive) == self.size
            && wanted.unwrap_or(0).min(self.max.unwrap_or(u32::MAX)) <= self.size
            && self.ids().all(|id| !goal.stopping.contains(id))
    }

    fn report(&self, shortage: Option<Shortage>) -> ScalerReport {
        let (retrying, no_capacity) = match shortage {
            Some(Shortage::Retrying(why)) => (Some(why), None),
            Some(Shortage::Final(why)) => (None, Some(why)),
            None => (None, None),
        };
        ScalerReport {
            replicas: Some(self.size),
            min: self.min,
            max: self.max,
            units: self.ids().map(|id| Unit { id: id.clone(), ..Unit::default() }).collect(),
            no_capacity,
            retrying,
            ..ScalerReport::default()
        }
    }
}

impl Instance {
    pub fn is_alive(&self) -> bool {
        matches!(self.state, State::Starting | State::Running)
    }
}

/// How long a description may show the state before a write.
const LAG: Duration = Duration::from_secs(30);
/// At least two more descriptions, in every cloud. The replacement of a lost instance is this much later.
const LOSS_CONFIRMED_IN: Duration = Duration::from_secs(12);
/// An instance holds its part of a quota until it has ended. Then its successor needs the time for one more attempt.
const QUOTA_RETURNS_IN: Duration = Duration::from_secs(60);
