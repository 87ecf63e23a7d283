//! Runs drill files. What has no model here makes a drill [`unsupported`], or a check not applicable.
//!
//! [`timeline`] draws what the file leaves open, [`setting`] makes the world for it, and [`script`] translates its faults.
//! [`play`] applies them and observes. [`mod@shrink`] and [`mod@growth`] run a drill many times.

mod growth;
mod play;
mod script;
mod setting;
mod shrink;
mod timeline;

pub use growth::{Growth, Kind, Scale, growth, growth_over};
pub use shrink::{Shrunk, shrink};

use play::Play;
use scenario::report::{CheckResult, Run, Stage};
use scenario::{Drill, Report, Verdict};
use std::time::Duration;

#[derive(Debug, Clone, Default)]
pub struct Options {
    /// Repeats the timeline for this long, with times and `any` drawn from the seed.
    pub duration: Option<Duration>,
    /// In place of the drill's requests per second.
    pub rate: Option<u32>,
    pub size: Size,
    /// The safeguard to switch off, by its name in `fails_without`.
    pub without: Option<String>,
}

/// Totals. The default is the drill's regions, one edge in each, and enough nodes to survive the loss of a region.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Size {
    pub regions: Option<usize>,
    pub edges: Option<usize>,
    pub nodes: Option<usize>,
}

/// Why a drill cannot be simulated.
pub fn unsupported(drill: &Drill) -> Option<String> {
    setting::plan(drill, &Options::default(), 0).err()
}

pub fn run(name: &str, drill: &Drill, options: &Options, seed: u64) -> Report {
    match timeline::draw(drill, options, seed) {
        Ok(drawn) => run_drawn(name, &drawn, options, seed),
        Err(reason) => Run { name, drill, stage: Stage::Simulation, seed }.unrun(Verdict::Skipped, reason),
    }
}

fn run_drawn(name: &str, drill: &Drill, options: &Options, seed: u64) -> Report {
    let run = Run { name, drill, stage: Stage::Simulation, seed };
    let plan = setting::plan(drill, options, seed).and_then(|plan| setting::bounded(plan, drill));
    let mut report = match plan {
        Ok(plan) => run.judge(&Play::new(drill, &plan, setting::warm_up(&plan)).observe()),
        Err(reason) => return run.unrun(Verdict::Skipped, reason),
    };
    // The ledger shows which regions served, but its counts have the same source as those of the clients.
    for check in report
        .checks
        .iter_mut()
        .filter(|it| it.name.starts_with("ledger") && it.result == CheckResult::Passed)
    {
        (check.result, check.detail) =
            (CheckResult::NotApplicable, "simulated edges have no usage log".to_owned());
    }
    report
}
