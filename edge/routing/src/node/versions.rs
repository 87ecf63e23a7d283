//! Which versions a node serves, by its settings and its reports.

use super::NodeHealth;
use crate::signals::{LOAD_AGE_MAX, LoadReport, Readiness};
use types::{LoadFrame, ModelVersion, Monotonic};

impl NodeHealth {
    /// Whether it is known to run none but its [`Self::listed_versions`].
    pub(crate) fn has_listed_versions(&self, now: Monotonic) -> bool {
        self.serves_only.is_some() || self.load_complete_at.is_some_and(|at| now.since(at) <= LOAD_AGE_MAX)
    }

    pub(crate) fn listed_versions(&self) -> impl Iterator<Item = ModelVersion> {
        let reported = self.serves_only.is_none().then(|| self.versions.keys());
        self.serves_only.iter().flatten().chain(reported.into_iter().flatten()).copied()
    }

    pub fn readiness(&self, version: ModelVersion, now: Monotonic) -> Readiness {
        if self.is_pending && (self.awaits_test || !self.is_unseen())
            || self.serves_only.as_ref().is_some_and(|only| !only.contains(&version))
        {
            return Readiness::NotReady;
        }
        let signals = self.versions.get(&version);
        let own = signals.and_then(|signals| signals.own.as_ref());
        if let Some(own) = own.filter(|own| own.is_fresh(now)) {
            return own.readiness();
        }
        let is_complete = self.load_complete_at.is_some_and(|at| now.since(at) <= LOAD_AGE_MAX);
        // The last list of an agent that is down stays valid. Otherwise it would be a last resort for every model.
        let has_lacked = || self.load_complete_at.is_some() && !self.was_seen_with(version);
        if is_complete && own.is_none() || self.is_down() && has_lacked() {
            return Readiness::NotReady;
        }
        // A version that is missing in a report may have been in a frame that could not be read.
        let reported = signals.and_then(|signals| signals.reported.as_ref());
        reported.filter(|received| received.is_fresh(now)).map_or(Readiness::Unknown, LoadReport::readiness)
    }

    /// Whether its settings or a report name the version, however long ago.
    pub(crate) fn was_seen_with(&self, version: ModelVersion) -> bool {
        match &self.serves_only {
            Some(only) => only.contains(&version),
            None => self.versions.get(&version).is_some_and(|it| it.own.is_some() || it.reported.is_some()),
        }
    }

    /// True if the node is known to serve the version.
    pub fn serves(&self, version: ModelVersion, now: Monotonic) -> bool {
        !self.is_down() && self.readiness(version, now) == Readiness::Ready
    }

    pub fn serves_any(&self, now: Monotonic) -> bool {
        self.versions.keys().any(|version| self.serves(*version, now))
    }

    /// Takes a complete list of what it serves, and forgets the versions that are not in it.
    pub(crate) fn set_complete(&mut self, frames: &[(ModelVersion, LoadFrame)], now: Monotonic) {
        self.load_complete_at = Some(now);
        for (version, signals) in &mut self.versions {
            if !frames.iter().any(|(known, _)| known == version) {
                signals.own = None;
            }
        }
    }
}
