//! What the runner of a drill, the voters and the hosts tell each other.
//!
//! The runner holds a [`Lease`] at each voter, which lists the faults that it wants now. Voters keep it in memory only.
//! A host accepts a fault that a majority of voters has, so their checks hold for the whole cluster. It then keeps
//! asking them for its [`Order`], and sends its [`Progress`] with each question.

use crate::addresses::VoterAddress;
use crate::dial::Dialer;
use crate::operator::OperatorError;
use crate::operator::processes::answered;
use proto::v1;
use proto::v1::processes_client::ProcessesClient;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tonic::transport::Channel;
use types::access::Role;
use types::{NodeKey, RegionName};

/// All that a drill may do. This is what a second operator approves.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    pub title: String,
    /// Whether it may exceed the [`radius`].
    pub is_wide: bool,
    pub steps: Vec<Step>,
    /// Its load, and the other commands that it runs.
    pub notes: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    /// Kind and settings, as JSON. Voters do not read it.
    pub fault: String,
    /// In words.
    pub when: String,
    pub lasts_ms: u64,
    /// With any leader and any seed.
    pub possible_hits: BTreeSet<Hit>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Hit {
    pub host: NodeKey,
    pub part: Part,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Part {
    Process(Role),
    Engines,
    /// Its packets to the hosts of a region.
    To(RegionName),
    From(RegionName),
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Lease {
    /// Random for each run.
    pub drill: u32,
    pub plan: Plan,
    pub faults: Vec<Fault>,
    /// Makes room for the next drill immediately.
    pub is_over: bool,
    /// The name of the drill's file, for the audit log.
    #[serde(default)]
    pub name: Option<String>,
    /// Asks this voter to record the end of the drill.
    #[serde(default)]
    pub verdict: Option<String>,
}

/// One occurrence of a step.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Fault {
    /// Random, and never 0.
    pub id: u64,
    /// Its position in the plan.
    pub step: usize,
    pub hits: BTreeSet<Hit>,
    pub phase: Phase,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Phase {
    /// No host begins before all are ready, because the fault may hit the voter through which another one is woken.
    Prepare,
    Make,
    Revert,
}

/// A host's part of a fault.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Order {
    pub phase: Phase,
    pub fault: String,
    pub lasts_ms: u64,
    pub is_wide: bool,
    pub hits: Vec<Hit>,
    /// The addresses of the hosts at the other ends of its links; only while it is prepared.
    pub peers: Vec<(RegionName, String)>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Progress {
    Asking,
    /// It has accepted the fault, and may be making it.
    Ready,
    /// It has reverted the fault, with this outcome as JSON.
    Reverted(String),
    /// It has refused the fault, or could not make it. Nothing is left of it.
    Failed(String),
}

/// What a host has last told a voter.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Heard {
    pub fault: u64,
    pub host: NodeKey,
    pub progress: Progress,
}

/// What a role knows of its host's rules. Only root's own reading of them counts.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Offer {
    /// The text of [`POLICY`].
    pub policy: Option<String>,
    pub is_enabled: bool,
    pub has_nftables: bool,
}

/// What a role leaves for `packaging/fault`, in the line after the fault's id: how to ask the voters in its name.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Contact {
    pub identity: PathBuf,
    pub voters: Vec<VoterAddress>,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TooWide {
    #[error("it hits {} at the same time", Vec::from_iter(.0.iter().map(RegionName::as_str)).join(" and "))]
    Regions(BTreeSet<RegionName>),
    #[error("it hits {hit} of {all} voters at the same time, which leaves no majority")]
    Voters { hit: usize, all: usize },
}

/// A connection to one voter.
#[derive(Clone)]
pub struct Voter(ProcessesClient<Channel>);

/// Checks the blast radius of what is hit at the same time: one region, and a minority of the voters.
pub fn radius<'a>(hits: impl IntoIterator<Item = &'a Hit>, voters: &[NodeKey]) -> Result<(), TooWide> {
    let hits = Vec::from_iter(hits);
    let regions = BTreeSet::from_iter(hits.iter().map(|hit| hit.host.region.clone()));
    if regions.len() > 1 {
        return Err(TooWide::Regions(regions));
    }
    let reaches_voter =
        |hit: &Hit| matches!(hit.part, Part::Process(Role::ControlPlane) | Part::To(_) | Part::From(_));
    let is_hit = |voter: &&NodeKey| hits.iter().any(|hit| hit.host == **voter && reaches_voter(hit));
    let (hit, all) = (voters.iter().filter(is_hit).count(), voters.len());
    if hit > 0 && 2 * hit >= all { Err(TooWide::Voters { hit, all }) } else { Ok(()) }
}

