//! What each feature needs. No match has a default, so a new feature, role or engine does not compile without its rows.

#![deny(clippy::wildcard_enum_match_arm)]

use super::requirement::BucketRight::{self, Delete, List, Multipart, Read, Write};
use super::requirement::Protocol::{self, Tcp};
use super::requirement::Requirement::{self, Bucket, Disk, Inbound, Memory, Outbound, Package, RequestBody};
use super::requirement::{BucketKind, PortUser};
use crate::host::layout;
use clap::ValueEnum;
use configuration::control_plane::ApiFile;
use configuration::edge::UsageFile;
use control_plane::LOGS_BYTES_MAX;
use edge::config::CACHE_MIB;
use edge::{BODY_BYTES_MAX, UPLOAD_BYTES_MAX};
use operator::adapter::ADAPTERS_PREFIX;
use region_agent::FIRST_GROUP_PORT;
use serde::Serialize;
use std::ops::RangeInclusive;
use types::Engine;
use types::access::Role::{self, ControlPlane, Dns, Edge, Operator, RegionAgent};
use types::access::join::port;
use types::intent::Prefill;
use types::manifest::JOBS_PREFIX;
use weights::cache::RESERVE_BYTES_MAX;

/// A part of Rhumb that needs something of its surroundings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Feature {
    Cluster,
    AdminApi,
    Monitoring,
    Servers,
    DialOut,
    GlobalName,
    ModelFiles,
    Gguf,
    Audio,
    MultiNode,
    Prefill,
    Adapters,
    Stores,
    Cache,
    Issuers,
    Tools,
    VectorStores,
    Jobs,
    SharedLimits,
    UsageExport,
    Backups,
    Scalers,
}

types::text_enum! { Feature {
    Cluster: "cluster",
    AdminApi: "admin-api",
    Monitoring: "monitoring",
    Servers: "servers",
    DialOut: "dial-out",
    GlobalName: "global-name",
    ModelFiles: "model-files",
    Gguf: "gguf",
    Audio: "audio",
    MultiNode: "multi-node",
    Prefill: "prefill",
    Adapters: "adapters",
    Stores: "stores",
    Cache: "cache",
    Issuers: "issuers",
    Tools: "tools",
    VectorStores: "vector-stores",
    Jobs: "jobs",
    SharedLimits: "shared-limits",
    UsageExport: "usage-export",
    Backups: "backups",
    Scalers: "scalers",
} }

impl Feature {
    /// With default ports and settings. The role `Operator` is the host on which commands run.
    pub fn requirements(self) -> Vec<(Role, Requirement)> {
        match self {
            Self::Cluster => Role::ALL.into_iter().flat_map(in_every_cluster).collect(),
            Self::AdminApi => vec![
                (ControlPlane, inbound(Tcp, ApiFile::PORT, &[PortUser::ApiClients])),
                (ControlPlane, https("the identity provider of the console")),
            ],
            Self::Monitoring => {
                let metrics =
                    |role| (role, inbound(Tcp, layout::admin(role, "").port(), &[PortUser::Monitoring]));
                let processes = Role::ALL.into_iter().filter(|role| *role != Operator);
                processes.map(metrics).chain([(Edge, chosen_port("the collector of traces"))]).collect()
            }
            Self::Servers => {
                vec![(Edge, chosen_port("servers without an agent")), (Edge, https("providers"))]
            }
            Self::DialOut => vec![listener(Edge, &[RegionAgent])],
            Self::GlobalName => {
                let checks = "the public addresses of edges";
                let mut all = vec![
                    (ControlPlane, https("ACME and DNS providers")),
                    (ControlPlane, chosen_port(checks)),
                    (Dns, chosen_port(checks)),
                ];
                for protocol in Protocol::ALL {
                    all.push((Dns, inbound(protocol, port(Dns), &[PortUser::Clients])));
                    all.push((Operator, Outbound { protocol, port: Some(port(Dns)), to: "name servers" }));
                }
                all
            }
            Self::ModelFiles => vec![
                listener(RegionAgent, &[RegionAgent]),
                (RegionAgent, https("Hugging Face and buckets")),
                (RegionAgent, bucket(BucketKind::Weights, &[List, Read])),
                (RegionAgent, Disk { bytes: RESERVE_BYTES_MAX, purpose: "besides the weights" }),
                (ControlPlane, Disk { bytes: RESERVE_BYTES_MAX, purpose: "besides uploaded weights" }),
                (Operator, https("Hugging Face and buckets")),
                (Operator, bucket(BucketKind::Weights, &[List, Read])),
            ],
            Self::Gguf => packages(|engine| match engine {
                Engine::Vllm => &["vllm-gguf-plugin"],
                Engine::Sglang | Engine::LlamaCpp => &[],
            }),
            Self::Audio => packages(|engine| match engine {
                Engine::Vllm => &["av", "scipy", "soundfile", "soxr"],
                Engine::Sglang | Engine::LlamaCpp => &[],
            }),
            // The engines meet at a known port, and then listen on ephemeral ones.
            Self::MultiNode => vec![between_engines(FIRST_GROUP_PORT..=*EPHEMERAL_PORTS.end())],
            Self::Prefill => {
                let mut all = Vec::from(
                    [MOONCAKE_PORTS, Prefill::BOOTSTRAP_PORTS, EPHEMERAL_PORTS].map(between_engines),
                );
                all.extend(packages(|engine| match engine {
                    Engine::Vllm => &["nixl"],
                    Engine::Sglang => &["mooncake-transfer-engine"],
                    Engine::LlamaCpp => &[],
                }));
                all
            }
            // An adapter is kept in one of its tenant's regions, and served in all of them.
            Self::Adapters => vec![
                (RegionAgent, in_all_regions(BucketKind::Store, ADAPTERS_PREFIX, &[Read])),
                (
                    Operator,
                    in_all_regions(BucketKind::Store, ADAPTERS_PREFIX, &[Read, Write, Multipart, Delete]),
                ),
            ],
            Self::Stores => vec![
                (Edge, https("buckets")),
                (Edge, in_all_regions(BucketKind::Store, "", &BucketRight::ALL)),
                (Edge, RequestBody { bytes: UPLOAD_BYTES_MAX }),
            ],
            Self::Cache => vec![(Edge, Memory { bytes: CACHE_MIB << 20, purpose: "for cached responses" })],
            Self::Issuers => vec![(Edge, https("issuers")), (Operator, https("issuers"))],
            Self::Tools => vec![(Edge, chosen_port("tools")), (Operator, chosen_port("tools"))],
            Self::VectorStores => vec![
                (RegionAgent, https("buckets")),
                (
                    RegionAgent,
                    Bucket {
                        bucket: BucketKind::Store,
                        all_regions: false,
                        prefix: edge::VECTORS_PREFIX,
                        rights: &[Read],
                    },
                ),
                (RegionAgent, Memory { bytes: search::MEMORY_BYTES_MAX, purpose: "for each search replica" }),
            ],
            // Jobs on several nodes also need `multi-node`.
            Self::Jobs => vec![
                (RegionAgent, https("buckets")),
                (
                    RegionAgent,
                    Bucket {
                        bucket: BucketKind::Store,
                        all_regions: false,
                        prefix: JOBS_PREFIX,
                        rights: &BucketRight::ALL,
                    },
                ),
                (Operator, in_all_regions(BucketKind::Store, JOBS_PREFIX, &[List, Read, Write, Multipart])),
            ],
            Self::SharedLimits => vec![(Edge, chosen_port("Redis"))],
            Self::UsageExport => vec![
                (Edge, https("buckets")),
                (Edge, chosen_port("Kafka")),
                (Edge, bucket(BucketKind::Usage, &[Write])),
                (Operator, bucket(BucketKind::Usage, &[List, Read])),
            ],
            // The leader writes to its own bucket, so the newest backup may be in any region.
            Self::Backups => vec![
                (ControlPlane, https("buckets")),
                (ControlPlane, bucket(BucketKind::Backups, &BucketRight::ALL)),
                (Operator, in_all_regions(BucketKind::Backups, "", &[List, Read])),
            ],
            Self::Scalers => vec![
                (ControlPlane, https("the APIs of clouds")),
                (ControlPlane, chosen_port("Kubernetes and webhooks")),
            ],
        }
    }
}

