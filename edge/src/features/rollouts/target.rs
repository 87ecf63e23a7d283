//! Sends a request of the edge itself to one version of a rollout. Nobody is billed for it.

use crate::Edge;
use crate::base::decision_log::Decision;
use crate::base::entrance::Entrance;
use crate::base::refusal::Refusal;
use crate::base::refusal::stop::Stop;
use crate::steps::admitted::{Admitted, Plan};
use crate::steps::recipient::{Collected, Destination};
use crate::steps::relay::own::OwnRequest;
use rollout::misses::Miss;
use routing::HardwareId;
use std::sync::Arc;
use std::time::Duration;
use types::intent::Rollout;
use types::{ModelVersion, Priority, RegionName};

#[derive(Clone)]
pub(crate) struct Target<'a> {
    edge: &'a Arc<Edge>,
    entrance: Entrance,
    rollout: &'a Rollout,
    version: ModelVersion,
    regions: Vec<RegionName>,
    /// `None` for any.
    hardware: Option<HardwareId>,
}

pub(crate) enum Reply {
    Complete(Vec<u8>),
    Rejected,
    Failed,
    /// No replica was there to ask, or it has died.
    Unasked,
}

impl<'a> Target<'a> {
    /// The old version anywhere, and the new one in the region of the current step, while there is one.
    pub(crate) fn both(edge: &'a Arc<Edge>, entrance: Entrance, rollout: &'a Rollout) -> Option<[Self; 2]> {
        let everywhere = Vec::from_iter(edge.routing_table().ok()?.regions.keys().cloned());
        let current = rollout.step().map_or_else(|| everywhere.clone(), |(region, _)| vec![region.clone()]);
        let both = [(rollout.from, everywhere), (rollout.to, current)];
        Some(both.map(|(version, regions)| Self {
            edge,
            entrance,
            rollout,
            version,
            regions,
            hardware: None,
        }))
    }

    /// The same version in the `allowed` ones of its regions, or else in any of those. `None` allows all.
    pub(crate) fn within(&self, allowed: Option<&[RegionName]>) -> Self {
        let Some(allowed) = allowed else { return self.clone() };
        let both = Vec::from_iter(allowed.iter().filter(|region| self.regions.contains(region)).cloned());
        Self { regions: if both.is_empty() { allowed.to_vec() } else { both }, ..self.clone() }
    }

    /// One for each kind of hardware on which its version serves now, and at least one.
    pub(crate) fn on_each_hardware(&self) -> Vec<Self> {
        let kinds =
            self.edge.health().served_hardware(self.version, Some(&self.regions), self.edge.clock.now());
        if kinds.is_empty() {
            return vec![self.clone()];
        }
        kinds.into_iter().map(|kind| Self { hardware: Some(kind), ..self.clone() }).collect()
    }

    /// Asks on each kind of hardware. `None` if `is_missed` cannot tell for one of them.
    pub(crate) async fn misses<F>(&self, is_missed: impl Fn(Self) -> F) -> Option<Vec<Miss<HardwareId>>>
    where
        F: Future<Output = Option<bool>>,
    {
        let mut misses = Vec::new();
        for target in self.on_each_hardware() {
            misses.push(Miss { hardware: target.hardware, is_missed: is_missed(target).await? });
        }
        Some(misses)
    }

    pub(crate) async fn chat(&self, body: String) -> Reply {
        self.ask(self.admitted(&body), None, body).await
    }

    /// A chat that leaves the slots to clients, and waits for a replica if the version is scaled to zero.
    pub(crate) async fn chat_as_batch(&self, body: String) -> Reply {
        let hold = self
            .edge
            .routing_table()
            .ok()
            .and_then(|table| Some(table.scaled.get(&self.rollout.model)?.hold));
        self.ask(Admitted { priority: Priority::Batch, hold, ..self.admitted(&body) }, None, body).await
    }

    pub(crate) async fn pass_through(&self, path: &'static str, body: String) -> Reply {
        self.ask(Admitted { is_passed_through: true, ..self.admitted(&body) }, Some(path), body).await
    }

    fn admitted(&self, body: &str) -> Admitted {
        let plan = Plan { regions: Some(self.regions.clone()), hardware: self.hardware, ..Plan::default() };
        Admitted::own(self.edge, self.rollout.model.clone(), self.version, body.as_bytes(), plan)
    }

    async fn ask(&self, admitted: Admitted, path: Option<&'static str>, body: String) -> Reply {
        let edge = self.edge;
        let is_served = || edge.health().is_served(self.version, Some(&self.regions), edge.clock.now());
        if admitted.hold.is_none() && !is_served() {
            return Reply::Unasked;
        }
        let mut response = Collected::default();
        let within = if admitted.priority == Priority::Batch { BATCH_RESPONSE_MAX } else { RESPONSE_MAX };
        let decision = &Decision::unlisted(admitted.tenant.clone());
        let request =
            OwnRequest { entrance: self.entrance, admitted: &admitted, decision, path, body: body.into() };
        let asked = request.send(edge, Destination::Memory(&mut response));
        match tokio::time::timeout(within, asked).await {
            Ok(Ok(_)) if response.status < 400 => Reply::Complete(response.body),
            Ok(Ok(_) | Err(Stop::Engine { .. } | Stop::Refused(Refusal::NotServed { .. }))) => {
                Reply::Rejected
            }
            Ok(Err(Stop::Refused(
                Refusal::NoRoute(_) | Refusal::ServersLimited { .. } | Refusal::Starting { .. },
            ))) => Reply::Unasked,
            // The death of a replica is not the prompt's business.
            Ok(Err(_)) | Err(_) if !is_served() => Reply::Unasked,
            Ok(Err(_)) | Err(_) => Reply::Failed,
        }
    }
}

impl Reply {
    /// `None` if it was not asked.
    pub(crate) fn is_missed(&self, is_met_by: impl Fn(&[u8]) -> bool) -> Option<bool> {
        match self {
            Self::Complete(response) => Some(!is_met_by(response)),
            Self::Rejected | Self::Failed => Some(true),
            Self::Unasked => None,
        }
    }
}

const RESPONSE_MAX: Duration = Duration::from_secs(120);
/// It may wait for five minutes at the edge.
const BATCH_RESPONSE_MAX: Duration = Duration::from_secs(600);
