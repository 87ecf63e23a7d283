//! The configuration of a region agent.

use crate::settings::{self, Setting};
use crate::voter::Voter;
use crate::{DIAL_MAP, Site, drain_seconds};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use types::{DialMap, NodeName, ProgramName, RegionName, VoterAddress, ZoneName, field_order};

/// `region-agent.toml`. Operators read the comments of these fields in the file that `rhumb host config` prints.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(extend("order" = field_order::<Self>()))]
pub struct File {
    /// Region of this node. It must exist in the control plane.
    pub region: RegionName,
    /// Availability zone of this node.
    pub zone: ZoneName,
    /// Name of this node, unique in its region and the same as in its certificate.
    pub node: NodeName,
    /// Address for requests from edges, with mutual TLS. `[::]` means all IPv4 and IPv6 addresses. Edges connect to the
    /// address in the `[[node]]` resource of the control plane.
    pub ingress: SocketAddr,
    /// Address for health checks, metrics and the list of replicas, in plain HTTP. Keep it private.
    pub admin: SocketAddr,
    /// Directory with ca.pem, cert.pem and key.pem: this agent's own certificate, for edges and the control plane. The
    /// agent renews it, so it needs write access.
    pub identity: PathBuf,
    /// The voters of the control plane, nearest first.
    pub control_plane: Vec<VoterAddress>,
    /// Directory for the last known intent, from which the agent runs engines if no voter can be reached.
    pub data: PathBuf,
    /// Directory for the logs of engines: `engine-<number>.log`, and for stock engines `server-<node>.log` or
    /// `replica-<name>.log`.
    pub logs: PathBuf,
    /// Address of the first engine; others use the following ports. Keep it on loopback: engines check no credentials.
    pub engines_listen: SocketAddr,
    /// How many requests of each class may wait for a model version before edges must try other nodes. Lower it if
    /// `rhumb_agent_queue_wait_seconds` approaches the deadline of requests. 1 to 65536.
    #[serde(default = "queue_max")]
    pub queue_max: usize,
    /// How long running requests may take to finish when an engine or the agent stops. Raise it if restarts break
    /// streams (`rhumb_agent_requests_total{outcome="broken"}`). 0 to 86400.
    #[serde(default = "drain_seconds")]
    pub drain_seconds: u64,
    /// Unix socket for upgrades: a new agent takes over the listening sockets and the running engines, then the old one
    /// finishes its requests.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub handover: Option<PathBuf>,
    /// The binary to run engines with, if not the agent's own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub program: Option<PathBuf>,
    /// The stock engines that this host may start, and the command for each. Nodes of these kinds add their `args` and
    /// `env`, by which an operator of the cluster can run any code as this agent's user. An entry such as `vllm@0.12`
    /// is for versions that name this release; releases before cluster version 8 reject it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub commands: BTreeMap<String, Vec<String>>,
    /// The programs that jobs may run on idle GPUs of this host, and the command for each. Admins add their arguments, by
    /// which they can run any code as this agent's user. Releases before cluster version 35 reject this setting and the next two.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub programs: BTreeMap<ProgramName, Vec<String>>,
    /// How long no replica must have had a GPU before a job gets it; 60 if absent. 1 to 86400.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job_idle_seconds: Option<u64>,
    /// How fast jobs may upload, together; 100 if absent. Lower it if checkpoints slow streams down. 1 to 100000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job_upload_mib_per_second: Option<u64>,
    /// Directory for the files of models that this node fetches, and of its jobs; `weights` in `data` if absent. Releases before cluster
    /// version 8 reject this setting and the next.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub weights: Option<PathBuf>,
    /// The most that this directory may hold; 80 % of its disk if absent. Set it if others need the disk, and see
    /// `rhumb_agent_weights_cache_bytes`. 1 to 1000000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub weights_gib: Option<u64>,
    /// Also export the metrics of GPUs under the names of NVIDIA's dcgm-exporter. Leave it off where that runs, or
    /// sums count each GPU twice.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dcgm_names: bool,
    /// What deployments can ask for in `needs.labels`, such as an interconnect or a kind of contract. Releases before
    /// cluster version 7 reject this setting.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// Connect to other IP addresses than the configured ones, for example behind NAT. Ports and names stay the same.
    #[serde(default, skip_serializing_if = "DialMap::is_empty")]
    pub dial_map: DialMap,
}

/// The file of an agent with the defaults, which may start the usual stock engines. `voters` are nearest first.
pub fn file(
    site: Site,
    zone: ZoneName,
    node: NodeName,
    ingress: SocketAddr,
    logs: PathBuf,
    voters: &[Voter],
) -> File {
    let Site { region, admin, identity, data, dial_map } = site;
    File {
        region,
        zone,
        node,
        ingress,
        admin,
        identity,
        logs,
        data,
        engines_listen: (
            Some(admin.ip()).filter(IpAddr::is_loopback).unwrap_or(Ipv4Addr::LOCALHOST.into()),
            ENGINES_PORT,
        )
            .into(),
        queue_max: queue_max(),
        drain_seconds: drain_seconds(),
        handover: None,
        program: None,
        commands: usual_commands(),
        programs: BTreeMap::new(),
        job_idle_seconds: None,
        job_upload_mib_per_second: None,
        weights: None,
        weights_gib: None,
        dcgm_names: false,
        labels: BTreeMap::new(),
        control_plane: voters.iter().map(Voter::listed).collect(),
        dial_map,
    }
}

pub fn settings() -> Vec<Setting> {
    settings::from_schema::<File>(&[
        ("handover", "\"/run/rhumb/region-agent.sock\""),
        ("program", "\"/usr/bin/rhumb\""),
        ("commands", COMMANDS),
        ("programs", r#"{ trl = ["trl", "sft"] }"#),
        ("job_idle_seconds", "300"),
        ("job_upload_mib_per_second", "50"),
        ("weights", "\"/mnt/nvme/rhumb\""),
        ("weights_gib", "2000"),
        ("dcgm_names", "true"),
        ("labels", r#"{ fabric = "infiniband" }"#),
        DIAL_MAP,
    ])
}

fn queue_max() -> usize {
    384
}

/// The commands for stock engines that are on `PATH`.
fn usual_commands() -> BTreeMap<String, Vec<String>> {
    let value: toml::Value = COMMANDS.parse().expect("the example is TOML");
    value.try_into().expect("the example is valid")
}

const COMMANDS: &str = r#"{ vllm = ["vllm", "serve"], "llama.cpp" = ["llama-server"], sglang = ["python3", "-m", "sglang.launch_server"] }"#;

const ENGINES_PORT: u16 = 7500;
