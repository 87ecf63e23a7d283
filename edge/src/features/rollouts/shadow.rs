//! A copy of a request for another version, whose response is dropped. The copy is routed as its tenant's, so it keeps
//! to residency. It gets one attempt, and waits for nothing.

use crate::Edge;
use crate::base::decision_log::Decision;
use crate::base::entrance::Entrance;
use crate::base::outcome::Ended;
use crate::base::refusal::Refusal;
use crate::base::refusal::stop::Stop;
use crate::features::guards::screen::GuardedRequest;
use crate::steps::admitted::{Admitted, Plan};
use crate::steps::inference::Inference;
use crate::steps::recipient::Destination;
use crate::steps::relay::own::OwnRequest;
use crate::steps::relay::protocol::Protocol;
use bytes::Bytes;
use std::sync::Arc;
use tokio::sync::OwnedSemaphorePermit;
use types::intent::Resume;

struct Shadow {
    admitted: Admitted,
    _room: OwnedSemaphorePermit,
}

/// Sends a copy of a chat that was drawn for one, as soon as its guards have passed it.
pub(crate) fn send(
    edge: &Arc<Edge>,
    original: &Admitted,
    inference: &Inference<'_>,
    guarded: Option<&mut GuardedRequest>,
) {
    let Protocol::Chat = inference.protocol else { return };
    let Some(shadow) = Shadow::new(edge, original, inference.body.len()) else { return };
    let edge = edge.clone();
    let body = inference.body.clone();
    let spawn = move || {
        let leaving = edge.leaving.clone();
        tokio::spawn(leaving.run_until_cancelled_owned(shadow.run(edge, body)));
    };
    match guarded {
        Some(guarded) => guarded.after_input(spawn),
        None => spawn(),
    }
}

impl Shadow {
    /// `None` unless the request was drawn for a copy, and the edge has room for one.
    fn new(edge: &Edge, original: &Admitted, body_bytes: usize) -> Option<Box<Self>> {
        let version = original.plan.as_ref()?.shadow?;
        let kib = u32::try_from(body_bytes >> 10).unwrap_or(u32::MAX).max(REQUEST_KIB_MIN);
        let room = edge.shadow_room.clone().try_acquire_many_owned(kib);
        let (Ok(room), Ok(table)) = (room, edge.routing_table()) else {
            count(edge, original, "skipped");
            return None;
        };
        let mut admitted = Admitted {
            version,
            resume: Resume::Off,
            plan: Some(Box::new(Plan { is_tentative: true, ..Plan::default() })),
            ..original.copy()
        };
        admitted.count(edge, &table, edge.tenants.residency(&admitted.tenant).regions());
        Some(Box::new(Self { admitted, _room: room }))
    }

    async fn run(self: Box<Self>, edge: Arc<Edge>, body: Bytes) {
        let admitted = &self.admitted;
        let decision = &Decision::unlisted(admitted.tenant.clone());
        let request = OwnRequest { entrance: Entrance::ShadowCopy, admitted, decision, path: None, body };
        let outcome = match request.send(&edge, Destination::Nowhere).await {
            Ok(Ended::Complete) => "complete",
            Err(Stop::Engine { .. }) => "rejected",
            Err(Stop::Refused(Refusal::NoRoute(_) | Refusal::Starting { .. })) => "no-capacity",
            Ok(_) | Err(_) => "failed",
        };
        count(&edge, admitted, outcome);
    }
}

fn count(edge: &Edge, admitted: &Admitted, outcome: &str) {
    edge.metrics.shadow_requests.with_label_values(&[admitted.model.as_str(), outcome]).inc();
}

/// So an edge has at most 2,048 copies in flight.
const REQUEST_KIB_MIN: u32 = 64;
