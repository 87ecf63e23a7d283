//! The variables that an agent sets for a stock engine, by what that demands.
//!
//! They are not among the settings by which the next agent recognises the engine, and an operator's own take their place.

use super::ports::free_port;
use crate::desired::assignment::SIDE_CHANNEL_HOST;
use parking_lot::Mutex;
use std::io;
use std::net::IpAddr;
use std::path::Path;
use types::access::Digest;
use types::engine::demands::Flags;
use types::intent::Launch;

pub(super) struct OwnVariables {
    pub(super) all: Vec<(&'static str, String)>,
    /// The key with which the engine loads adapters.
    pub(super) adapter_key: Option<String>,
}

impl OwnVariables {
    /// `command` is the program with its first arguments, and `data` the agent's directory.
    pub(super) fn new(command: &[String], launch: &Launch, data: &Path) -> io::Result<Self> {
        let demands = launch.engine.demands();
        let unset = demands.variables.iter().filter(|(name, _)| std::env::var_os(name).is_none());
        let mut all = Vec::from_iter(unset.map(|(name, value)| (*name, (*value).to_owned())));
        let mut adapter_key = None;
        let flags = Flags(&[command, &launch.args].concat());
        if let Ok(adapters) = demands.adapters_with(flags) {
            // It listens on loopback, and its agent passes these paths on for nobody.
            all.extend(adapters.enable_variable.map(|name| (name, "1".to_owned())));
            let variable =
                launch.env.get(adapters.key_variable).cloned().or(std::env::var(adapters.key_variable).ok());
            adapter_key = flags.value(&[adapters.key_flag]).map(str::to_owned).or(variable);
            if adapter_key.is_none() && adapters.needs_key {
                all.push((adapters.key_variable, adapter_key.insert(own_key(data)?).clone()));
            }
        }
        if let Some(host) = launch.env.get(SIDE_CHANNEL_HOST).and_then(|host| host.parse::<IpAddr>().ok()) {
            all.push(("VLLM_NIXL_SIDE_CHANNEL_PORT", free_port(host)?.to_string()));
        }
        Ok(Self { all, adapter_key })
    }
}

/// A random key of this host. It is saved, because the next agent adopts the engines that have it.
fn own_key(data: &Path) -> io::Result<String> {
    static CREATION: Mutex<()> = Mutex::new(());
    let _turn = CREATION.lock();
    let path = data.join("engine-key");
    if let Some(key) = std::fs::read_to_string(&path).ok().filter(|key| !key.is_empty()) {
        return Ok(key);
    }
    let mut random = [0; 32];
    getrandom::fill(&mut random).map_err(io::Error::other)?;
    let key = Digest(random).to_string();
    // Engines must start even if the disk is full.
    if let Err(error) = disk::write_atomically(&path, &key, disk::Readers::Owner) {
        tracing::warn!(path = %path.display(), %error, "cannot save the key of engines; after an upgrade they load no adapters");
    }
    Ok(key)
}
