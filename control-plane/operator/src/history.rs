//! The past of a cluster: what its clients got, what was wrong, and what was changed.

use crate::cluster::call;
use crate::error::{Invalid, Result};
use crate::resources::all;
use crate::scope::Scope;
use crate::{Cluster, audit};
use schemars::JsonSchema;
use serde::Serialize;
use std::cmp::Reverse;
use std::time::Duration;
use telemetry::graph::{self, Graph};
pub use telemetry::journal::Episode;
use telemetry::series::BadQuery;
pub use telemetry::series::{Group, Percentiles, Point, Query, Series, Split};
use telemetry::{Entity, EntityKind};
use tokio::time::timeout;
use types::UnixMs;
use types::access::AuditEntry;
use types::intent::{Kind, ResourceId, Rollout};

/// What happened in one period, the newest first.
#[derive(Debug, Clone, Default, Serialize, JsonSchema)]
pub struct Events {
    pub findings: Vec<Episode>,
    pub marks: Vec<Mark>,
    /// False if changes and drills may be missing, because there is no leader or there were very many.
    pub has_all_marks: bool,
}

/// A change, a step of a rollout, or a step of a drill.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Mark {
    pub kind: MarkKind,
    pub unix_ms: UnixMs,
    pub text: String,
    /// Null for a step that a rollout has taken automatically.
    pub by: Option<String>,
    /// What it has changed, as far as that is known, with the tenants of keys.
    pub entities: Vec<Entity>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum MarkKind {
    Change,
    Rollout,
    Drill,
}

types::text_enum! { MarkKind {
    Change: "change",
    Rollout: "rollout",
    Drill: "drill",
} }

/// Works without a leader. What one voter has missed comes from the others.
pub async fn series(cluster: &Cluster, query: &Query) -> Result<Series> {
    query.step().map_err(|bad| Invalid::Request(bad.to_string()))?;
    let grace = |first: &Series| if first.has_gap() { GRACE_FOR_GAPS } else { GRACE };
    let all = call(cluster.operator().show_each("series", &proto::json::text(query), grace)).await?;
    Ok(Series::merge(all).unwrap_or_default())
}

/// All events, or those that concern one entity.
pub async fn events(cluster: &Cluster, from: UnixMs, until: UnixMs, about: Option<Entity>) -> Result<Events> {
    let Some(entity) = about else { return all_events(cluster, from, until).await };
    let (events, scope) = tokio::try_join!(all_events(cluster, from, until), scope(cluster, entity))?;
    Ok(events.within(&scope))
}

/// Without a leader, it lacks what a tenant needs, since only all tenants together could be read then.
async fn scope(cluster: &Cluster, entity: Entity) -> Result<Scope> {
    let known = cluster.read_without_leader(&graph::SHARED_KINDS).await?;
    let mut graph = Graph::from_resources(known.values().map(|stored| &stored.resource));
    let mut next =
        entity.is(EntityKind::Tenant).then(|| entity.name().parse().ok()).flatten().map(ResourceId::Tenant);
    while let Some(id) = next.take()
        && let Ok(Ok(found)) = timeout(LEADER_TIMEOUT, cluster.read_ids(&[&id])).await
        && let Some(stored) = found.get(&id)
    {
        graph.extend(graph::links(&stored.resource));
        next = stored.resource.granted_by();
    }
    Ok(Scope::new(entity, &graph))
}

async fn all_events(cluster: &Cluster, from: UnixMs, until: UnixMs) -> Result<Events> {
    if from >= until {
        return Err(Invalid::Request(BadQuery::Period.to_string()).into());
    }
    let period = proto::json::text(&(from, until));
    let (episodes, audited, known) = tokio::join!(
        call(cluster.operator().show_each("episodes", &period, |_: &Vec<Episode>| GRACE_FOR_GAPS)),
        timeout(LEADER_TIMEOUT, audit::read(cluster, 0, AUDITED_MAX)),
        timeout(LEADER_TIMEOUT, cluster.read_without_leader(&[Kind::Rollout])),
    );
    let (audited, known) =
        (audited.ok().and_then(Result::ok), known.ok().and_then(Result::ok).unwrap_or_default());
    let reaches_back =
        |log: &Vec<AuditEntry>| log.first().is_none_or(|it| it.number == 1 || it.unix_ms <= from);
    let steps = all(&known).flat_map(|(Rollout { model, timeline, .. }, _)| {
        timeline.iter().map(move |step| Mark {
            kind: MarkKind::Rollout,
            unix_ms: step.unix_ms,
            text: format!("{model}: {}", step.text),
            by: None,
            entities: vec![EntityKind::Model.named(model)],
        })
    });
    let marks = audited.iter().flatten().filter_map(Mark::from_entry).chain(steps);
    let mut marks = Vec::from_iter(marks.filter(|mark| (from..=until).contains(&mark.unix_ms)));
    marks.reverse();
    marks.sort_by_key(|mark| Reverse(mark.unix_ms));
    Ok(Events {
        findings: Episode::merge(episodes?.concat()),
        marks,
        has_all_marks: audited.as_ref().is_some_and(reaches_back),
    })
}

impl Events {
    /// Those that concern a scope, with the causes of its findings. A drill may hit anything.
    #[must_use]
    pub fn within(&self, scope: &Scope) -> Self {
        let own = Vec::from_iter(self.findings.iter().filter(|it| scope.is_concerned_by(&it.finding)));
        let is_wanted =
            |it: &&Episode| scope.is_concerned_by(&it.finding) || own.iter().any(|own| own.is_effect_of(it));
        let findings = Vec::from_iter(self.findings.iter().filter(is_wanted).cloned());
        let mut events = Self { findings, marks: Vec::new(), has_all_marks: self.has_all_marks };
        let is_own = |mark: &&Mark| {
            mark.kind == MarkKind::Drill
                || mark.entities.iter().any(|it| scope.contains(it))
                || events.is_named(mark)
        };
        events.marks = self.marks.iter().filter(is_own).cloned().collect();
        events
    }

    /// Whether a finding has begun just after it.
    pub fn is_named(&self, mark: &Mark) -> bool {
        let mut changes = self.findings.iter().filter_map(|it| it.finding.after_change.as_ref());
        changes.any(|change| change.unix_ms == mark.unix_ms && change.text == mark.text)
    }
}

impl Mark {
    /// `None` for an entry that has changed nothing for clients.
    fn from_entry(entry: &AuditEntry) -> Option<Self> {
        let begins = |start: &&str| entry.what.starts_with(start);
        let kind = match () {
            () if ["sign in ", "sign out", "refused: ", "test model ", "ask for approval"]
                .iter()
                .any(begins) =>
            {
                return None;
            }
            () if begins(&"drill ") => MarkKind::Drill,
            () if entry.what.contains("put rollout/") => MarkKind::Rollout,
            () => MarkKind::Change,
        };
        let owners =
            entry.changes.iter().filter_map(|it| Some(EntityKind::Tenant.named(it.tenant.as_ref()?)));
        Some(Self {
            entities: entry.changes.iter().flat_map(audit::entities).chain(owners).collect(),
            kind,
            unix_ms: entry.unix_ms,
            text: audit::in_words(entry),
            by: Some(entry.by.to_string()),
        })
    }
}

/// How long other voters may take after the first. They rarely know more, unless it has been down.
const GRACE: Duration = Duration::from_millis(50);
const GRACE_FOR_GAPS: Duration = Duration::from_millis(500);
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);
const AUDITED_MAX: u64 = 2_000;
