//! Guards, issuers, tools and nodes: their health, what they need, and who needs them.

use super::past::{self, Period};
use super::situation::Situation;
use super::{READ_TIMEOUT, Search};
use crate::Console;
use crate::latest::CachedValue;
use crate::login::Visitor;
use axum::extract::{Path, Query, State};
use axum::response::Response;
use minijinja::value::Serde;
use minijinja::{Value, context};
use operator::graph::Graph;
use operator::resources::{all, find};
use operator::scope::Scope;
use operator::status::{Node, Status};
use operator::{Entity, EntityKind, Resources};
use std::sync::Arc;
use types::intent::{DrainScope, Guard, Issuer, Key, ResourceId, Tool};

/// What the pages of guards, issuers and tools read.
struct Facts {
    situation: Situation,
    customers: CachedValue<Resources>,
    /// Of tenants, up to their guards, issuers and tools.
    graph: Graph,
}

pub(crate) async fn guards(
    State(console): State<Arc<Console>>,
    visitor: Visitor,
    Query(search): Query<Search>,
) -> Response {
    let facts = Facts::read(&console).await;
    let guards = facts.customers.value().into_iter().flat_map(all::<Guard>);
    let rows = facts.rows(&search, guards.map(|(guard, _)| EntityKind::Guard.named(&guard.name)));
    facts.page(&console, "guards.html", &visitor, context! { rows })
}

pub(crate) async fn issuers(
    State(console): State<Arc<Console>>,
    visitor: Visitor,
    Query(search): Query<Search>,
) -> Response {
    let facts = Facts::read(&console).await;
    let issuers = facts.customers.value().into_iter().flat_map(all::<Issuer>);
    let rows = facts.rows(&search, issuers.map(|(issuer, _)| EntityKind::Issuer.named(&issuer.name)));
    facts.page(&console, "issuers.html", &visitor, context! { rows })
}

pub(crate) async fn tools(
    State(console): State<Arc<Console>>,
    visitor: Visitor,
    Query(search): Query<Search>,
) -> Response {
    let facts = Facts::read(&console).await;
    let tools = facts.customers.value().into_iter().flat_map(all::<Tool>);
    let rows = facts.rows(&search, tools.map(|(tool, _)| EntityKind::Tool.named(&tool.name)));
    facts.page(&console, "tools.html", &visitor, context! { rows })
}

pub(crate) async fn guard(
    State(console): State<Arc<Console>>,
    visitor: Visitor,
    Path(name): Path<String>,
) -> Response {
    show(&console, &visitor, EntityKind::Guard, &name).await
}

pub(crate) async fn issuer(
    State(console): State<Arc<Console>>,
    visitor: Visitor,
    Path(name): Path<String>,
) -> Response {
    show(&console, &visitor, EntityKind::Issuer, &name).await
}

pub(crate) async fn tool(
    State(console): State<Arc<Console>>,
    visitor: Visitor,
    Path(name): Path<String>,
) -> Response {
    show(&console, &visitor, EntityKind::Tool, &name).await
}

async fn show(console: &Console, visitor: &Visitor, kind: EntityKind, name: &str) -> Response {
    let facts = Facts::read(console).await;
    let row = facts.row(&kind.named(name));
    if row.is_none() && facts.customers.staleness.is_none() {
        return console.missing(visitor, format!("the cluster has no {kind} {name}"));
    }
    let shared = about(console, visitor, &facts.situation, kind, name).await;
    facts.page(console, "dependency.html", visitor, context! { row, ..shared })
}

/// Those in trouble come first.
pub(crate) async fn nodes(
    State(console): State<Arc<Console>>,
    visitor: Visitor,
    Query(search): Query<Search>,
) -> Response {
    let read = console.cluster_cache.status(past::READ_TIMEOUT).await;
    let unknown = Status::default();
    let status = read.value().unwrap_or(&unknown);
    let mut nodes =
        Vec::from_iter(status.nodes.iter().flatten().filter(|it| search.matches(&it.name.to_string())));
    nodes.sort_by_key(|node| !node.state.is_fault());
    let rows = Serde(search.paged(nodes, |node| node_row(status, node)));
    console.page("nodes.html", &visitor, &[&read.staleness], context! { rows })
}

