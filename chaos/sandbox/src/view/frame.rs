//! What the view shows: a measurement, and the changes since the last one. Pure.

use crate::link;
use crate::status::RegionStatus;
use crate::view::measure::{EdgeState, Measurement};
use chaos::network::LinkReport;
use operator::status::{Finding, State};
use operator::traffic::{Counters, Counts, Reading};
use serde::Serialize;
use std::time::Duration;
use types::{Monotonic, RegionName, UnixMs};

/// What `rhumb status --watch --json` and `rhumb sandbox watch --json` print, one line per measurement.
#[derive(Debug, Clone, Serialize)]
pub struct Frame {
    pub at_ms: UnixMs,
    pub healthy: bool,
    /// Region of the control plane's leader; null without a leader.
    pub leader: Option<RegionName>,
    /// Null if no voter responds.
    pub revision: Option<u64>,
    pub regions: Vec<Region>,
    /// Null for a cluster, and if `up` does not respond.
    pub links: Option<Vec<Link>>,
    /// The same as in `rhumb status`.
    pub findings: Vec<Finding>,
    /// Changes since the last frame, as sentences.
    pub events: Vec<String>,
    /// Why the status is incomplete.
    #[serde(skip)]
    error: Option<String>,
    #[serde(skip)]
    taken: Monotonic,
    #[serde(skip)]
    counters: Counters,
}

#[derive(Debug, Clone, Serialize)]
pub struct Region {
    pub name: RegionName,
    pub state: State,
    pub edge: EdgeState,
    /// Running requests at the edge. Null, like the rates, if the edge does not respond.
    pub streams: Option<u64>,
    pub requests_per_second: Option<f64>,
    pub tokens_per_second: Option<f64>,
    /// Requests that were rejected or cut off since the first frame.
    pub failed: u64,
    /// Replicas that are ready, and how many there should be. Null, like their load, if the agent does not respond.
    pub replicas: Option<u64>,
    pub replicas_wanted: Option<u64>,
    pub queued: Option<u64>,
    pub running: Option<u64>,
    /// Null if the region has no voter.
    pub voter: Option<Voter>,
    /// When one of its edges last responded.
    #[serde(skip)]
    read_at: Option<Monotonic>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Voter {
    Leads,
    Votes,
    /// It does not respond, or follows no leader.
    Down,
}

/// One direction of a link.
#[derive(Debug, Clone, Serialize)]
pub struct Link {
    #[serde(flatten)]
    pub report: LinkReport,
    /// Bytes per second.
    pub carried_per_second: Option<f64>,
}

impl Frame {
    pub fn new(measurement: Measurement, before: Option<&Self>) -> Self {
        let seconds = before.map(|before| measurement.at.since(before.taken).as_secs_f64());
        let mut counters = before.map(|before| before.counters.clone()).unwrap_or_default();
        let readings = counters.read(measurement.traffic, measurement.clock);
        counters.forget(SILENCE_MAX, measurement.clock);
        let leader = measurement.status.cluster.leader;
        let regions = measurement.status.regions.into_iter().zip(measurement.edges);
        let regions = regions.map(|(status, edge)| {
            let known = before
                .and_then(|before| before.regions.iter().find(|known| known.name == status.region.name));
            let reading = readings.get(&status.region.name);
            Region::new(
                status,
                measurement.knows_agents,
                edge,
                reading,
                measurement.at,
                leader.as_ref(),
                known,
            )
        });
        let links = measurement.links.map(|links| {
            let known = before.and_then(|before| before.links.as_deref()).unwrap_or_default();
            let link = |report: LinkReport| {
                let known = known.iter().find(|known| known.joins(&report.from, &report.to)).zip(seconds);
                let carried_per_second = known.map(|(known, seconds)| {
                    rate(risen(known.report.bytes_total, report.bytes_total), seconds)
                });
                Link { report, carried_per_second }
            };
            links.into_iter().map(link).collect()
        });
        let mut frame = Self {
            at_ms: measurement.clock,
            healthy: measurement.status.cluster.healthy,
            regions: regions.collect(),
            leader,
            revision: measurement.status.cluster.revision,
            links,
            findings: measurement.status.cluster.findings,
            events: Vec::new(),
            error: measurement.status.cluster.errors.into_iter().next(),
            taken: measurement.at,
            counters,
        };
        if let Some(before) = before {
            frame.events = frame.since(before);
        }
        let is_new = before.is_none_or(|before| before.error != frame.error);
        frame.events.extend(
            frame.error.iter().filter(|_| is_new).map(|error| format!("cannot read the status: {error}")),
        );
        frame
    }

