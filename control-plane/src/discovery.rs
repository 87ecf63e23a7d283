//! Prometheus' HTTP service discovery: the admin port of each process, and each engine through its agent.

use client::Operator;
use client::operator::processes::ProcessStatus;
use raft::Raft;
use serde::Serialize;
use state::State;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use tokio::sync::Mutex;
use types::access::Role;
use types::{HostPort, NodeKey};

pub(crate) struct Discovery {
    voters: Operator,
    raft: Raft<State>,
    /// Locked while voters are asked, so that many callers cause no more load than one.
    seen: Mutex<BTreeMap<(NodeKey, Role), ProcessTargets>>,
}

#[derive(Debug, Clone, Serialize)]
pub(crate) struct Group {
    targets: [String; 1],
    labels: BTreeMap<&'static str, String>,
}

/// The scrape targets of one process, and when a voter last listed it.
struct ProcessTargets {
    at: Instant,
    has_joined: bool,
    groups: Vec<Group>,
}

impl Discovery {
    pub(crate) fn new(voters: Operator, raft: Raft<State>) -> Self {
        Self { voters, raft, seen: Mutex::default() }
    }

    /// A process that is gone stays listed until its host is removed, because `up == 0` cannot fire without a target.
    pub(crate) async fn groups(&self) -> Vec<Group> {
        let mut seen = self.seen.lock().await;
        let is_fresh = seen.values().any(|it| it.at.elapsed() < FRESH);
        let processes = if is_fresh { Vec::new() } else { self.voters.processes().await };
        let (state, at) = (self.raft.state(), Instant::now());
        let joined = |host: &NodeKey, role| state.access().host(host).filter(|it| it.roles.contains(&role));
        for process in processes {
            let (host, role) = (joined(&process.host, process.role), process.role);
            let reached_at = host.map_or(&process.status.address, |host| &host.address);
            let groups = groups(&process.host, role, reached_at, &process.status);
            seen.insert((process.host, role), ProcessTargets { at, has_joined: host.is_some(), groups });
        }
        seen.retain(|(host, role), it| {
            if it.has_joined { joined(host, *role).is_some() } else { it.at.elapsed() < UNJOINED_KEPT }
        });
        seen.values().flat_map(|it| it.groups.clone()).collect()
    }
}

/// Empty for a process of a release that does not tell its admin port.
fn groups(host: &NodeKey, role: Role, reached_at: &str, status: &ProcessStatus) -> Vec<Group> {
    let Some(target) = status.admin_address.parse().ok().and_then(|admin| target(admin, reached_at)) else {
        return Vec::new();
    };
    let group = |role: &str, instance: String, path: String| Group {
        targets: [target.to_string()],
        labels: BTreeMap::from([
            ("__metrics_path__", path),
            ("job", format!("rhumb-{role}")),
            ("instance", instance),
            ("rhumb_role", role.to_owned()),
            ("region", host.region.to_string()),
        ]),
    };
    let engines = status
        .engine_ports
        .iter()
        .map(|port| group("engine", format!("{host}:{port}"), format!("/engines/{port}/metrics")));
    [group(role.as_str(), host.to_string(), "/metrics".to_owned())].into_iter().chain(engines).collect()
}

/// At the loopback address of another host, Prometheus would scrape its own host under a wrong name.
fn target(admin: SocketAddr, reached_at: &str) -> Option<HostPort> {
    let host_address = HostPort::from_parts(reached_at, admin.port())?;
    let is_local = matches!(host_address, HostPort::Address(address) if address.ip().is_loopback());
    Some(if admin.ip().is_unspecified() || admin.ip().is_loopback() && !is_local {
        host_address
    } else {
        admin.into()
    })
}

const FRESH: Duration = Duration::from_secs(1);
/// Nobody removes a host that was set up manually.
const UNJOINED_KEPT: Duration = Duration::from_secs(3600);

#[cfg(test)]
mod tests {
    #[test]
    fn a_target_is_an_address_that_means_the_same_to_prometheus() {
        for (admin, host, expected) in [
            ("10.9.0.4:9101", "10.0.0.4", "10.9.0.4:9101"),
            ("[::]:9101", "fd00::4", "[fd00::4]:9101"),
            ("0.0.0.0:9101", "eu1.example.net", "eu1.example.net:9101"),
            ("127.0.0.1:9101", "10.0.0.4", "10.0.0.4:9101"),
            ("127.0.2.1:9101", "127.0.0.1", "127.0.2.1:9101"),
        ] {
            assert_eq!(super::target(admin.parse().unwrap(), host).unwrap().to_string(), expected);
        }
    }
}
