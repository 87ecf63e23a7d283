//! Decides how many slots of each replica edges keep for reservations, and tells whether those are met.
//!
//! Slots stay where they are for as long as they are needed. A slot that moves is of no use until the request that has it
//! ends, and in a flood every slot has one. For the same reason, a successor gets its slots while it starts.

use super::{Draft, Reconciler};
use crate::census::{Health, Member};
use crate::reservations::Reserved;
use crate::sites::{SiteSet, requirements_without};
use types::admin::fleet::ReservationPlan;
use types::intent::ReplicaState;

/// The slots of one replica.
struct Slots<'a> {
    site: usize,
    member: &'a Member,
    all: u32,
    reserved: u32,
    serves: bool,
    /// It serves or starts, and is not being replaced.
    stays: bool,
}

/// The reserved slots that some sites must have.
struct Rule {
    sites: SiteSet,
    slots: u32,
    counts: fn(&Slots<'_>) -> bool,
}

/// Some sites whose serving replicas have too few reserved slots.
struct Shortage {
    sites: SiteSet,
    needed: u32,
    found: u32,
}

impl Reconciler<'_, '_> {
    pub(super) fn reserve_slots(&mut self) {
        if self.reserved.is_empty() {
            return;
        }
        let mut replicas =
            self.slots(|draft, member| draft.site.pool()?.reserved_slots.get(&member.replica.name).copied());
        let rules = self.rules();
        for rule in &rules {
            let origin =
                self.reserved.iter().find(|it| it.sites.includes(rule.sites)).and_then(|it| it.origin);
            for site in self.by_preference(rule.sites, origin) {
                let missing = rule.slots.saturating_sub(rule.found(&replicas));
                let here = replicas.iter_mut().filter(|it| it.site == site && rule.applies_to(it));
                spread(missing, here.collect());
            }
        }
        trim(&mut replicas, &rules);
        let kept = replicas.iter().filter(|it| it.reserved > 0);
        let kept = Vec::from_iter(kept.map(|it| (it.site, it.member.replica.name.clone(), it.reserved)));
        for (site, name, slots) in kept {
            self.drafts[site].pool.reserved_slots.insert(name, slots);
        }
    }

    pub(crate) fn reservation_plans(&self) -> Vec<ReservationPlan> {
        if self.reserved.is_empty() {
            return Vec::new();
        }
        let replicas =
            self.slots(|draft, member| draft.pool.reserved_slots.get(&member.replica.name).copied());
        let now = self.shortages(&replicas, SiteSet::NONE);
        let losses = Vec::from_iter(self.losses().map(|lost| (lost, self.shortages(&replicas, lost))));
        let plan = |reserved: &Reserved<'_>| {
            let unmet = why_unmet(reserved, &now);
            let at_risk = losses.iter().find(|(lost, shortages)| {
                let left = reserved.sites.without(*lost);
                left.is_empty() || shortages.iter().any(|it| it.sites.includes(left))
            });
            let region =
                at_risk.and_then(|(lost, _)| lost.iter().next()).map(|at| &self.sites[at].key.region);
            let at_risk = region.map(|region| format!("it would not be met after the loss of {region}"));
            let Reserved { tenant, requests, in_use, .. } = *reserved;
            ReservationPlan {
                tenant: tenant.clone(),
                requests,
                in_use,
                is_met: unmet.is_none(),
                problem: unmet.or(at_risk),
            }
        };
        self.reserved.iter().map(plan).collect()
    }

