//! Prints a frame for pipes: one line per thing, for `grep region` or `grep 'link us-east'`. Pure.

use crate::link;
use crate::view::draw::UNKNOWN;
use crate::view::frame::{Frame, Link, Region};
use operator::moment::time_of_day;
use operator::status::Finding;
use std::fmt::{Display, Write};
use terminal::table::printable;

pub fn lines(frame: &Frame) -> String {
    let time = time_of_day(frame.at_ms);
    let mut text = String::new();
    let mut line = |words: String| writeln!(text, "{time} {words}").expect("a string takes any text");
    for event in &frame.events {
        line(format!("event {event}"));
    }
    let (leader, revision) = (known(frame.leader.as_ref()), known(frame.revision));
    line(format!("control-plane leader={leader} revision={revision}"));
    for Finding { is_fault, problem, since_unix_ms, .. } in &frame.findings {
        let (severity, since) =
            (if *is_fault { "fault" } else { "warning" }, known(since_unix_ms.map(time_of_day)));
        line(format!("{severity} since={since} {}", printable(problem)));
    }
    frame.regions.iter().for_each(|region| line(region_line(region)));
    frame.links.iter().flatten().for_each(|link| line(link_line(link)));
    text
}

fn region_line(region: &Region) -> String {
    let Region { name, failed, .. } = region;
    format!(
        "region {name} state={} edge={} voter={} streams={} requests/s={} failed={failed} tokens/s={} \
         replicas={}/{} queued={} running={}",
        region.state.as_str(),
        region.edge.as_str(),
        known(region.voter.map(super::frame::Voter::as_str)),
        known(region.streams),
        known(region.requests_per_second),
        known(region.tokens_per_second),
        known(region.replicas),
        known(region.replicas_wanted),
        known(region.queued),
        known(region.running),
    )
}

fn link_line(Link { report, carried_per_second }: &Link) -> String {
    format!(
        "link {} {} rtt={:.1}ms connections={} bytes/s={} waiting={}B state={:?}",
        report.from,
        report.to,
        report.round_trip_us as f64 / 1e3,
        report.connections,
        known(*carried_per_second),
        report.bytes_in_flight,
        link::state(&report.faults),
    )
}

fn known(value: Option<impl Display>) -> String {
    value.map_or_else(|| UNKNOWN.to_owned(), |value| value.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::view::samples::{self, Trouble};

    #[test]
    fn each_thing_has_a_line() {
        let layout = samples::layout(2);
        let first = Frame::new(samples::measurement(&layout, 1, &Trouble::default()), None);
        let hangs = Trouble { hanging: vec!["us-east"], ..Trouble::default() };
        let second = Frame::new(samples::measurement(&layout, 2, &hangs), Some(&first));
        insta::assert_snapshot!(lines(&second));
    }
}
