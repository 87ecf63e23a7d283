//! Chooses the speeds, slots and start time of a replay, and says where each comes from.

use anyhow::Context;
use serde::Serialize;
use simulator::autoscaled::EngineSpeed;
use simulator::replay::{Recorded, Setup, usual_speed};
use std::collections::BTreeMap;
use std::time::Duration;
use types::admin::fleet::ModelPlan;
use types::intent::Deployment;
use types::{HardwareName, Place, RegionName};

/// What the operator says of the hardware.
pub(super) struct Given {
    pub(super) start: Option<Duration>,
    /// Only for the changed deployment.
    pub(super) speeds: BTreeMap<Option<HardwareName>, f64>,
}

#[derive(Debug, Serialize)]
pub(super) struct Input {
    pub(super) name: &'static str,
    pub(super) source: Source,
    pub(super) value: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Source {
    Measured,
    Given,
    Assumed,
}

types::text_enum! { Source {
    Measured: "measured",
    Given: "given",
    Assumed: "assumed",
} }

#[derive(Default)]
struct Inputs(Vec<Input>);

/// For the deployment as it is, and the changed one. Both are judged by the same targets.
pub(super) fn setups(
    [mut today, mut changed]: [Deployment; 2],
    regions: BTreeMap<RegionName, Place>,
    plan: Option<&ModelPlan>,
    given: &Given,
    requests: &[Recorded],
) -> anyhow::Result<([Setup; 2], Vec<Input>)> {
    let mut inputs = Inputs::default();
    inputs.add("arrivals and tokens", Source::Measured, "from the records".to_owned());
    let speed = inputs.speed(plan, requests)?;
    let start = inputs.start(plan, given.start);
    inputs.speed_factors(&given.speeds, &changed);
    let slots = inputs.slots(plan, &today);
    if changed.engine.slots == today.engine.slots {
        changed.engine.slots = slots;
    }
    today.engine.slots = slots;
    inputs.add("the rest", Source::Assumed, ASSUMED.to_owned());
    let targets = [&changed, &today].into_iter().find_map(|it| it.scaling?.targets);
    let today = Setup { deployment: today, regions, speed, speed_factors: BTreeMap::new(), start, targets };
    let changed = Setup { deployment: changed, speed_factors: given.speeds.clone(), ..today.clone() };
    Ok(([today, changed], inputs.0))
}

impl Inputs {
    fn add(&mut self, name: &'static str, source: Source, value: String) {
        self.0.push(Input { name, source, value });
    }

    fn speed(&mut self, plan: Option<&ModelPlan>, requests: &[Recorded]) -> anyhow::Result<EngineSpeed> {
        let usual = usual_speed(requests).context("no record has a duration")?;
        // With several kinds of nodes, nothing says which of them is the deployment's own.
        let curve = plan.filter(|plan| plan.speeds.len() == 1).and_then(|plan| plan.speeds[0].each_token);
        let each_token = curve.unwrap_or(usual.each_token);
        let [alone, slowdown] =
            [each_token.alone_us, each_token.per_request_us].map(|us| us as f64 / 1_000.0);
        self.add("time for a token", Source::Measured, format!("{alone:.1} ms"));
        let source = if curve.is_some() { Source::Measured } else { Source::Assumed };
        self.add("slowdown under load", source, format!("{slowdown:.2} ms for each further request"));
        Ok(EngineSpeed { each_token, ..usual })
    }

    fn start(&mut self, plan: Option<&ModelPlan>, given: Option<Duration>) -> Duration {
        let measured = plan.into_iter().flat_map(|plan| &plan.regions).filter_map(|it| it.start_seconds);
        let slowest = measured.filter_map(|seconds| Duration::try_from_secs_f64(seconds).ok()).max();
        let (source, start) = match (given, slowest) {
            (Some(start), _) => (Source::Given, start),
            (None, Some(start)) => (Source::Measured, start),
            (None, None) => (Source::Assumed, USUAL_START),
        };
        self.add("start of a replica", source, format!("{:.1} s", start.as_secs_f64()));
        start
    }

    fn speed_factors(&mut self, given: &BTreeMap<Option<HardwareName>, f64>, changed: &Deployment) {
        let shown = |kind: Option<&HardwareName>| {
            let label = kind.map(|name| format!("{name}: ")).unwrap_or_default();
            format!("{label}{} times today's", given.get(&kind.cloned()).unwrap_or(&1.0))
        };
        let source = if given.is_empty() { Source::Assumed } else { Source::Given };
        self.add(
            "speed of the changed hardware",
            source,
            Vec::from_iter(changed.hardware_names().map(shown)).join(", "),
        );
    }

    /// A replica may have been seen to run fewer requests than its `slots`. With targets, the replay learns them again.
    fn slots(&mut self, plan: Option<&ModelPlan>, today: &Deployment) -> u32 {
        let plan = plan.filter(|plan| plan.targets.is_empty() && today.hardware.is_empty());
        let (source, slots) = match plan.map(|plan| plan.slots) {
            Some(seen) if (1..today.engine.slots).contains(&seen) => (Source::Measured, seen),
            Some(_) | None => (Source::Given, today.engine.slots),
        };
        self.add("slots", source, slots.to_string());
        slots
    }
}

const USUAL_START: Duration = Duration::from_secs(180);
const ASSUMED: &str = "GPUs are always there; no residency, reservations, added servers or prefill replicas";
