//! `rhumb drill`: runs the drills of [`scenario`] with real processes.
//!
//! In reading order:
//! - [`cli`]: the commands; `files`: finds drills; `results`: prints and saves reports
//! - `run`: one drill from start to end, on a `stage`
//! - `clients` send the load, `timeline` starts the faults, `watch` looks on, and `live` shows it
//! - `history`: the load of the voters, and its checks
//! - [`injector`]: the process that makes one fault and reverts it, with the library in `faults`
//! - `host`: the same on the hosts of a cluster
//! - `floods`: faults that the runner makes itself; [`misbehave`]: the faults of engines
//! - `simulate`: the same files in the simulator

pub mod cli;
mod clients;
mod faults;
mod files;
mod floods;
mod history;
mod host;
pub mod injector;
mod lease;
mod live;
pub mod misbehave;
mod results;
mod run;
mod simulate;
mod site;
mod stage;
mod timeline;
mod watch;
