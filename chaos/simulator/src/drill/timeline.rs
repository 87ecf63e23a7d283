//! Draws all that a drill leaves to the seed. The result is a drill too, which needs no duration or rate to repeat a run.

use super::Options;
use fastrand::Rng;
use scenario::fault::Repeat;
use scenario::target::Regions;
use scenario::{Drill, Step, Target, Time};
use std::time::Duration;
use types::RegionName;

/// The first turn is the timeline as written. Each further one comes after a pause of up to its length, runs up to twice
/// as fast, and has another `any`.
pub(super) fn draw(drill: &Drill, options: &Options, seed: u64) -> Result<Drill, String> {
    // The world has the plain seed, so that a drawn drill finds the same world.
    let mut rng = Rng::with_seed(!seed);
    let mut drawn = Drill { steps: Vec::new(), ..drill.clone() };
    drawn.load.rate = options.rate.unwrap_or(drill.load.rate);
    let (duration, length) = (options.duration.unwrap_or_default().max(drill.lasts()), drill.lasts());
    if duration > DURATION_MAX || drawn.load.rate == 0 {
        return Err(format!("a simulation needs a rate above 0, and lasts at most {}", Time(DURATION_MAX)));
    }
    let (mut offset, mut percent, mut turns) = (Duration::ZERO, 100, 0);
    while offset + length * percent / 100 <= duration {
        let any = &drill.regions[rng.usize(..drill.regions.len())];
        drawn.steps.extend(drill.steps.iter().map(|step| turn(step, offset, percent, any)));
        let pause = Duration::from_millis(rng.u64(..length.as_millis() as u64));
        (offset, percent, turns) = (offset + scaled(length, percent).0 + pause, rng.u32(50..=100), turns + 1);
    }
    // If a fault is repeated, only one occurrence has to bite.
    for step in drawn.steps.iter_mut().filter(|_| turns > 1) {
        step.repeat.get_or_insert(Repeat { every: Time(2 * step.lasts.0), times: 1 });
    }
    drawn.load.then = Time(duration - drawn.faults_end());
    drawn.objectives.failed = drill.objectives.failed.saturating_mul(turns);
    Ok(drawn)
}

fn turn(step: &Step, offset: Duration, percent: u32, any: &RegionName) -> Step {
    let mut step = Step {
        at: Time(offset + scaled(step.at.0, percent).0),
        lasts: scaled(step.lasts.0, percent).max(Time::millis(1)),
        repeat: step.repeat.map(|it| Repeat { every: scaled(it.every.0, percent), ..it }),
        ..step.clone()
    };
    step.repeat
        .iter_mut()
        .for_each(|it| it.every = it.every.max(Time(step.lasts.0 + Duration::from_millis(1))));
    let named = step.targets.iter_mut().flat_map(|target| match target {
        Target::Processes { regions, .. } => vec![regions],
        Target::Links { from, to, .. } => vec![from, to],
    });
    named.filter(|it| **it == Regions::Any).for_each(|it| *it = Regions::Named(any.clone()));
    step
}

/// Files have whole milliseconds.
pub(super) fn scaled(time: Duration, percent: u32) -> Time {
    Time::millis((time * percent / 100).as_millis() as u64)
}

/// The longest that a drill file can be.
const DURATION_MAX: Duration = Duration::from_secs(4 * 3_600);
