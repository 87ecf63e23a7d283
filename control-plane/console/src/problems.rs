//! What is wrong now, where, since when, and which command fixes it. Pure.
//!
//! It begins with the findings of `rhumb status`, and adds what only traffic shows.

use crate::Firsthand;
use crate::rates::Rates;
use operator::status::{Finding, Region, State, Status};
use operator::traffic::Counts;
use operator::{fleet, moment};
use serde::Serialize;
use std::collections::BTreeMap;
use types::access::ApprovalRequest;
use types::admin::fleet::GpuFault;
use types::intent::{Drain, DrainScope};
use types::{RegionName, UnixMs};

pub(crate) struct Facts<'a> {
    /// The last one that was read.
    pub(crate) status: &'a Status,
    /// Why there is no newer one.
    pub(crate) silence: Option<&'a str>,
    pub(crate) firsthand: &'a Firsthand,
    pub(crate) rates: &'a Rates,
    pub(crate) gpus: &'a [GpuFault],
    pub(crate) approvals: &'a [ApprovalRequest],
}

#[derive(Debug, Serialize)]
pub(crate) struct Problem {
    #[serde(flatten)]
    pub(crate) finding: Finding,
    /// `None` if it was there when the console began to look.
    since: Option<UnixMs>,
}

/// When each problem was first seen.
#[derive(Default)]
pub(crate) struct Ages {
    /// By region and remedy, since the text of a problem has figures that change.
    first_seen: BTreeMap<(Option<RegionName>, String), Option<UnixMs>>,
    looked: Option<UnixMs>,
    looks_since_ms: u64,
}

impl Facts<'_> {
    /// As the voters know them, unless something worse is known.
    pub(crate) fn regions(&self) -> Vec<Region> {
        let unknown =
            |(name, state): (&RegionName, &State)| Region { state: *state, ..Region::new(name.clone(), &[]) };
        let known = self.status.regions.clone();
        let mut regions = known.unwrap_or_else(|| self.firsthand.regions.iter().map(unknown).collect());
        for Region { name, state, .. } in &mut regions {
            let is_about_it = |finding: &Finding| finding.is_fault && finding.region.as_ref() == Some(name);
            match self.firsthand.regions.get(name) {
                Some(seen) if seen.is_fault() && *state != State::Down => *state = *seen,
                _ if matches!(state, State::Down | State::Drained) => {}
                _ if self.rates.silent.contains(name) || self.status.findings.iter().any(is_about_it) => {
                    *state = State::Degraded;
                }
                _ => {}
            }
        }
        regions
    }

    /// Faults first, and causes before their effects.
    pub(crate) fn findings(&self) -> Vec<Finding> {
        let is_explained =
            |region: &RegionName| self.firsthand.findings.iter().any(|it| it.region.as_ref() == Some(region));
        let (regions, mut found) = (self.regions(), self.firsthand.findings.clone());
        if !regions.is_empty() && regions.iter().all(|it| matches!(it.state, State::Down | State::Drained)) {
            found.insert(
                0,
                Finding::fault("no region accepts requests", "each is down or drained, as follows"),
            );
        }
        let down = regions.iter().filter(|it| it.state == State::Down && !is_explained(&it.name));
        found.extend(down.map(|Region { name, .. }| {
            let next = format!(
                "`rhumb headroom --without {name}` shows whether the others carry its load; `rhumb region drain {name}` \
                 keeps requests away until it is stable"
            );
            Finding::fault(format!("region {name} is down"), next).in_region(name)
        }));
        let silent = regions
            .iter()
            .map(|it| &it.name)
            .filter(|it| self.rates.silent.contains(it) && !is_explained(it));
        found.extend(silent.map(|name| {
            Finding::fault(format!("no edge in {name} responds"), "run `rhumb doctor` on their hosts")
                .in_region(name)
        }));
        found.extend(self.silence.map(|why| {
            Finding::fault(
                format!("{why}; requests continue, changes fail"),
                "`rhumb status` names the missing voters",
            )
        }));
        found.extend(self.gpus.iter().map(fleet::gpu_finding));
        found.extend(check_failures(&self.rates.lately));
        // A sandbox knows nothing about servers that were added to it.
        let is_new = |it: &&Finding| {
            it.problem.starts_with("server ") || !it.region.as_ref().is_some_and(is_explained)
        };
        found.extend(self.status.findings.iter().filter(is_new).cloned());
        found.extend(self.status.drains.iter().flatten().map(drain_finding));
        found.extend(check_strain(&self.rates.lately));
        found.extend(self.approvals.iter().map(|ApprovalRequest { by, digest, .. }| {
            let next = format!("`rhumb approval give {}` shows it, and asks", digest.short());
            Finding::warning(format!("a change by {by} waits for a second operator"), next)
        }));
        found.sort_by_key(|finding| !finding.is_fault);
        found
    }
}

