//! The state of each hosted server: written by its supervisor, read by requests and by operators.
//!
//! It includes the [`exits`] of its engine, the pages that the [`relay`] reads once for all edges, and the [`adapters`]
//! that are loaded on demand.

pub(crate) mod adapters;
pub(crate) mod exits;
mod relay;

use adapters::Adapters;
use exits::Exits;
use http::HeaderValue;
use parking_lot::{Mutex, MutexGuard};
use relay::{Relay, keep_listing};
use serde::Serialize;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use stock::hosted;
use tokio_util::task::TaskTracker;
use types::fleet::Occupancy;
use types::{Condition, NodeName};

#[derive(Default)]
pub(crate) struct Servers {
    running: Mutex<BTreeMap<NodeName, Arc<Server>>>,
    pub(crate) exits: Exits,
}

pub(crate) struct Server {
    pub(crate) name: NodeName,
    /// Holds a token for each request until its response has ended. Probes have none.
    pub(crate) in_flight: TaskTracker,
    /// Holds another one for each realtime session, which gives the engine no work while its client is silent.
    pub(crate) sessions: TaskTracker,
    /// The id of the last request that its engine got.
    pub(crate) last_request: Mutex<Option<HeaderValue>>,
    pub(crate) relay: Relay,
    pub(crate) adapters: Adapters,
    state: Mutex<State>,
}

#[derive(Debug, Clone, Serialize)]
pub(crate) struct State {
    #[serde(rename = "state")]
    pub(crate) condition: Condition,
    /// Why it does not serve.
    pub(crate) detail: String,
    #[serde(rename = "addr")]
    pub(crate) address: Option<SocketAddr>,
    /// `None` while no process runs, and for an attached engine.
    pub(crate) pid: Option<u32>,
    pub(crate) starts: u32,
    /// How long its last start took.
    #[serde(skip)]
    pub(crate) start: Option<Duration>,
    /// Probes in a row that found it not computing.
    #[serde(skip)]
    pub(crate) missed_probes: u32,
    /// It may still have requests of the previous agent, which only its metrics show.
    #[serde(skip)]
    pub(crate) is_shared: bool,
    /// How many adapters its engine keeps in memory.
    #[serde(skip)]
    pub(crate) adapters_max: u32,
    /// At the last probe. Its metrics and the agent's own count must be of the same moment.
    #[serde(skip)]
    load: Option<Occupancy>,
}

/// A server on the agent's page `/replicas`.
#[derive(Serialize)]
pub(crate) struct ServerPage {
    name: NodeName,
    #[serde(flatten)]
    pub(crate) state: State,
    running: usize,
}

impl Servers {
    pub(crate) fn add(&self, name: &NodeName) -> Arc<Server> {
        let detail = "its agent starts it".to_owned();
        let state = State {
            condition: Condition::Loading,
            detail,
            address: None,
            pid: None,
            starts: 0,
            start: None,
            missed_probes: 0,
            is_shared: false,
            adapters_max: 1,
            load: None,
        };
        let server = Arc::new(Server {
            name: name.clone(),
            in_flight: TaskTracker::new(),
            sessions: TaskTracker::new(),
            last_request: Mutex::default(),
            relay: Relay::default(),
            adapters: Adapters::default(),
            state: Mutex::new(state),
        });
        tokio::spawn(keep_listing(Arc::downgrade(&server)));
        self.running.lock().insert(name.clone(), server.clone());
        server
    }

    pub(crate) fn remove(&self, name: &NodeName) {
        self.running.lock().remove(name);
    }

    pub(crate) fn get(&self, name: &str) -> Option<Arc<Server>> {
        self.running.lock().get(name).cloned()
    }

    pub(crate) fn for_edges(&self) -> hosted::Servers {
        self.running.lock().iter().map(|(name, server)| (name.clone(), server.for_edges())).collect()
    }

    pub(crate) fn pages(&self) -> Vec<ServerPage> {
        let page = |server: &Arc<Server>| ServerPage {
            name: server.name.clone(),
            state: server.state().clone(),
            running: server.in_flight.len(),
        };
        self.running.lock().values().map(page).collect()
    }
}

impl Server {
    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// `waiting` is what its metrics say. They may be garbage, so the agent's own count bounds them.
    pub(crate) fn measure(&self, waiting: Option<u32>) {
        let all = self.in_flight.len() as u32;
        // vLLM counts a session that waits for audio as queued, although it has a slot.
        let queued =
            waiting.unwrap_or(0).saturating_sub(self.sessions.len() as u32).min(all.saturating_sub(1));
        self.state().load = Some(Occupancy { running: all - queued, queued });
    }

    pub(crate) fn load(&self) -> Occupancy {
        let state = self.state();
        let measured = state.load.filter(|_| state.condition == Condition::Serving);
        measured.unwrap_or(Occupancy { running: self.in_flight.len() as u32, queued: 0 })
    }

    pub(crate) fn set(&self, condition: Condition, detail: impl Into<String>) {
        let mut state = self.state();
        (state.condition, state.detail) = (condition, detail.into());
    }
}

impl ServerPage {
    pub(crate) fn is_serving(&self) -> bool {
        self.state.condition == Condition::Serving
    }

    pub(crate) fn is_loading(&self) -> bool {
        self.state.condition == Condition::Loading
    }
}
