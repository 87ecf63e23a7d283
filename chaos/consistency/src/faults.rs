//! Faults of a running cluster.
//!
//! A [`Fault`] is a value that is drawn from a seed. [`Fault::begin`] starts it, and what it returns ends it: by
//! [`Active::end`], or when it is dropped, so also when a test panics. If the whole process is killed, its voters end
//! too, and nothing of a fault is left.
//!
//! To add a fault, add a [`Kind`], and what it does to the module of what it hits: `processes`, `links`, `clocks`, `disks`
//! or `data`. What operators do to a cluster belongs here as well: a restart in `processes`, changes of the voters in
//! `members`.

mod clocks;
mod data;
mod disks;
mod links;
mod members;
mod processes;
pub mod requirements;

use crate::cluster::{Cluster, DiskFaults, Voter};
use crate::record::Record;
use data::Replacement;
use fastrand::Rng;
use links::Way;
use std::fmt;
use std::ops::RangeInclusive;
use std::time::Duration;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    KillOne,
    KillLeader,
    KillAll,
    PauseOne,
    PauseLeader,
    RestartLeader,
    CutOne,
    CutLeader,
    CutOneWay,
    Flap,
    Clock,
    FullDisk,
    SlowSync,
    FailingSync,
    PowerLoss,
    CopiedData,
    OlderData,
    EmptyData,
    Replace,
    Lead,
}

types::text_enum! { Kind {
    KillOne: "kill-one",
    KillLeader: "kill-leader",
    KillAll: "kill-all",
    PauseOne: "pause-one",
    PauseLeader: "pause-leader",
    RestartLeader: "restart-leader",
    CutOne: "cut-one",
    CutLeader: "cut-leader",
    CutOneWay: "cut-one-way",
    Flap: "flap",
    Clock: "clock",
    FullDisk: "full-disk",
    SlowSync: "slow-sync",
    FailingSync: "failing-sync",
    PowerLoss: "power-loss",
    CopiedData: "copied-data",
    OlderData: "older-data",
    EmptyData: "empty-data",
    Replace: "replace",
    Lead: "lead",
} or UnknownFault }

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UnknownFault;

/// One fault, with everything that was drawn for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fault {
    pub kind: Kind,
    /// The time without faults before it.
    pub after: Duration,
    pub lasts: Duration,
    /// For what its kind leaves open, such as which voter it hits.
    seed: u64,
}

/// A fault that has begun.
#[must_use = "dropping it ends the fault"]
pub struct Active<'a> {
    end: Option<End<'a>>,
    hit: Hit,
}

/// Who was hit, and what they were doing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hit {
    pub voters: Vec<u64>,
    /// One of them led.
    pub led: bool,
    /// Writes that had no answer yet and that these voters had to handle.
    pub writes_in_flight: usize,
}

/// Restores the normal state, and returns whether the fault had an effect.
type End<'a> = Box<dyn FnOnce() -> anyhow::Result<bool> + 'a>;

impl Fault {
    /// An endless schedule. Each kind comes once before any comes again.
    pub fn draw(kinds: &[Kind], seed: u64) -> impl Iterator<Item = Self> + use<> {
        let mut rng = Rng::with_seed(seed);
        let (kinds, mut round) = (kinds.to_vec(), Vec::new());
        std::iter::from_fn(move || {
            if round.is_empty() {
                round.clone_from(&kinds);
                rng.shuffle(&mut round);
            }
            let kind = round.pop()?;
            let mut between = |range: RangeInclusive<u64>| Duration::from_millis(rng.u64(range));
            let (after, lasts) = (between(QUIET_MS), between(kind.lasts_ms()));
            Some(Self { kind, after, lasts, seed: rng.u64(..) })
        })
    }

    /// A fault of this kind, to begin now.
    pub fn of(kind: Kind, seed: u64) -> Self {
        Self { kind, after: Duration::ZERO, lasts: Duration::ZERO, seed }
    }

