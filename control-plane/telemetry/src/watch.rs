//! Notices the models, tenants and regions whose clients are in trouble.
//!
//! One mistake of a client is no finding, and neither is one failure among thousands of requests. An outage is a run of
//! errors without a success, whatever their status. It is the operator's fault only if a tenant alone cannot cause it.

use crate::cause::{Cause, ExactCause};
use crate::report::{Blame, Errors, Outcomes, Slice};
use crate::span::{QUIET_MAX, QUIET_MIN, Span};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;
use types::{ModelName, Monotonic, NodeKey, RegionName, TenantName, UnixMs};

/// Follows the outcomes of requests by model, tenant and region, and finds those that keep failing.
#[derive(Default)]
pub struct TroubleDetector {
    /// What has arrived since the last round, with the regions of the edges that had errors.
    arrived: BTreeMap<Subject, (Outcomes, BTreeSet<RegionName>)>,
    records: BTreeMap<Subject, Record>,
    failing_nodes: BTreeMap<NodeKey, Span>,
    served: BTreeSet<ModelName>,
    /// When an edge of each region last reported, for edges that the cluster has no other record of.
    heard: BTreeMap<RegionName, Monotonic>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Trouble {
    pub kind: Kind,
    /// The name of a model, tenant or region.
    pub subject: String,
    pub is_fault: bool,
    pub since_unix_ms: UnixMs,
    /// The requests or attempts that it has hit since.
    pub count: u64,
    /// Their share of all in the last 30 s, unless it is an outage.
    pub share: Option<f64>,
    /// The most frequent first.
    pub causes: Vec<Errors>,
    /// Where the edges are that have seen it.
    pub regions: BTreeSet<RegionName>,
    /// Where attempts fail, the worst first.
    pub nodes: Vec<NodeKey>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    ModelOutage,
    TenantOutage,
    ModelErrors,
    /// Requests fail before their model is known.
    EdgeErrors,
    SilentEdges,
    FailedAttempts,
    SlowModel,
    LimitedTenant,
    /// From a newer voter.
    #[serde(other)]
    Unknown,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    Model(ModelName),
    Tenant(TenantName),
    Edges(RegionName),
    /// The nodes of a region. Its requests count as served, and its failed attempts as failures.
    Nodes(RegionName),
}

#[derive(Default)]
struct Record {
    /// The rounds of the last [`WINDOW`]: all requests, and those of each [`Symptom`].
    window: VecDeque<(Monotonic, u64, [u64; 3])>,
    /// The errors since the last success.
    streak: Option<Run>,
    /// For each symptom, since its share became too large.
    symptoms: [Option<Run>; 3],
}

#[derive(Clone, Copy)]
enum Symptom {
    Failed,
    Slow,
    Limited,
}

struct Run {
    span: Span,
    causes: Vec<Errors>,
    regions: BTreeSet<RegionName>,
}

impl TroubleDetector {
    /// For a voter that has restarted.
    pub fn remember_served(&mut self, models: impl IntoIterator<Item = ModelName>) {
        self.served.extend(models);
    }

    /// `has_joined`: the cluster lists the host of this edge, and so notices itself when the edge is missing.
    pub fn add(&mut self, edge: &NodeKey, has_joined: bool, slice: &Slice, now: Monotonic) {
        if has_joined {
            self.heard.remove(&edge.region);
        } else {
            self.heard.insert(edge.region.clone(), now);
        }
        let mut add = |subject, more: &Outcomes| {
            let (outcomes, regions) = self.arrived.entry(subject).or_default();
            outcomes.add(more);
            regions.extend((!more.errors.is_empty() || more.slow > 0).then(|| edge.region.clone()));
        };
        for row in &slice.models {
            add(
                row.model.clone().map_or_else(|| Subject::Edges(edge.region.clone()), Subject::Model),
                &row.outcomes,
            );
            for (region, counts) in &row.regions {
                add(
                    Subject::Nodes(region.clone()),
                    &Outcomes { served: counts.requests, ..Outcomes::default() },
                );
            }
        }
        slice.tenants.iter().for_each(|(tenant, outcomes)| add(Subject::Tenant(tenant.clone()), outcomes));
        for (node, count) in &slice.failed_attempts {
            let (code, blame, count) = ("attempt".into(), Blame::Operator, *count);
            let errors =
                vec![Errors { code, blame, count, tenant: None, model: None, key: None, stopped_by: None }];
            add(Subject::Nodes(node.region.clone()), &Outcomes { errors, ..Outcomes::default() });
            if self.failing_nodes.len() < SUBJECTS_MAX {
                self.failing_nodes.entry(node.clone()).or_insert(Span::new(now)).add(count, now);
            }
        }
    }