fn in_every_cluster(role: Role) -> Vec<(Role, Requirement)> {
    match role {
        ControlPlane => vec![
            listener(role, &Role::ALL),
            (role, Disk { bytes: LOGS_BYTES_MAX, purpose: "for logs, besides the state" }),
        ],
        Edge => vec![
            (role, inbound(Tcp, port(role), &[PortUser::Clients])),
            // The console and `rhumb drill load` call each edge.
            listener(role, &[ControlPlane, Operator]),
            (role, Disk { bytes: UsageFile::default().spool_bytes, purpose: "for usage records" }),
            (role, RequestBody { bytes: BODY_BYTES_MAX as u64 }),
        ],
        // A voter checks the address of a host that joins or moves.
        RegionAgent => vec![listener(role, &[ControlPlane, Edge])],
        Dns | Operator => Vec::new(),
    }
}

/// The main port of a role, for other roles.
fn listener(role: Role, from: &[Role]) -> (Role, Requirement) {
    let from = Vec::from_iter(from.iter().copied().map(PortUser::Role));
    (role, inbound(Tcp, port(role), &from))
}

fn inbound(protocol: Protocol, port: u16, from: &[PortUser]) -> Requirement {
    Inbound { protocol, first_port: port, last_port: port, from: from.to_vec() }
}

fn between_engines(ports: RangeInclusive<u16>) -> (Role, Requirement) {
    let (first_port, last_port) = ports.into_inner();
    (RegionAgent, Inbound { protocol: Tcp, first_port, last_port, from: vec![PortUser::Engines] })
}

fn https(to: &'static str) -> Requirement {
    Outbound { protocol: Tcp, port: Some(443), to }
}

fn chosen_port(to: &'static str) -> Requirement {
    Outbound { protocol: Tcp, port: None, to }
}

fn bucket(bucket: BucketKind, rights: &'static [BucketRight]) -> Requirement {
    Bucket { bucket, all_regions: false, prefix: "", rights }
}

fn in_all_regions(bucket: BucketKind, prefix: &'static str, rights: &'static [BucketRight]) -> Requirement {
    Bucket { bucket, all_regions: true, prefix, rights }
}

fn packages(names: fn(Engine) -> &'static [&'static str]) -> Vec<(Role, Requirement)> {
    let rows = |engine| names(engine).iter().map(move |name| (RegionAgent, Package { engine, name }));
    Engine::ALL.into_iter().flat_map(rows).collect()
}

/// Where Mooncake listens by default. SGLang transfers caches with it, unless its arguments name another backend.
const MOONCAKE_PORTS: RangeInclusive<u16> = 15_000..=17_000;
/// The default of Linux, `net.ipv4.ip_local_port_range`.
const EPHEMERAL_PORTS: RangeInclusive<u16> = 32_768..=60_999;
