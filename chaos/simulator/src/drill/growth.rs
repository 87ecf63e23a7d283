//! Runs the begin of a drill with more and more regions of the same size, to find the work that grows faster than the requests.
//!
//! An edge keeps the state of every node, which for all edges of a large world does not fit into memory. But all edges do
//! the same, so only some of them probe and route, and their counts are multiplied. All of them take part in limits and
//! report to the planner. Every tenant has a limit that it does not reach, and the planner keeps a replica for each node.

mod pages;

use super::play::Play;
use super::{Options, Size, setting, timeline};
use scenario::Drill;
use serde::Serialize;
use std::fmt;
use std::time::Duration;
use types::intent::Scaling;

/// It prints as a table.
#[derive(Debug, Clone, Serialize)]
pub struct Growth {
    pub name: String,
    pub seed: u64,
    /// Why the drill cannot be simulated.
    pub skipped: Option<String>,
    pub worlds: Vec<Scale>,
    pub kinds: Vec<Kind>,
    /// The promises about size that do not hold.
    pub broken: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Scale {
    pub regions: usize,
    pub edges: usize,
    pub nodes: usize,
}

/// One kind of work, of all processes together.
#[derive(Debug, Clone, Serialize)]
pub struct Kind {
    pub name: &'static str,
    /// In each world.
    pub amounts: Vec<f64>,
    /// From the first world to the last, it grows as the requests to this power.
    pub exponent: Option<f64>,
    pub grows_faster: bool,
}

pub fn growth(name: &str, drill: &Drill, seed: u64) -> Growth {
    growth_over(&WORLDS, name, drill, seed)
}

pub fn growth_over(worlds: &[Scale], name: &str, drill: &Drill, seed: u64) -> Growth {
    let worlds = Vec::from_iter(worlds.iter().copied().filter(|world| world.regions >= drill.regions.len()));
    let measured = worlds.iter().map(|world| measure(drill, *world, seed)).collect::<Result<Vec<_>, _>>();
    let kind = |measured: &[[f64; KINDS.len()]], at: usize| {
        let factor = |at: usize| Some((measured.last()?[at] / measured[0][at]).ln());
        let exponent =
            factor(at).zip(factor(0)).map(|(own, requests)| own / requests).filter(|it| it.is_finite());
        let amounts = measured.iter().map(|amounts| amounts[at]).collect();
        Kind { name: KINDS[at], amounts, exponent, grows_faster: exponent > Some(EXPONENT_MAX) }
    };
    let kinds: Vec<_> =
        measured.iter().flat_map(|measured| (0..KINDS.len()).map(|at| kind(measured, at))).collect();
    let broken = kinds.iter().filter_map(|kind| kind.broken_promise(&worlds)).collect();
    Growth { name: name.to_owned(), seed, skipped: measured.err(), worlds, kinds, broken }
}

impl Kind {
    /// Only counts are judged, because times depend on the host.
    fn broken_promise(&self, worlds: &[Scale]) -> Option<String> {
        let (Self { name, amounts, .. }, last) = (self, worlds.len() - 1);
        let per_edge = |at: usize| amounts[at] / worlds[at].edges as f64;
        let (most, factor) = (amounts.iter().copied().fold(0.0, f64::max), per_edge(last) / per_edge(0));
        match *name {
            BUSIEST if most > PROBES_MAX => {
                Some(format!("an edge sends {most:.0} probes a second, more than {PROBES_MAX}"))
            }
            PAGE_READS if most > PAGE_READS_MAX => {
                Some(format!("a metrics page is read {most:.1} times a second, more than {PAGE_READS_MAX}"))
            }
            PROBES | REPORTS | QUOTA if factor > GROWTH_MAX => {
                Some(format!("{name} of each edge grow {factor:.1} times, more than {GROWTH_MAX}"))
            }
            _ => None,
        }
    }
}

fn measure(
    drill: &Drill,
    world @ Scale { regions, edges, nodes }: Scale,
    seed: u64,
) -> Result<[f64; KINDS.len()], String> {
    let size = Size { regions: Some(regions), edges: Some(edges), nodes: Some(nodes) };
    let options = Options { rate: Some(RATE_PER_NODE * nodes as u32), size, ..Options::default() };
    let mut drill = timeline::draw(drill, &options, seed)?;
    let first = drill.steps.iter().map(|step| step.at.0).min().unwrap_or_default();
    drill.steps.iter_mut().for_each(|step| step.at.0 -= first);
    let mut plan = setting::plan(&drill, &options, seed)?;
    plan.tenants.iter_mut().for_each(|it| it.requests_per_minute = Some(2 * 60 * drill.load.rate));
    plan.regions.iter_mut().for_each(|region| region.replicas_min = region.nodes as u32);
    plan.scaling = Some(Scaling::up_to(Scaling::REPLICAS_MAX.min(2 * nodes as u32)));
    let nth = edges.div_ceil(SAMPLED_EDGES);
    plan.sample = Some(nth);

    let mut play = Play::new(&drill, &plan, WARM_UP + MEASURED / 2);
    play.world.run_until(WARM_UP);
    let requests = play.world.requests.len();
    let mut tables_followed = std::mem::take(&mut play.world.tally.work).tables_followed;
    play.follow(WARM_UP + MEASURED);
    play.world.run_until(WARM_UP + MEASURED);

    let (work, seconds) = (&mut play.world.tally.work, MEASURED.as_secs_f64());
    let fleet_rate = |count: f64| count / seconds * edges as f64 / edges.div_ceil(nth) as f64;
    Ok([
        (play.world.requests.len() - requests) as f64 / seconds,
        fleet_rate(work.probes.values().sum::<u64>() as f64),
        work.probes.values().max().map_or(0.0, |most| *most as f64 / seconds),
        fleet_rate(work.reports_delivered as f64),
        pages::reads_per_second(world, seed),
        (edges * nodes) as f64,
        work.quota_messages as f64 / seconds,
        fleet_rate(work.routes.len() as f64) * median_ms(&mut work.routes),
        edges as f64 * median_ms(&mut tables_followed),
        median_ms(&mut work.planner_rounds),
    ])
}

/// The mean would count the times when other processes of this host ran.
fn median_ms(times: &mut [Duration]) -> f64 {
    times.sort_unstable();
    times.get(times.len().saturating_sub(1) / 2).map_or(0.0, |time| time.as_secs_f64() * 1e3)
}

impl fmt::Display for Growth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(reason) = &self.skipped {
            return writeln!(f, "{}: skipped: {reason}", self.name);
        }
        write!(f, "{:<32}", "regions/edges/nodes")?;
        for Scale { regions, edges, nodes } in &self.worlds {
            write!(f, "{:>15}", format!("{regions}/{edges}/{nodes}"))?;
        }
        writeln!(f, "  exponent")?;
        for Kind { name, amounts, exponent, grows_faster } in &self.kinds {
            write!(f, "{name:<32}")?;
            amounts.iter().try_for_each(|it| write!(f, "{it:>15.*}", if *it < 10.0 { 2 } else { 0 }))?;
            exponent.iter().try_for_each(|exponent| write!(f, "{exponent:>10.2}"))?;
            writeln!(f, "{}", if *grows_faster { "  faster than the requests" } else { "" })?;
        }
        self.broken.iter().try_for_each(|promise| writeln!(f, "{}: failed: {promise}", self.name))
    }
}

