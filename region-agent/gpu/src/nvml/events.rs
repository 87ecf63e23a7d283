//! XIDs, as the driver reports them.

use std::thread;
use std::time::Duration;

use nvml_wrapper::bitmasks::event::EventTypes;
use nvml_wrapper::enums::event::XidError;
use nvml_wrapper::error::NvmlError;
use nvml_wrapper::{Device, EventSet, Nvml};
use tracing::warn;

use crate::inventory::GPUS_MAX;

pub struct Events<'a> {
    nvml: &'a Nvml,
    set: Option<EventSet<'a>>,
    sources: Vec<Source<'a>>,
}

/// A lost GPU no longer tells its UUID, so its events are recognized by its handle.
struct Source<'a> {
    device: Device<'a>,
    uuid: String,
    state: State,
}

#[derive(PartialEq)]
enum State {
    Unregistered,
    Registered,
    Rejected,
}

impl<'a> Events<'a> {
    pub fn new(nvml: &'a Nvml) -> Self {
        Self { nvml, set: None, sources: Vec::new() }
    }

    /// Does nothing for a GPU that was added before.
    pub fn add(&mut self, device: Device<'a>, uuid: String) {
        let is_known = |source: &Source<'_>| source.uuid == uuid && is_same(&source.device, &device);
        if self.sources.iter().any(is_known) || self.sources.len() >= GPUS_MAX as usize {
            return;
        }
        self.sources.push(Source { device, uuid, state: State::Unregistered });
        while let Some(source) = self.sources.iter_mut().find(|source| source.state == State::Unregistered) {
            let set = self.set.take().map_or_else(|| self.nvml.create_event_set(), Ok);
            let register = |set| source.device.register_events(EventTypes::CRITICAL_XID_ERROR, set);
            match set.and_then(|set| register(set).map_err(|failure| failure.error)) {
                Ok(set) => (self.set, source.state) = (Some(set), State::Registered),
                Err(error) => {
                    warn!(gpu = source.uuid, %error, "cannot watch the XIDs of a GPU");
                    source.state = State::Rejected;
                    // A failed registration frees the set, so the other GPUs need a new one.
                    for source in self.sources.iter_mut().filter(|source| source.state == State::Registered) {
                        source.state = State::Unregistered;
                    }
                }
            }
        }
    }

    /// The UUID of a GPU and its XID. It can return `None` before the timeout.
    pub fn wait(&self, timeout: Duration) -> Option<(&str, u64)> {
        let timeout_ms = u32::try_from(timeout.as_millis() + 1).unwrap_or(u32::MAX);
        match self.set.as_ref().map(|set| set.wait(timeout_ms)) {
            Some(Ok(event)) => {
                let Some(XidError::Value(xid)) = event.event_data else { return None };
                let source = self.sources.iter().rfind(|source| is_same(&source.device, &event.device))?;
                Some((&source.uuid, xid))
            }
            Some(Err(NvmlError::Timeout)) => None,
            // The next sample finds the cause of an error.
            Some(Err(_)) | None => {
                thread::sleep(timeout.min(PAUSE));
                None
            }
        }
    }
}

fn is_same(one: &Device<'_>, other: &Device<'_>) -> bool {
    // SAFETY: The handles are only compared.
    unsafe { one.handle() == other.handle() }
}

/// While a GPU is lost, waiting can fail immediately, and must not become a busy loop.
const PAUSE: Duration = Duration::from_millis(200);