    /// Weighs what all edges have reported since the last round together, so that their order does not matter.
    pub fn round(&mut self, now: Monotonic) {
        self.records.retain(|_, record| record.forget(now));
        self.failing_nodes.retain(|_, span| now.since(span.last) <= WINDOW);
        self.heard.retain(|_, at| now.since(*at) < SILENT.end);
        for (subject, (outcomes, regions)) in std::mem::take(&mut self.arrived) {
            if let Subject::Model(model) = &subject
                && outcomes.served > 0
                && self.served.len() < SUBJECTS_MAX
            {
                self.served.insert(model.clone());
            }
            // Tenants must not keep a model from being watched.
            let room = if let Subject::Tenant(_) = subject { SUBJECTS_MAX } else { 2 * SUBJECTS_MAX };
            if self.records.len() < room || self.records.contains_key(&subject) {
                let is_nodes = matches!(subject, Subject::Nodes(_));
                self.records.entry(subject).or_default().add(&outcomes, &regions, is_nodes, now);
            }
        }
    }

    /// Faults first, and then those that have hit most requests.
    pub fn troubles(&self, now: Monotonic, wall: UnixMs) -> Vec<Trouble> {
        let date = |at| UnixMs(wall.0.saturating_sub(now.since(at).as_millis() as u64));
        let mut all = Vec::new();
        for (subject, record) in &self.records {
            all.extend(self.judge(subject, record).into_iter().map(|(kind, is_fault, run, share)| {
                let mut causes = run.causes.clone();
                causes.sort_by_key(|errors| Reverse(errors.count));
                Trouble {
                    kind,
                    subject: subject.name().to_owned(),
                    is_fault,
                    since_unix_ms: date(run.span.first),
                    count: run.span.count,
                    share,
                    causes,
                    regions: run.regions.clone(),
                    nodes: if let Subject::Nodes(region) = subject {
                        self.failing_in(region)
                    } else {
                        Vec::new()
                    },
                }
            }));
        }
        all.extend(self.heard.iter().filter(|(_, at)| SILENT.contains(&now.since(**at))).map(
            |(region, at)| {
                let (count, share, causes, regions, nodes) = Default::default();
                let (kind, subject, since_unix_ms) = (Kind::SilentEdges, region.to_string(), date(*at));
                Trouble { kind, subject, is_fault: true, since_unix_ms, count, share, causes, regions, nodes }
            },
        ));
        // The outage of a model names its tenants.
        let down = all.iter().filter(|it| it.kind == Kind::ModelOutage).map(|it| it.subject.clone());
        let down = BTreeSet::from_iter(down);
        let is_of_down = |it: &Errors| it.model.as_ref().is_some_and(|model| down.contains(model.as_str()));
        all.retain(|it| {
            it.kind != Kind::TenantOutage || !it.causes.iter().all(|it| it.is_about_model() && is_of_down(it))
        });
        all.sort_by_key(|it| (!it.is_fault, it.kind, Reverse(it.count)));
        all.truncate(TROUBLES_MAX);
        all
    }

