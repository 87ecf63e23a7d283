//! Chooses the findings and changes that concern one tenant, model, guard or other entity. Pure.

use std::collections::BTreeSet;
use telemetry::graph::Graph;
use telemetry::report::NAMED_MAX;
use telemetry::{Entity, EntityKind, Finding};

/// An entity, with all that it depends on.
#[derive(Debug, Clone)]
pub struct Scope {
    own: Entity,
    needed: BTreeSet<Entity>,
}

impl Scope {
    pub fn new(own: Entity, graph: &Graph) -> Self {
        Self { needed: graph.with_dependencies(&own).into_iter().cloned().collect(), own }
    }

    pub fn contains(&self, entity: &Entity) -> bool {
        self.needed.contains(entity) || entity.region().as_ref() == Some(&self.own)
    }

    pub fn is_concerned_by(&self, finding: &Finding) -> bool {
        if self.own.is(EntityKind::Region) {
            let region = finding.region.as_ref().map(|it| EntityKind::Region.named(it));
            return region.or_else(|| finding.entity()?.region()).is_none_or(|region| region == self.own);
        }
        // A finding that lists only a few tenants or nodes lists all that it is about.
        let listed = |kind| Vec::from_iter(finding.entities.iter().filter(|it| it.is(kind)));
        let is_of_others = |all: Vec<&Entity>| {
            (1..NAMED_MAX).contains(&all.len()) && !all.iter().any(|it| self.contains(it))
        };
        let is_elsewhere = is_of_others(listed(EntityKind::Node))
            || self.own.is(EntityKind::Tenant) && is_of_others(listed(EntityKind::Tenant));
        let about = finding.entities.first().cloned().or_else(|| finding.entity());
        finding.entities.contains(&self.own) || !is_elsewhere && about.is_some_and(|it| self.contains(&it))
    }

    /// Those that concern it, and their causes.
    pub fn findings(&self, all: &[Finding]) -> Vec<Finding> {
        let own = all.iter().filter(|it| self.is_concerned_by(it));
        let causes = BTreeSet::from_iter(own.filter_map(|it| it.caused_by.as_ref()));
        all.iter().filter(|it| self.is_concerned_by(it) || causes.contains(&it.id())).cloned().collect()
    }
}
