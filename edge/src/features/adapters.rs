//! Has an engine load and run each new adapter once, so that its state is known before a client asks for it.

use crate::Edge;
use crate::base::decision_log::Decision;
use crate::base::entrance::Entrance;
use crate::base::servers::Use;
use crate::steps::admitted::{Admitted, Plan};
use crate::steps::recipient::{Collected, Destination};
use crate::steps::relay::own::OwnRequest;
use openai::Endpoint;
use routing::{Adapter, RoutingTable};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use types::ModelVersion;
use types::admin::adapters::{AdapterPage, AdapterState, AdapterStatus, PAGE_ROWS_MAX};
use types::crashes::RequestSource;

/// Tries one adapter at a time. Never returns.
pub(crate) async fn keep_trying(edge: Arc<Edge>) {
    let mut tried = BTreeSet::new();
    let mut known = Arc::default();
    let mut new = Vec::new();
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        let Some(table) = edge.routing_table.load_full() else { continue };
        if !Arc::ptr_eq(&table, &known) {
            edge.adapter_states.lock().keep_only(|name| table.adapters.contains_key(name));
            tried.retain(|name| table.adapters.contains_key(name));
            new = table.adapters.values().cloned().collect();
            known = table;
        }
        new.retain(|it| it.age(edge.clock.wall()) < Adapter::NEW_FOR);
        for adapter in &new {
            let state = edge.adapter_states.lock().status(&adapter.name, edge.clock.now()).state;
            let is_due = state == AdapterState::Loading
                || state == AdapterState::Untried && !tried.contains(&adapter.name);
            if is_due && let Some(version) = base_to_try_on(&edge, &known, adapter) {
                tried.insert(adapter.name.clone());
                Box::pin(send(&edge, adapter, version)).await;
            }
        }
    }
}

/// The adapters whose names sort after `after`.
pub(crate) fn page(edge: &Edge, after: &str) -> AdapterPage {
    let table = edge.routing_table.load_full().unwrap_or_default();
    let later = table.adapters.values().filter(|it| it.name.as_str() > after);
    let all =
        later.filter_map(|it| Some((it.name.clone(), status(edge, it, table.models.get(&it.base)?.version))));
    all.filter(|(_, status)| status.state != AdapterState::Untried).take(PAGE_ROWS_MAX).collect()
}

fn status(edge: &Edge, Adapter { name, base, tenant, .. }: &Adapter, version: ModelVersion) -> AdapterStatus {
    let source = RequestSource {
        tenant: Some(tenant.clone()),
        model: base.clone(),
        version,
        adapter: Some(name.clone()),
    };
    let is_untried = !edge.adapter_states.lock().has_served(name);
    let suspension = edge.quarantine.lock().log.suspension(&source, is_untried);
    match suspension {
        Some(kind) => {
            let detail = format!("engines have crashed, so {}", kind.effect());
            AdapterStatus { state: AdapterState::Suspended, detail, age_ms: 0 }
        }
        None => edge.adapter_states.lock().status(name, edge.clock.now()),
    }
}

/// `None` if that is another edge's duty, or no replica runs. A trial wakes none.
fn base_to_try_on(edge: &Edge, table: &RoutingTable, adapter: &Adapter) -> Option<ModelVersion> {
    let residency = edge.tenants.residency(&adapter.tenant);
    let allowed = table.regions_for(adapter.base.as_str(), &adapter.tenant, residency.regions());
    let region = table.regions.keys().find(|region| allowed.as_ref().is_none_or(|it| it.contains(region)))?;
    let mut health = edge.health();
    if !health.is_on_duty_for(region, 0, 1) {
        return None;
    }
    let version = routing::version(
        &mut health,
        *table.models.get(&adapter.base)?,
        allowed.as_deref(),
        edge.clock.now(),
    );
    health.is_served(version, allowed.as_deref(), edge.clock.now()).then_some(version)
}

/// It is routed as its tenant's, so the files stay in that one's regions.
async fn send(edge: &Edge, adapter: &Arc<Adapter>, version: ModelVersion) {
    let (_, body) = Use::Completions.request(adapter.name.as_str(), TOKENS);
    let mut admitted = Admitted {
        endpoint: Endpoint::Completions,
        adapter: Some(adapter.clone()),
        tenant: adapter.tenant.clone(),
        is_translated: false,
        ..Admitted::own(edge, adapter.base.clone(), version, &body, Plan::default())
    };
    admitted.prefix.adapter = Some(adapter.key());
    let decision = &Decision::unlisted(adapter.tenant.clone());
    let request = OwnRequest {
        entrance: Entrance::AdapterTrial,
        admitted: &admitted,
        decision,
        path: None,
        body: body.into(),
    };
    // Its attempts record the state, as those of clients do.
    let _ = tokio::time::timeout(
        RESPONSE_MAX,
        request.send(edge, Destination::Memory(&mut Collected::default())),
    )
    .await;
}

const LOOK_EVERY: Duration = Duration::from_secs(1);
/// An engine has other code for the tokens after the first.
const TOKENS: u32 = 2;
const RESPONSE_MAX: Duration = Duration::from_secs(60);
