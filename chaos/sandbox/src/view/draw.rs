//! Lays out a frame as lines for a terminal. Pure.

use crate::view::columns::{self, Column, bad, faint, plain, well, worse};
use crate::view::frame::{Frame, Region, Voter};
use crate::view::links;
use crate::view::measure::EdgeState;
use operator::moment::time_of_day;
use operator::status::{Finding, State};
use ratatui::text::{Line, Span};
use std::collections::VecDeque;
use terminal::table::printable;
use types::UnixMs;

/// The latest events, oldest first.
#[derive(Debug, Default)]
pub struct Events(VecDeque<(UnixMs, String)>);

impl Events {
    pub fn add(&mut self, at: UnixMs, event: String) {
        self.0.push_back((at, event));
        while self.0.len() > EVENTS_MAX {
            self.0.pop_front();
        }
    }
}

/// At most `height` lines, none wider than `width`.
pub fn draw(frame: &Frame, events: &Events, width: usize, height: usize) -> Vec<Line<'static>> {
    let mut lines = vec![Line::default(), head(frame)];
    lines.extend(columns::lines(regions(&frame.regions), width));
    if !frame.findings.is_empty() {
        lines.push(Line::default());
        lines.extend(findings(&frame.findings));
    }
    let left = height.saturating_sub(lines.len());
    let known = frame.links.as_deref().unwrap_or_default();
    // On a small terminal, links and events share the room. Each has a blank line above.
    let events_max = if known.is_empty() { left } else { left / 2 }.saturating_sub(1);
    let latest = events.0.iter().skip(events.0.len().saturating_sub(events_max));
    let latest: Vec<Line<'static>> = latest.map(|(at, event)| event_line(*at, event)).collect();
    let below = if latest.is_empty() { 0 } else { latest.len() + 1 };
    let links = links::lines(known, width, left.saturating_sub(below + 1));
    for block in [links, latest] {
        if !block.is_empty() {
            lines.push(Line::default());
            lines.extend(block);
        }
    }
    lines.truncate(height);
    lines.into_iter().map(|line| columns::cut(line, width)).collect()
}

fn head(frame: &Frame) -> Line<'static> {
    let time = faint(time_of_day(frame.at_ms));
    let control_plane = match (&frame.leader, frame.revision) {
        (Some(leader), Some(revision)) => {
            vec![plain(format!("{leader} leads the control plane, revision {revision}"))]
        }
        (None, Some(revision)) => {
            vec![bad("No leader"), plain(format!(" (revision {revision}): requests continue, changes fail"))]
        }
        (_, None) => {
            vec![bad("The control plane does not respond"), plain(": requests continue, changes fail")]
        }
    };
    let mut spans = vec![time, plain("  ")];
    spans.extend(control_plane);
    Line::from(spans)
}

fn findings(all: &[Finding]) -> impl Iterator<Item = Line<'static>> {
    let line = |Finding { is_fault, problem, since_unix_ms, .. }: &Finding| {
        let since = since_unix_ms.map(|since| format!(" since {}", time_of_day(since))).unwrap_or_default();
        let severity = if *is_fault { bad("fault") } else { worse("warning") };
        Line::from(vec![severity, faint(since), plain(format!(": {}", printable(problem)))])
    };
    let more = (all.len() > FINDINGS_MAX).then(|| format!("`rhumb doctor` lists all {}", all.len()));
    // There is little room, and the effects of one fault must not hide another.
    let mut causes_first = Vec::from_iter(all);
    causes_first.sort_by_key(|it| (!it.is_fault, it.caused_by.is_some()));
    causes_first.into_iter().take(FINDINGS_MAX).map(line).chain(more.map(|more| faint(more).into()))
}

fn regions(regions: &[Region]) -> Vec<Column> {
    let cells = |cell: fn(&Region) -> Span<'static>| regions.iter().map(cell).collect::<Vec<_>>();
    let wide = regions.iter().any(|region| region.voter.is_some());
    let mut all = vec![
        Column::words("REGION", 0, cells(|region| plain(region.name.to_string()))),
        Column::words("STATE", 1, cells(state)),
        Column::words("EDGE", 4, cells(edge)),
        Column::numbers("STREAMS", 3, cells(|region| count(region.streams))),
        Column::numbers("REQ/S", 5, cells(|region| per_second(region.requests_per_second))),
        Column::numbers("FAILED", 7, cells(failed)),
        Column::numbers("TOKENS/S", 9, cells(|region| per_second(region.tokens_per_second))),
        Column::numbers("REPLICAS", 2, cells(replicas)),
        Column::numbers("QUEUED", 6, cells(|region| count(region.queued))),
        Column::numbers("RUNNING", 8, cells(|region| count(region.running))),
    ];
    if wide {
        all.push(Column::words("VOTER", 10, cells(voter)));
    }
    all
}

fn state(region: &Region) -> Span<'static> {
    let word = region.state.as_str();
    match region.state {
        State::Serving => well(word),
        State::Drained | State::Idle | State::Unknown => plain(word),
        State::Degraded => worse(word),
        State::Down => bad(word),
    }
}

