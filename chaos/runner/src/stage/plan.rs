//! What a drill would do to the hosts of a cluster, and whether it may.

use super::cast::Unable;
use crate::host::policy::{Policy, is_for_hosts};
use crate::site::access_role;
use client::OperatorError;
use client::drill::{self, Hit, NFT, Offer, Part, Plan, TooWide};
use client::operator::processes::Process as Running;
use futures_util::future::try_join_all;
use scenario::fault::Hits;
use scenario::target::{Inventory, Process, Victim};
use scenario::time::millis;
use scenario::{Drill, Fault, Step};
use std::collections::BTreeSet;
use terminal::table::printable;
use types::{ModelName, NodeKey, RegionName};

/// What targets can match.
pub struct Roster {
    /// Also those that do not run now.
    pub processes: Vec<Process>,
    pub voters: Vec<NodeKey>,
}

impl Roster {
    /// Also says why it needs `--wide`, if it does.
    pub fn plan(&self, drill: &Drill, model: &ModelName) -> (Plan, Option<TooWide>) {
        let variants = Vec::from_iter(drill.steps.iter().map(|step| self.variants(step, &drill.regions)));
        let planned = |(step, variants): (&Step, &BTreeSet<BTreeSet<Hit>>)| drill::Step {
            fault: printable(&serde_json::to_string(&step.fault).expect("a fault is plain data")),
            when: format!("at {}", step.at)
                + &step
                    .repeat
                    .map(|it| format!(", {} times every {}", it.times, it.every))
                    .unwrap_or_default(),
            lasts_ms: millis(step.lasts.0),
            possible_hits: variants.iter().flatten().cloned().collect(),
        };
        let steps = Vec::from_iter(drill.steps.iter().zip(&variants).map(planned));
        let too_wide = drill.steps.iter().flat_map(Step::begins).find_map(|now| {
            let lasts = |at: &usize| {
                drill.steps[*at].begins().any(|it| it <= now && now < it + drill.steps[*at].lasts.0)
            };
            let together = Vec::from_iter((0..steps.len()).filter(lasts));
            // One at a time is each variant of a step, with all that the others could hit.
            together.iter().find_map(|one| {
                let others = together.iter().filter(|it| *it != one).flat_map(|it| &steps[*it].possible_hits);
                variants[*one]
                    .iter()
                    .find_map(|hits| drill::radius(hits.iter().chain(others.clone()), &self.voters).err())
            })
        });
        let (load, tenants) = (&drill.load, drill.tenants.len() + 1);
        let load = format!(
            "{} requests a second of {} tokens to {model}, by {tenants} new tenants",
            load.rate, load.tokens
        );
        let commands = drill.expectations.iter().map(|it| printable(&format!("runs `{}`", it.run)));
        let open =
            drill.steps.iter().flat_map(|step| step.targets.iter().map(move |target| (step.at, target)));
        let open = open
            .filter(|(_, it)| it.is_open())
            .map(|(at, it)| format!("at {at}, `{it}` picks one of those regions"));
        let notes = open.chain([load]).chain(commands).collect();
        (Plan { title: drill.title.clone(), is_wide: too_wide.is_some(), steps, notes }, too_wide)
    }

    /// Links are cut at one end: at the hosts of a region that all of them share, or else at their senders.
    pub fn hits(&self, victims: &[Victim]) -> BTreeSet<Hit> {
        let links = victims
            .iter()
            .filter_map(|it| if let Victim::Link { from, to } = it { Some([from, to]) } else { None });
        let shared = links.clone().flatten().find(|region| links.clone().all(|ends| ends.contains(region)));
        let key = |it: &Process| NodeKey { region: it.region.clone(), node: it.host.clone() };
        let process_target =
            |it| Hit { host: key(it), part: access_role(it.role).map_or(Part::Engines, Part::Process) };
        let mut hits = BTreeSet::from_iter(victims.iter().filter_map(Victim::process).map(process_target));
        for [from, to] in links {
            let (region, part) = if shared == Some(to) {
                (to, Part::From(from.clone()))
            } else {
                (from, Part::To(to.clone()))
            };
            let hosts = self.processes.iter().filter(|it| it.region == *region);
            hits.extend(hosts.map(|it| Hit { host: key(it), part: part.clone() }));
        }
        hits
    }

