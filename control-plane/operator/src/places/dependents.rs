//! Who depends on what a change takes away, by the graph of dependencies before and after it.

use super::{LISTED_MAX, Offers, Places, Reach, may_use};
use crate::names::listed;
use schemars::JsonSchema;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use telemetry::graph::{ANY, Graph};
use telemetry::{Entity, EntityKind};
use types::destination::is_same_store;
use types::intent::{Guard, GuardMode, Issuer, OnFailure, Resource, ResourceId, Tenant, Tool};
use types::{ModelName, ModelVersion, TenantName};

/// The tenants that lose something which their requests need.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Dependents {
    pub of: Entity,
    /// At most 100.
    pub tenants: Vec<TenantName>,
    /// How many more there are.
    pub more_tenants: usize,
    /// For people.
    pub text: String,
}

/// The cluster before or after a change.
struct Side<'s, 'a> {
    places: &'s Places<'a>,
    offers: &'s Offers<'a>,
    graph: Graph,
}

/// The tenants that are hurt, by what they lose and the start of the sentence that says so.
type Losses<'a> = BTreeMap<(Entity, String), BTreeSet<&'a TenantName>>;

impl Dependents {
    /// `harm` is a sentence that the tenants complete.
    pub(crate) fn new(of: Entity, harm: &str, mut tenants: Vec<TenantName>) -> Self {
        let text =
            format!("{harm} {} {}", if tenants.len() == 1 { "tenant" } else { "tenants" }, listed(&tenants));
        let more_tenants = tenants.len().saturating_sub(LISTED_MAX);
        tenants.truncate(LISTED_MAX);
        Self { of, tenants, more_tenants, text }
    }
}

pub(super) fn hurt<'a>(
    before: (&Places<'a>, &Offers<'a>),
    after: (&Places<'a>, &Offers<'a>),
) -> Vec<Dependents> {
    let before = Side::new(before);
    let after = Side::new(after);
    let mut losses = Losses::new();
    add_unplaced(&mut losses, &before, &after);
    for (from, to) in before.graph.pairs() {
        if let Some(harm) = harm_of_loss(from, to, &before, &after) {
            let lost = if from.is(EntityKind::Fallbacks) { from } else { to };
            losses
                .entry((lost.clone(), harm))
                .or_default()
                .extend(before.tenants(from).iter().map(|it| &it.name));
        }
    }
    let of_those_that_stay = |((of, harm), tenants): ((Entity, String), BTreeSet<&TenantName>)| {
        let staying =
            Vec::from_iter(tenants.into_iter().filter(|it| after.places.tenants.contains_key(it)).cloned());
        (!staying.is_empty()).then(|| Dependents::new(of, &harm, staying))
    };
    losses.into_iter().filter_map(of_those_that_stay).take(LISTED_MAX).collect()
}

/// Adds the tenants that need a model through something else, and have no place for it afterwards.
fn add_unplaced<'a>(losses: &mut Losses<'a>, before: &Side<'_, 'a>, after: &Side<'_, 'a>) {
    for (from, to) in after.graph.pairs().filter(|(_, to)| to.is(EntityKind::Model)) {
        let Ok(model) = to.name().parse::<ModelName>() else { continue };
        let name = from.name();
        let harm = match (from.kind(), after.resource(from)) {
            (_, Some(Resource::Guard(guard))) => {
                format!(
                    "guard {name} cannot reach its model, so it will {} the requests of",
                    without_verdict(guard)
                )
            }
            (Some(EntityKind::Model), _) => {
                format!("adapter {name} has no replica of its base, so it will fail for")
            }
            (Some(EntityKind::Fallbacks), _) if before.graph.has_pair(from, to) => {
                format!("{name} cannot fall back to {model} for")
            }
            _ => continue,
        };
        let earlier = if before.graph.has_pair(from, to) {
            before.without_place(from, &model)
        } else {
            BTreeSet::new()
        };
        let unplaced = after.without_place(from, &model).into_iter().filter(|it| !earlier.contains(it));
        // A tenant that begins to take fallbacks loses nothing by one that does not run for it.
        let had_place = |tenant: &&TenantName| {
            before.places.tenants.get(tenant).is_some_and(|it| before.has_place(it, &model))
        };
        losses
            .entry((from.clone(), harm))
            .or_default()
            .extend(unplaced.filter(|it| from.is(EntityKind::Guard) || had_place(it)));
    }
}

fn without_verdict(guard: &Guard) -> &'static str {
    let blocks = guard.input.max(guard.output) == GuardMode::Block;
    if blocks && guard.on_failure == OnFailure::Refuse { "reject" } else { "not check" }
}