const PROBES: &str = "probes/s";
const BUSIEST: &str = "probes/s of the busiest edge";
const REPORTS: &str = "load reports delivered/s";
const PAGE_READS: &str = "reads/s of one metrics page";
const QUOTA: &str = "quota messages/s";
const KINDS: [&str; 10] = [
    "requests/s",
    PROBES,
    BUSIEST,
    REPORTS,
    PAGE_READS,
    "node states at edges",
    QUOTA,
    "routing, CPU ms/s",
    "a new routing table, CPU ms",
    "a round of the planner, CPU ms",
];
const WORLDS: [Scale; 4] = [
    Scale { regions: 3, edges: 100, nodes: 1_000 },
    Scale { regions: 6, edges: 200, nodes: 2_000 },
    Scale { regions: 15, edges: 500, nodes: 5_000 },
    Scale { regions: 30, edges: 1_000, nodes: 10_000 },
];
const RATE_PER_NODE: u32 = 2;
const SAMPLED_EDGES: usize = 10;
/// The planner has placed the replicas by then, and edges have credit.
const WARM_UP: Duration = Duration::from_secs(4);
/// The first fault begins in the middle.
const MEASURED: Duration = Duration::from_secs(4);
/// Times vary by a factor of two between runs, which over a tenfold growth is this much.
const EXPONENT_MAX: f64 = 1.3;
const PROBES_MAX: f64 = 1_000.0;
const PAGE_READS_MAX: f64 = 2.0;
const GROWTH_MAX: f64 = 1.5;