impl Ages {
    pub(crate) fn date(&mut self, findings: Vec<Finding>, now: UnixMs) -> Vec<Problem> {
        if self.looked.replace(now).is_none_or(|looked| now.0.saturating_sub(looked.0) > UNWATCHED_MS) {
            (self.first_seen, self.looks_since_ms) = (BTreeMap::new(), now.0);
        }
        let new = Some(now).filter(|now| now.0.saturating_sub(self.looks_since_ms) > FIRST_READS_MS);
        let before = std::mem::take(&mut self.first_seen);
        let date = |finding: Finding| {
            let key = (finding.region.clone(), finding.next.clone());
            let since = before.get(&key).copied().unwrap_or(new);
            self.first_seen.insert(key, since);
            Problem { finding, since }
        };
        findings.into_iter().map(date).collect()
    }
}

fn check_failures(lately: &Counts) -> impl Iterator<Item = Finding> {
    lately.failures.iter().map(|(code, count)| {
        let (why, next) = match code.as_str() {
            "no_capacity" | "model_starting" => (
                "no replica had room",
                "end a drain if there is one; `rhumb plan explain` says what limits the replicas",
            ),
            "upstream_rate_limited" => {
                ("servers were over their own limits", "`rhumb node add --help` shows how to add a server")
            }
            "upstream_failed" | "stream_interrupted" => (
                "engines failed",
                "`rhumb status` names nodes that are not healthy, and the page Requests has examples",
            ),
            _ => (
                "an edge could not serve them",
                "`rhumb doctor` on its host says why; the page Requests names the edge",
            ),
        };
        Finding::fault(format!("{} failed, because {why} ({code})", share_of_all(*count, lately)), next)
    })
}

/// What clients have not noticed yet, or only as slowness.
fn check_strain(lately: &Counts) -> Vec<Finding> {
    let mut found = Vec::new();
    for (region, failed) in &lately.failed_attempts {
        let problem = format!("attempts fail in {region}: {failed} in the last {:.0} s", lately.seconds);
        let next = format!(
            "the page Requests shows at which nodes, and why; `rhumb region drain {region}` moves all requests away"
        );
        found.push(Finding::warning(problem, next).in_region(region));
    }
    if lately.slow >= FEW && lately.slow > lately.in_time / SLOW_ONE_IN {
        let problem = format!("{} waited too long for their first token", share_of_all(lately.slow, lately));
        found.push(Finding::warning(problem, "`rhumb plan explain` says why there are not more replicas"));
    }
    if lately.limited >= FEW && lately.limited > lately.requests / LIMITED_ONE_IN {
        let problem = format!("{} were over a limit of their tenant", share_of_all(lately.limited, lately));
        found.push(Finding::warning(
            problem,
            "`rhumb usage --by tenant` shows who is busy; `rhumb tenant set --help` shows how to raise a limit",
        ));
    }
    found
}

fn drain_finding(Drain { scope, reason, until_unix_ms }: &Drain) -> Finding {
    let (noun, region, next) = match scope {
        DrainScope::Region(region) => ("region", region, format!("`rhumb region undrain {scope}` ends that")),
        DrainScope::Node(node) => ("node", &node.region, format!("`rhumb node undrain {scope}` ends that")),
    };
    let until = until_unix_ms.map(|until| format!(" until {}", moment::shown(until))).unwrap_or_default();
    let problem =
        format!("{noun} {scope} is drained{until}{}{reason}", if reason.is_empty() { "" } else { ": " });
    Finding::warning(problem, next).in_region(region)
}

fn share_of_all(count: u64, lately: &Counts) -> String {
    format!("{count} of {} requests in the last {:.0} s", lately.requests.max(count), lately.seconds)
}

/// Fewer say nothing about a share.
const FEW: u64 = 5;
/// The shares at which the alerts begin.
const SLOW_ONE_IN: u64 = 100;
const LIMITED_ONE_IN: u64 = 5;
const UNWATCHED_MS: u64 = 15_000;
/// What the first reads bring is not new.
const FIRST_READS_MS: u64 = 3_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_problem_keeps_its_time_while_its_figures_change() {
        let mut ages = Ages::default();
        let mut since = |second: u64, remedies: &str| {
            let findings = remedies.chars().map(|next| Finding::fault(format!("{second} requests"), next));
            let problems = ages.date(findings.collect(), UnixMs(second * 1000));
            Vec::from_iter(problems.iter().map(|problem| problem.since.map(|since| since.0 / 1000)))
        };
        assert_eq!(since(100, "a"), [None]);
        assert_eq!(since(110, "ab"), [None, Some(110)]);
        assert_eq!(since(111, "b"), [Some(110)]);
        assert_eq!(since(112, "ab"), [Some(112), Some(110)]);
        assert_eq!(since(200, "ab"), [None, None], "they may have ended and begun again");
    }
}
