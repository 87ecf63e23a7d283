//! Calls a guard's model. The call is routed as its tenant's, so it keeps to residency, fails over and wakes a model that
//! is scaled to zero. It never falls back to another model, is not billed, and is not guarded itself.

use super::checker::{Failure, GuardClient};
use crate::base::decision_log::Decision;
use crate::base::entrance::Entrance;
use crate::base::refusal::stop::Stop;
use crate::features::guards::table::CompiledGuard;
use crate::steps::admitted::{Admitted, Plan};
use crate::steps::recipient::{Collected, Destination};
use crate::steps::relay::own::OwnRequest;
use bytes::Bytes;
use daemon::sabotage;
use futures_util::future::BoxFuture;
use std::pin::pin;
use std::time::Instant;
use tokio::time::timeout;
use types::{ModelVersion, NodeKey};

pub(super) fn call<'a>(
    checker: &'a GuardClient,
    known: &'a CompiledGuard,
    version: ModelVersion,
    body: Bytes,
) -> BoxFuture<'a, Result<Vec<u8>, Failure>> {
    let hedged = timeout(known.guard.timeout(), hedged(checker, known, version, body));
    Box::pin(async { hedged.await.unwrap_or(Err(Failure::Late)) })
}

/// A node that hangs would use up the timeout long before routing gives it up, so a slow call gets a second one.
async fn hedged(
    checker: &GuardClient,
    known: &CompiledGuard,
    version: ModelVersion,
    body: Bytes,
) -> Result<Vec<u8>, Failure> {
    let decision = Decision::unlisted(checker.tenant.clone());
    let ask = |avoided| Box::pin(once(checker, known, version, &decision, avoided, body.clone()));
    let mut first = ask(known.suspect());
    if sabotage::is_off("second-calls") {
        return first.await;
    }
    let has_failed = match timeout(known.guard.timeout() * 3 / 5, &mut first).await {
        Ok(Err(Failure::Unreachable(_))) => true,
        Ok(answered) => return answered,
        Err(_) => false,
    };
    let node = decision.last_node();
    let mut second = pin!(async {
        let began = Instant::now();
        let answered = ask(node.clone()).await?;
        // The first node is only suspect if the second was quick. If both are slow, the model needs all of its nodes.
        if let Some(node) = node
            && began.elapsed() < known.guard.timeout() / 5
        {
            known.note_suspect(node);
        }
        Ok(answered)
    });
    if has_failed {
        return second.await;
    }
    tokio::select! {
        answered = &mut first => if answered.is_ok() { answered } else { second.await },
        answered = &mut second => if answered.is_ok() { answered } else { first.await },
    }
}

async fn once(
    checker: &GuardClient,
    known: &CompiledGuard,
    version: ModelVersion,
    decision: &Decision,
    avoided: Option<NodeKey>,
    body: Bytes,
) -> Result<Vec<u8>, Failure> {
    let (edge, path) = (&*checker.edge, guard::dialect::path(known.guard.speaks));
    let (model, table) = known.guard.model.as_ref().zip(edge.routing_table().ok()).ok_or(Failure::NoModel)?;
    let mut admitted = Admitted {
        tenant: checker.tenant.clone(),
        priority: checker.priority,
        hold: table.scaled.get(model).map(|scaled| scaled.hold),
        is_passed_through: path.is_some(),
        ..Admitted::own(edge, model.clone(), version, &body, Plan { avoided, ..Plan::default() })
    };
    admitted.count(edge, &table, edge.tenants.residency(&checker.tenant).regions());
    drop(table);
    let mut response = Collected::default();
    let request = OwnRequest { entrance: Entrance::GuardCall, admitted: &admitted, decision, path, body };
    match request.send(edge, Destination::Memory(&mut response)).await {
        Ok(_) if response.status >= 400 => Err(Failure::Rejected(response.status)),
        Ok(_) => Ok(response.body),
        Err(Stop::Engine { status, .. }) => Err(Failure::Rejected(status)),
        Err(Stop::Refused(refusal)) => Err(Failure::Unreachable(refusal.cause().as_str())),
        Err(Stop::ClientGone) => Err(Failure::Unreadable("its response is too long".to_owned())),
    }
}
