//! A drill against a real cluster, which the runner sees as any operator does.

use super::cast::{Opened, Unable, choose, possible_victims};
use super::equipment;
use super::plan::{self, Roster};
use crate::lease::{Holder, Permit};
use crate::options::Options;
use crate::site::{Site, process_of};
use anyhow::Context;
use client::drill::{Plan, TooWide};
use client::operator::processes::Process as Running;
use futures_util::future::{join_all, try_join_all};
use load::target::Target;
use operator::hosts::Hosts;
use operator::{Cluster, domain, member};
use outbound::Trust;
use sandbox::view::metrics;
use scenario::drill::Entrance;
use scenario::fault::Flood;
use scenario::observation::IfObserved;
use scenario::target::{Process, Role, Victim};
use scenario::{Drill, Fault, Step, Verdict};
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;
use terminal::confirm::confirm;
use terminal::failure::WrongUsage;
use terminal::say;
use terminal::table::printable;
use tokio::sync::{RwLock, oneshot, watch};
use tokio::time::{sleep, timeout};
use types::access::Role as Attends;
use types::{HostPort, ModelName, NodeKey, RegionName};

pub struct InCluster {
    pub roster: Roster,
    pub name_server: IfObserved<(String, SocketAddr)>,
    steps: Vec<Step>,
    /// Base URLs, with the regions of their edges.
    urls: Vec<(String, Option<String>)>,
    authority: PathBuf,
    holder: Holder,
    /// Shared by the faults that are being prepared.
    preparing: RwLock<()>,
    /// Kept current, since the list takes seconds while a voter is silent.
    running: watch::Receiver<Vec<Running>>,
}

/// All that is known before anything changes.
struct Cast {
    cluster: Cluster,
    model: ModelName,
    drill: Drill,
    hosts: Hosts,
    running: Vec<Running>,
    roster: Roster,
    name_server: IfObserved<(String, SocketAddr)>,
    plan: Plan,
    /// `None` with `--wide`.
    too_wide: Option<TooWide>,
    refusals: Vec<String>,
}

impl InCluster {
    pub async fn open(
        context: &Path,
        drill_name: &str,
        file: &Drill,
        options: &Options,
    ) -> anyhow::Result<Opened<Self>> {
        let Cast { cluster, model, drill, hosts, running, roster, name_server, plan, too_wide, refusals } =
            cast(context, file, options).await?;
        if let Some(why) = too_wide {
            return Err(WrongUsage(needs_wide(&why)).into());
        } else if !refusals.is_empty() {
            return Err(Unable(refusals.join("; ")).into());
        }
        let urls = options.url.clone().map_or_else(|| edges(&hosts), |url| vec![(url, None)]);
        anyhow::ensure!(!urls.is_empty(), "no edge reaches a voter; `rhumb host list` shows all");
        let own = identity::files::Paths::in_dir(&operator::context::read(context)?.identity).authority;
        let authority = options.cacert.clone().unwrap_or(own);
        targets(&urls, &authority)?;
        say!("{plan}");
        let name = cluster.operator().dialer().identity().current().name().cluster.clone();
        // On a thread of its own, so that Ctrl-C works meanwhile.
        let ((sender, answered), yes) = (oneshot::channel(), options.yes);
        std::thread::spawn(move || sender.send(confirm(&format!("Do this to cluster {name}?"), yes)));
        if !answered.await?? {
            return Err(Unable("it was not confirmed".to_owned()).into());
        }
        let holder = Holder::take(cluster.operator(), drill_name, plan).await?;
        let ((list, running), listed) = (watch::channel(running), cluster.clone());
        tokio::spawn(async move {
            while list.send(listed.operator().processes().await).is_ok() {
                sleep(LIST_EVERY).await;
            }
        });
        let (steps, preparing) = (drill.steps.clone(), RwLock::default());
        let place = Self { roster, name_server, steps, urls, authority, holder, preparing, running };
        let (site, regions) = (Site::Cluster { context: context.to_owned() }, drill.regions.clone());
        Ok(Opened { place, site, regions, model, cluster, drill })
    }