    /// Its hits with each leader, and each region that a seed can pick.
    fn variants(&self, step: &Step, regions: &[RegionName]) -> BTreeSet<BTreeSet<Hit>> {
        let choices = self.voters.iter().flat_map(|leader| regions.iter().map(move |any| (leader, any)));
        let most = if step.targets.iter().any(scenario::Target::is_open) { usize::MAX } else { 1 };
        let victims = choices.take(most).filter_map(|(leader, any)| {
            let (leader, any) = (Some(leader.region.clone()), any.clone());
            step.victims(&Inventory { processes: self.processes.clone(), leader, any }).ok()
        });
        victims.map(|victims| self.hits(&victims)).collect()
    }
}

/// Fails unless all its faults can be made in a cluster.
pub fn check(drill: &Drill) -> Result<(), Unable> {
    let impossible = drill.steps.iter().find(|it| !is_for_hosts(&it.fault) && !is_local(&it.fault));
    impossible.map_or(Ok(()), |step| Err(Unable(format!("hosts cannot make {}", step.fault.kind()))))
}

/// Whether the operator's machine makes it.
pub fn is_local(fault: &Fault) -> bool {
    matches!(fault, Fault::Drain {} | Fault::Command { .. } | Fault::Flood { .. })
}

/// Asks the hosts for their rules. Returns a sentence for each that would refuse.
pub async fn refusals(drill: &Drill, plan: &Plan, running: &[Running]) -> operator::Result<Vec<String>> {
    let concerned =
        drill.steps.iter().zip(&plan.steps).filter(|(step, _)| plan.is_wide || !is_local(&step.fault));
    let hosts =
        BTreeSet::from_iter(concerned.clone().flat_map(|(_, it)| &it.possible_hits).map(|hit| &hit.host));
    let ask = async |host: &NodeKey| {
        let own = concerned.clone().filter(|(_, it)| it.possible_hits.iter().any(|hit| hit.host == *host));
        let Some(process) = running.iter().find(|it| it.host == *host) else {
            return Ok(Some(format!("{host} does not respond")));
        };
        let body = match process.fault(0).await {
            Err(OperatorError::NoVoter(status)) if status.code() == tonic::Code::Unimplemented => {
                return Ok(Some(format!("the voter that {host} reports to is too old for drills")));
            }
            response => response?.body,
        };
        let Ok(offer) = serde_json::from_slice(&body) else {
            return Ok(Some(format!("{host} runs {}, which is too old for drills", process.status.release)));
        };
        let accepted = own.map(|(step, _)| step).try_for_each(|step| accepts(&offer, step, plan.is_wide));
        Ok::<_, OperatorError>(accepted.err().map(|why| format!("{host} refuses: {why}")))
    };
    Ok(try_join_all(hosts.into_iter().map(ask)).await?.iter().flatten().map(|it| printable(it)).collect())
}

fn accepts(offer: &Offer, step: &Step, is_wide: bool) -> anyhow::Result<()> {
    let policy = Policy::parse(offer.policy.as_deref())?;
    if is_local(&step.fault) {
        anyhow::ensure!(policy.wide, "its {} lacks `wide = true`", drill::POLICY);
        return Ok(());
    }
    policy.allows(&step.fault, step.lasts, is_wide)?;
    anyhow::ensure!(offer.is_enabled, "its rhumb-drill.path is not enabled");
    anyhow::ensure!(offer.has_nftables || step.fault.hits() != Hits::Links, "it has no {NFT}");
    Ok(())
}
