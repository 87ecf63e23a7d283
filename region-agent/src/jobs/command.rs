//! The command of a job, with the values of its placeholders. Pure.

use crate::FIRST_GROUP_PORT;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use types::access::Digest;
use types::intent::{GpuJob, Placeholder};

pub(super) struct Values<'a> {
    pub(super) files: Option<&'a Path>,
    pub(super) input: &'a Path,
    pub(super) output: &'a Path,
    pub(super) checkpoint: Option<&'a Path>,
    pub(super) rank: usize,
    /// The address of its first node.
    pub(super) leader: IpAddr,
}

/// `first` is the entry of `programs`. An argument with a placeholder that has no value is left out.
pub(super) fn command(first: &[String], job: &GpuJob, values: &Values<'_>) -> Vec<String> {
    let text = |path: &Path| path.to_string_lossy().into_owned();
    let value = |placeholder| match placeholder {
        Placeholder::Files => values.files.map(text),
        Placeholder::Input => Some(text(values.input)),
        Placeholder::Output => Some(text(values.output)),
        Placeholder::Checkpoint => values.checkpoint.map(text),
        Placeholder::Rank => Some(values.rank.to_string()),
        Placeholder::Nodes => Some(job.nodes.len().to_string()),
        Placeholder::Leader => Some(SocketAddr::new(values.leader, port(job)).to_string()),
    };
    first.iter().chain(&job.args).filter_map(|argument| Placeholder::fill(argument, value)).collect()
}

/// All nodes must agree on it without talking. If it is taken, the attempt fails, and the next has another.
fn port(job: &GpuJob) -> u16 {
    let [high, low, ..] = Digest::from_content(format!("{}.{}", job.id, job.attempt).as_bytes()).0;
    FIRST_GROUP_PORT + REPLICA_PORTS + u16::from_be_bytes([high, low]) % JOB_PORTS
}

const REPLICA_PORTS: u16 = 500;
const JOB_PORTS: u16 = 2_000;
