//! Judges each dependency by what all edges experience, also where requests survive its failure.
//!
//! It fails if too large a share of its uses does: of all, of one tenant's, or of those in one region.

use crate::dependency::{Dependency, Service, Tries, UseRow};
use crate::span::{QUIET_MAX, QUIET_MIN, Span};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use types::{Monotonic, NodeKey, RegionName, TenantName, UnixMs};

#[derive(Default)]
pub struct HealthDetector {
    records: BTreeMap<Dependency, Record>,
    /// When each edge that reports no dependencies was last heard.
    older_edges: BTreeMap<NodeKey, Monotonic>,
    /// The courses of tenants and regions in all records.
    parts: usize,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Healths {
    /// Those with most failures first.
    pub failing: Vec<Failing>,
    /// The others that have worked in the last five minutes.
    pub working: Vec<Dependency>,
    /// Nothing is known of what these experience.
    pub older_edges: Vec<NodeKey>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Failing {
    pub dependency: Dependency,
    pub since_unix_ms: UnixMs,
    /// When it has last worked for anybody, if this voter knows.
    #[serde(default)]
    pub worked_unix_ms: Option<UnixMs>,
    /// Its failures since it began to fail.
    pub count: u64,
    pub why: String,
    /// Some for which it fails.
    pub tenants: Vec<TenantName>,
    /// Where the edges are for which it fails.
    pub regions: Vec<RegionName>,
}

#[derive(Default)]
struct Record {
    courses: BTreeMap<Part, Course>,
    why: String,
    worked_at: Option<Monotonic>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Part {
    All,
    Region(RegionName),
    Tenant(TenantName),
}

#[derive(Default)]
struct Course {
    arrived: Tries,
    /// The rounds of the last [`WINDOW`].
    window: VecDeque<(Monotonic, Tries)>,
    /// The failures since their share became too large.
    excess: Option<Span>,
    /// When the failures since the last success began.
    failing_since: Option<Monotonic>,
    flapping: Option<Flapping>,
}

/// A run of excesses, each of which may be too short to count.
#[derive(Clone, Copy)]
struct Flapping {
    excesses: u32,
    failures: Span,
    tries: Tries,
}

/// When a service fails.
#[derive(Clone, Copy)]
struct Tolerance {
    share_max: f64,
    failures_min: u64,
}

impl HealthDetector {
    /// `rows` is `None` for an older edge.
    pub fn add(&mut self, edge: &NodeKey, rows: Option<&[UseRow]>, now: Monotonic) {
        let Some(rows) = rows else {
            self.older_edges.insert(edge.clone(), now);
            return;
        };
        self.older_edges.remove(edge);
        for UseRow { dependency, tries, tenants, why } in rows {
            let room = if tries.bad > 0 { 2 * RECORDS_MAX } else { RECORDS_MAX };
            if self.records.len() >= room && !self.records.contains_key(dependency) {
                continue;
            }
            let record = self.records.entry(dependency.clone()).or_default();
            if tries.good > 0 {
                record.worked_at = Some(now);
            }
            if !why.is_empty() {
                record.why.clone_from(why);
            }
            record.courses.entry(Part::All).or_default().arrived.add(*tries);
            let of_tenants = tenants.iter().map(|(tenant, tries)| (Part::Tenant(tenant.clone()), tries));
            for (part, tries) in of_tenants.chain([(Part::Region(edge.region.clone()), tries)]) {
                if self.parts < PARTS_MAX || record.courses.contains_key(&part) {
                    record.courses.entry(part).or_default().arrived.add(*tries);
                }
            }
        }
    }

    /// Weighs what all edges have reported since the last round together, so that their order does not matter.
    pub fn round(&mut self, now: Monotonic) {
        self.older_edges.retain(|_, heard| now.since(*heard) <= QUIET_MIN);
        self.records.retain(|dependency, record| {
            record.courses.retain(|_, course| course.round(Tolerance::from_service(dependency.service), now));
            // There may be too many adapters to remember them for long.
            let kept_for =
                if dependency.service == Service::AdapterLoads { QUIET_MAX } else { SUCCESS_KEPT_FOR };
            record.worked_at.take_if(|at| now.since(*at) > kept_for);
            !record.courses.is_empty() || record.worked_at.is_some()
        });
        self.parts = self.records.values().map(|record| record.courses.len()).sum();
    }

    pub fn healths(&self, now: Monotonic, wall: UnixMs) -> Healths {
        let mut all =
            Healths { older_edges: self.older_edges.keys().cloned().collect(), ..Healths::default() };
        for (dependency, record) in &self.records {
            match record.failing(dependency, now, wall) {
                Some(failing) => all.failing.push(failing),
                None if record.worked_at.is_some_and(|at| now.since(at) <= QUIET_MAX) => {
                    all.working.push(dependency.clone());
                }
                None => {}
            }
        }
        all.failing.sort_by_key(|it| Reverse(it.count));
        // Many adapters that fail must not hide one guard.
        let mut listed = BTreeMap::new();
        all.failing.retain(|it| {
            *listed.entry(it.dependency.service).and_modify(|n| *n += 1).or_insert(1) <= FAILING_MAX
        });
        all
    }
}

impl Record {
    fn failing(&self, dependency: &Dependency, now: Monotonic, wall: UnixMs) -> Option<Failing> {
        let tolerance = Tolerance::from_service(dependency.service);
        let mut excesses =
            Vec::from_iter(self.courses.iter().filter_map(|(part, it)| Some((part, it.failures()?))));
        excesses.sort_by_key(|(_, span)| Reverse(span.count));
        let (_, worst) = *excesses.iter().find(|(_, span)| tolerance.is_exceeded_by(span))?;
        // Where it works for most, a tenant with one blocked prompt is not hurt by it.
        let is_general =
            excesses.iter().any(|(part, span)| **part == Part::All && tolerance.is_exceeded_by(span));
        let dated = |at| UnixMs(wall.0.saturating_sub(now.since(at).as_millis() as u64));
        let mut failing = Failing {
            dependency: dependency.clone(),
            since_unix_ms: dated(worst.first),
            worked_unix_ms: self.worked_at.map(dated),
            count: worst.count,
            why: self.why.clone(),
            tenants: Vec::new(),
            regions: Vec::new(),
        };
        for (part, _) in excesses.iter().filter(|(_, span)| is_general || tolerance.is_exceeded_by(span)) {
            match part {
                Part::All => {}
                Part::Region(region) => failing.regions.push(region.clone()),
                Part::Tenant(tenant) => failing.tenants.push(tenant.clone()),
            }
        }
        failing.tenants.truncate(TENANTS_MAX);
        failing.tenants.sort();
        failing.regions.sort();
        Some(failing)
    }
}

impl Course {
    /// Returns whether anything is left.
    fn round(&mut self, tolerance: Tolerance, now: Monotonic) -> bool {
        let arrived = std::mem::take(&mut self.arrived);
        self.window.retain(|(at, _)| now.since(*at) < WINDOW);
        self.excess.take_if(|span| {
            now.since(span.last)
                > if tolerance.is_exceeded_by(span) { span.overdue_after() } else { QUIET_MAX }
        });
        if arrived != Tries::default() {
            self.window.push_back((now, arrived));
            self.failing_since = (arrived.good == 0).then(|| self.failing_since.unwrap_or(now));
            if self.share() <= tolerance.share_max {
                self.excess = None;
            } else if arrived.bad > 0 {
                let flapping = self.flapping.get_or_insert(Flapping {
                    excesses: 0,
                    failures: Span::new(now),
                    tries: Tries::default(),
                });
                flapping.excesses += u32::from(self.excess.is_none());
                flapping.failures.add(arrived.bad, now);
                self.excess.get_or_insert(Span::new(self.failing_since.unwrap_or(now))).add(arrived.bad, now);
            }
        }
        self.flapping.take_if(|it| {
            it.tries.add(arrived);
            it.tries.bad_share() <= tolerance.share_max || now.since(it.failures.last) > FLAPS_WITHIN
        });
        !self.window.is_empty() || self.excess.is_some() || self.flapping.is_some()
    }

    fn failures(&self) -> Option<Span> {
        self.flapping.filter(|it| it.excesses >= FLAPS_MIN).map(|it| it.failures).or(self.excess)
    }

    fn share(&self) -> f64 {
        let mut sum = Tries::default();
        self.window.iter().for_each(|(_, tries)| sum.add(*tries));
        sum.bad_share()
    }
}

impl Tolerance {
    fn from_service(service: Service) -> Self {
        let (share_max, failures_min) = match service {
            Service::GuardGivesVerdicts => (0.01, 5),
            // A tenant can cause these, so a developer who tries a request a few times must not.
            Service::GuardPassesPrompts | Service::GuardPassesResponses | Service::ToolSucceeds => (0.9, 10),
            // The issuer also signs tokens for other applications. Any token that fits shows that the settings do.
            Service::IssuerFitsTokens => (0.99, 10),
            Service::IssuerHasRules => (0.5, 10),
            // Edges repeat these each second for as long as they last.
            Service::IssuerHasKeys
            | Service::IssuerRenewsKeys
            | Service::GuardReads
            | Service::EnginesSurvive => (0.0, 7),
            Service::StoreResponds | Service::ToolResponds | Service::SearchWorks => (0.05, 3),
            Service::ModelServesItself | Service::PrefillHandsOver | Service::AdapterLoads => (0.5, 5),
            Service::Unknown => (1.0, u64::MAX),
        };
        Self { share_max, failures_min }
    }

    fn is_exceeded_by(self, excess: &Span) -> bool {
        excess.count >= self.failures_min && excess.last.since(excess.first) >= LASTS_MIN
    }
}

/// Short, so that the successes from before a fault do not hide it for long.
const WINDOW: Duration = Duration::from_secs(5);
/// One burst of parallel requests is no finding.
const LASTS_MIN: Duration = Duration::from_secs(2);
const FLAPS_MIN: u32 = 3;
const FLAPS_WITHIN: Duration = Duration::from_secs(60);
/// The first request after a change may come on Monday.
const SUCCESS_KEPT_FOR: Duration = Duration::from_hours(72);
const RECORDS_MAX: usize = 5_000;
/// They take some 30 MB.
const PARTS_MAX: usize = 100_000;
/// Of each service.
const FAILING_MAX: usize = 20;
const TENANTS_MAX: usize = 20;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dependency::Uses;

    /// The first second in which it fails, for whom, and the last. `uses` has the tenants and tries of each second.
    fn judge(service: Service, uses: impl Fn(u64) -> Vec<(String, Tries)>) -> Option<(u64, String, u64)> {
        let mut edge = Uses::default();
        let mut voter = HealthDetector::default();
        let mut found = None;
        for second in 0..3_600 {
            let now = Monotonic::from_micros(second * 1_000_000);
            for (tenant, tries) in uses(second) {
                edge.add(service, "it", tries, &[tenant.parse().unwrap()], "why");
            }
            voter.add(&"us/e1".parse().unwrap(), Some(&edge.report()), now);
            voter.round(now);
            if let Some(failing) = voter.healths(now, UnixMs(0)).failing.first() {
                let tenants = Vec::from_iter(failing.tenants.iter().map(TenantName::as_str)).join(" ");
                found.get_or_insert((second, tenants, 0)).2 = second;
            }
        }
        found
    }

    fn tries(tenant: impl ToString, good: u64, bad: u64) -> (String, Tries) {
        (tenant.to_string(), Tries { good, bad })
    }

    const SERVICES: [Service; 5] = [
        Service::GuardGivesVerdicts,
        Service::GuardPassesPrompts,
        Service::IssuerFitsTokens,
        Service::StoreResponds,
        Service::ModelServesItself,
    ];

    #[test]
    fn a_failure_for_one_small_tenant_is_found_and_ends_within_seconds() {
        for service in SERVICES {
            let small = |second| {
                if (100..200).contains(&second) { tries("small", 0, 2) } else { tries("small", 2, 0) }
            };
            let (first, tenants, last) =
                judge(service, |second| vec![tries("busy", 1_000, 0), small(second)]).unwrap();
            assert!(
                (102..=105).contains(&first) && (199..205).contains(&last),
                "{service:?}: {first}, {last}"
            );
            assert_eq!(tenants, "small");
        }
    }

    #[test]
    fn an_hour_with_rare_failures_and_bursts_has_no_finding() {
        for service in SERVICES {
            let uses = |second: u64| {
                let burst = if second % 600 == 7 { 20 } else { 0 };
                vec![tries("busy", 100, u64::from(second.is_multiple_of(20))), tries("careless", 0, burst)]
            };
            assert_eq!(judge(service, uses), None, "{service:?}");
        }
    }

    #[test]
    fn a_guard_that_fails_now_and_then_is_found() {
        let uses = |second: u64| {
            vec![if second <= 800 && second.is_multiple_of(8) { tries("t", 0, 2) } else { tries("t", 2, 0) }]
        };
        assert_eq!(judge(Service::GuardGivesVerdicts, uses), Some((16, "t".to_owned(), 860)));
    }

    #[test]
    fn tokens_for_another_application_lock_out_nobody() {
        assert_eq!(judge(Service::IssuerFitsTokens, |_| vec![tries("t", 1, 20)]), None);
    }

    #[test]
    fn a_failure_with_one_use_a_minute_stays() {
        let uses = |second: u64| vec![tries("rare", 0, u64::from(second.is_multiple_of(60)))];
        assert_eq!(judge(Service::GuardGivesVerdicts, uses), Some((240, "rare".to_owned(), 3_599)));
    }

    #[test]
    fn many_tenants_with_some_blocked_prompts_hide_none_that_is_blocked_always() {
        let uses = |second: u64| {
            let others =
                (0..40).map(|at| tries(format!("t{at}"), 5, u64::from((second + at).is_multiple_of(10))));
            others.chain([tries("zed", 0, if second >= 100 { 2 } else { 0 })]).collect()
        };
        assert_eq!(judge(Service::GuardPassesPrompts, uses), Some((104, "zed".to_owned(), 3_599)));
    }
}
