//! The batches that have not ended, and the health of each region's store and of the searches in it.

use super::situation::{self, Situation};
use super::{READ_TIMEOUT, Search};
use crate::Console;
use crate::login::Visitor;
use axum::extract::{Query, State};
use axum::response::Response;
use minijinja::context;
use minijinja::value::Serde;
use operator::EntityKind;
use operator::resources::all;
use operator::status::{Finding, FindingKind};
use std::sync::Arc;
use types::intent::Region;

pub(crate) async fn show(
    State(console): State<Arc<Console>>,
    visitor: Visitor,
    Query(search): Query<Search>,
) -> Response {
    let (situation, found, layout) = tokio::join!(
        Situation::read(&console, READ_TIMEOUT),
        console.cluster_cache.batches(visitor.timeout_for_plots(), None),
        console.cluster_cache.layout(READ_TIMEOUT),
    );
    let is_listed = |it: &&Finding| {
        KINDS.iter().any(|kind| {
            it.is(*kind) || it.caused_by.as_ref().is_some_and(|cause| cause.kind == kind.as_str())
        })
    };
    let stores = layout.value().into_iter().flat_map(all::<Region>).map(|(region, _)| {
        let health = situation.health(&EntityKind::Store.named(&region.name));
        let searches = EntityKind::Search.named(&region.name);
        let is_deployed = situation.graph().needs(&searches).next().is_some();
        let searches = is_deployed.then(|| situation.health(&searches));
        context! { region => region.name.as_str(), url => region.store.as_deref(), health, searches }
    });
    let batches = found.value().into_iter().flat_map(|it| &it.items);
    let batches = batches.filter(|it| search.matches(&format!("batch_{} {}", it.id, it.tenant)));
    let content = context! {
        problems => situation::listed(&Vec::from_iter(situation.findings.iter().filter(is_listed).cloned())),
        batches => Serde(search.paged(batches.collect(), |batch| batch)),
        unread => Serde(found.value().map(|it| &it.problems)),
        stores => Vec::from_iter(stores),
    };
    console.page(
        "batches.html",
        &visitor,
        &[&found.staleness, &layout.staleness, &situation.status.staleness],
        content,
    )
}

const KINDS: [FindingKind; 7] = [
    FindingKind::SearchFails,
    FindingKind::StoreFails,
    FindingKind::Store,
    FindingKind::DamagedJob,
    FindingKind::UnknownOwner,
    FindingKind::LateErasure,
    FindingKind::OlderSweeper,
];
