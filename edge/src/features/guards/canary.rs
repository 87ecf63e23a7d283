//! Sends each server of a guard's model a text that it must flag. A model that reads nothing passes everything, and so
//! looks like one with harmless clients.

use crate::Edge;
use crate::features::guards::call::{ModelCaller, Reply};
use crate::features::guards::table::{CompiledGuard, Failure};
use crate::steps::admitted::CANARY_TENANT;
use guard::canary::ModelIdentity;
use guard::dialect::{self, Side};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use telemetry::dependency::{Service, Tries};
use types::intent::GuardMode;
use types::{NodeKey, Priority, TenantName};

/// Why a test runs.
#[derive(PartialEq, Eq)]
enum Reason {
    Due,
    /// Only this one wakes the model.
    FirstUse,
    /// It has given a verdict, and was down or out of reach in earlier tests.
    Untested(NodeKey),
}

/// Runs the tests that are due, and reports their results. Never returns.
pub(crate) async fn keep_testing(edge: Arc<Edge>) {
    loop {
        tokio::time::sleep(REPORT_EVERY).await;
        let Some(guards) = edge.tenants.guards() else { continue };
        edge.guard_queues.keep_only(|model| guards.model(model).is_some());
        for known in guards.by_name.values().filter(|it| it.guard.input.max(it.guard.output) > GuardMode::Off)
        {
            let Some((identity, is_scaled)) = model_of(&edge, known) else { continue };
            report(&edge, known, &[]);
            if known.canary.lock().is_due(identity, is_scaled, edge.clock.now())
                && let Ok(mut last) = known.canary_turn.clone().try_lock_owned()
            {
                let test = test(edge.clone(), known.clone(), identity, Reason::Due);
                tokio::spawn(
                    edge.leaving.clone().run_until_cancelled_owned(async move { *last = test.await }),
                );
            }
        }
    }
}

/// The servers that must get no call, because they have missed the operator's canary. Waits for the first test.
pub(super) async fn blind_nodes(
    edge: &Arc<Edge>,
    known: &Arc<CompiledGuard>,
    tenant: &TenantName,
) -> Result<Vec<NodeKey>, Failure> {
    report(edge, known, std::slice::from_ref(tenant));
    known.canary.lock().note_use();
    if known.guard.canary.is_none() {
        return Ok(Vec::new());
    }
    let (identity, _) = model_of(edge, known).ok_or(Failure::NoModel)?;
    if !known.canary.lock().knows(identity) {
        // In a task of its own, since other requests wait for it too.
        let tested = tokio::spawn(test_now(edge.clone(), known.clone(), identity));
        tested.await.unwrap_or(Err(Failure::Busy))?;
    }
    let canary = known.canary.lock();
    if canary.has_reader() { Ok(canary.blind_nodes().cloned().collect()) } else { Err(Failure::Blind) }
}

/// Whether the verdicts of this server count. With the operator's canary, it must have flagged that.
pub(super) async fn is_trusted(
    edge: &Arc<Edge>,
    known: &Arc<CompiledGuard>,
    node: &NodeKey,
) -> Result<bool, Failure> {
    if known.guard.canary.is_none() {
        return Ok(true);
    }
    if known.canary.lock().has_flagged(node).is_none() {
        let (identity, _) = model_of(edge, known).ok_or(Failure::NoModel)?;
        // If that fails, it stays untested.
        let _ = test(edge.clone(), known.clone(), identity, Reason::Untested(node.clone())).await;
    }
    Ok(known.canary.lock().has_flagged(node) == Some(true))
}

async fn test_now(
    edge: Arc<Edge>,
    known: Arc<CompiledGuard>,
    identity: ModelIdentity,
) -> Result<(), Failure> {
    let asked = edge.clock.now();
    let mut last = known.canary_turn.lock().await;
    if !known.canary.lock().was_tested_since(identity, asked) {
        *last = test(edge, known.clone(), identity, Reason::FirstUse).await;
    }
    last.clone()
}

/// Fails if no server has given a verdict.
async fn test(
    edge: Arc<Edge>,
    known: Arc<CompiledGuard>,
    identity: ModelIdentity,
    reason: Reason,
) -> Result<(), Failure> {
    let (text, settings) = dialect::canary(&known.guard);
    let table = edge.routing_table().map_err(|_| Failure::NoModel)?;
    let (regions, excluded) = match &reason {
        Reason::Due | Reason::FirstUse => (table.regions.keys().cloned().collect(), Vec::new()),
        Reason::Untested(node) => {
            let neighbours = table.nodes.keys().filter(|it| it.region == node.region && *it != node);
            (vec![node.region.clone()], neighbours.cloned().collect())
        }
    };
    let mut caller = ModelCaller {
        edge: edge.clone(),
        known: known.clone(),
        version: identity.0,
        side: if known.guard.input == GuardMode::Off { Side::Output } else { Side::Input },
        tenant: CANARY_TENANT.parse().expect("it is a name"),
        class: Priority::Interactive,
        is_demand: reason == Reason::FirstUse,
        regions: Some(regions),
        excluded,
    };
    let mut flags = BTreeMap::new();
    let mut failure = Failure::NoModel;
    for _ in 0..NODES_MAX {
        let replied = async { caller.start(&[text])?.reply().await }.await;
        let Ok(Reply { body, node: Some(node), .. }) = replied.map_err(|why| failure = why) else { break };
        match dialect::read(&settings, &body, 1) {
            Ok(verdicts) => drop(flags.insert(node.clone(), verdicts[0].flagged().is_some())),
            Err(error) => failure = Failure::Unreadable(error.to_string()),
        }
        caller.excluded.push(node);
        caller.is_demand = false;
    }
    let result = if flags.is_empty() { Err(failure) } else { Ok(()) };
    let mut canary = known.canary.lock();
    match reason {
        Reason::Due | Reason::FirstUse => {
            canary.record(identity, flags, |node| table.nodes.contains_key(node), edge.clock.now());
        }
        Reason::Untested(_) => canary.add(flags),
    }
    result
}

/// The deployed version of the guard's model, and whether the planner scales it.
fn model_of(edge: &Edge, known: &CompiledGuard) -> Option<(ModelIdentity, bool)> {
    let name = known.guard.model.as_ref()?;
    let table = edge.routing_table().ok()?;
    let version = routing::version(&mut edge.health(), *table.models.get(name)?, None, edge.clock.now());
    Some(((version, edge.model_identity(name, version)), table.scaled.contains_key(name)))
}

fn report(edge: &Edge, known: &CompiledGuard, tenants: &[TenantName]) {
    let (tries, why) = {
        let canary = known.canary.lock();
        match canary.blind_nodes().next() {
            Some(node) => (Tries::BAD, format!("{node} has missed the canary")),
            // That ends its finding.
            None if canary.generation() > 0 => (Tries::GOOD, String::new()),
            None => return,
        }
    };
    edge.telemetry.lock().dependencies.add(
        Service::GuardReads,
        known.guard.name.as_str(),
        tries,
        tenants,
        &why,
    );
}

const REPORT_EVERY: Duration = Duration::from_secs(1);
/// Routing offers first the servers that this edge uses most.
const NODES_MAX: usize = 16;