    /// The plan, and why it would not run.
    pub async fn rehearse(context: &Path, file: &Drill, options: &Options) -> anyhow::Result<String> {
        let Cast { plan, too_wide, refusals, .. } = cast(context, file, options).await?;
        let obstacles =
            too_wide.iter().map(needs_wide).chain(refusals).map(|it| format!("  will not run: {it}\n"));
        Ok(format!("{plan}\n{}", String::from_iter(obstacles)))
    }

    pub fn entrances(&self) -> anyhow::Result<Vec<Target>> {
        targets(&self.urls, &self.authority)
    }

    /// Returns when the voters have recorded the fault, and its hosts are ready to make it.
    pub async fn permit(&self, step: &Step, victims: &[Victim]) -> anyhow::Result<Permit<'_>> {
        let number = self.steps.iter().position(|it| it == step).context("it is not in the plan")?;
        let preparing = self.preparing.read().await;
        let permit = self.holder.permit(number, self.roster.hits(victims)).await?;
        if !plan::is_local(&step.fault) {
            permit.prepare(&self.running).await?;
        }
        // This fault may hit the roles and voters that another one of the same moment still needs.
        drop(preparing);
        drop(self.preparing.write().await);
        Ok(permit)
    }

    /// The metric of each process of a role that responds.
    pub async fn metric(&self, role: Attends, name: &str) -> BTreeMap<NodeKey, u64> {
        let all = Vec::from_iter(self.running.borrow().iter().filter(|it| it.role == role).cloned());
        let read = async |process: &Running| {
            let page = timeout(METRICS_WITHIN, process.page("/metrics")).await.ok()?.ok()?;
            let total = metrics::total(&String::from_utf8_lossy(&page.body), name);
            Some((process.host.clone(), total.unwrap_or(0)))
        };
        join_all(all.iter().filter(|_| all.len() <= PROCESSES_MAX).map(read))
            .await
            .into_iter()
            .flatten()
            .collect()
    }

    /// Processes keep only the last lines since their start.
    pub async fn logs_with(&self, secrets: &[String]) -> IfObserved<Vec<String>> {
        let running = self.running.borrow().clone();
        let search = async |process: &Running| {
            let name = format!("{}/{}", process.role, process.host);
            let kinds =
                [false, true].into_iter().filter(|engines| !engines || process.role == Attends::RegionAgent);
            let logs = try_join_all(kinds.map(|engines| process.log(0, engines))).await;
            let logs = logs.map_err(|_| format!("cannot read the log of {name}"))?;
            let leaks = |text: &str| secrets.iter().any(|secret| text.contains(secret));
            Ok::<_, String>(logs.iter().any(|log| leaks(&String::from_utf8_lossy(&log.body))).then_some(name))
        };
        let searched = join_all(running.iter().map(search)).await;
        let found = Vec::from_iter(searched.iter().flatten().flatten().cloned());
        searched.into_iter().find_map(Result::err).filter(|_| found.is_empty()).map_or(Ok(found), Err)
    }

    pub async fn close(self, verdict: Verdict) {
        self.holder.give_back(verdict).await;
    }
}

pub async fn leader(cluster: &Cluster) -> Option<RegionName> {
    member::list(cluster).await.ok()?.voters().find(|it| it.leads_intent)?.region.parse().ok()
}

