//! The hosts of a cluster, and what runs on them.

use crate::Cluster;
use client::operator::processes::{Process, ProcessStatus};
use schemars::JsonSchema;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use types::access::{Record, Role};
use types::admin::NO_REPLICAS;
use types::{NodeKey, UnixMs};

/// The hosts that have joined, and those of all processes that run.
#[derive(Debug, Clone, Default, Serialize, JsonSchema)]
pub struct Hosts(pub Vec<Row>);

/// A host and its processes.
#[derive(Debug, Clone, Serialize, JsonSchema)]
#[schemars(rename = "Host")]
pub struct Row {
    pub name: NodeKey,
    pub address: String,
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
    /// Of the certificate that clients see; null for all but edges with HTTPS.
    pub public_certificate_end_unix_ms: Option<UnixMs>,
    pub public_port: Option<u32>,
}

impl Hosts {
    /// As much as can be learnt, also without a leader and from older releases.
    pub async fn ask(cluster: &Cluster) -> Self {
        let records = tokio::time::timeout(RECORDS_TIMEOUT, cluster.access());
        let (records, processes) = tokio::join!(records, cluster.operator().processes());
        Self::of(&records.ok().and_then(Result::ok).unwrap_or_default(), &processes)
    }

    pub fn of(records: &[Record], processes: &[Process]) -> Self {
        let mut rows: BTreeMap<&NodeKey, Row> = BTreeMap::new();
        let row = |name: &NodeKey, address: &str, missing| Row {
            name: name.clone(),
            address: address.to_owned(),
            missing,
            processes: Vec::new(),
        };
        for record in records {
            if let Record::Host(host) = record {
                rows.insert(&host.name, row(&host.name, &host.address, host.roles.clone()));
            }
        }
        for Process { role, host, status, .. } in processes {
            let row = rows.entry(host).or_insert_with(|| row(host, &status.address, BTreeSet::new()));
            row.missing.remove(role);
            row.processes.push(Running::of(*role, status));
        }
        Self(rows.into_values().collect())
    }

    pub fn processes(&self) -> impl Iterator<Item = (&Row, &Running)> {
        self.0.iter().flat_map(|host| host.processes.iter().map(move |process| (host, process)))
    }

    pub fn authority_ends(&self) -> Option<UnixMs> {
        self.processes().map(|(_, process)| process.authority_end_unix_ms).min()
    }
}

impl Running {
    pub fn of(role: Role, status: &ProcessStatus) -> Self {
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
        }
    }
}

const RECORDS_TIMEOUT: Duration = Duration::from_secs(3);
