//! Simulates days of traffic against the real planner and routing, beside other autoscalers.
//!
//! | Module | Subject |
//! |---|---|
//! | [`regions`] | the five regions |
//! | [`load`] | the requests: a trace, shifted over five regions and over days that differ |
//! | [`world`] | one run of [`simulator::autoscaled`] |
//! | [`store`] | the intent and the agents that a run begins with; [`fleet_model`] runs their replicas, and has the edge |
//! | [`baselines`] | the autoscalers to compare with |
//! | [`rounds`] | times the planner with a large fleet |
//!
//! The same load and settings always give the same figures. Only runs with targets have engines that slow down under load.
//!
//! The argument and the output of a run are JSON. `tests/bench/autoscaling` makes tables and plots of them.

#![allow(clippy::print_stdout, reason = "its output is the figures")]

mod baselines;
mod load;
mod regions;
mod rounds;
mod store;
#[cfg(test)]
mod tests;
mod world;

use load::{HOUR_MS, SLOWING, STEADY, Trace};
use serde_json::{Value, json};
use std::num::NonZeroU8;
use std::path::PathBuf;
use std::process::ExitCode;
use types::intent::{Scaling, Targets};
use world::{Autoscaler, Settings, simulate};

/// As in `rhumb`, because rounds are timed.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[derive(serde::Deserialize)]
#[serde(rename_all = "lowercase", deny_unknown_fields)]
enum Command {
    Simulate(Box<Run>),
    Rounds { nodes: u16, models: u8, replicas_per_model: u8, rounds: u8 },
}

#[derive(serde::Deserialize)]
#[serde(deny_unknown_fields)]
struct Run {
    /// Absent: an invented one.
    trace: Option<PathBuf>,
    seed: u64,
    peak_slots: u16,
    slots: NonZeroU8,
    /// The first hours count for nothing. After the measured ones, a region is lost for half an hour.
    warm_up_hours: u8,
    hours: NonZeroU8,
    start_seconds: u16,
    round_seconds: NonZeroU8,
    autoscaler: Autoscaler,
    scaling: Scaling,
    /// What requests are judged by. The planner is told only those of `scaling`.
    targets: Option<Targets>,
}

fn main() -> ExitCode {
    let argument = std::env::args().nth(1).unwrap_or_default();
    let output = match serde_json::from_str(&argument) {
        Ok(Command::Simulate(run)) => run.simulate(),
        Ok(Command::Rounds { nodes, models, replicas_per_model, rounds }) => {
            Ok(json!(rounds::time(nodes.into(), models.into(), replicas_per_model.into(), rounds.into())))
        }
        Err(error) => Err(format!("invalid argument: {error}; see tests/bench/autoscaling")),
    };
    match output {
        Ok(output) => println!("{output}"),
        Err(error) => {
            eprintln!("error: {error}");
            return ExitCode::FAILURE;
        }
    }
    ExitCode::SUCCESS
}

impl Run {
    fn simulate(self) -> Result<Value, String> {
        if matches!(self.autoscaler, Autoscaler::Rule(0) | Autoscaler::Foresight(0)) {
            return Err("an autoscaler must aim to fill more than 0 % of the slots".to_owned());
        }
        let read = |path: &PathBuf| {
            let text =
                std::fs::read_to_string(path).map_err(|error| format!("{}: {error}", path.display()))?;
            Trace::read(&text).map_err(|error| format!("{}: {error}", path.display()))
        };
        let trace = self.trace.as_ref().map_or_else(|| Ok(Trace::invented(self.seed)), read)?;
        let hours = u32::from(self.warm_up_hours) + u32::from(self.hours.get());
        let mut load = trace.spread(self.peak_slots.into(), (hours + 1) * HOUR_MS, self.seed);
        // The baselines remember only minutes.
        let skipped =
            if self.autoscaler == Autoscaler::Planner { 0 } else { self.warm_up_hours.saturating_sub(1) };
        load.retain_mut(|it| {
            it.at_ms.checked_sub(u32::from(skipped) * HOUR_MS).map(|ms| it.at_ms = ms).is_some()
        });
        let first = 60 * usize::from(self.warm_up_hours - skipped);
        let last = first + 60 * usize::from(self.hours.get());
        let (slots, loss_second) = (self.slots.get().into(), 60 * last as u32);
        let settings = Settings {
            autoscaler: self.autoscaler,
            scaling: self.scaling,
            slots,
            speed: if self.targets.is_some() { SLOWING } else { STEADY },
            targets: self.targets,
            start_ms: u32::from(self.start_seconds) * 1000,
            round_seconds: self.round_seconds.get().into(),
            // Requests count when they end.
            seconds: loss_second + 60 * (LOSS_MINUTES as u32 + 5),
            loss_second: Some(loss_second),
        };
        let tally = simulate(&load, settings);
        Ok(json!({
            "requests": load.iter().filter(|it| (first..last).contains(&(it.at_ms as usize / 60_000))).count(),
            "figures": tally.figures(first..last, slots),
            "loss": tally.figures(last..last + LOSS_MINUTES, slots),
            "minutes": tally.minutes[first..last],
        }))
    }
}

const LOSS_MINUTES: usize = 30;
