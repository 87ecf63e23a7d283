//! Sample data for the tests of this module.

use crate::layout::{Host, Layout};
use crate::status::tests::{drains, probed};
use crate::status::{Probed, Status};
use crate::view::measure::{EdgeState, Measurement};
use chaos::network::{Faults, LinkReport};
use operator::status::Status as ClusterStatus;
use types::admin::traffic::Traffic;
use types::{Monotonic, RegionName, UnixMs};

/// What is wrong in a sandbox.
#[derive(Debug, Default)]
pub struct Trouble {
    pub down: Vec<&'static str>,
    /// Regions whose edge accepts connections and does not respond.
    pub hanging: Vec<&'static str>,
    /// From, to, what.
    pub faults: Vec<(&'static str, &'static str, Faults)>,
    pub has_no_leader: bool,
    pub drained: Vec<&'static str>,
}

pub fn layout(count: usize) -> Layout {
    Layout::new(0, NAMES[..count].join(",").parse().unwrap())
}

/// A sandbox that has run for this many seconds at a constant rate.
pub fn measurement(layout: &Layout, seconds: u64, faults: &Trouble) -> Measurement {
    let is = |list: &[&str], region: &RegionName| list.contains(&region.as_str());
    let hosts: Vec<Host> = layout.hosts().collect();
    let regions = layout.hosts().map(|host| {
        if is(&faults.down, &host.region) {
            Probed::down(host)
        } else {
            Probed { is_edge_ready: !is(&faults.hanging, &host.region), ..probed(host, 2, 2) }
        }
    });
    let edge = |host: &Host| match &host.region {
        region if is(&faults.down, region) => EdgeState::Down,
        region if is(&faults.hanging, region) => EdgeState::Hangs,
        _ => EdgeState::Ready,
    };
    let traffic = (1..).zip(&hosts).filter(|(_, host)| edge(host) == EdgeState::Ready).map(|(at, host)| {
        let traffic = Traffic {
            in_flight: 3 * at,
            requests: 7 * at * seconds,
            unserved: seconds / 5,
            completion_tokens: 150 * at * seconds,
            ..Traffic::default()
        };
        (format!("{}/e1", host.region).parse().unwrap(), traffic)
    });
    let leads = |region: &RegionName| !faults.has_no_leader && !is(&faults.down, region);
    let leader = Some(hosts[0].region.clone()).filter(leads);
    let has_voter = hosts.iter().any(|host| host.voter.is_some() && !is(&faults.down, &host.region));
    let (revision, drains) = (has_voter.then_some(42), drains(&faults.drained));
    let status = Status::new(ClusterStatus { leader, revision, drains, ..Default::default() }, regions);
    let network = layout.network(None);
    let links = network.round_trips.iter().flat_map(|(a, b, time)| [(a, b, time), (b, a, time)]);
    let links = links.map(|(from, to, time)| LinkReport {
        from: from.clone(),
        to: to.clone(),
        round_trip_us: u64::try_from(time.as_micros()).unwrap(),
        faults: faults
            .faults
            .iter()
            .find(|(a, b, _)| (from.as_str(), to.as_str()) == (*a, *b))
            .map_or_else(Faults::default, |(.., faults)| *faults),
        connections: 2,
        connections_total: 9,
        bytes_total: seconds * 1500 * u64::from(from.as_str() == "us-east") + seconds * 90,
        segments_total: 0,
        lost_total: 0,
        bytes_in_flight: 0,
    });
    Measurement {
        at: Monotonic::from_micros(seconds * 1_000_000),
        clock: UnixMs(1_763_660_531_000 + seconds * 1000),
        status,
        knows_agents: true,
        edges: hosts.iter().map(edge).collect(),
        traffic: traffic.collect(),
        links: Some(links.collect()),
    }
}

const NAMES: [&str; 16] = [
    "us-east",
    "eu-west",
    "ap-south",
    "us-west",
    "eu-north",
    "ap-southeast",
    "sa-east",
    "af-south",
    "ap-northeast",
    "eu-central",
    "us-central",
    "me-south",
    "ca-central",
    "eu-south",
    "ap-east",
    "me-central",
];
