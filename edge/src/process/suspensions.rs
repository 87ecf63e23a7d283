//! Keeps the log of crashes current, and tells operators what is suspended.

use crate::Edge;
use crate::steps::attempts::crashes::confirm_loss;
use std::sync::Arc;
use std::time::Duration;
use telemetry::dependency::{Service, Tries};
use types::crashes::Suspension;

/// Never returns.
pub(super) async fn keep_current(edge: Arc<Edge>) {
    let mut before = Vec::<Suspension>::new();
    loop {
        tokio::time::sleep(EVERY).await;
        for (request, loss) in edge.unconfirmed_losses.lock().drain(..) {
            let edge = edge.clone();
            tokio::spawn(async move { confirm_loss(&edge, &loss, &request).await });
        }
        let has_one_tenant = edge.tenants.counts().tenants <= 1;
        let current = {
            let log = &mut edge.quarantine.lock().log;
            log.tend(has_one_tenant, edge.clock.now());
            Vec::from_iter(log.suspensions(edge.clock.now()))
        };
        for Suspension { kind, tenant, model, .. } in &current {
            if !before.iter().any(|it| (&it.kind, &it.tenant, &it.model) == (kind, tenant, model)) {
                let tenant = tenant.as_ref().map(types::TenantName::as_str);
                tracing::warn!(%kind, tenant, %model, "suspended, because engines have crashed");
            }
            let uses = &mut edge.telemetry.lock().dependencies;
            uses.add(Service::EnginesSurvive, model.as_str(), Tries::BAD, tenant.as_slice(), kind.effect());
        }
        before = current;
    }
}

const EVERY: Duration = Duration::from_secs(1);
