//! Faults of disks.

use super::End;
use crate::cluster::{DiskFaults, Voter, wait};
use fastrand::Rng;
use nix::sys::signal::Signal;
use std::time::Duration;

/// Makes a disk slow or broken. A voter that ends because of it is started again.
pub(super) fn set(voter: &Voter, faults: DiskFaults) -> anyhow::Result<End<'_>> {
    voter.disk().set(faults)?;
    Ok(Box::new(move || {
        let has_bitten = voter.disk().hits() > 0;
        voter.disk().set(DiskFaults::default())?;
        voter.start()?;
        Ok(has_bitten)
    }))
}

/// Leaves no space on a disk. The voter must end, because it cannot keep what it would acknowledge.
pub(super) fn fill(voter: &Voter) -> anyhow::Result<End<'_>> {
    if !voter.disk().fill()? {
        return set(voter, DiskFaults { is_full: true, ..DiskFaults::default() });
    }
    Ok(Box::new(move || {
        let has_ended = wait(ENDS_WITHIN, || voter.ended()).is_some();
        voter.disk().free()?;
        voter.start()?;
        Ok(has_ended)
    }))
}

/// Cuts the power of voters at the same moment: they lose what they have not synced.
pub(super) fn cut_power<'a>(voters: Vec<&'a Voter>, rng: &mut Rng) -> anyhow::Result<End<'a>> {
    // Syncs take a while, or there would often be nothing to lose.
    voters.iter().try_for_each(|voter| voter.disk().slow_down(2 * LOSS_WINDOW))?;
    std::thread::sleep(LOSS_WINDOW);
    voters.iter().for_each(|voter| voter.signal(Signal::SIGKILL));
    voters.iter().for_each(|voter| voter.kill());
    let mut lost = 0;
    for voter in &voters {
        lost += voter.disk().lose_unsynced(rng)?;
        voter.disk().slow_down(Duration::ZERO)?;
    }
    Ok(Box::new(move || {
        voters.iter().try_for_each(|voter| voter.start())?;
        Ok(lost > 0)
    }))
}

/// Longer than a write needs to reach the disks.
const LOSS_WINDOW: Duration = Duration::from_millis(200);
/// A voter closes its connections first.
const ENDS_WITHIN: Duration = Duration::from_secs(5);
