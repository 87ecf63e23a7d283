//! Fits a drill to the regions and processes of a sandbox or a cluster.

use crate::site::{self, Site};
use operator::Cluster;
use sandbox::layout::{Host, Layout};
use scenario::target::{Process, Role, Victim};
use scenario::{Drill, Step};
use terminal::failure::WrongUsage;
use types::{ModelName, RegionName};

/// A sandbox or a cluster that is ready for a drill.
pub struct Opened<P> {
    pub place: P,
    pub site: Site,
    pub regions: Vec<RegionName>,
    pub model: ModelName,
    pub cluster: Cluster,
    /// The drill, moved to those regions.
    pub drill: Drill,
}

/// Why a drill cannot run here, which makes it skipped.
#[derive(Debug)]
pub struct Unable(pub String);

pub fn processes(layout: &Layout) -> Vec<Process> {
    let on_host = |host: Host| {
        let roles = Role::ALL.into_iter().filter(|role| host.has(site::started(*role)));
        let process =
            |role| Process { role, region: host.region.clone(), host: host.process(site::started(role)) };
        Vec::from_iter(roles.map(process))
    };
    layout.hosts().flat_map(on_host).collect()
}

pub fn choose(
    own: &[RegionName],
    requested: Option<Vec<RegionName>>,
    real: &[RegionName],
) -> anyhow::Result<Vec<RegionName>> {
    let chosen = requested.unwrap_or_else(|| own.to_vec());
    let is_distinct = chosen.iter().enumerate().all(|(at, it)| !chosen[..at].contains(it));
    if chosen.len() >= own.len() && is_distinct && chosen.iter().all(|region| real.contains(region)) {
        return Ok(chosen);
    }
    let list = |names: &[RegionName]| Vec::from_iter(names.iter().map(RegionName::as_str)).join(",");
    if real.len() < own.len() {
        let problem = format!("the drill needs {} regions, and there is only {}", own.len(), list(real));
        return Err(WrongUsage(problem).into());
    }
    let (own, real) = (list(own), list(real));
    Err(WrongUsage(format!(
        "the drill is written for {own}; name as many of {real} in their place with `--regions`"
    ))
    .into())
}

pub fn possible_victims(step: &Step, processes: &[Process]) -> anyhow::Result<Vec<Victim>> {
    step.possible_victims(processes).map_err(|bad| WrongUsage(bad.to_string()).into())
}

impl std::fmt::Display for Unable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Unable {}
