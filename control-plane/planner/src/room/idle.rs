//! Finds nodes for jobs, in what the replicas of a region leave.

use super::Rooms;
use super::host::{Host, Misfit};
use crate::jobs::Job;
use std::collections::{BTreeMap, BTreeSet};
use types::gpus::{GpuReport, assign_to_job};
use types::intent::{GpuJob, Needs};
use types::{NodeName, ProgramName, RegionName};

/// The nodes of one region, in order.
pub(crate) struct IdleRoom<'a> {
    nodes: Vec<Node<'a>>,
    /// The jobs that have found no place in this round, and why. Many are alike, and each search reads all nodes.
    homeless: Vec<(ProgramName, Needs, Option<String>, String)>,
}

struct Node<'a> {
    host: Host<'a>,
    gpus: Vec<GpuReport>,
    memory_gib: u32,
}

impl<'a> IdleRoom<'a> {
    /// Call it after all replicas have their nodes. `jobs` may be of any region.
    pub(crate) fn new(rooms: &mut Rooms<'a>, region: &RegionName, jobs: &[Job]) -> Self {
        let node = |host: &Host<'a>| {
            let (gpus, memory_gib) = host.left_by_replicas();
            Node { host: host.clone(), gpus, memory_gib }
        };
        let mut room = Self { nodes: rooms.hosts(region).iter().map(node).collect(), homeless: Vec::new() };
        for Job { job, .. } in jobs.iter().filter(|it| it.job.region() == region) {
            room.take(job, &job.nodes);
        }
        room
    }

    /// Takes room for a job, by rank. It gets none of the `barred` nodes, and the `avoided` ones last.
    pub(crate) fn place(
        &mut self,
        wanted @ Job { job, source, .. }: &Job,
        barred: &[NodeName],
        avoided: &BTreeSet<NodeName>,
    ) -> Result<Vec<NodeName>, String> {
        let is_alike = |(program, needs, path, _): &&(_, _, _, _)| {
            (program, needs, path) == (&job.program, &job.needs, source)
        };
        if let Some((.., why)) = self.homeless.iter().find(is_alike) {
            return Err(why.clone());
        }
        let size = usize::from(job.needs.nodes.max(1));
        let mut zones = BTreeMap::<usize, Vec<_>>::new();
        let mut furthest = Misfit::NoAgent;
        for node in self.nodes.iter().filter(|node| !barred.contains(node.host.name)) {
            match node.fits(wanted) {
                // Full nodes leave whole ones for larger jobs.
                Ok(idle) => {
                    let Host { name, zone, .. } = node.host;
                    zones.entry(zone).or_default().push((
                        avoided.contains(name),
                        node.host.has_standby(),
                        idle,
                        name,
                    ));
                    furthest = Misfit::Group;
                }
                Err(misfit) => furthest = furthest.max(misfit),
            }
        }
        zones.values_mut().for_each(|nodes| nodes.sort_unstable());
        let best = zones.values().filter_map(|nodes| nodes.get(..size)).min_by_key(|nodes| nodes.last());
        let Some(best) = best else {
            let why = self.explain(job, furthest);
            if barred.is_empty() {
                self.homeless.push((job.program.clone(), job.needs.clone(), source.clone(), why.clone()));
            }
            return Err(why);
        };
        let names = Vec::from_iter(best.iter().map(|(.., name)| (*name).clone()));
        self.take(job, &names);
        Ok(names)
    }

    fn take(&mut self, job: &GpuJob, names: &[NodeName]) {
        for name in names {
            let Ok(at) = self.nodes.binary_search_by(|node| node.host.name.cmp(name)) else { continue };
            let node = &mut self.nodes[at];
            node.memory_gib = node.memory_gib.saturating_sub(job.needs.memory_gib);
            let has_gpus = node.gpus.iter().any(|gpu| gpu.job.as_ref() == Some(&job.name));
            if !has_gpus {
                assign_to_job(&mut node.gpus, &job.name, &job.needs);
            }
        }
    }

    fn explain(&self, job: &GpuJob, misfit: Misfit<'_>) -> String {
        let mut hosts = self.nodes.iter().map(|node| &node.host);
        let has_program = |host: &Host<'_>| host.inventory.programs.contains(&job.program);
        match (misfit, job.needs.gpus) {
            (Misfit::NoAgent | Misfit::Engine, _)
                if hosts.clone().any(|host| has_program(host) && host.is_dedicated) =>
            {
                "jobs get no instances that a scaler has rented".to_owned()
            }
            (Misfit::Engine, _) if hosts.any(|host| has_program(host) && host.inventory.hosts_servers) => {
                "jobs get no nodes with added servers, which may take any GPU".to_owned()
            }
            (Misfit::Gpus, 1) => "no node has an idle GPU".to_owned(),
            (Misfit::Gpus, gpus) => format!("no node has {gpus} idle GPUs"),
            _ => misfit.describe_for(&job.needs, &format!("{} in its `programs`", job.program)),
        }
    }
}

impl Node<'_> {
    /// Returns the number of its idle GPUs.
    fn fits<'j>(&self, Job { job, source, .. }: &'j Job) -> Result<usize, Misfit<'j>> {
        let inventory = self.host.inventory;
        let has_program = inventory.programs.contains(&job.program) && !inventory.hosts_servers;
        self.host.meets(
            &job.needs,
            has_program,
            source.iter().chain(&job.needs.files).map(String::as_str),
        )?;
        let idle = self.gpus.iter().filter(|gpu| gpu.is_open_to_jobs()).count();
        if self.memory_gib < job.needs.memory_gib {
            Err(Misfit::Memory)
        } else if idle < job.needs.gpus.into()
            || assign_to_job(&mut self.gpus.clone(), &job.name, &job.needs).is_none()
        {
            Err(Misfit::Gpus)
        } else {
            Ok(idle)
        }
    }
}