    fn judge<'a>(&self, subject: &Subject, record: &'a Record) -> Vec<(Kind, bool, &'a Run, Option<f64>)> {
        let symptom = |kind, symptom: Symptom, least: u64| {
            let run = record.symptoms[symptom as usize].as_ref().filter(|run| run.span.count >= least)?;
            let is_fault =
                matches!(kind, Kind::ModelErrors | Kind::EdgeErrors) && run.span.count >= FAILURES_MIN;
            Some((kind, is_fault, run, Some(record.share(symptom))))
        };
        let outage = record.streak.as_ref().filter(|run| run.is_outage());
        let found = match subject {
            Subject::Model(model) => {
                let is_ours = |it: &Errors| {
                    it.is_operators()
                        && (it.code != ExactCause::NoServer.as_str() || self.served.contains(model))
                };
                let outage = outage.map(|run| {
                    let unclear = run.causes.iter().filter(|it| it.blame == Blame::Unclear);
                    let tenants = BTreeSet::from_iter(unclear.map(|it| &it.tenant));
                    (Kind::ModelOutage, run.count(is_ours) >= FAILURES_MIN || tenants.len() > 1, run, None)
                });
                let errors = symptom(Kind::ModelErrors, Symptom::Failed, 1);
                [outage.or(errors), symptom(Kind::SlowModel, Symptom::Slow, FEW)]
            }
            Subject::Tenant(_) => {
                let is_ours = |it: &Errors| it.is_operators() && it.code != ExactCause::NoServer.as_str();
                let outage =
                    outage.map(|run| (Kind::TenantOutage, run.count(is_ours) >= FAILURES_MIN, run, None));
                [outage.or(symptom(Kind::LimitedTenant, Symptom::Limited, MISTAKES_MIN)), None]
            }
            Subject::Edges(_) => [symptom(Kind::EdgeErrors, Symptom::Failed, 1), None],
            Subject::Nodes(_) => [symptom(Kind::FailedAttempts, Symptom::Failed, 1), None],
        };
        found.into_iter().flatten().collect()
    }

    fn failing_in(&self, region: &RegionName) -> Vec<NodeKey> {
        let mut nodes = Vec::from_iter(self.failing_nodes.iter().filter(|(node, _)| node.region == *region));
        nodes.sort_by_key(|(_, span)| Reverse(span.count));
        nodes.into_iter().take(NODES_MAX).map(|(node, _)| node.clone()).collect()
    }
}

impl Subject {
    fn name(&self) -> &str {
        match self {
            Self::Model(model) => model.as_str(),
            Self::Tenant(tenant) => tenant.as_str(),
            Self::Edges(region) | Self::Nodes(region) => region.as_str(),
        }
    }
}

impl Record {
    fn add(&mut self, outcomes: &Outcomes, regions: &BTreeSet<RegionName>, is_nodes: bool, now: Monotonic) {
        let errors = outcomes.count(|_| true);
        if outcomes.served > 0 {
            // Its failures would otherwise be reported once more, as a share.
            if self.streak.take().is_some_and(|run| run.is_outage()) {
                self.symptoms[Symptom::Failed as usize] = None;
            }
        } else if errors > 0 {
            self.streak.get_or_insert_with(|| Run::new(now)).add(errors, &outcomes.errors, regions, now);
        }
        let has = |symptom, it: &Errors| match symptom {
            // A model without a server fails either always or never.
            Symptom::Failed => it.blame == Blame::Operator && it.code != ExactCause::NoServer.as_str(),
            Symptom::Limited => it.blame == Blame::Limit,
            Symptom::Slow => false,
        };
        let all = [Symptom::Failed, Symptom::Slow, Symptom::Limited];
        let [failed, _, limited] = all.map(|symptom| outcomes.count(|it| has(symptom, it)));
        let counts = [failed, outcomes.slow, limited];
        self.window.push_back((now, outcomes.served.saturating_add(errors), counts));
        for (symptom, count) in all.into_iter().zip(counts) {
            let share_max = if is_nodes { ATTEMPTS_SHARE_MAX } else { SHARES_MAX[symptom as usize] };
            if self.share(symptom) <= share_max {
                self.symptoms[symptom as usize] = None;
            } else if count > 0 {
                let causes = outcomes.errors.iter().filter(|it| has(symptom, it));
                self.symptoms[symptom as usize]
                    .get_or_insert_with(|| Run::new(now))
                    .add(count, causes, regions, now);
            }
        }
    }

