//! A copy of a request for another version, whose response is dropped. The copy is routed as its tenant's, so it keeps
//! to residency. It gets one attempt, and waits for nothing.

use crate::Edge;
use crate::admitted::{Admitted, Plan};
use crate::outcome::Ended;
use crate::refusal::Refusal;
use crate::refusal::stop::Stop;
use tokio::sync::OwnedSemaphorePermit;
use types::intent::Resume;

pub(crate) struct Shadow {
    pub(crate) admitted: Admitted,
    _room: OwnedSemaphorePermit,
}

impl Shadow {
    /// `None` unless the request was drawn for a copy, and the edge has room for one.
    pub(crate) fn new(edge: &Edge, original: &Admitted, body_bytes: usize) -> Option<Box<Self>> {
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

    pub(crate) fn ended(&self, edge: &Edge, outcome: &Result<Ended, Stop>) {
        let outcome = match outcome {
            Ok(Ended::Complete) => "complete",
            Err(Stop::Engine { .. }) => "rejected",
            Err(Stop::Refused(Refusal::NoRoute(_) | Refusal::Starting { .. })) => "no-capacity",
            Ok(_) | Err(_) => "failed",
        };
        count(edge, &self.admitted, outcome);
    }
}

fn count(edge: &Edge, admitted: &Admitted, outcome: &str) {
    edge.metrics.shadow_requests.with_label_values(&[admitted.model.as_str(), outcome]).inc();
}

/// So an edge has at most 2,048 copies in flight.
const REQUEST_KIB_MIN: u32 = 64;
