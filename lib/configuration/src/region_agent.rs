//! The configuration of a region agent.

use crate::settings::{Setting, Source};
use crate::voter::Voter;
use crate::{DIAL_MAP, DRAIN_SECONDS, Site, VOTER_ADDRESS};
use ::region_agent::{Config, File};
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use types::{NodeName, ZoneName};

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
        queue_max: QUEUE_MAX,
        drain_seconds: DRAIN_SECONDS,
        handover: None,
        program: None,
        commands: usual_commands(),
        weights: None,
        weights_gib: None,
        dcgm_names: false,
        labels: BTreeMap::new(),
        control_plane: voters.iter().map(Voter::listed).collect(),
        dial_map,
    }
}

/// Problems in a file. Paths are only checked when the agent starts.
pub fn refused(file: File) -> Vec<String> {
    let problems = Config::try_from(file).err().map_or_else(Vec::new, |error| error.problems);
    problems.iter().map(ToString::to_string).collect()
}

pub fn settings() -> Vec<Setting> {
    let files = &[include_str!("../../../region-agent/src/config.rs"), VOTER_ADDRESS];
    Source {
        files,
        examples: &[
            ("handover", "\"/run/rhumb/region-agent.sock\""),
            ("program", "\"/usr/bin/rhumb\""),
            ("commands", COMMANDS),
            ("weights", "\"/mnt/nvme/rhumb\""),
            ("weights_gib", "2000"),
            ("dcgm_names", "true"),
            ("labels", r#"{ fabric = "infiniband" }"#),
            DIAL_MAP,
        ],
    }
    .settings()
}

/// The commands for stock engines that are on `PATH`.
fn usual_commands() -> BTreeMap<String, Vec<String>> {
    let value: toml::Value = COMMANDS.parse().expect("the example is TOML");
    value.try_into().expect("the example is valid")
}

const COMMANDS: &str = r#"{ vllm = ["vllm", "serve"], "llama.cpp" = ["llama-server"], sglang = ["python3", "-m", "sglang.launch_server"] }"#;

/// The default of [`File`], written to each file so that it stays when the default changes.
const QUEUE_MAX: usize = 384;
const ENGINES_PORT: u16 = 7500;
