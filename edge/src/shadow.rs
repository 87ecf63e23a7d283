//! Sends a copy of a request to another version, and drops the response. The copy is routed as its tenant's, so it keeps
//! to residency. It gets one attempt, and waits for nothing.

use crate::Edge;
use crate::admit::Admitted;
use crate::admit::course::Course;
use crate::refusal::Refusal;
use crate::refusal::stop::Stop;
use bytes::Bytes;
use std::sync::Arc;
use tokio::sync::Semaphore;
use types::ModelVersion;
use types::intent::Resume;

/// In KiB of bodies.
pub(crate) struct Room(Arc<Semaphore>);

pub(crate) fn send(edge: &Arc<Edge>, original: &Admitted, version: ModelVersion, body: Bytes) {
    let kib = u32::try_from(body.len() >> 10).unwrap_or(u32::MAX).max(REQUEST_KIB_MIN);
    let room = edge.rollouts.shadows.0.clone().try_acquire_many_owned(kib);
    let (Ok(room), Ok(table)) = (room, edge.routing_table()) else { return count(edge, original, "skipped") };
    let mut admitted = Admitted {
        version,
        resume: Resume::Off,
        course: Some(Box::new(Course { is_tentative: true, ..Course::default() })),
        ..original.copy()
    };
    admitted.count(edge, &table, edge.tenants.residency(&admitted.tenant).regions());
    let edge = edge.clone();
    tokio::spawn(edge.leaving.clone().run_until_cancelled_owned(async move {
        let outcome = match edge.complete_unseen(&admitted, body).await {
            Ok(Some(_)) => "complete",
            Err(Stop::Engine { .. }) => "rejected",
            Err(Stop::Refused(Refusal::NoRoute(_) | Refusal::Starting { .. })) => "no-capacity",
            Ok(None) | Err(_) => "failed",
        };
        count(&edge, &admitted, outcome);
        drop(room);
    }));
}

impl Default for Room {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(ROOM_KIB)))
    }
}

fn count(edge: &Edge, admitted: &Admitted, outcome: &str) {
    edge.metrics.shadow_requests.with_label_values(&[admitted.model.as_str(), outcome]).inc();
}

/// A slow version must not fill the edge's memory. That is at most 2,048 requests.
const ROOM_KIB: usize = 128 << 10;
const REQUEST_KIB_MIN: u32 = 64;
