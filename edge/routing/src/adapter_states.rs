//! What one edge has seen of each adapter, and which untried ones may go to an engine now.
//!
//! Blame comes only after a crash. So until an adapter has begun a response, one of its requests runs at a time, and a
//! tenant has no more of those than the crashes that it has left.

use crate::Adapter;
use crate::fatal::blame::TENANT_CRASHES_MAX;
use std::collections::BTreeMap;
use types::admin::adapters::{AdapterState, AdapterStatus};
use types::{ModelName, Monotonic, TenantName};

#[derive(Debug, Default)]
pub struct AdapterStates {
    /// The routing table bounds these.
    seen: BTreeMap<ModelName, Seen>,
    turns: BTreeMap<ModelName, TenantName>,
}

#[derive(Debug, Default)]
struct Seen {
    state: AdapterState,
    detail: String,
    at: Monotonic,
    /// It has begun a client's response.
    has_begun: bool,
    /// It has completed one.
    has_served: bool,
}

impl AdapterStates {
    pub fn set(&mut self, name: &ModelName, state: AdapterState, detail: &str, now: Monotonic) {
        let seen = self.seen.entry(name.clone()).or_default();
        seen.state = state;
        seen.at = now;
        detail[..detail.floor_char_boundary(DETAIL_BYTES_MAX)].clone_into(&mut seen.detail);
    }

    pub fn note_begun(&mut self, name: &ModelName) {
        self.seen.entry(name.clone()).or_default().has_begun = true;
    }

    pub fn note_served(&mut self, name: &ModelName) {
        self.seen.entry(name.clone()).or_default().has_served = true;
    }

    pub fn has_begun(&self, name: &ModelName) -> bool {
        self.seen.get(name).is_some_and(|seen| seen.has_begun)
    }

    pub fn has_served(&self, name: &ModelName) -> bool {
        self.seen.get(name).is_some_and(|seen| seen.has_served)
    }

    pub fn status(&self, name: &ModelName, now: Monotonic) -> AdapterStatus {
        let Some(Seen { state, detail, at, .. }) = self.seen.get(name) else {
            return AdapterStatus::default();
        };
        AdapterStatus { state: *state, detail: detail.clone(), age_ms: now.since(*at).as_millis() as u64 }
    }

    /// Returns whether the request may go. It must then [end its turn](Self::end_turn). `crashes` are those of its tenant's
    /// adapters.
    pub fn take_turn(&mut self, Adapter { name, tenant, .. }: &Adapter, crashes: usize) -> bool {
        let running = self.turns.values().filter(|it| *it == tenant).count();
        running + crashes < TENANT_CRASHES_MAX && self.turns.insert(name.clone(), tenant.clone()).is_none()
    }

    pub fn end_turn(&mut self, name: &ModelName) {
        self.turns.remove(name);
    }

    pub fn keep_only(&mut self, exists: impl Fn(&ModelName) -> bool) {
        self.seen.retain(|name, _| exists(name));
    }
}

const DETAIL_BYTES_MAX: usize = 400;
