//! Drills as files, and the verdict on what happened in one. Sandboxes, clusters and the simulator share all of this.
//!
//! In reading order:
//! - [`drill`]: the file; its [`fault`]s, their [`target`]s, and [`time`]s; [`validate`]: what makes no sense
//! - `shuffle`: draws the timeline of a drill that leaves it to the seed
//! - [`observation`]: what clients and operators saw in a run
//! - [`starvation`]: whether the host gave it enough CPU time
//! - [`checks`]: the questions that every drill asks; [`report`]: the results, and the verdict

pub mod checks;
pub mod drill;
pub mod fault;
pub mod observation;
pub mod report;
mod shuffle;
pub mod starvation;
pub mod target;
pub mod time;
pub mod validate;

pub use drill::Drill;
pub use fault::{Fault, Step};
pub use observation::Observation;
pub use report::{Report, Verdict};
pub use target::Target;
pub use time::Time;

/// The names and texts of the files in `chaos/drills`.
pub const BUILT_IN: &[(&str, &str)] = include!(concat!(env!("OUT_DIR"), "/built_in.rs"));

/// The JSON Schema of a drill file, for editors.
pub fn schema() -> serde_json::Value {
    let mut schema = schemars::schema_for!(Drill).to_value();
    schema.sort_all_objects();
    schema
}
