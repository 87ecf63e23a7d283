//! One page for all drills, which needs no scripts and no network.

use crate::axis::Axis;
use crate::render::render;
use crate::{faults, plots};
use minijinja::value::Serde;
use minijinja::{Value, context};
use scenario::{Report, Verdict};

pub fn html(reports: &[Report]) -> String {
    let count = |verdict| reports.iter().filter(|it| it.verdict == verdict).count();
    let verdicts = Verdict::ALL.into_iter().rev().map(|it| (it, count(it))).filter(|(_, count)| *count > 0);
    let drills = Vec::from_iter(reports.iter().map(drill));
    render("page.html", context! { drills, verdicts => Serde(Vec::from_iter(verdicts)) })
}

fn drill(report: &Report) -> Value {
    let axis = Axis::for_report(report);
    let faults = faults::numbered(&report.faults);
    let mut causes = Vec::from_iter(&report.causes);
    causes.sort_by_key(|(_, count)| std::cmp::Reverse(**count));
    context! {
        report => Serde(report),
        has_link => report.incident.as_ref().is_some_and(|it| it.source.starts_with("https://")),
        causes => Serde(causes),
        ticks => Serde(axis.ticks()),
        lanes => Serde(faults::lanes(&faults, axis)),
        shades => Serde(faults::bands(faults.iter().flat_map(faults::Numbered::spans), axis)),
        faults => Serde(&faults),
        plots => Serde(plots::draw(&report.seconds, axis)),
    }
}
