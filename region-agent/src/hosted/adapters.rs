//! Has an engine load an adapter before its first request, and unload the one that was used least recently.
//!
//! **Invariant:** an adapter's name at the engine is its digest. So a request gets its own adapter or an error, whatever
//! this agent believes to be loaded.

use super::Server;
use crate::files::Files;
use outbound::probe::Probe;
use parking_lot::Mutex;
use prometheus::IntCounterVec;
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};
use types::error::chain;
use types::fleet::Phase;
use types::intent::Adapter;
use types::{Engine, ModelVersion};

#[derive(Default)]
pub(crate) struct Adapters {
    entries: Mutex<BTreeMap<ModelVersion, Entry>>,
    /// Held while adapters are unloaded, so that a load cannot overtake the unload of the same adapter.
    turn: tokio::sync::Mutex<()>,
}

struct Entry {
    loaded: InUse,
    /// The start of the engine that has it.
    start: u32,
    began: Instant,
    used: Instant,
    /// It holds the files, which vLLM reads again after it has evicted the adapter itself.
    _task: AbortOnDropHandle<()>,
}

/// Its value is `None` while the adapter loads. Each request holds a clone, which keeps it from being unloaded.
pub(crate) type InUse = Arc<watch::Receiver<Option<Result<(), String>>>>;

pub(crate) enum NotLoaded {
    Yet,
    Failed(String),
}

impl Adapters {
    /// After the engine has said that it lacks the adapter.
    pub(crate) fn forget(&self, version: ModelVersion) {
        // An engine that only pretends to load it must not be asked all the time.
        self.entries.lock().retain(|own, entry| *own != version || entry.began.elapsed() < HOLD_MAX);
    }

    fn is_idle(&self, version: ModelVersion) -> bool {
        self.entries.lock().get(&version).is_none_or(|entry| Arc::strong_count(&entry.loaded) == 1)
    }

    /// Takes out the idle adapters that are in the way of one more.
    fn take_surplus(&self, most: usize) -> Vec<(ModelVersion, Entry)> {
        let mut entries = self.entries.lock();
        let is_loaded = |entry: &Entry| *entry.loaded.borrow() == Some(Ok(()));
        entries.retain(|_, entry| is_loaded(entry) || entry.used.elapsed() < ABANDONED_AFTER);
        let surplus = (entries.values().filter(|it| is_loaded(it)).count() + 1).saturating_sub(most);
        let idle = entries.iter().filter(|(_, it)| is_loaded(it) && Arc::strong_count(&it.loaded) == 1);
        let mut idle = Vec::from_iter(idle.map(|(version, entry)| (entry.used, *version)));
        idle.sort_unstable();
        idle.iter().take(surplus).filter_map(|(_, version)| entries.remove_entry(version)).collect()
    }
}

/// Waits a moment for the adapter. It goes on loading if the request leaves. `loads` counts the attempts by result.
pub(crate) async fn ready(
    files: &Files,
    loads: &IntCounterVec,
    server: &Arc<Server>,
    version: ModelVersion,
) -> Result<InUse, NotLoaded> {
    // The edge may have heard of it a moment earlier.
    files.version(version).filter(|it| it.adapter.is_some()).ok_or(NotLoaded::Yet)?;
    let (start, now) = (server.state().starts, Instant::now());
    let in_use = {
        let mut entries = server.adapters.entries.lock();
        let has_failed = |entry: &Entry| matches!(*entry.loaded.borrow(), Some(Err(_)));
        entries.retain(|_, it| it.start == start && !(has_failed(it) && it.began.elapsed() > RETRY_AFTER));
        let entry = entries.entry(version).or_insert_with(|| {
            let (sender, loaded) = watch::channel(None);
            let task = tokio::spawn(keep_loaded(
                files.clone(),
                loads.clone(),
                Arc::downgrade(server),
                version,
                sender,
            ));
            Entry { loaded: loaded.into(), start, began: now, used: now, _task: AbortOnDropHandle::new(task) }
        });
        entry.used = now;
        entry.loaded.clone()
    };
    let mut changes = watch::Receiver::clone(&in_use);
    let _ = timeout(HOLD_MAX, changes.wait_for(Option::is_some)).await;
    let loaded = changes.borrow().clone();
    match (loaded, files.waits_for(version)) {
        (Some(Ok(())), _) => Ok(in_use),
        (Some(Err(why)), _) | (None, Some((Phase::Failed, why))) => Err(NotLoaded::Failed(why)),
        (None, _) => Err(NotLoaded::Yet),
    }
}