    fn since(&self, before: &Self) -> Vec<String> {
        let mut events = Vec::new();
        if self.leader != before.leader {
            events.push(match (&self.leader, &before.leader) {
                (Some(leader), Some(last)) => {
                    format!("{leader} leads the control plane now, instead of {last}")
                }
                (Some(leader), None) => format!("{leader} leads the control plane now"),
                (None, _) => "the control plane has no leader".to_owned(),
            });
        }
        for region in &self.regions {
            if before.regions.iter().all(|was| was.summary() != region.summary()) {
                events.push(region.summary());
            }
        }
        events.extend(self.link_events(before));
        events
    }

    /// The same change in both directions is one event.
    fn link_events(&self, before: &Self) -> Vec<String> {
        let (now, then) =
            (self.links.as_deref().unwrap_or_default(), before.links.as_deref().unwrap_or_default());
        let changed = now.iter().map(|link| &link.report).filter(|report| {
            let was = then.iter().find(|was| was.joins(&report.from, &report.to));
            was.is_some_and(|was| was.report.faults != report.faults)
        });
        let changed: Vec<&LinkReport> = changed.collect();
        let mut events = Vec::new();
        for (at, one) in changed.iter().enumerate() {
            let is_back = |other: &&LinkReport| {
                (&other.to, &other.from, other.faults) == (&one.from, &one.to, one.faults)
            };
            let arrow = match changed.iter().position(is_back) {
                Some(back) if back < at => continue,
                Some(_) => '↔',
                None => '→',
            };
            events.push(format!("{} {arrow} {} is {}", one.from, one.to, link::state(&one.faults)));
        }
        events
    }
}

impl Region {
    fn new(
        status: RegionStatus,
        knows_agents: bool,
        edge: EdgeState,
        reading: Option<&Reading>,
        at: Monotonic,
        leader: Option<&RegionName>,
        before: Option<&Self>,
    ) -> Self {
        let last = before.and_then(|before| before.read_at);
        // After a gap, the rates cover the whole gap.
        let per_second =
            |count: fn(&Counts) -> u64| Some(rate(count(&reading?.counts), at.since(last?).as_secs_f64()));
        let failed = reading.map_or(0, |reading| reading.counts.unserved);
        let has_responded = if knows_agents {
            status.wanted.replicas > 0 || status.wanted.is_idle
        } else {
            !matches!(status.region.state, State::Down | State::Unknown)
        };
        let voter =
            (status.wanted.voters > 0).then(|| match (status.voters, leader == Some(&status.region.name)) {
                (0, _) => Voter::Down,
                (_, true) => Voter::Leads,
                (_, false) => Voter::Votes,
            });
        Self {
            state: status.region.state,
            edge,
            streams: reading.map(|reading| reading.in_flight),
            requests_per_second: per_second(|counts| counts.requests),
            tokens_per_second: per_second(|counts| counts.tokens),
            failed: before.map_or(0, |before| before.failed) + failed,
            replicas: has_responded.then_some(status.region.replicas),
            replicas_wanted: (has_responded && knows_agents).then_some(status.wanted.replicas),
            queued: has_responded.then_some(status.region.queued),
            running: has_responded.then_some(status.region.running),
            voter,
            read_at: reading.map(|_| at).or(last),
            name: status.region.name,
        }
    }

    /// The state of the region, and what is missing.
    pub fn summary(&self) -> String {
        let mut missing = Vec::new();
        match self.edge {
            EdgeState::Ready | EdgeState::Unknown => {}
            state => missing.push(format!("its edge {}", state.description())),
        }
        match (self.replicas, self.replicas_wanted) {
            (None, _) if self.state == State::Unknown => {}
            (None, _) => missing.push("its agent does not respond".to_owned()),
            (Some(serving), Some(wanted)) if serving < wanted => {
                missing.push(format!("{serving} of {wanted} replicas are ready"));
            }
            (Some(_), _) => {}
        }
        if self.voter == Some(Voter::Down) {
            missing.push("its voter is down".to_owned());
        }
        let is = format!("{} is {}", self.name, self.state.as_str());
        if missing.is_empty() { is } else { format!("{is}: {}", missing.join(", ")) }
    }
}

impl Link {
    pub fn joins(&self, from: &RegionName, to: &RegionName) -> bool {
        (&self.report.from, &self.report.to) == (from, to)
    }
}

types::text_enum! { EdgeState {
    Ready: "ready",
    Waits: "waits",
    Hangs: "hangs",
    Down: "down",
    Unknown: "unknown",
} }

impl EdgeState {
    fn description(self) -> &'static str {
        match self {
            Self::Ready => "is ready",
            Self::Waits => "accepts no requests",
            Self::Hangs => "does not respond",
            Self::Down => "is down",
            Self::Unknown => "is unknown",
        }
    }
}