    /// Starts the fault, once there is a leader.
    pub fn begin<'a>(&self, cluster: &'a Cluster, record: &Record) -> anyhow::Result<Active<'a>> {
        let rng = &mut Rng::with_seed(self.seed);
        let leader = cluster.wait_for_leader()?;
        let all = || cluster.voters().iter().collect::<Vec<_>>();
        // Half of the time the leader, because most promises depend on it.
        let one = if rng.bool() { leader } else { rng.choice(cluster.voters()).unwrap_or(leader) };
        let voters = match self.kind {
            Kind::KillLeader | Kind::PauseLeader | Kind::RestartLeader | Kind::CutLeader | Kind::Lead => {
                vec![leader]
            }
            Kind::KillAll | Kind::PowerLoss => all(),
            _ => vec![one],
        };
        let ids: Vec<u64> = voters.iter().map(|voter| voter.id()).collect();
        let led = ids.contains(&leader.id());
        // Every write goes through the leader.
        let writes_in_flight = match led {
            true => record.in_flight(cluster.voters().iter().map(Voter::id)),
            false => record.in_flight(ids.iter().copied()),
        };
        let healthy = DiskFaults::default();
        let end = match self.kind {
            Kind::KillOne | Kind::KillLeader | Kind::KillAll => processes::kill(voters),
            Kind::PauseOne | Kind::PauseLeader => processes::pause(voters),
            Kind::RestartLeader => processes::restart(cluster, leader),
            Kind::CutOne => links::cut(cluster, one, Way::Both)?,
            Kind::CutLeader => links::cut(cluster, leader, Way::Both)?,
            Kind::CutOneWay => links::cut(cluster, one, if rng.bool() { Way::In } else { Way::Out })?,
            Kind::Flap => links::flap(cluster, one, rng.fork()),
            Kind::Clock => clocks::step(one, rng.i32(1..=HOURS_MAX) * if rng.bool() { 1 } else { -1 })?,
            Kind::FullDisk => disks::fill(one)?,
            Kind::SlowSync => disks::set(one, DiskFaults { sync_delay: SYNC_DELAY, ..healthy })?,
            Kind::FailingSync => disks::set(one, DiskFaults { syncs_fail: true, ..healthy })?,
            Kind::PowerLoss => disks::cut_power(voters, rng)?,
            Kind::CopiedData => data::restore(one)?,
            Kind::OlderData => data::lose(cluster, one, Replacement::Older)?,
            Kind::EmptyData => data::lose(cluster, one, Replacement::Empty)?,
            Kind::Replace => members::replace(cluster, one)?,
            Kind::Lead => members::lead(cluster, leader)?,
        };
        Ok(Active { end: Some(end), hit: Hit { voters: ids, led, writes_in_flight } })
    }
}

impl Kind {
    /// All but mistakes of operators, which a control plane may have to refuse.
    pub fn survivable() -> Vec<Self> {
        let mistakes = [Self::OlderData, Self::EmptyData];
        Self::ALL.into_iter().filter(|kind| !mistakes.contains(kind)).collect()
    }

    fn lasts_ms(self) -> RangeInclusive<u64> {
        match self {
            Self::KillOne | Self::KillLeader | Self::KillAll | Self::PowerLoss => 0..=4_000,
            Self::RestartLeader | Self::CopiedData | Self::Replace | Self::Lead => 0..=1_000,
            // Up to a time after which another leader has long been elected.
            Self::PauseOne | Self::PauseLeader => 500..=8_000,
            Self::CutOne | Self::CutLeader | Self::CutOneWay | Self::Flap => 2_000..=8_000,
            // The voter reads its new clock within a second, and its HTTP server shows it a second later.
            Self::Clock => 4_000..=8_000,
            Self::FullDisk | Self::SlowSync | Self::FailingSync => 2_000..=6_000,
            Self::OlderData | Self::EmptyData => 4_000..=6_000,
        }
    }
}

impl Active<'_> {
    pub fn hit(&self) -> &Hit {
        &self.hit
    }

    /// Restores the normal state. Returns whether the fault had an effect.
    pub fn end(mut self) -> anyhow::Result<bool> {
        self.end.take().map_or(Ok(false), |end| end())
    }
}

impl Drop for Active<'_> {
    fn drop(&mut self) {
        if let Some(end) = self.end.take()
            && let Err(error) = end()
        {
            eprintln!("a fault could not be ended: {error:#}");
        }
    }
}

impl fmt::Display for Hit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let voters: Vec<String> = self.voters.iter().map(ToString::to_string).collect();
        let leader = if self.led { " (leader)" } else { "" };
        write!(f, "hit voter {}{leader}, {} writes in flight", voters.join(", "), self.writes_in_flight)
    }
}

impl fmt::Display for UnknownFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "not a fault; choose from {}", Kind::ALL.map(Kind::as_str).join(", "))
    }
}

impl std::error::Error for UnknownFault {}

/// Between two faults, clients have some time to go on.
const QUIET_MS: RangeInclusive<u64> = 500..=2_000;
/// A bad disk: ten times as slow as a usual one, and not yet broken.
const SYNC_DELAY: Duration = Duration::from_millis(200);
/// The wrong half of a day.
const HOURS_MAX: i32 = 11;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn schedule_is_repeatable_and_includes_every_kind() {
        let draw = |seed| Fault::draw(&Kind::ALL, seed).take(3 * Kind::ALL.len()).collect::<Vec<_>>();
        assert_eq!(draw(1), draw(1));
        assert_ne!(draw(1), draw(2));
        for round in draw(1).chunks(Kind::ALL.len()) {
            let mut kinds: Vec<Kind> = round.iter().map(|fault| fault.kind).collect();
            kinds.sort();
            assert_eq!(kinds, Kind::ALL);
        }
    }
}
