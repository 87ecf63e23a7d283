//! `rhumb drill simulate`: runs drills in the simulator, with one seed after the other.

use crate::files::{self, Named};
use crate::results::Results;
use clap::Args;
use scenario::{Drill, Report, Verdict};
use simulator::drill::{self as simulation, Size};
use std::process::ExitCode;
use std::time::{Duration, Instant};
use terminal::table::printable;
use terminal::{duration, say};

#[derive(Debug, Args)]
pub struct Options {
    /// Names of built-in drills, files, `incidents` or `all`
    #[arg(required = true, value_name = "DRILL")]
    drills: Vec<String>,
    /// The first seed
    #[arg(long, value_name = "N", default_value_t = 1)]
    seed: u64,
    /// How many seeds to try; the first one that fails is shrunk and printed
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    seeds: u64,
    /// Repeat the faults for this long, at times that the seed draws
    #[arg(long, value_name = "TIME", value_parser = simulated_time)]
    duration: Option<Duration>,
    /// Requests per second [default: the drill's]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1_000))]
    rate: Option<u32>,
    /// Instead, grow the world to 30 regions, 1,000 edges and 10,000 nodes, and show what grows faster than the work
    #[arg(long, conflicts_with_all = ["seeds", "duration", "rate", "html", "junit"])]
    growth: bool,
    #[command(flatten)]
    results: Results,
}

impl Options {
    pub fn run(self) -> anyhow::Result<ExitCode> {
        let (drills, mut reports) = (files::find(&self.drills)?, Vec::new());
        self.results.check(&self.drills)?;
        let mut worst = None;
        for Named { name, drill, .. } in &drills {
            if self.growth && is_possible(drill) {
                let growth = simulation::growth(name, drill, self.seed);
                self.results.output.print(&growth, || growth.to_string())?;
                worst = worst.or((!growth.broken.is_empty()).then_some(Verdict::Failed));
                continue;
            }
            reports.push(self.explore(name, drill));
            reports.last().into_iter().try_for_each(|report| self.results.print_one(report))?;
        }
        if !self.growth {
            self.results.save(&reports)?;
            self.results.print_all(&reports)?;
        }
        Ok(reports.iter().map(|it| it.verdict).chain(worst).max().map_or(0, Verdict::exit_code).into())
    }

    /// The report of the first seed that fails, or else of the first in which all faults bit.
    fn explore(&self, name: &str, drill: &Drill) -> Report {
        let options = simulation::Options {
            duration: self.duration,
            rate: self.rate,
            size: Size::default(),
            without: None,
        };
        let (began, mut best) = (Instant::now(), None::<Report>);
        for seed in (0..self.seeds).map(|number| self.seed.wrapping_add(number)) {
            let report = simulation::run(name, drill, &options, seed);
            match report.verdict {
                Verdict::Skipped => return report,
                Verdict::Passed | Verdict::Invalid => {
                    best = best.into_iter().chain([report]).min_by_key(|it| it.verdict);
                }
                Verdict::Failed | Verdict::Aborted | Verdict::NotReverted => {
                    let shrunk = simulation::shrink(drill, &options, seed);
                    say!("{} fails with seed {seed}. So does this file:\n\n{shrunk}", printable(name));
                    return report;
                }
            }
        }
        say!(
            "{}: no failure with {} {}, in {:.1} s",
            printable(name),
            self.seeds,
            if self.seeds == 1 { "seed" } else { "seeds" },
            began.elapsed().as_secs_f64()
        );
        best.expect("there is at least one seed")
    }
}

pub fn is_possible(drill: &Drill) -> bool {
    simulation::unsupported(drill).is_none()
}

fn simulated_time(text: &str) -> Result<Duration, &'static str> {
    let time = duration::parse_some(text)?;
    if time <= DURATION_MAX { Ok(time) } else { Err("must be at most 4h") }
}

/// Each request is kept in memory.
const DURATION_MAX: Duration = Duration::from_secs(4 * 3_600);
