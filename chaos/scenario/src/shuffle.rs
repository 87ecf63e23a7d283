//! Draws the timeline of a drill with `shuffle`.

use crate::drill::Drill;
use crate::fault::{Repeat, Step};
use crate::target::Regions;
use crate::time::{Time, millis};
use fastrand::Rng;
use std::ops::RangeInclusive;
use std::time::Duration;

impl Drill {
    /// The drill with a timeline. Each fault comes once before any comes again, until the next one would end after
    /// `duration`; the first one always comes. A drill without `shuffle` stays as it is.
    #[must_use]
    pub fn drawn(&self, seed: u64, duration: Option<Duration>) -> Self {
        if !self.shuffle {
            return self.clone();
        }
        let (mut rng, mut round, mut steps) = (Rng::with_seed(seed), Vec::new(), Vec::<Step>::new());
        while duration.is_some() || steps.len() < self.steps.len() {
            if round.is_empty() {
                round.extend(&self.steps);
                rng.shuffle(&mut round);
            }
            let Some(next) = round.pop() else { break };
            let step = self.place(next, steps.last().map(Step::end).unwrap_or_default(), &mut rng);
            if !steps.is_empty() && duration.is_some_and(|duration| step.end() > duration) {
                break;
            }
            steps.push(step);
        }
        Self { shuffle: false, steps, ..self.clone() }
    }

    fn place(&self, step: &Step, after: Duration, rng: &mut Rng) -> Step {
        let mut step = step.clone();
        // All repetitions hit the same region.
        let any = &self.regions[rng.usize(..self.regions.len())];
        let regions = step.targets.iter_mut().flat_map(|target| target.regions_mut());
        regions.filter(|it| **it == Regions::Any).for_each(|it| *it = Regions::Named(any.clone()));
        let at = Time(after + Duration::from_millis(rng.u64(QUIET_MS)));
        let mut part_of = |most| Duration::from_millis(rng.u64(millis(most).div_ceil(4)..=millis(most)));
        let lasts = part_of(step.lasts.0);
        let repeat =
            step.repeat.map(|it| Repeat { every: Time(lasts + part_of(it.every.0 - step.lasts.0)), ..it });
        Step { at, lasts: Time(lasts), repeat, ..step }
    }
}

/// Before each fault, clients have some time to go on.
const QUIET_MS: RangeInclusive<u64> = 1_000..=1_500;
