//! Faults of wall clocks. No promise of the control plane may depend on them.

use super::End;
use crate::cluster::Voter;
use std::time::Duration;

/// Moves the clock of a voter by hours, and back at the end.
pub(super) fn step(voter: &Voter, hours: i32) -> anyhow::Result<End<'_>> {
    voter.move_clock(hours)?;
    Ok(Box::new(move || {
        let has_moved = voter.clock_error().is_some_and(|error| error > ERROR_MIN);
        voter.move_clock(0)?;
        Ok(has_moved)
    }))
}

/// The voter's HTTP server computes its date once a second. After a step back it sends the last one again for hours.
const ERROR_MIN: Duration = Duration::from_secs(2);
