//! The hosts of a cluster, and what runs on them.

use crate::Cluster;
use client::operator::processes::{Attendance, Process, ProcessStatus};
use schemars::JsonSchema;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use types::access::{Record, Role};
use types::admin::NO_REPLICAS;
use types::{HostPort, NodeKey, UnixMs};

/// The hosts that have joined, and those of all processes that run.
#[derive(Debug, Clone, Default, Serialize, JsonSchema)]
pub struct Hosts(pub Vec<Row>);

/// A host and its processes.
#[derive(Debug, Clone, Serialize, JsonSchema)]
#[schemars(rename = "Host")]
pub struct Row {
    pub name: NodeKey,
    pub address: String,
    /// Where other regions reach it, if not at `address`.
    pub public_address: Option<IpAddr>,
    /// The id of its token, if that is for a group or reusable.
    pub token: Option<String>,
    /// It is removed after this much silence; null if it stays.
    pub expires_after_seconds: Option<u64>,
    /// Null if no voter has heard it since that voter started.
    pub last_contact_unix_ms: Option<UnixMs>,
    /// Its roles that do not run, or reach no voter.
    pub missing: BTreeSet<Role>,
    pub processes: Vec<Running>,
}

/// A process, as it describes itself.
#[derive(Debug, Clone, Serialize, JsonSchema)]
#[schemars(rename = "Process")]
pub struct Running {
    pub role: Role,
    /// As its voter sees it.
    pub address: String,
    pub release: String,
    /// Why it is not ready; null if it is, or an agent with nothing to run.
    pub waits_for: Option<String>,
    /// Compared with the clock of its voter.
    pub clock_ahead_ms: i64,
    /// On the disk of its data directory.
    pub free_bytes: Option<u64>,
    /// When its certificate expires.
    pub certificate_end_unix_ms: UnixMs,
    /// When the CA expires.
    pub authority_end_unix_ms: UnixMs,
    /// The expiry of the certificate that clients see; null for all but edges with HTTPS.
    pub public_certificate_end_unix_ms: Option<UnixMs>,
    pub public_port: Option<u32>,
    /// Where clients reach an edge or a name server; 0.0.0.0 stands for the address of its host.
    pub public_addresses: Vec<SocketAddr>,
    /// What it does without, such as a damaged file or an edge that is down.
    pub problems: Vec<String>,
    /// Why it does not follow changes; null if it does.
    pub stalled: Option<String>,
    /// More than one while the CA is being rotated.
    pub trusted_authorities: usize,
}

impl Hosts {
    /// As much as can be learnt, also without a leader and from older releases.
    pub async fn ask(cluster: &Cluster) -> (Self, Vec<Process>) {
        let records = tokio::time::timeout(RECORDS_TIMEOUT, cluster.access());
        let (records, mut attendance) = tokio::join!(records, cluster.operator().attendance());
        // A status is up to two seconds old, which would make a fault of each process that has just started.
        let recheck = async |process: &mut Process| {
            let page = tokio::time::timeout(RECORDS_TIMEOUT, process.page("/readyz")).await;
            if matches!(page, Ok(Ok(page)) if page.status == 200) {
                process.status.waits_for.clear();
            }
        };
        let waits = |it: &&mut Process| !["", NO_REPLICAS].contains(&it.status.waits_for.as_str());
        futures_util::future::join_all(attendance.processes.iter_mut().filter(waits).map(recheck)).await;
        (Self::new(&records.ok().and_then(Result::ok).unwrap_or_default(), &attendance), attendance.processes)
    }

    pub fn new(records: &[Record], Attendance { processes, departures }: &Attendance) -> Self {
        let mut rows: BTreeMap<&NodeKey, Row> = BTreeMap::new();
        for record in records {
            let Record::Host(host) = record else { continue };
            let row = Row {
                public_address: host.public_address,
                token: host.token.map(|token| token.short()),
                expires_after_seconds: host.silent_seconds,
                last_contact_unix_ms: departures.get(&host.name).copied(),
                missing: host.roles.clone(),
                ..Row::new(host.name.clone(), host.address.clone())
            };
            rows.insert(&host.name, row);
        }
        for Process { role, host, status, .. } in processes {
            let row = rows.entry(host).or_insert_with(|| Row::new(host.clone(), status.address.clone()));
            let heard = UnixMs(status.unix_ms.saturating_add_signed(status.clock_ahead_ms.saturating_neg()));
            row.last_contact_unix_ms = row.last_contact_unix_ms.max(Some(heard));
            row.missing.remove(role);
            row.processes.push(Running::new(*role, status));
        }
        Self(rows.into_values().collect())
    }

    pub fn processes(&self) -> impl Iterator<Item = (&Row, &Running)> {
        self.0.iter().flat_map(|host| host.processes.iter().map(move |process| (host, process)))
    }

    /// The base URL of each edge, at the address of its host.
    pub fn edge_urls(&self) -> impl Iterator<Item = (&NodeKey, String)> {
        self.processes().filter_map(|(host, edge)| {
            let port = edge.public_port?.try_into().ok()?;
            // Connections on loopback all come from 127.0.0.1, wherever the edge listens.
            let own = edge.public_addresses.iter().find(|it| it.port() == port && it.ip().is_loopback());
            let reached = host.public_address.or(own.map(SocketAddr::ip));
            let address = HostPort::from_parts(
                &reached.map_or_else(|| host.address.clone(), |it| it.to_string()),
                port,
            )?;
            let scheme = if edge.public_certificate_end_unix_ms.is_some() { "https" } else { "http" };
            Some((&host.name, format!("{scheme}://{address}/v1")))
        })
    }

    pub fn authority_ends(&self) -> Option<UnixMs> {
        self.processes().map(|(_, process)| process.authority_end_unix_ms).min()
    }
}

impl Row {
    pub fn new(name: NodeKey, address: String) -> Self {
        let (public_address, token, expires_after_seconds, last_contact_unix_ms, missing, processes) =
            Default::default();
        Self {
            name,
            address,
            public_address,
            token,
            expires_after_seconds,
            last_contact_unix_ms,
            missing,
            processes,
        }
    }

    /// Instances of a group come and go, which is no fault.
    pub fn has_vanished(&self) -> bool {
        self.expires_after_seconds.is_some() && self.processes.is_empty()
    }
}

impl Running {
    pub fn new(role: Role, status: &ProcessStatus) -> Self {
        Self {
            role,
            address: status.address.clone(),
            release: status.release.clone(),
            waits_for: Some(status.waits_for.clone()).filter(|why| !why.is_empty() && why != NO_REPLICAS),
            clock_ahead_ms: status.clock_ahead_ms,
            free_bytes: status.free_bytes,
            certificate_end_unix_ms: UnixMs(status.certificate_end_unix_ms),
            authority_end_unix_ms: UnixMs(status.authority_end_unix_ms),
            public_certificate_end_unix_ms: status.public_certificate_end_unix_ms.map(UnixMs),
            public_port: status.public_port,
            public_addresses: status.public_addresses.iter().filter_map(|it| it.parse().ok()).collect(),
            problems: status.problems.clone(),
            stalled: status.stalled.clone(),
            trusted_authorities: status.trusted.len(),
        }
    }
}

const RECORDS_TIMEOUT: Duration = Duration::from_secs(3);
