//! What faults need from the host, and which of them cannot be tried here.

use super::Kind;
use crate::cluster::Equipment;
use chaos::equipment::{can_mount, has_compiler, libfaketime};

/// The faults that can be tried here, what their clusters need, and remarks for people.
#[derive(Debug, Clone, Default)]
pub struct Possible {
    pub kinds: Vec<Kind>,
    pub equipment: Equipment,
    pub remarks: Vec<String>,
}

/// Sorts out the faults that this host cannot produce.
pub fn possible(wanted: &[Kind]) -> Possible {
    let mut possible = Possible::default();
    let has_small_disks = wanted.contains(&Kind::FullDisk) && can_mount();
    for kind in wanted {
        let missing = match kind {
            Kind::Clock => {
                possible.equipment.clocks |= libfaketime().is_some();
                libfaketime().is_none().then_some("libfaketime; install the package `faketime`")
            }
            Kind::FullDisk if has_small_disks => {
                possible.equipment.small_disks = true;
                possible.remarks.push("full-disk: each voter has a tmpfs of its own".to_owned());
                None
            }
            Kind::FullDisk | Kind::SlowSync | Kind::FailingSync | Kind::PowerLoss => {
                possible.equipment.disks |= has_compiler();
                (!has_compiler()).then_some("a C compiler (`cc`)")
            }
            _ => None,
        };
        match missing {
            Some(missing) => possible.remarks.push(format!("SKIPPED {kind}: it needs {missing}")),
            None => possible.kinds.push(*kind),
        }
    }
    if possible.kinds.contains(&Kind::FullDisk) && !has_small_disks {
        possible
            .remarks
            .push("full-disk: writes fail inside the voters, since a small disk takes root".to_owned());
    }
    possible
}