    /// Returns whether anything is left.
    fn forget(&mut self, now: Monotonic) -> bool {
        self.window.retain(|(at, ..)| now.since(*at) <= WINDOW);
        self.streak.take_if(|run| now.since(run.span.last) > run.quiet_max());
        for run in &mut self.symptoms {
            run.take_if(|run| now.since(run.span.last) > QUIET_MIN);
        }
        !self.window.is_empty() || self.streak.is_some()
    }

    fn share(&self, symptom: Symptom) -> f64 {
        let rounds =
            self.window.iter().map(|(_, all, counts)| (*all as f64, counts[symptom as usize] as f64));
        let (all, hit) = rounds.fold((0.0, 0.0), |sum, round| (sum.0 + round.0, sum.1 + round.1));
        (hit / f64::max(all, 1.0)).min(1.0)
    }
}

impl Run {
    fn new(now: Monotonic) -> Self {
        Self { span: Span::new(now), causes: Vec::new(), regions: BTreeSet::new() }
    }

    fn add<'a>(
        &mut self,
        count: u64,
        causes: impl IntoIterator<Item = &'a Errors>,
        regions: &BTreeSet<RegionName>,
        now: Monotonic,
    ) {
        self.span.add(count, now);
        causes.into_iter().for_each(|errors| errors.add_to(&mut self.causes));
        self.regions.extend(regions.iter().cloned());
    }

    fn count(&self, is_meant: impl Fn(&Errors) -> bool) -> u64 {
        Errors::sum(&self.causes, is_meant)
    }

    fn is_outage(&self) -> bool {
        let lasts = self.span.last.since(self.span.first);
        let passes = |it: &Errors| PASSING.contains(&&*it.code);
        let counts = |it: &Errors| lasts > PASSES_WITHIN || !passes(it);
        lasts >= OUTAGE_MIN
            && (self.count(counts) >= MISTAKES_MIN
                || self.count(|it| counts(it) && it.blame == Blame::Operator) >= FEW)
    }

    fn quiet_max(&self) -> Duration {
        if self.is_outage() { self.span.overdue_after() } else { QUIET_MAX }
    }
}

impl Errors {
    fn is_operators(&self) -> bool {
        self.blame == Blame::Operator
    }
}

const WINDOW: Duration = Duration::from_secs(30);
/// By [`Symptom`]. The objectives allow a tenth of these failures, and a fifth of these slow requests.
const SHARES_MAX: [f64; 3] = [0.001, 0.05, 0.2];
/// Clients do not notice these, so more are tolerable.
const ATTEMPTS_SHARE_MAX: f64 = 0.01;
/// Fewer failures are only a warning.
const FAILURES_MIN: u64 = 3;
const FEW: u64 = 5;
/// A developer who tries a request a few times is no outage, and neither is one burst of parallel requests.
const MISTAKES_MIN: u64 = 10;
const OUTAGE_MIN: Duration = Duration::from_secs(3);
const PASSES_WITHIN: Duration = Duration::from_secs(70);
/// The causes that end by themselves.
const PASSING: [&str; 4] = [
    Cause::RateLimit.as_str(),
    Cause::ModelStarting.as_str(),
    ExactCause::TooMuchInFlight.as_str(),
    ExactCause::GuardBusy.as_str(),
];
/// From when its report is overdue, until the edge may have been removed on purpose.
const SILENT: std::ops::Range<Duration> = Duration::from_secs(5)..Duration::from_secs(900);
const SUBJECTS_MAX: usize = 10_000;
const TROUBLES_MAX: usize = 50;
const NODES_MAX: usize = 20;
