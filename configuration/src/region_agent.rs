//! The configuration of a region agent.

use crate::settings::{Setting, Source};
use crate::voter::Voter;
use crate::{DIAL_MAP, Site, VOTER_ADDRESS};
use ::region_agent::{Config, File};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use types::{Engine, NodeName, ZoneName};

/// The agent of one node.
#[derive(Debug, Clone)]
pub struct RegionAgent {
    pub site: Site,
    pub zone: ZoneName,
    pub node: NodeName,
    pub ingress: SocketAddr,
    /// Address of the first engine; others use the following ports.
    pub engines: SocketAddr,
    pub logs: PathBuf,
    /// Nearest first.
    pub voters: Vec<Voter>,
    pub drain_seconds: u64,
    pub handover: Option<PathBuf>,
    /// The binary to run engines with, if not the agent's own.
    pub program: Option<PathBuf>,
    /// The stock engines that it may start.
    pub commands: BTreeMap<Engine, Vec<String>>,
}

impl RegionAgent {
    pub fn file(self) -> File {
        let Site { region, admin, identity, data, dial_map } = self.site;
        File {
            region,
            zone: self.zone,
            node: self.node,
            ingress: self.ingress,
            admin,
            identity,
            logs: self.logs,
            data,
            engines_listen: self.engines,
            queue_max: QUEUE_MAX,
            drain_seconds: self.drain_seconds,
            handover: self.handover,
            program: self.program,
            commands: self.commands,
            control_plane: self.voters.iter().map(Voter::listed).collect(),
            dial_map,
        }
    }
}

/// Problems in a file. Paths are only checked when the agent starts.
pub fn refused(file: File) -> Vec<String> {
    let problems = Config::try_from(file).err().map_or_else(Vec::new, |error| error.problems);
    problems.iter().map(ToString::to_string).collect()
}

pub fn settings() -> Vec<Setting> {
    let files = &[include_str!("../../region-agent/src/config.rs"), VOTER_ADDRESS];
    Source {
        files,
        examples: &[
            ("handover", "\"/run/rhumb/region-agent.sock\""),
            ("program", "\"/usr/bin/rhumb\""),
            ("commands", COMMANDS),
            DIAL_MAP,
        ],
    }
    .settings()
}

/// The commands for stock engines that are on `PATH`.
pub fn usual_commands() -> BTreeMap<Engine, Vec<String>> {
    let value: toml::Value = COMMANDS.parse().expect("the example is TOML");
    value.try_into().expect("the example is valid")
}

const COMMANDS: &str = r#"{ vllm = ["vllm", "serve"], "llama.cpp" = ["llama-server"], sglang = ["python3", "-m", "sglang.launch_server"] }"#;

/// The default of [`File`], written to each file so that it stays when the default changes.
pub const QUEUE_MAX: usize = 384;
