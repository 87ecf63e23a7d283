//! Brings all hosts to one version, in the order of `rhumb host upgrade`.

use super::wait::Wait;
use crate::protocol::{Diagnostic, Result};
use crate::provider::Provider;
use http::Method;
use operator::upgrade::{Progress, Started, State, Upgrade};
use serde::Deserialize;
use serde_json::json;
use std::collections::BTreeSet;
use std::time::Duration;
use types::NodeKey;

#[derive(Deserialize)]
pub(super) struct Host {
    pub(super) name: NodeKey,
    expires_after_seconds: Option<u64>,
    processes: Vec<Process>,
}

#[derive(Deserialize)]
struct Process {
    role: String,
    release: String,
}

impl Host {
    /// The versions that it runs. A process that has handed over to one of the `wanted` version only finishes its
    /// requests.
    pub(super) fn versions<'a>(&'a self, wanted: &'a str) -> impl Iterator<Item = &'a str> {
        let is_wanted = move |role| self.processes.iter().any(|it| it.role == role && it.release == wanted);
        self.processes.iter().map(move |it| if is_wanted(it.role.as_str()) { wanted } else { &it.release })
    }

    /// Whether nothing runs on it, although it is expected back.
    pub(super) fn is_down(&self) -> bool {
        self.processes.is_empty() && self.expires_after_seconds.is_none()
    }
}

/// Stops at the first host that fails. Each has `timeout`.
pub(super) async fn all(provider: &Provider, version: &str, timeout: Duration) -> Result<()> {
    let (api, mut done, mut wait) = (provider.api()?, BTreeSet::new(), Wait::new(provider, timeout));
    let path = format!("/upgrades?version={}", version.replace('+', "%2B"));
    // Again for each host, because those of groups come and go.
    loop {
        let plan: Upgrade = wait.reach(|| api.get(&path)).await?;
        let hosts: Vec<Host> = wait.reach(|| api.get("/hosts")).await?;
        let behind = hosts.iter().filter(|host| host.versions(version).any(|it| it != version));
        let behind = BTreeSet::from_iter(behind.map(|host| &host.name));
        let next = plan.upgraded.into_iter().find(|host| behind.contains(host) && !done.contains(host));
        let Some(host) = next else { return Ok(()) };
        let body = json!({"host": host, "version": version});
        let start = || async {
            match api.send(Method::POST, "/upgrades", Some(&body)).await {
                Err(crate::api::Error::Rejected(it)) if ["conflict", "not_found"].contains(&&*it.code) => {
                    Ok(Err(it.message))
                }
                started => started.map(Ok),
            }
        };
        match wait.reach(start).await? {
            Ok(started) => finish(provider, &started, timeout).await?,
            Err(why) => {
                wait.pause(why).await?;
                continue;
            }
        }
        done.insert(host);
        wait = Wait::new(provider, timeout);
    }
}

async fn finish(provider: &Provider, started: &Started, timeout: Duration) -> Result<()> {
    let (api, body, mut wait) = (provider.api()?, json!(started), Wait::new(provider, timeout));
    let Started { host, version, .. } = started;
    loop {
        let Progress { state, reason } =
            wait.reach(|| api.send(Method::POST, "/upgrades/check", Some(&body))).await?;
        match state {
            State::Installing => wait.pause(format!("{host} has not finished installing {version}")).await?,
            State::Done => return Ok(()),
            State::Failed => {
                let advice = "Later hosts were not touched; `journalctl -u 'rhumb-*'` on that host says more. Apply \
                              again to go on, or set the previous `version` to roll back.";
                let detail = format!("{}\n\n{advice}", reason.unwrap_or_default());
                return Err(Diagnostic::new(format!("cannot upgrade {host} to {version}"), detail));
            }
        }
    }
}
