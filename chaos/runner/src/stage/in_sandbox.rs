//! A drill in a sandbox, whose processes and files the runner sees directly.

use super::cast::{Opened, choose, possible_victims, processes};
use super::equipment;
use super::new_sandbox::NewSandbox;
use crate::lease::Trace;
use crate::options::Options;
use crate::order::names;
use crate::site::Site;
use anyhow::Context;
use futures_util::future::join_all;
use load::target::Target;
use outbound::Trust;
use outbound::probe::Probe;
use sandbox::control::{self, Question};
use sandbox::layout::{Host, Instance, Layout, Role as Started};
use sandbox::paths::Paths;
use sandbox::view::metrics;
use scenario::drill::{Entrance, Load};
use scenario::observation::IfObserved;
use scenario::{Drill, Verdict};
use std::collections::BTreeMap;
use std::fs::File;
use std::net::SocketAddr;
use std::time::Duration;
use terminal::failure::WrongUsage;
use terminal::table::printable;
use types::{NodeKey, RegionName};

pub struct InSandbox {
    pub layout: Layout,
    paths: Paths,
    /// If this drill has started it.
    pub new: Option<NewSandbox>,
    /// Otherwise, if its voters have recorded the start.
    pub trace: Option<Trace>,
    _lock: File,
}

impl InSandbox {
    pub async fn open(file: &Drill, options: &Options) -> anyhow::Result<Opened<Self>> {
        let (layout, regions, drill) = cast(file, options)?;
        let (site, new) = match options.site()? {
            Some(site) => (site, None),
            None => {
                let sabotage = options
                    .sabotage
                    .then(|| drill.fails_without.as_deref().context("it has no `fails_without`"));
                let new = NewSandbox::start(&drill, &layout, sabotage.transpose()?).await?;
                (Site::Sandbox { data: new.paths.data().to_owned() }, Some(new))
            }
        };
        let paths = site.paths();
        let _lock = site.lock_for_drill()?;
        let model = options.model.clone().map_or_else(|| sandbox::served_model::name(&paths), Ok)?;
        let (cluster, layout) = (operator::context::open(&paths.context())?, sandbox::kept_layout(&paths)?);
        Ok(Opened {
            place: Self { layout, paths, new, trace: None, _lock },
            site,
            regions,
            model,
            cluster,
            drill,
        })
    }

    pub fn rehearse(file: &Drill, options: &Options) -> anyhow::Result<String> {
        let (layout, _, drill) = cast(file, options)?;
        let mut text = format!("{}\n", printable(&drill.title));
        for step in &drill.steps {
            let times = step.repeat.map(|it| format!(", {} times", it.times)).unwrap_or_default();
            let victims = names(&possible_victims(step, &processes(&layout))?);
            let some = if step.targets.iter().any(scenario::Target::is_open) { "some of " } else { "" };
            let fault = printable(&step.fault.describe());
            text += &format!("  at {:>4} for {:>4}{times}  {fault}  {some}{victims}\n", step.at, step.lasts);
        }
        Ok(text)
    }

    pub fn entrances(&self, load: &Load, first: &RegionName) -> anyhow::Result<Vec<Target>> {
        let authority =
            self.paths.public_certificate(&Instance { region: first.clone(), role: Started::Edge });
        let entrance = |[plain, tls]: [SocketAddr; 2], region| {
            if load.tls {
                Target::new(&format!("https://{tls}/v1"), region, Trust::Only(&authority.join("ca.pem")))
            } else {
                Target::new(&format!("http://{plain}/v1"), region, Trust::System)
            }
        };
        let edge = |host: Host| entrance([host.edge_plain(), host.edge_tls()], Some(host.region.to_string()));
        match load.through {
            Entrance::EveryEdge => self.layout.hosts().map(edge).collect(),
            Entrance::Anycast => Ok(vec![entrance(self.layout.anycast(), None)?]),
        }
    }

    pub async fn leader(&self) -> Option<RegionName> {
        let leading = self.metric(Started::ControlPlane, "rhumb_control_plane_leader").await;
        match Vec::from_iter(leading.into_iter().filter(|(_, leads)| *leads == 1))[..] {
            [(ref voter, _)] => Some(voter.region.clone()),
            _ => None,
        }
    }

    /// The metric of each process of a role that responds.
    pub async fn metric(&self, role: Started, name: &str) -> BTreeMap<NodeKey, u64> {
        let read = async |host: Host| {
            let page = Probe { timeout: METRIC_WITHIN, ..Probe::new("/metrics") }
                .send(host.admin(role))
                .await
                .ok()?;
            let total = metrics::total(&String::from_utf8_lossy(page.body()), name).unwrap_or(0);
            Some((NodeKey { node: host.process(role), region: host.region }, total))
        };
        join_all(self.layout.hosts().filter(|host| host.has(role)).map(read))
            .await
            .into_iter()
            .flatten()
            .collect()
    }

    pub async fn logs_with(&self, secrets: &[String]) -> IfObserved<Vec<String>> {
        let mut found = Vec::new();
        for region in self.layout.regions.names() {
            for log in std::fs::read_dir(self.paths.region_logs(region))
                .map_err(|error| error.to_string())?
                .flatten()
            {
                let text = std::fs::read(log.path()).map_err(|error| error.to_string())?;
                let text = String::from_utf8_lossy(&text);
                if secrets.iter().any(|secret| text.contains(secret)) {
                    found.push(format!("{region}/{}", log.file_name().display()));
                }
            }
        }
        Ok(found)
    }

    pub async fn close(self, verdict: Verdict, keeps_files: bool) {
        if let Some(trace) = self.trace {
            trace.end(verdict).await;
        }
        if let Some(new) = self.new {
            new.end(keeps_files).await;
        }
    }
}

/// The sandbox's layout, the regions that stand for the drill's, and the drill with them. Checks all that can be known
/// before anything changes.
fn cast(file: &Drill, options: &Options) -> anyhow::Result<(Layout, Vec<RegionName>, Drill)> {
    let requested = Some(options.regions.clone()).filter(|it| !it.is_empty());
    let layout = match options.site()? {
        Some(site) => {
            // If it does not run, another sandbox may use its addresses.
            control::ask(&site.paths(), &Question::Processes)
                .map_err(|error| WrongUsage(error.to_string()))?;
            sandbox::kept_layout(&site.paths())?
        }
        None => {
            let regions = requested.clone().unwrap_or_else(|| file.regions.clone()).try_into();
            Layout::new(0, regions.map_err(|bad| WrongUsage(format!("{bad}")))?).with_voters(file.voters)?
        }
    };
    let regions = choose(&file.regions, requested, layout.regions.names())?;
    let mut drill = file.clone();
    drill.move_to(&regions);
    for step in &drill.steps {
        possible_victims(step, &processes(&layout))?;
    }
    equipment::check(&drill, options.site()?.is_none())?;
    Ok((layout, regions, drill))
}

const METRIC_WITHIN: Duration = Duration::from_millis(400);