async fn keep_loaded(
    files: Files,
    loads: IntCounterVec,
    weak: Weak<Server>,
    version: ModelVersion,
    loaded: watch::Sender<Option<Result<(), String>>>,
) {
    let Some((lease, server)) = files.provide(version).await.zip(weak.upgrade()) else { return };
    let (turn, most) = (server.adapters.turn.lock().await, server.state().adapters_max as usize);
    for (other, _files) in server.adapters.take_surplus(most) {
        unload(&server, other).await;
    }
    drop(turn);
    let body = json!({ "lora_name": Adapter::served_name(version), "lora_path": lease.directory().to_string_lossy() });
    // The agent before this one may have loaded it.
    let is_loaded =
        |why: &str| ["already been loaded", "already loaded"].iter().any(|words| why.contains(words));
    let result = call(&server, "load_lora_adapter", body)
        .await
        .or_else(|why| is_loaded(&why).then_some(()).ok_or(why));
    loads.with_label_values(&[if result.is_ok() { "loaded" } else { "failed" }]).inc();
    match &result {
        Ok(()) => info!(server = %server.name, adapter = %version, "adapter loaded"),
        Err(why) => warn!(server = %server.name, adapter = %version, why, "cannot load an adapter"),
    }
    loaded.send_replace(Some(result));
    drop(server);
    loop {
        sleep(REMOVAL_CHECK_EACH).await;
        let Some(server) = weak.upgrade() else { return };
        if files.version(version).is_none() && server.adapters.is_idle(version) {
            let _turn = server.adapters.turn.lock().await;
            let _own = server.adapters.entries.lock().remove(&version);
            return unload(&server, version).await;
        }
    }
}

/// If this fails, the engine evicts it itself.
async fn unload(server: &Server, version: ModelVersion) {
    let _ = call(server, "unload_lora_adapter", json!({ "lora_name": Adapter::served_name(version) })).await;
}

async fn call(server: &Server, name: &str, body: serde_json::Value) -> Result<(), String> {
    let address = server.state().address.ok_or("its engine has not started")?;
    let path = if server.relay.engine() == Some(Engine::Sglang) {
        format!("/{name}")
    } else {
        format!("/v1/{name}")
    };
    let body = body.to_string();
    let probe = Probe { json: Some(&body), timeout: CALL_MAX, ..Probe::new(&path) };
    let response = probe.send(address).await.map_err(|error| chain(&error))?;
    if response.status().is_success() {
        return Ok(());
    }
    let said: String = String::from_utf8_lossy(response.body()).chars().take(SHOWN_MAX).collect();
    Err(format!("its engine responds to {path} with status {}: {said}", response.status().as_u16()))
}

/// How long a request waits for its adapter before the edge is told to retry. The response also shows the edge that the
/// engine does not hang.
const HOLD_MAX: Duration = Duration::from_secs(1);
/// An engine loads between two steps, and a large adapter has gigabytes. A request still has the time to try another.
const CALL_MAX: Duration = Duration::from_secs(30);
const REMOVAL_CHECK_EACH: Duration = Duration::from_secs(2);
const RETRY_AFTER: Duration = Duration::from_secs(5);
/// Longer than a request waits, so that the client's next one finds the fetch further on.
const ABANDONED_AFTER: Duration = Duration::from_secs(900);
const SHOWN_MAX: usize = 400;
