//! Finds the smallest drill that fails with the same seed, and for the same reason.

use super::timeline::{self, scaled};
use super::{Options, Size, run_drawn};
use scenario::fault::Repeat;
use scenario::report::CheckResult;
use scenario::{Drill, Report, Step, Time};
use std::fmt;
use std::time::Duration;

/// It prints as a drill file, which needs no duration or rate. If the drill does not fail, it is unchanged.
#[derive(Debug, Clone)]
pub struct Shrunk {
    pub drill: Drill,
    pub report: Report,
    /// The size and the safeguard are still needed to repeat it.
    options: Options,
}

pub fn shrink(drill: &Drill, options: &Options, seed: u64) -> Shrunk {
    let report = super::run(NAME, drill, options, seed);
    let (Some(check), Ok(drawn)) = (failed_check(&report), timeline::draw(drill, options, seed)) else {
        return Shrunk { drill: drill.clone(), report, options: options.clone() };
    };
    let mut least =
        Shrunk { drill: Drill { expectations: Vec::new(), ..drawn }, report, options: options.clone() };
    // A kind of change that has failed for this drill is tried again only after all others.
    let (mut next, mut misses) = (0, 0);
    for _ in 0..RUNS_MAX {
        let mut candidates = smaller(&least.drill);
        if misses >= candidates.len() {
            break;
        }
        next %= candidates.len();
        let drill = candidates.swap_remove(next)(&least.drill);
        let report =
            (drill != least.drill && !drill.steps.is_empty()).then(|| run_drawn(NAME, &drill, options, seed));
        match report.filter(|report| failed_check(report).as_ref() == Some(&check)) {
            Some(report) => {
                next = if drill.steps.len() < least.drill.steps.len() { 0 } else { next };
                (least.drill, least.report, misses) = (drill, report, 0);
            }
            None => (next, misses) = (next + 1, misses + 1),
        }
    }
    least
}

fn failed_check(report: &Report) -> Option<String> {
    report.checks.iter().find(|check| check.result == CheckResult::Failed).map(|check| check.name.clone())
}

type Change = Box<dyn Fn(&Drill) -> Drill>;

/// Changes that make a drill smaller, the largest first. None of them makes it invalid.
fn smaller(drill: &Drill) -> Vec<Change> {
    fn change(edit: impl Fn(&mut Drill) + 'static) -> Change {
        Box::new(move |drill| {
            let mut changed = drill.clone();
            edit(&mut changed);
            changed
        })
    }
    let count = drill.steps.len();
    let mut changes = vec![change(|it| it.load.then = QUIET)];
    // Later steps go first, because that changes nothing before them.
    for size in std::iter::successors(Some(count.div_ceil(2)), |size| (*size > 1).then(|| size.div_ceil(2))) {
        for from in (0..count).step_by(size).rev() {
            changes.push(change(move |it| drop(it.steps.drain(from..count.min(from + size)))));
        }
    }
    for percent in [100, 50, 25, 10] {
        changes.push(change(move |it| {
            let first = it.steps.iter().map(|step| step.at.0).min().unwrap_or_default();
            let earlier = scaled(first.saturating_sub(QUIET.0), percent).0;
            let earlier = if earlier < EARLIER_MIN { Duration::ZERO } else { earlier };
            it.steps.iter_mut().for_each(|step| step.at.0 -= earlier);
        }));
    }
    for (at, step) in drill.steps.iter().enumerate() {
        let mut add = |edit: Box<dyn Fn(&mut Step)>| changes.push(change(move |it| edit(&mut it.steps[at])));
        add(Box::new(|step| step.repeat = None));
        add(Box::new(|step| {
            step.repeat = step.repeat.map(|it| Repeat { times: it.times.div_ceil(2), ..it });
        }));
        add(Box::new(|step| step.lasts = scaled(step.lasts.0, 50).max(LASTS_MIN.min(step.lasts))));
        for target in (0..step.targets.len()).filter(|_| step.targets.len() > 1) {
            add(Box::new(move |step| drop(step.targets.remove(target))));
        }
    }
    changes.push(change(|it| it.load.then = scaled(it.load.then.0, 50).max(QUIET)));
    changes
}

impl fmt::Display for Shrunk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Options { size: Size { regions, edges, nodes }, without, .. } = &self.options;
        write!(f, "# Simulated with seed {}", self.report.seed)?;
        for (count, what) in [(regions, "regions"), (edges, "edges"), (nodes, "nodes")] {
            count.iter().try_for_each(|count| write!(f, ", {count} {what}"))?;
        }
        without.iter().try_for_each(|safeguard| write!(f, ", without {safeguard}"))?;
        writeln!(f, ": {}", self.report.verdict)?;
        self.report.reason.iter().flat_map(|it| it.lines()).try_for_each(|line| writeln!(f, "# {line}"))?;
        f.write_str(&toml::to_string(&self.drill).map_err(|_| fmt::Error)?)
    }
}

const NAME: &str = "shrunk";
/// The least time before the first fault of a file, and after its last.
const QUIET: Time = Time::seconds(1);
/// Smaller steps would only cost runs.
const EARLIER_MIN: Duration = Duration::from_millis(500);
const LASTS_MIN: Time = Time::millis(100);
const RUNS_MAX: usize = 1_000;
