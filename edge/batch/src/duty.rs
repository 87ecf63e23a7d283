//! Which edges look into a store, and how often. Each request there costs money.
//!
//! One edge sweeps a store. Up to four look for jobs to run, and only while some edge reports one.

use std::time::Duration;
use types::RegionName;
use types::briefing::StoreRoster;

/// What an edge knows of the others.
#[derive(Debug, Clone, Copy)]
pub enum Knowledge<'a> {
    Current(&'a StoreRoster),
    /// Voters are silent, so nobody says which edges live and which stores have jobs.
    Outdated(Option<&'a StoreRoster>),
}

/// What one edge does for one store.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Duty {
    pub sweeps: bool,
    /// The pause between two looks for jobs while there are any; `None` if other edges look.
    pub while_busy: Option<Duration>,
    pub while_idle: Option<Duration>,
}

impl Duty {
    /// For a directory that no other edge sees.
    pub const ALONE: Self =
        Self { sweeps: true, while_busy: Some(LOOK_EACH), while_idle: Some(IDLE_LOOK_EACH) };

    /// `nearest` has all regions, by their distance from the store.
    pub fn new(
        store: &RegionName,
        here: &RegionName,
        nearest: &[&RegionName],
        knowledge: Knowledge<'_>,
    ) -> Self {
        let in_turn = LOOK_EACH * u32::try_from(nearest.len().div_ceil(LOOKS_AT_ONCE)).unwrap_or(1).max(1);
        let pause = match knowledge {
            Knowledge::Current(roster) => return Self::by_roster(store, here, nearest, roster),
            Knowledge::Outdated(Some(roster))
                if Self::by_roster(store, here, nearest, roster).while_busy.is_some() =>
            {
                Some(LOOK_EACH)
            }
            Knowledge::Outdated(Some(roster)) => (roster.rank < OWN_WATCHERS).then_some(in_turn),
            Knowledge::Outdated(None) => Some(if store == here { LOOK_EACH } else { in_turn }),
        };
        Self { sweeps: false, while_busy: pause, while_idle: pause }
    }

    fn by_roster(
        store: &RegionName,
        here: &RegionName,
        nearest: &[&RegionName],
        roster: &StoreRoster,
    ) -> Self {
        let mut others =
            nearest.iter().filter(|region| **region != store && roster.regions.contains(**region));
        let position = others.position(|region| *region == here);
        let has_own_edges = roster.regions.contains(store);
        let sweeps = roster.rank == 0 && if has_own_edges { here == store } else { position == Some(0) };
        // The edges of its own region may run any job in it. Of all others, only some may.
        let watches = if here == store || !has_own_edges {
            roster.rank < OWN_WATCHERS
        } else {
            roster.rank == 0 && position.is_some_and(|position| position < NEIGHBOURS)
        };
        Self {
            sweeps,
            while_busy: watches.then_some(LOOK_EACH),
            while_idle: sweeps.then_some(IDLE_LOOK_EACH),
        }
    }
}

pub const LOOK_EACH: Duration = Duration::from_secs(2);
/// For a job whose edge has died before its first report.
const IDLE_LOOK_EACH: Duration = Duration::from_secs(30);
const OWN_WATCHERS: usize = 2;
/// They take over when the store's region is lost, before voters notice that.
const NEIGHBOURS: usize = 2;
/// Without voters, an edge looks into this many stores of other regions in each round.
const LOOKS_AT_ONCE: usize = 4;

#[cfg(test)]
mod tests {
    use super::*;

    /// The duties of 1,020 edges in 30 regions for the first store, and those of the regions that have edges.
    fn duties(has_own_edges: bool) -> Vec<Duty> {
        let regions =
            Vec::from_iter((0..30).map(|number| format!("r{number}").parse::<RegionName>().unwrap()));
        let staffed = &regions[usize::from(!has_own_edges)..];
        let nearest = Vec::from_iter(&regions);
        let duty = |(here, rank)| {
            let roster =
                StoreRoster { rank, regions: staffed.iter().cloned().collect(), ..StoreRoster::default() };
            Duty::new(&regions[0], here, &nearest, Knowledge::Current(&roster))
        };
        staffed.iter().flat_map(|here| (0..34).map(move |rank| (here, rank))).map(duty).collect()
    }

    #[test]
    fn of_a_thousand_edges_one_sweeps_a_store_and_four_watch_it() {
        let duties = duties(true);
        let per_second = |pause: fn(&Duty) -> Option<Duration>| -> f64 {
            duties.iter().filter_map(pause).map(|pause| 1.0 / pause.as_secs_f64()).sum()
        };
        assert_eq!(duties.iter().filter(|duty| duty.sweeps).count(), 1);
        assert_eq!(duties.iter().filter_map(|duty| duty.while_busy).count(), 4);
        assert!(30.0 * per_second(|duty| duty.while_idle) <= 1.0);
    }

    #[test]
    fn a_store_without_edges_of_its_own_is_watched_from_every_region() {
        let duties = duties(false);
        assert_eq!(duties.iter().filter(|duty| duty.sweeps).count(), 1);
        assert!(
            duties.chunks(34).all(|region| region.iter().filter_map(|duty| duty.while_busy).count() == 2)
        );
    }
}
