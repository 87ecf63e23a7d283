//! Faults of disks, through the library that `chaos::disk` describes.

use super::making::{Bite, Making, PROCESSES, counted};
use super::processes;
use crate::site::DISK;
use chaos::disk::{Disk, DiskFaults};
use nix::sys::signal::SIGKILL;
use scenario::Fault;
use scenario::target::{Process, Role};
use std::time::Duration;

pub async fn disturb(it: &Making<'_>) -> Bite {
    let healthy = DiskFaults::default();
    let faults = match it.order.fault {
        Fault::DiskSlow { by } => DiskFaults { sync_delay: by.0, ..healthy },
        Fault::DiskFailing {} => DiskFaults { syncs_fail: true, ..healthy },
        _ => DiskFaults { is_full: true, ..healthy },
    };
    // A voter exits when it cannot write.
    processes::revive_at_end(it);
    let disturbed = disks(it);
    it.undo(async move { disturbed.iter().try_for_each(|disk| disk.set(healthy)) });
    disks(it).iter().try_for_each(|disk| disk.set(faults))?;
    it.hold().await;
    counted("affected", disks(it).iter().map(Disk::hits).sum::<u32>(), ("write or sync", "writes and syncs"))
}

pub async fn cut_power(it: &Making<'_>) -> Bite {
    let (pids, mut rng) = (processes::find(it, None).await?, fastrand::Rng::with_seed(it.order.seed));
    processes::revive_at_end(it);
    // A voter syncs so quickly that it would often have nothing to lose.
    let voters = Vec::from_iter(
        it.processes().filter(|it| it.role == Role::ControlPlane).map(|voter| disk_of(it, voter)),
    );
    if !voters.is_empty() {
        voters.iter().try_for_each(|disk| disk.slow_down(2 * LOSS_WINDOW))?;
        it.undo(async move { voters.iter().try_for_each(|disk| disk.slow_down(Duration::ZERO)) });
        tokio::time::sleep(LOSS_WINDOW).await;
    }
    let killed = processes::signal(&pids, SIGKILL);
    processes::until_gone(&pids).await;
    let lost = disks(it).iter().map(|disk| disk.lose_unsynced(&mut rng)).sum::<std::io::Result<usize>>()?;
    it.hold().await;
    Ok(counted("killed", killed, PROCESSES)?.map(|bite| format!("{bite}; {lost} writes were not synced")))
}

fn disks(it: &Making<'_>) -> Vec<Disk> {
    it.processes().map(|process| disk_of(it, process)).collect()
}

pub fn disk_of(it: &Making<'_>, process: &Process) -> Disk {
    Disk::open(it.site.equipment(process).join(DISK))
}

/// Longer than a write needs to reach the disks.
const LOSS_WINDOW: Duration = Duration::from_millis(200);