pub(crate) async fn node(
    State(console): State<Arc<Console>>,
    visitor: Visitor,
    Path(name): Path<String>,
) -> Response {
    let situation = Situation::read(&console, past::READ_TIMEOUT).await;
    let row = situation.status.value().and_then(|status| {
        Some(node_row(status, status.nodes.iter().flatten().find(|node| node.name.to_string() == name)?))
    });
    if row.is_none() && situation.status.staleness.is_none() {
        return console.missing(&visitor, format!("the cluster has no node {name}"));
    }
    let shared = about(&console, &visitor, &situation, EntityKind::Node, &name).await;
    console.page("dependency.html", &visitor, &[&situation.status.staleness], context! { row, ..shared })
}

pub(super) fn node_row(status: &Status, node: &Node) -> Value {
    let scope = DrainScope::Node(node.name.clone());
    let direct = Vec::from_iter(status.graph.needed_by(&EntityKind::Node.named(&node.name)));
    let through_others =
        direct.iter().filter(|it| !it.is(EntityKind::Model)).flat_map(|it| status.graph.needed_by(it));
    let models = direct.iter().copied().chain(through_others).filter(|it| it.is(EntityKind::Model));
    context! {
        is_drained => status.drains.iter().flatten().any(|drain| drain.scope == scope),
        server => Serde(status.server(&node.name)),
        address => status.hosts.0.iter().find(|host| host.name == node.name).map(|host| host.address.as_str()),
        users => some(models),
        health => node.state.as_str(),
        ..Value::from(Serde(node))
    }
}

/// The findings and events of one page.
async fn about(
    console: &Console,
    visitor: &Visitor,
    situation: &Situation,
    kind: EntityKind,
    name: &str,
) -> Value {
    let scope = Scope::new(kind.named(name), &situation.graph());
    let problems = situation.problems(&scope);
    let happened = console.happened(visitor.timeout_for_plots(), Period::default(), scope).await;
    context! { kind => kind.as_str(), name, problems, happened }
}

/// What the macro `entities` shows.
fn some<'a>(entities: impl Iterator<Item = &'a Entity>) -> Value {
    let all = Vec::from_iter(entities);
    context! { first => Serde(&all[..all.len().min(USERS_MAX)]), more => all.len().saturating_sub(USERS_MAX) }
}

impl Facts {
    async fn read(console: &Console) -> Self {
        let (situation, customers) = tokio::join!(
            Situation::read(console, READ_TIMEOUT),
            console.cluster_cache.customers(past::READ_TIMEOUT)
        );
        let known = customers.value.clone().unwrap_or_default();
        // A million tenants take a second.
        let graph =
            tokio::task::spawn_blocking(move || Graph::from_resources(known.values().map(|it| &it.resource)));
        Self { situation, customers, graph: graph.await.unwrap_or_default() }
    }

    /// Those in trouble come first.
    fn rows(&self, search: &Search, entities: impl Iterator<Item = Entity>) -> Value {
        let mut entities = Vec::from_iter(entities.filter(|it| search.matches(it.name())));
        entities.sort_by_cached_key(|it| ["fault", "warning"].map(|bad| self.situation.health(it) != bad));
        Serde(search.paged(entities, |entity| self.row(&entity))).into()
    }

    fn row(&self, entity: &Entity) -> Option<Value> {
        let known = self.customers.value()?;
        let id = entity.to_string().parse().ok()?;
        let fields = match find::<Issuer>(known, &id) {
            Some(Issuer { name, url, audience, rules, .. }) => {
                let rules = rules.iter().map(|rule| {
                    let tenant =
                        find::<Key>(known, &ResourceId::Key(rule.key)).map(|key| key.tenant.as_str());
                    context! { tenant, ..Value::from(Serde(rule)) }
                });
                context! { name => name.as_str(), url => url.as_str(), audience => audience.as_str(), rules => Vec::from_iter(rules) }
            }
            None if entity.is(EntityKind::Tool) => Serde(find::<Tool>(known, &id)?).into(),
            None => Serde(find::<Guard>(known, &id)?).into(),
        };
        Some(
            context! { health => self.situation.health(entity), users => some(self.graph.clients(entity)), ..fields },
        )
    }

    fn page(&self, console: &Console, template: &str, visitor: &Visitor, content: Value) -> Response {
        console.page(
            template,
            visitor,
            &[&self.customers.staleness, &self.situation.status.staleness],
            content,
        )
    }
}

const USERS_MAX: usize = 8;
