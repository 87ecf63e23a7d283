//! Runs drill files in the simulator.

use scenario::report::{Run, Stage};
use scenario::{Drill, Report, Verdict};
use std::fmt;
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
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, serde::Serialize)]
pub struct Size {
    pub regions: Option<usize>,
    pub edges: Option<usize>,
    pub nodes: Option<usize>,
}

/// The smallest drill that still fails. It prints as a drill file.
#[derive(Debug, Clone)]
pub struct Shrunk {
    pub drill: Drill,
    pub report: Report,
}

/// Which work grows faster than the requests. It prints as a table.
#[derive(Debug, Clone, serde::Serialize)]
pub struct Growth {}

/// Why a drill cannot be simulated.
pub fn unsupported(_drill: &Drill) -> Option<String> {
    Some("the simulator reads no drills yet".to_owned())
}

pub fn run(name: &str, drill: &Drill, _options: &Options, seed: u64) -> Report {
    let run = Run { name, drill, stage: Stage::Simulation, seed };
    run.unrun(Verdict::Skipped, unsupported(drill).unwrap_or_default())
}

pub fn shrink(drill: &Drill, options: &Options, seed: u64) -> Shrunk {
    Shrunk { drill: drill.clone(), report: run("shrunk", drill, options, seed) }
}

pub fn growth(_name: &str, _drill: &Drill, _seed: u64) -> Growth {
    Growth {}
}

impl fmt::Display for Shrunk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "# {}", self.drill.title)
    }
}

impl fmt::Display for Growth {
    fn fmt(&self, _: &mut fmt::Formatter<'_>) -> fmt::Result {
        Ok(())
    }
}
