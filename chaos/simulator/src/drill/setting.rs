//! Makes the world for a drill, or says why there is none.

use super::{Options, Size, script};
use crate::name;
use crate::plan::{Arrivals, NodePlan, Plan, RegionPlan, Settings};
use scenario::drill::{Command, Promise};
use scenario::{Drill, Fault, Time};
use std::collections::BTreeMap;
use std::time::Duration;
use types::intent::Scaling;

/// What the `setup` of a drill deploys.
struct Deployed {
    node: NodePlan,
    scaling: Option<Scaling>,
    /// The regions of the model, with their replicas if they are given. `None` is all regions.
    regions: Option<BTreeMap<String, Option<usize>>>,
}

pub(super) fn plan(drill: &Drill, options: &Options, seed: u64) -> Result<Plan, String> {
    if matches!(drill.promise, Promise::BadChangeStops | Promise::NoWriteLost) {
        return Err(format!("the simulator has none of the code that keeps the promise {}", drill.promise));
    }
    if drill.load.history || drill.shuffle || drill.voters.is_some() || drill.round_trip.is_some() {
        return Err("the simulator knows no `history`, `shuffle`, `voters` or `round_trip`".to_owned());
    }
    if drill.certificate_life.is_some() {
        return Err("the simulator has no model of certificates".to_owned());
    }
    if drill.load.websocket {
        return Err("the simulator has no model of WebSockets".to_owned());
    }
    if drill.load.adapter.is_some() {
        return Err("the simulator has no model of adapters".to_owned());
    }
    if drill.has_issuer() {
        return Err("the simulator has no model of issuers and their tokens".to_owned());
    }
    if drill.has_tool() {
        return Err("the simulator has no model of tools".to_owned());
    }
    if drill.has_batches() || drill.has_searches() {
        return Err("the simulator has no model of batches and their stores".to_owned());
    }
    let node = NodePlan { slots: SLOTS, chunk_tokens: CHUNK_TOKENS, ..NodePlan::default() };
    let mut deployed = Deployed { node, scaling: None, regions: None };
    for command in &drill.setup {
        deployed.apply(command).ok_or_else(|| format!("the simulator cannot run `{command}`"))?;
    }
    let regions = regions(drill, options.size, &deployed)?;
    let lacks_capacity = drill.steps.iter().any(|step| step.fault == Fault::NoCapacity {});
    let nodes: usize = regions.iter().map(|region| region.nodes).sum();
    let (per_second, output_tokens, through) = (drill.load.rate, drill.load.tokens, drill.load.through);
    let plan = Plan {
        seed,
        lasts: Duration::MAX,
        regions,
        node: deployed.node,
        scaling: deployed.scaling.or(lacks_capacity.then(|| Scaling::up_to(2 * nodes as u32))),
        tenants: drill.tenants.clone(),
        arrivals: Arrivals::Chats { per_second, output_tokens, through },
        faults: Vec::new(),
        settings: settings(options.without.as_deref())?,
        sample: None,
    };
    script::check(drill, &plan)?;
    Ok(plan)
}

/// Rejects what would not fit into memory.
pub(super) fn bounded(plan: Plan, drill: &Drill) -> Result<Plan, String> {
    let flooded = drill.steps.iter().map(|step| match step.fault {
        Fault::Flood { rate, .. } => {
            f64::from(rate) * step.lasts.0.as_secs_f64() * step.begins().count() as f64
        }
        _ => 0.0,
    });
    if f64::from(drill.load.rate) * drill.lasts().as_secs_f64() + flooded.sum::<f64>() > REQUESTS_MAX {
        return Err(format!("a simulation has at most {REQUESTS_MAX} requests"));
    }
    if plan.edges() * plan.regions.iter().map(|region| region.nodes).sum::<usize>() > PAIRS_MAX {
        return Err(format!("the product of edges and nodes must be at most {PAIRS_MAX}"));
    }
    Ok(plan)
}

/// The load before the drill begins: edges learn the nodes and get credit, and the planner starts replicas.
pub(super) fn warm_up(plan: &Plan) -> Duration {
    Duration::from_secs(if plan.scaling.is_some() { 30 } else { 5 })
}