fn edge(region: &Region) -> Span<'static> {
    let word = region.edge.as_str();
    match region.edge {
        EdgeState::Ready => plain(word),
        EdgeState::Unknown => faint(UNKNOWN),
        EdgeState::Waits => worse(word),
        EdgeState::Hangs | EdgeState::Down => bad(word),
    }
}

fn replicas(region: &Region) -> Span<'static> {
    let (Some(serving), Some(wanted)) = (region.replicas, region.replicas_wanted) else {
        return count(region.replicas);
    };
    let cell = format!("{serving}/{wanted}");
    match serving {
        _ if serving >= wanted => plain(cell),
        0 => bad(cell),
        _ => worse(cell),
    }
}

fn failed(region: &Region) -> Span<'static> {
    if region.failed == 0 { faint("0") } else { bad(region.failed.to_string()) }
}

fn voter(region: &Region) -> Span<'static> {
    match region.voter {
        None => Span::default(),
        Some(Voter::Down) => bad(Voter::Down.as_str()),
        Some(voter) => plain(voter.as_str()),
    }
}

fn count(count: Option<u64>) -> Span<'static> {
    match count {
        None => faint(UNKNOWN),
        Some(0) => faint("0"),
        Some(count) => plain(count.to_string()),
    }
}

fn per_second(rate: Option<f64>) -> Span<'static> {
    match rate {
        None => faint(UNKNOWN),
        Some(0.0) => faint("0"),
        Some(rate) if rate < 10.0 => plain(format!("{rate:.1}")),
        Some(rate) => plain(format!("{rate:.0}")),
    }
}

fn event_line(at: UnixMs, event: &str) -> Line<'static> {
    Line::from(vec![faint(time_of_day(at)), plain("  "), plain(event.to_owned())])
}

pub const UNKNOWN: &str = "-";
/// Older events are not worth the room.
const EVENTS_MAX: usize = 4;
const FINDINGS_MAX: usize = 4;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layout::Layout;
    use crate::view::samples::{self, Trouble};
    use chaos::network::Faults;

    /// As it stands on a terminal, a minute after everything was well.
    fn shown(layout: &Layout, faults: &Trouble, width: usize, height: usize) -> String {
        let well = Frame::new(samples::measurement(layout, 60, &Trouble::default()), None);
        let mut frame = Frame::new(samples::measurement(layout, 120, faults), Some(&well));
        let mut events = Events::default();
        for event in std::mem::take(&mut frame.events) {
            events.add(frame.at_ms, event);
        }
        let lines = draw(&frame, &events, width, height);
        assert!(lines.len() <= height);
        let text: Vec<String> = lines
            .iter()
            .inspect(|line| assert!(line.width() <= width, "{line}"))
            .map(|line| line.to_string().trim_end().to_owned())
            .collect();
        text.join("\n")
    }

    fn trouble() -> Trouble {
        let cut = Faults { is_cut: true, ..Faults::default() };
        let late = Faults { delay_ms: 50, loss_per_million: 20_000, ..Faults::default() };
        Trouble {
            down: vec!["eu-west"],
            faults: vec![
                ("us-east", "ap-south", cut),
                ("ap-south", "us-east", cut),
                ("eu-west", "us-east", late),
            ],
            ..Trouble::default()
        }
    }

    #[test]
    fn three_healthy_regions() {
        insta::assert_snapshot!(shown(&samples::layout(3), &Trouble::default(), 100, 39));
    }

    #[test]
    fn a_dead_region_and_cut_links() {
        insta::assert_snapshot!(shown(&samples::layout(3), &trouble(), 100, 39));
    }

    #[test]
    fn no_leader_and_a_hanging_edge() {
        let faults = Trouble {
            has_no_leader: true,
            hanging: vec!["ap-south"],
            drained: vec!["us-east"],
            ..Trouble::default()
        };
        insta::assert_snapshot!(shown(&samples::layout(3), &faults, 79, 23));
    }

    #[test]
    fn a_small_terminal_shows_the_important_parts() {
        insta::assert_snapshot!(shown(&samples::layout(3), &trouble(), 59, 19));
        insta::assert_snapshot!(shown(&samples::layout(3), &trouble(), 39, 9));
    }

    #[test]
    fn sixteen_regions_on_large_and_normal_terminals() {
        insta::assert_snapshot!(shown(&samples::layout(16), &trouble(), 119, 59));
        insta::assert_snapshot!(shown(&samples::layout(16), &trouble(), 119, 39));
        insta::assert_snapshot!(shown(&samples::layout(16), &trouble(), 79, 23));
    }

    #[test]
    fn one_region_has_no_links() {
        insta::assert_snapshot!(shown(&samples::layout(1), &Trouble::default(), 79, 23));
    }

    #[test]
    fn any_size_will_do() {
        for (width, height) in
            (0..130).flat_map(|width| [0, 1, 2, 5, 9, 18, 39].map(|height| (width, height)))
        {
            for regions in [1, 3, 16] {
                shown(&samples::layout(regions), &trouble(), width, height);
            }
        }
    }
}