    fn shortages(&self, replicas: &[Slots<'_>], lost: SiteSet) -> Vec<Shortage> {
        let shortage =
            |rule: Rule| Shortage { sites: rule.sites, needed: rule.slots, found: rule.found(replicas) };
        self.rules_without(lost, serves).into_iter().map(shortage).filter(|it| it.found < it.needed).collect()
    }

    fn slots(&self, reserved: impl Fn(&Draft<'_>, &Member) -> Option<u32>) -> Vec<Slots<'_>> {
        let mut replicas = Vec::new();
        for (site, draft) in self.drafts.iter().enumerate() {
            let all = (draft.weight * self.memory.sizing.slots).round() as u32;
            for member in draft.members.iter().filter(|it| it.replica.state == ReplicaState::Active) {
                let reserved = reserved(draft, member).unwrap_or(0).min(all);
                // A new leader has not seen any replica serve.
                let has_served = member.has_served || reserved > 0;
                let serves = matches!(member.health, Health::Serving | Health::FaultyGpu)
                    || member.health == Health::Unknown && has_served;
                let stays = member.is_capacity() && !member.is_outdated;
                replicas.push(Slots { site, member, all, reserved, serves, stays });
            }
        }
        replicas
    }

    /// The most important first.
    fn rules(&self) -> Vec<Rule> {
        let losses = [SiteSet::NONE].into_iter().chain(self.losses());
        losses
            .flat_map(|lost| [self.rules_without(lost, serves), self.rules_without(lost, stays)])
            .flatten()
            .collect()
    }

    fn rules_without(&self, lost: SiteSet, counts: fn(&Slots<'_>) -> bool) -> Vec<Rule> {
        let needs = Vec::from_iter(self.reserved.iter().map(|it| (it.sites, f64::from(it.requests))));
        let rule = |(sites, slots): (SiteSet, f64)| Rule { sites, slots: slots as u32, counts };
        requirements_without(&needs, lost).into_iter().map(rule).collect()
    }

    /// The regions whose loss the reservations must survive.
    fn losses(&self) -> impl Iterator<Item = SiteSet> {
        let is_first =
            |(at, region): &(usize, SiteSet)| self.scaling.headroom && region.iter().next() == Some(*at);
        self.sites.iter().map(|site| site.region).enumerate().filter(is_first).map(|(_, region)| region)
    }
}

impl Rule {
    fn applies_to(&self, replica: &Slots<'_>) -> bool {
        self.sites.contains(replica.site) && (self.counts)(replica)
    }

    fn found(&self, replicas: &[Slots<'_>]) -> u32 {
        replicas.iter().filter(|it| self.applies_to(it)).map(|it| it.reserved).fold(0, u32::saturating_add)
    }
}

fn why_unmet(reserved: &Reserved<'_>, shortages: &[Shortage]) -> Option<String> {
    if reserved.sites.is_empty() {
        return Some("the tenant may use none of the model's regions".to_owned());
    }
    match shortages.iter().find(|it| it.sites.includes(reserved.sites)) {
        Some(Shortage { needed, found, .. }) => Some(format!(
            "the replicas that serve have {found} of the {needed} slots that are reserved there"
        )),
        None => reserved.has_missed.then(|| "a request has found no free slot".to_owned()),
    }
}

fn serves(replica: &Slots<'_>) -> bool {
    replica.serves
}

fn stays(replica: &Slots<'_>) -> bool {
    replica.stays
}

/// Each replica gets its part by the slots that it has left, so that the loss of one takes few.
fn spread(missing: u32, replicas: Vec<&mut Slots<'_>>) {
    let mut free: u64 = replicas.iter().map(|it| u64::from(it.all - it.reserved)).sum();
    let mut missing = u64::from(missing).min(free);
    for replica in replicas {
        let own = u64::from(replica.all - replica.reserved);
        let part = (missing * own).div_ceil(free.max(1));
        replica.reserved += part as u32;
        missing -= part;
        free -= own;
    }
}

/// Frees the slots that no rule needs.
fn trim(replicas: &mut [Slots<'_>], rules: &[Rule]) {
    let mut spare = Vec::from_iter(rules.iter().map(|rule| rule.found(replicas).saturating_sub(rule.slots)));
    for replica in replicas.iter_mut().rev() {
        let own = Vec::from_iter((0..rules.len()).filter(|at| rules[*at].applies_to(replica)));
        let freed = own.iter().map(|at| spare[*at]).fold(replica.reserved, u32::min);
        replica.reserved -= freed;
        own.into_iter().for_each(|at| spare[at] -= freed);
    }
}