async fn cast(context: &Path, file: &Drill, options: &Options) -> anyhow::Result<Cast> {
    let model = options.model.clone().ok_or_else(|| WrongUsage("a cluster needs `--model`".to_owned()))?;
    plan::check(file)?;
    equipment::check(file, false)?;
    if file.load.through == Entrance::Anycast && options.url.is_none() {
        return Err(
            Unable("its load needs one address for all edges; name that with `--url`".to_owned()).into()
        );
    }
    let cluster = operator::context::connect(context).await?;
    let (members, (hosts, running)) = (member::list(&cluster).await?, Hosts::ask(&cluster).await);
    let voters =
        members.voters().filter_map(|it| format!("{}/{}", it.region, it.name).parse().ok()).collect();
    let roster = Roster { processes: processes(&hosts), voters };
    let mut real = Vec::from_iter(hosts.0.iter().map(|host| host.name.region.clone()));
    real.dedup();
    let mut drill = file.clone();
    drill.move_to(&choose(&file.regions, Some(options.regions.clone()).filter(|it| !it.is_empty()), &real)?);
    let name_server = name_server(&cluster, &hosts).await;
    for step in &drill.steps {
        possible_victims(step, &roster.processes)?;
        if let (Fault::Flood { of: Flood::Queries, .. }, Err(why)) = (&step.fault, &name_server) {
            return Err(Unable(why.clone()).into());
        }
    }
    let (plan, too_wide) = roster.plan(&drill, &model);
    let refusals = plan::refusals(&drill, &plan, &running).await?;
    let too_wide = too_wide.filter(|_| !options.wide);
    Ok(Cast { cluster, model, drill, hosts, running, roster, name_server, plan, too_wide, refusals })
}

fn needs_wide(why: &TooWide) -> String {
    format!("the blast radius is too large: {why}; `--wide` allows that, if the hosts do")
}

fn processes(hosts: &Hosts) -> Vec<Process> {
    let mut all = Vec::new();
    for host in hosts.0.iter().filter(|host| !host.has_vanished()) {
        let roles = host.processes.iter().map(|it| it.role).chain(host.missing.iter().copied());
        for process in roles.filter_map(|role| process_of(role, &host.name)) {
            all.extend(
                (process.role == Role::RegionAgent)
                    .then(|| Process { role: Role::Engine, ..process.clone() }),
            );
            all.push(process);
        }
    }
    all
}

/// Each at the address of its host.
fn edges(hosts: &Hosts) -> Vec<(String, Option<String>)> {
    let edges = hosts.processes().filter_map(|(host, edge)| {
        let reached = host.public_address.map_or_else(|| host.address.clone(), |public| public.to_string());
        let address = HostPort::from_parts(&reached, edge.public_port?.try_into().ok()?)?;
        let scheme = if edge.public_certificate_end_unix_ms.is_some() { "https" } else { "http" };
        Some((format!("{scheme}://{address}/v1"), Some(host.name.region.to_string())))
    });
    edges.collect()
}

fn targets(urls: &[(String, Option<String>)], authority: &Path) -> anyhow::Result<Vec<Target>> {
    urls.iter().map(|(url, region)| Target::new(url, region.clone(), Trust::SystemAnd(authority))).collect()
}

/// The global name, and the first of its name servers.
async fn name_server(cluster: &Cluster, hosts: &Hosts) -> IfObserved<(String, SocketAddr)> {
    let mut servers =
        hosts.processes().filter(|(_, it)| it.role == Attends::Dns).filter_map(|(host, server)| {
            let told = *server.public_addresses.first()?;
            let own = || host.public_address.or_else(|| host.address.parse::<IpAddr>().ok());
            Some(if told.ip().is_unspecified() { (own()?, told.port()).into() } else { told })
        });
    let server = servers.next().ok_or("the cluster has no name server")?;
    let known = domain::read(cluster).await.map_err(|error| error.to_string())?;
    let name = &domain::select(&known, None).map_err(|error| printable(&error.to_string()))?.name;
    Ok((name.to_string(), server))
}

const LIST_EVERY: Duration = Duration::from_secs(1);
/// Before the next second's turn.
const METRICS_WITHIN: Duration = Duration::from_millis(900);
/// With more of one role, their pages would be a flood at the voters, and the report does without their numbers.
const PROCESSES_MAX: usize = 200;