types::text_enum! { Voter {
    Leads: "leads",
    Votes: "votes",
    Down: "down",
} }

/// A lower value means that the process was restarted and counts from 0.
fn risen(then: u64, now: u64) -> u64 {
    now.checked_sub(then).unwrap_or(now)
}

/// Rounded to a tenth.
fn rate(count: u64, seconds: f64) -> f64 {
    if seconds <= 0.0 { 0.0 } else { (count as f64 / seconds * 10.0).round() / 10.0 }
}

/// After that, an edge counts as a new one.
const SILENCE_MAX: Duration = Duration::from_secs(600);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::view::samples::{self, Trouble};
    use chaos::network::Faults;

    fn after(before: &Frame, seconds: u64, faults: &Trouble) -> Frame {
        Frame::new(samples::measurement(&samples::layout(3), seconds, faults), Some(before))
    }

    fn first() -> Frame {
        Frame::new(samples::measurement(&samples::layout(3), 10, &Trouble::default()), None)
    }

    #[test]
    fn rates_are_differences_and_unknown_at_first() {
        let first = first();
        assert_eq!((first.regions[0].requests_per_second, first.regions[0].failed), (None, 0));
        let second = after(&first, 20, &Trouble::default());
        let region = &second.regions[1];
        assert_eq!((region.requests_per_second, region.tokens_per_second), (Some(14.0), Some(300.0)));
        assert_eq!(region.failed, 2, "since the first measurement");
        assert_eq!(second.links.as_ref().unwrap()[0].carried_per_second, Some(1590.0));
        let third = after(&second, 40, &Trouble::default());
        assert_eq!(third.regions[1].failed, 6);
    }

    #[test]
    fn gaps_and_restarts_do_not_distort_rates() {
        let hangs = Trouble { hanging: vec!["eu-west"], ..Trouble::default() };
        let silent = after(&first(), 20, &hangs);
        assert_eq!((silent.regions[1].requests_per_second, silent.regions[1].streams), (None, None));
        let again = after(&silent, 30, &Trouble::default());
        assert_eq!(again.regions[1].requests_per_second, Some(14.0), "over the twenty seconds");
        assert_eq!((risen(100, 7), rate(7, 0.5)), (7, 14.0), "a new process counts from 0");
    }

    #[test]
    fn changes_are_reported_once() {
        let cut = Faults { is_cut: true, ..Faults::default() };
        let lossy = Faults { loss_per_million: 20_000, ..Faults::default() };
        let faults = Trouble {
            down: vec!["ap-south"],
            has_no_leader: true,
            faults: vec![
                ("us-east", "eu-west", cut),
                ("us-east", "ap-south", lossy),
                ("ap-south", "us-east", lossy),
            ],
            ..Trouble::default()
        };
        let broken = after(&first(), 20, &faults);
        let expected = [
            "the control plane has no leader",
            "ap-south is down: its edge is down, its agent does not respond, its voter is down",
            "us-east → eu-west is cut",
            "us-east ↔ ap-south is 2 % lost",
        ];
        assert_eq!(broken.events, expected);
        assert_eq!(after(&broken, 30, &faults).events, [""; 0]);
        let healed = [
            "us-east leads the control plane now",
            "ap-south is serving",
            "us-east → eu-west is ok",
            "us-east ↔ ap-south is ok",
        ];
        assert_eq!(after(&broken, 30, &Trouble::default()).events, healed);
    }

    #[test]
    fn json_is_the_contract() {
        let frame = after(&first(), 20, &Trouble::default());
        let json = serde_json::to_value(&frame).unwrap();
        let region = serde_json::json!({
            "name": "us-east", "state": "serving", "edge": "ready", "streams": 3, "requests_per_second": 7.0,
            "tokens_per_second": 150.0, "failed": 2, "replicas": 2, "replicas_wanted": 2, "queued": 0, "running": 5,
            "voter": "leads",
        });
        assert_eq!(json["regions"][0], region);
        let link = serde_json::json!({
            "from": "us-east", "to": "eu-west", "round_trip_us": 80_000, "is_cut": false,
        "resets": false, "delay_ms": 0,
            "loss_per_million": 0, "bytes_per_second": null, "carried_per_second": 1590.0, "connections": 2, "connections_total": 9,
            "bytes_total": 31_800, "segments_total": 0, "lost_total": 0, "bytes_in_flight": 0,
        });
        assert_eq!(json["links"][0], link);
    }
}
