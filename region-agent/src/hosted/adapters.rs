//! Has an engine load an adapter before its first request, and unload the one that was used least recently.
//!
//! **Invariant:** an adapter's name at the engine is its digest. So a request gets its own adapter or an error, whatever
//! this agent believes to be loaded.

use super::Server;
use crate::files::Files;
use http::HeaderValue;
use outbound::probe::{Probe, ProbeError};
use parking_lot::Mutex;
use prometheus::IntCounterVec;
use serde_json::json;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;
use stock::condition;
use stock::hosted::{ADAPTER_IS_UNUSABLE, ENDED_WHILE_LOADING, ENGINE_RESPONDS, TOO_LATE};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};
use types::engine::demands::AdapterDemands;
use types::error::chain;
use types::fleet::Phase;
use types::intent::Adapter;
use types::{Engine, ModelVersion};
use weights::lora::{self, BadWeights};

#[derive(Default)]
pub(crate) struct Adapters {
    entries: Mutex<BTreeMap<ModelVersion, Entry>>,
    /// Held while adapters are unloaded, so that a load cannot overtake the unload of the same adapter.
    turn: tokio::sync::Mutex<()>,
    /// The engine that this agent has started, and its key.
    engine: Mutex<(Option<Engine>, Option<String>)>,
}

struct Entry {
    loaded: InUse,
    /// The start of the engine that has it.
    start: u32,
    began: Instant,
    used: Instant,
    /// If the load has failed: the time of the last request before that.
    failed: Option<Instant>,
    /// It holds the files, which vLLM reads again after it has evicted the adapter itself.
    _task: AbortOnDropHandle<()>,
}

/// Its value is `None` while the adapter loads. Each request holds a clone, which keeps it from being unloaded.
pub(crate) type InUse = Arc<watch::Receiver<Option<Result<(), String>>>>;

pub(crate) enum NotLoaded {
    Yet,
    Failed(String),
}

impl Entry {
    /// A failure stays for a moment also after a long load, so that the requests which have waited for it hear of it.
    fn is_due_for_retry(&mut self, now: Instant) -> bool {
        let has_failed = matches!(*self.loaded.borrow(), Some(Err(_)));
        has_failed && now - *self.failed.get_or_insert(self.used) > RETRY_AFTER
    }
}

impl Adapters {
    pub(crate) fn set_engine(&self, engine: Engine, key: Option<String>) {
        *self.engine.lock() = (Some(engine), key);
    }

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
    request: Option<HeaderValue>,
) -> Result<InUse, NotLoaded> {
    // The edge may have heard of it a moment earlier.
    files.version(version).filter(|it| it.adapter.is_some()).ok_or(NotLoaded::Yet)?;
    let (start, now) = (server.state().starts, Instant::now());
    let in_use = {
        let mut entries = server.adapters.entries.lock();
        entries.retain(|_, entry| entry.start == start && !entry.is_due_for_retry(now));
        let entry = entries.entry(version).or_insert_with(|| {
            let (sender, loaded) = watch::channel(None);
            let task = tokio::spawn(keep_loaded(
                files.clone(),
                loads.clone(),
                Arc::downgrade(server),
                version,
                request,
                sender,
            ));
            Entry {
                loaded: loaded.into(),
                start,
                began: now,
                used: now,
                failed: None,
                _task: AbortOnDropHandle::new(task),
            }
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
    request: Option<HeaderValue>,
    loaded: watch::Sender<Option<Result<(), String>>>,
) {
    let Some((lease, server)) = files.provide(version).await.zip(weak.upgrade()) else { return };
    let result = load(&server, version, lease.directory(), request).await;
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

/// `request` is the id of the one that has asked for it, and is blamed if the engine dies of it.
async fn load(
    server: &Server,
    version: ModelVersion,
    directory: &Path,
    request: Option<HeaderValue>,
) -> Result<(), String> {
    // An adapter from a file, Terraform or the admin API has been read by no command.
    match lora::check(directory).await {
        Ok(()) => {}
        Err(error @ BadWeights::Read(_)) => return Err(chain(&error)),
        Err(error) => return Err(format!("{ADAPTER_IS_UNUSABLE}: {error}")),
    }
    let turn = server.adapters.turn.lock().await;
    let most = server.state().adapters_max as usize;
    for (other, _files) in server.adapters.take_surplus(most) {
        unload(server, other).await;
    }
    drop(turn);
    *server.last_request.lock() = request;
    let body =
        json!({ "lora_name": Adapter::served_name(version), "lora_path": directory.to_string_lossy() });
    match call(server, |demands| demands.load_path, body).await {
        // The agent before this one may have loaded it.
        Err(why) if ["already been loaded", "already loaded"].iter().any(|words| why.contains(words)) => {
            Ok(())
        }
        result => result,
    }
}

/// If this fails, the engine evicts it itself.
async fn unload(server: &Server, version: ModelVersion) {
    let _ =
        call(server, |demands| demands.unload_path, json!({ "lora_name": Adapter::served_name(version) }))
            .await;
}

async fn call(
    server: &Server,
    path: fn(&AdapterDemands) -> &'static str,
    body: serde_json::Value,
) -> Result<(), String> {
    let address = server.state().address.ok_or("its engine has not started")?;
    let (engine, key) = server.adapters.engine.lock().clone();
    let engine = server.relay.engine().or(engine).unwrap_or(Engine::Vllm);
    let path = path(engine.demands().adapters.as_ref().ok_or("its engine loads no adapters")?);
    let body = body.to_string();
    let probe = Probe { json: Some(&body), key: key.as_deref(), timeout: CALL_MAX, ..Probe::new(path) };
    let response = match probe.send(address).await {
        Ok(response) => response,
        Err(ProbeError::Http(..)) => return Err(ENDED_WHILE_LOADING.to_owned()),
        Err(ProbeError::Timeout(..)) => {
            return Err(format!("{ENGINE_RESPONDS} {path} {TOO_LATE} {} s", CALL_MAX.as_secs()));
        }
        Err(error) => return Err(chain(&error)),
    };
    let status = response.status().as_u16();
    let said: String = String::from_utf8_lossy(response.body()).chars().take(SHOWN_MAX).collect();
    let why = format!("{ENGINE_RESPONDS} {path} with status {status}: {said}");
    match status {
        200..300 => Ok(()),
        500.. if condition::tells_of_death(response.body()) => Err(ENDED_WHILE_LOADING.to_owned()),
        // vLLM says 500 for a wrong shape.
        400 | 422 | 500 if !condition::is_fault_of_host(response.body()) => {
            Err(format!("{ADAPTER_IS_UNUSABLE}: {why}"))
        }
        _ => Err(why),
    }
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