/// Such as `edge/us-east/us1, us-east/us1 -> eu-west`.
pub fn list<'a>(hits: impl IntoIterator<Item = &'a Hit>) -> String {
    Vec::from_iter(hits.into_iter().map(Hit::to_string)).join(", ")
}

impl Lease {
    pub fn new(drill: u32, name: &str, plan: Plan) -> Self {
        Self { drill, plan, faults: Vec::new(), is_over: false, name: Some(name.to_owned()), verdict: None }
    }
}

impl Voter {
    pub fn new(dialer: &Dialer, address: &VoterAddress) -> Self {
        Self(ProcessesClient::new(dialer.channel(address)))
    }

    /// Takes, renews or returns the lease.
    pub async fn hold(&self, lease: &Lease) -> Result<Vec<Heard>, OperatorError> {
        let request = v1::DrillLease { json: proto::json::text(lease) };
        Ok(proto::json::parse("heard", &answered(self.0.clone().hold_drill(request)).await?.body)?)
    }

    /// For hosts. `None` if the voter has no lease with that fault.
    pub async fn follow(&self, fault: u64, progress: &Progress) -> Result<Option<Order>, OperatorError> {
        let request = v1::FaultProgress { fault, json: proto::json::text(progress) };
        Ok(proto::json::parse("order", &answered(self.0.clone().follow_fault(request)).await?.body)?)
    }
}

impl Progress {
    pub fn is_final(&self) -> bool {
        matches!(self, Self::Reverted(_) | Self::Failed(_))
    }
}

impl Offer {
    pub(crate) fn read() -> Self {
        Self {
            policy: disk::files::read_text(Path::new(POLICY), POLICY_BYTES_MAX).ok(),
            is_enabled: Path::new(ENABLED).exists() && runtime_directory().is_some(),
            has_nftables: Path::new(NFT).exists(),
        }
    }
}

impl Contact {
    /// Makes systemd start the unit that asks the voters for this fault.
    pub(crate) fn leave(&self, fault: u64) -> std::io::Result<()> {
        let directory = runtime_directory().ok_or(std::io::ErrorKind::NotFound)?;
        disk::write_unsynced(&directory.join("fault"), format!("{fault}\n{}\n", proto::json::text(self)))
    }
}

fn runtime_directory() -> Option<PathBuf> {
    std::env::var_os("RUNTIME_DIRECTORY").map(PathBuf::from)
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let radius = if self.is_wide { ", with no limit on its blast radius" } else { "" };
        write!(f, "run the drill {:?}{radius}", self.title)?;
        for Step { fault, when, lasts_ms, possible_hits } in &self.steps {
            let lasts = Duration::from_millis(*lasts_ms);
            write!(f, "\n  {when} for {lasts:?}: {fault} {}", list(possible_hits))?;
        }
        self.notes.iter().try_for_each(|note| write!(f, "\n  {note}"))
    }
}

impl fmt::Display for Hit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let host = &self.host;
        match &self.part {
            Part::Process(role) => write!(f, "{role}/{host}"),
            Part::Engines => write!(f, "engine/{host}"),
            Part::To(region) => write!(f, "{host} -> {region}"),
            Part::From(region) => write!(f, "{region} -> {host}"),
        }
    }
}

/// Voters forget a lease, and hosts revert a fault, after this long without a renewal.
pub const LEASE: Duration = Duration::from_secs(5);
/// Which faults a host accepts.
pub const POLICY: &str = "/etc/rhumb/drills.toml";
pub const POLICY_BYTES_MAX: u64 = 16 << 10;
pub const NFT: &str = "/usr/sbin/nft";
const ENABLED: &str = "/etc/systemd/system/multi-user.target.wants/rhumb-drill.path";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_radius_is_one_region_and_a_minority_of_voters() {
        let hit = |host: &str, part| Hit { host: host.parse().unwrap(), part };
        let [voter, edge] = [Role::ControlPlane, Role::Edge].map(Part::Process);
        let voters = ["a/n1", "a/n2", "b/n1"].map(|host| host.parse().unwrap());
        assert_eq!(radius(&[hit("a/n1", voter.clone()), hit("a/n2", edge.clone())], &voters), Ok(()));
        let cut = hit("a/n2", Part::To("b".parse().unwrap()));
        assert_eq!(
            radius(&[hit("a/n1", voter.clone()), cut], &voters),
            Err(TooWide::Voters { hit: 2, all: 3 })
        );
        assert!(radius(&[hit("a/n1", voter)], &voters[..2]).is_err());
        let spread = radius(&[hit("a/n1", edge), hit("b/n1", Part::Engines)], &voters);
        assert_eq!(spread.unwrap_err().to_string(), "it hits a and b at the same time");
    }
}