/// `None` if `from` keeps what it needs, or if the change is meant to end that need.
#[deny(clippy::wildcard_enum_match_arm)]
fn harm_of_loss(from: &Entity, to: &Entity, before: &Side<'_, '_>, after: &Side<'_, '_>) -> Option<String> {
    let name = to.name();
    let is_cut = || !after.graph.has_pair(from, to);
    match to.kind()? {
        EntityKind::Issuer => match (before.resource(to)?, after.resource(to)) {
            (Resource::Issuer(old), Some(Resource::Issuer(new))) if accepts_the_same(old, new, from) => None,
            _ => Some(format!("issuer {name} will reject tokens that it accepts now, for")),
        },
        EntityKind::Tool => match (before.resource(to)?, after.resource(to)) {
            (_, None) => Some(format!("tool {name} will no longer be called for")),
            (Resource::Tool(old), Some(Resource::Tool(new))) if !is_still_within(old, new) => Some(format!(
                "tool {name} will process data in more regions, which those with regions may lack, among"
            )),
            _ => None,
        },
        EntityKind::Guard => (before.resource(to).is_some() && after.resource(to).is_none())
            .then(|| format!("guard {name} will no longer check")),
        EntityKind::Search => {
            let is_deployed = |side: &Side<'_, '_>| {
                let mut searching =
                    side.places.deployments.values().filter(|it| it.version == Some(ModelVersion::SEARCH));
                searching.any(|it| it.regions().any(|region| region.as_str() == name))
            };
            (is_deployed(before) && !is_deployed(after))
                .then(|| format!("the vector stores in {name} can no longer be searched by"))
        }
        EntityKind::Store if name == ANY => None,
        EntityKind::Store => {
            let region = to.region()?;
            match (before.resource(&region)?, after.resource(&region)) {
                (Resource::Region(old), Some(Resource::Region(new)))
                    if is_same_store(old.store.as_deref(), new.store.as_deref()) =>
                {
                    None
                }
                _ => Some(format!("the present store of {name} may have files and batches of")),
            }
        }
        EntityKind::Model if from.is(EntityKind::Tenant) => {
            (after.graph.needs(to).next().is_none()).then(|| format!("adapter {name} will be gone for"))
        }
        EntityKind::Model if from.is(EntityKind::Fallbacks) => {
            is_cut().then(|| format!("{} will no longer fall back to {name} for", from.name()))
        }
        // Places say who loses these.
        EntityKind::Model | EntityKind::Job | EntityKind::Node | EntityKind::Agents | EntityKind::Region => {
            None
        }
        // Their changes are about the tenants themselves.
        EntityKind::Tenant
        | EntityKind::Key
        | EntityKind::Policy
        | EntityKind::Fallbacks
        | EntityKind::Hardware
        | EntityKind::Edges => None,
    }
}

/// Whether each tenant whose regions allowed the old tool gets the new one.
fn is_still_within(old: &Tool, new: &Tool) -> bool {
    new.is_within(old.regions.as_deref())
}

/// Whether all tokens that stand for this key are still let in.
fn accepts_the_same(old: &Issuer, new: &Issuer, key: &Entity) -> bool {
    let mut rules = old.rules.iter().filter(|rule| EntityKind::Key.named(rule.key) == *key);
    (&old.url, &old.audience, &old.audience_claim) == (&new.url, &new.audience, &new.audience_claim)
        && rules.all(|rule| new.rules.iter().any(|it| it.claim == rule.claim && it.has == rule.has))
}

impl<'s, 'a> Side<'s, 'a> {
    fn new((places, offers): (&'s Places<'a>, &'s Offers<'a>)) -> Self {
        Self { places, offers, graph: Graph::from_resources(places.linked.values().copied()) }
    }

    fn resource(&self, entity: &Entity) -> Option<&'a Resource> {
        self.places.linked.get(&entity.to_string().parse::<ResourceId>().ok()?).copied()
    }

    /// The active tenants that need it. Any of them may arrive at the edges of any region.
    fn tenants(&self, entity: &Entity) -> Vec<&'a Tenant> {
        let known = &self.places.tenants;
        let clients = Vec::from_iter(self.graph.clients(entity));
        let mut tenants: Vec<&Tenant> = if clients.iter().any(|it| it.is(EntityKind::Edges)) {
            known.values().copied().collect()
        } else {
            clients
                .iter()
                .filter_map(|it| known.get(&it.name().parse::<TenantName>().ok()?).copied())
                .collect()
        };
        tenants.retain(|tenant| !tenant.suspended);
        if entity.is(EntityKind::Fallbacks)
            && let Ok(model) = entity.name().parse()
        {
            tenants.retain(|tenant| may_use(tenant, &model, &self.places.private));
        }
        tenants
    }

    fn without_place(&self, entity: &Entity, model: &ModelName) -> BTreeSet<&'a TenantName> {
        let may_take = |tenant: &&Tenant| {
            !entity.is(EntityKind::Fallbacks) || may_use(tenant, model, &self.places.private)
        };
        let tenants = self.tenants(entity).into_iter().filter(may_take);
        tenants.filter(|it| !self.has_place(it, model)).map(|it| &it.name).collect()
    }

    fn has_place(&self, tenant: &'a Tenant, model: &ModelName) -> bool {
        let reach = Reach { holder: Some(&tenant.name), ..self.places.reach(tenant, &BTreeSet::new()) };
        self.offers.0.get(model).is_some_and(|offers| offers.iter().any(|offer| offer.fits(reach)))
    }
}
