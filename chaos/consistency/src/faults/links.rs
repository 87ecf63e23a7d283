//! Faults of the links between voters. Clients still reach every voter.

use super::End;
use crate::cluster::{Cluster, Voter};
use chaos::Network;
use chaos::network::Faults;
use fastrand::Rng;
use std::ops::RangeInclusive;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;
use types::RegionName;

/// From one voter to another.
type Direction = (RegionName, RegionName);

/// What does not get through.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Way {
    Both,
    /// What other voters send to this one.
    In,
    Out,
}

/// Cuts a voter off from all others.
pub(super) fn cut<'a>(cluster: &'a Cluster, voter: &Voter, way: Way) -> anyhow::Result<End<'a>> {
    let (network, links) = (cluster.network(), directions(cluster, voter, way));
    network.set(&links, CUT)?;
    Ok(Box::new(move || {
        let has_bitten = holds(network, &links);
        network.set(&links, Faults::default())?;
        Ok(has_bitten)
    }))
}

/// Cuts a voter off and connects it again, with random pauses, often before others have noticed.
pub(super) fn flap<'a>(cluster: &'a Cluster, voter: &Voter, mut rng: Rng) -> End<'a> {
    let (network, links) = (cluster.network().clone(), directions(cluster, voter, Way::Both));
    let (stop, stopped) = channel::<()>();
    let flapping = std::thread::spawn(move || {
        let (mut is_cut, mut has_bitten) = (false, false);
        loop {
            is_cut = !is_cut;
            network.set(&links, if is_cut { CUT } else { Faults::default() })?;
            let pause = Duration::from_millis(rng.u64(FLAP_MS));
            let is_over = stopped.recv_timeout(pause) != Err(RecvTimeoutError::Timeout);
            has_bitten |= is_cut && holds(&network, &links);
            if is_over {
                network.set(&links, Faults::default())?;
                return anyhow::Ok(has_bitten);
            }
        }
    });
    Box::new(move || {
        drop(stop);
        flapping.join().expect("it does not panic")
    })
}

fn directions(cluster: &Cluster, voter: &Voter, way: Way) -> Vec<Direction> {
    let others = cluster.voters().iter().filter(|other| other.id() != voter.id());
    others
        .flat_map(|other| {
            let inwards = (way != Way::Out).then(|| (other.region(), voter.region()));
            let outwards = (way != Way::In).then(|| (voter.region(), other.region()));
            inwards.into_iter().chain(outwards)
        })
        .collect()
}

/// Whether something waits for the end of a cut.
fn holds(network: &Network, links: &[Direction]) -> bool {
    let is_cut =
        |from: &RegionName, to: &RegionName| links.iter().any(|link| (&link.0, &link.1) == (from, to));
    network.report().iter().any(|link| link.bytes_in_flight > 0 && is_cut(&link.from, &link.to))
}

const CUT: Faults = Faults::CUT;
/// From a moment that a heartbeat survives to one that costs an election.
const FLAP_MS: RangeInclusive<u64> = 100..=2_500;