fn regions(drill: &Drill, size: Size, deployed: &Deployed) -> Result<Vec<RegionPlan>, String> {
    let count = size.regions.unwrap_or(drill.regions.len());
    let is_too_few = |total: Option<usize>| total.is_some_and(|total| !(count..=PAIRS_MAX).contains(&total));
    if !(drill.regions.len()..=Scaling::REGIONS_MAX).contains(&count)
        || is_too_few(size.edges)
        || is_too_few(size.nodes)
    {
        let (least, most) = (drill.regions.len(), Scaling::REGIONS_MAX);
        return Err(format!("this drill needs {least} to {most} regions, each with an edge and a node"));
    }
    let busy_slots = f64::from(drill.load.rate) * (deployed.node.step * drill.load.tokens).as_secs_f64();
    let enough = busy_slots / BUSY_SHARE / (deployed.node.slots * (count - 1).max(1)) as f64;
    let further =
        (1..).map(|number| name(&format!("region-{number}"))).filter(|it| !drill.regions.contains(it));
    let region = |(number, name): (usize, types::RegionName)| {
        let part = |total: usize| (total + count - 1 - number) / count;
        let placed = deployed.regions.as_ref().filter(|_| number < drill.regions.len());
        let placed = placed.map_or(Some(None), |placed| placed.get(name.as_str()).copied());
        // Without scaling, a node here stands for one replica of a sandbox.
        let given = placed.flatten().filter(|replicas| *replicas > 0 && deployed.scaling.is_none());
        let nodes = size.nodes.map(part).or(given).unwrap_or((enough.ceil() as usize).max(NODES_MIN));
        RegionPlan {
            edges: size.edges.map_or(1, part),
            serves: placed.is_some_and(|replicas| replicas != Some(0) || deployed.scaling.is_some()),
            ..RegionPlan::new(name, number, nodes)
        }
    };
    Ok(drill.regions.iter().cloned().chain(further).take(count).enumerate().map(region).collect())
}

impl Deployed {
    /// `None` for any other command than `deployment set`, once `deployment apply`, and for flags without a model here.
    fn apply(&mut self, command: &Command) -> Option<()> {
        let mut words = command.words();
        (words.next()? == "deployment" && matches!(words.next()?, "set" | "apply")).then_some(())?;
        let number = |text: &str| text.parse::<u32>().ok().filter(|it| *it <= Scaling::REPLICAS_MAX);
        let time = |text: &str| Some(Time::try_from(text.to_owned()).ok()?.0);
        let seconds = |text: &str| u32::try_from(time(text)?.as_secs()).ok();
        let mut scaling = self.scaling.unwrap_or(Scaling::up_to(0));
        while let Some(flag) = words.next() {
            match flag {
                "--yes" | "--wait" | "{model}" => {}
                "--headroom" => scaling.headroom = true,
                "--model" => (words.next()? == "{model}").then_some(())?,
                "--max" => scaling.max = number(words.next()?)?,
                "--min" => scaling.min = number(words.next()?)?,
                "--scale-down" => scaling.scale_down_seconds = seconds(words.next()?)?,
                "--idle" => scaling.idle_seconds = Some(seconds(words.next()?)?),
                "--hold" => scaling.hold_seconds = seconds(words.next()?)?,
                "--slots" => self.node.slots = number(words.next()?).filter(|it| *it > 0)? as usize,
                "--step-time" => self.node.step = time(words.next()?).filter(|it| STEPS.contains(it))?,
                "--regions" => {
                    let region = |text: &str| {
                        let (region, replicas) = text.split_once('=').unzip();
                        let replicas = replicas.map_or(Some(None), |it| Some(Some(number(it)? as usize)))?;
                        let region: types::RegionName =
                            region.unwrap_or(text).trim_matches(['{', '}']).parse().ok()?;
                        Some((region.to_string(), replicas))
                    };
                    self.regions = Some(words.next()?.split(',').map(region).collect::<Option<_>>()?);
                }
                _ => return None,
            }
        }
        self.scaling = (scaling.max > 0).then_some(scaling);
        Some(())
    }
}

fn settings(without: Option<&str>) -> Result<Settings, String> {
    let mut settings = Settings::default();
    for safeguard in without.into_iter().flat_map(|names| names.split(',')) {
        *match safeguard {
            "retries" => &mut settings.retries,
            "resumes" => &mut settings.resume,
            "limits" => &mut settings.limits,
            "residency" => &mut settings.residency,
            "classes" => &mut settings.classes,
            "drains" => &mut settings.drains,
            "graceful-stop" => &mut settings.graceful_stop,
            other => return Err(format!("the simulator has no safeguard `{other}`")),
        } = false;
    }
    Ok(settings)
}

/// As the built-in engine has.
const SLOTS: usize = 8;
/// So a pause is measured up to four steps too long.
const CHUNK_TOKENS: u64 = 5;
const STEPS: std::ops::RangeInclusive<Duration> = Duration::from_millis(1)..=Duration::from_secs(10);
/// After the loss of a region, this share of the other slots is busy.
const BUSY_SHARE: f64 = 0.6;
/// A region survives the loss of one.
const NODES_MIN: usize = 2;
/// Each takes about 600 bytes.
const REQUESTS_MAX: f64 = 3e6;
/// An edge needs about 4 KB for each node.
const PAIRS_MAX: usize = 500_000;
