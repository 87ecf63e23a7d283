//! `rhumb drill`: runs the drills of [`scenario`] with real processes.
//!
//! In reading order; a module uses only those of its own line and of later ones:
//! - [`cli`]: the commands
//! - `run`: one drill from start to end; `simulate`: the same files in the simulator
//! - `timeline` starts the faults, `floods` are those that the runner makes itself, and `watch` looks on
//! - `traffic`, `batches`: the load; `running`: what all of these share; `live` shows it; `cpu`: what the host gives it
//! - `clients`: tenants and their undisturbed responses; `history`: the load of the voters, and its checks
//! - `issuer`: signs the tokens of clients; `tool`: counts their calls; both have faults of their own. `embedder` is for searches
//! - `stage`: the sandbox or cluster
//! - `options`: those of `run`; `files`: finds drills; `results`: prints and saves reports
//! - [`injector`]: the process that makes one fault and reverts it; `host`: the same in a cluster, under a `lease`
//! - `faults`: the library of faults; [`misbehave`]: those of engines
//! - `order`: which fault to make; `site`: how it reaches processes and files

mod batches;
pub mod cli;
mod clients;
mod cpu;
mod embedder;
mod faults;
mod files;
mod floods;
mod history;
mod host;
pub mod injector;
mod issuer;
mod lease;
mod live;
pub mod misbehave;
mod options;
mod order;
mod results;
mod run;
mod running;
mod simulate;
mod site;
mod stage;
mod timeline;
mod tool;
mod traffic;
mod watch;
