//! Lets one edge compare both versions on the operator's cases, before the new one gets any traffic.

use super::{Next, Turn};
use crate::Facts;
use crate::statistics::loses_more;
use std::time::Duration;
use types::RegionName;
use types::evidence::Evaluated;
use types::intent::{Evaluation, Finding, Rollout};

impl Turn<'_> {
    pub(super) fn evaluate(&mut self, evaluation: &Evaluation, region: &RegionName) -> Next {
        let (rollout, Facts { edges, now, .. }) = (self.rollout, *self.facts);
        let report = report(rollout, self.facts);
        let (done, cases) = (report.map_or(0, |report| report.done), evaluation.cases);
        if let Some(report) = report.filter(|_| done >= cases) {
            let (count, old) = (report.missed_by_new.len() as u32, report.missed_by_old);
            let mut result = format!(
                "of {cases} cases, only {} misses {count}, and only the old version {old}",
                self.label
            );
            let lines = Vec::from_iter(report.missed_by_new.iter().take(LINES_SHOWN_MAX).map(u32::to_string));
            let more = if report.missed_by_new.len() > lines.len() { ", …" } else { "" };
            result.extend((count > 0).then(|| format!("; lines {}{more}", lines.join(", "))));
            return match is_worse(report) {
                true => Next::RollBack(format!("it fails the evaluation: {result}")),
                // Then they show nothing.
                false if count.saturating_add(report.missed_by_both) >= cases => Next::RollBack(format!(
                    "it misses all {cases} cases of the evaluation; check their `expect`"
                )),
                false => Next::Evaluated(result),
            };
        }
        let since = self.judge.evaluated.filter(|(known, _)| *known == done).map_or(now, |(_, since)| since);
        self.judge.evaluated = Some((done, since));
        let why =
            report.and_then(|report| report.problem.as_ref()).map(|it| format!(": {it}")).unwrap_or_default();
        let timeout_seconds = rollout.settings.start_seconds;
        if now.since(since) > Duration::from_secs(timeout_seconds.into()) {
            return Next::RollBack(format!("its evaluation has stood still for {timeout_seconds} s{why}"));
        }
        if evaluation.edge.as_ref().is_some_and(|edge| edges.contains_key(edge)) {
            return Next::Wait(format!("the evaluation: {done} of {cases} cases are done{why}"));
        }
        let able = edges.iter().filter(|(_, report)| report.unreachable.is_some()).map(|(edge, _)| edge);
        // The cases of an export stay in the region of its store.
        let home = evaluation.export.as_ref().map(|export| &export.id.region);
        let able = able.filter(|edge| home.is_none_or(|home| edge.region == *home));
        match able.min_by_key(|edge| edge.region != *region) {
            Some(edge) => Next::Evaluate(edge.clone()),
            None if let Some(home) = home => Next::Wait(format!("an edge in {home}, to run the evaluation")),
            None => Next::Wait("an edge of this release, to run the evaluation".to_owned()),
        }
    }
}

pub(super) fn finding(rollout: &Rollout, facts: &Facts<'_>) -> Option<Finding> {
    let report = report(rollout, facts)?;
    Some(Finding {
        measure: "eval".to_owned(),
        new_bad: report.missed_by_new.len() as u64 + u64::from(report.missed_by_both),
        new_attempts: report.done.into(),
        old_bad: u64::from(report.missed_by_old) + u64::from(report.missed_by_both),
        old_attempts: report.done.into(),
        verdict: match is_worse(report) {
            true if report.done >= rollout.evaluation.as_ref()?.cases => "worse",
            true => "looks worse",
            false => "not enough yet",
        }
        .to_owned(),
    })
}

fn report<'a>(rollout: &Rollout, facts: &Facts<'a>) -> Option<&'a Evaluated> {
    let all = &facts.edges.get(rollout.evaluation.as_ref()?.edge.as_ref()?)?.evaluations;
    all.iter().find(|it| it.model == rollout.model && it.started_unix_ms == rollout.started_unix_ms)
}

fn is_worse(report: &Evaluated) -> bool {
    loses_more(report.missed_by_new.len() as u32, report.missed_by_old.min(Evaluation::CASES_MAX))
}

/// They must fit into one line of the timeline.
const LINES_SHOWN_MAX: usize = 100;
