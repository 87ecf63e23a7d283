//! Checks what a deployment promises beyond its demand: its schedule, its latency targets and its reservations.

use super::Check;
use std::collections::BTreeSet;
use types::intent::{Placement, Reason, Reservation, Scaler, Scaling, ScheduledMin, Targets, Weekday};

impl Check<'_> {
    pub(super) fn schedule(&mut self, scaling: &Scaling) {
        let schedule = &self.deployment.schedule;
        self.at_most("schedule", schedule.len(), ScheduledMin::ENTRIES_MAX);
        for (at, entry) in schedule.iter().enumerate().take(ScheduledMin::ENTRIES_MAX) {
            let field = |name: &str| format!("schedule[{at}].{name}");
            self.range(&field("min"), entry.min, 1, scaling.max);
            self.at_most(&field("days"), entry.days.len(), Weekday::ALL.len());
            let text = "is the same as `from`; a whole day lasts from 00:00 to 24:00";
            self.reject(entry.from == entry.to, &field("to"), text);
            let text =
                "is not in the IANA database; use a name such as Europe/Berlin, America/New_York or UTC";
            self.reject(!entry.has_known_time_zone(), &field("time_zone"), text);
        }
    }

    pub(super) fn targets(&mut self, scaling: &Scaling) {
        let Some(Targets { first_token_ms, each_token_ms, percentile }) = scaling.targets else { return };
        let text = "needs `first_token_ms` or `each_token_ms`";
        self.reject(first_token_ms.or(each_token_ms).is_none(), "scaling.targets", text);
        self.range("scaling.targets.first_token_ms", first_token_ms.unwrap_or(1), 1, TARGET_MS_MAX);
        self.range("scaling.targets.each_token_ms", each_token_ms.unwrap_or(1), 1, TARGET_MS_MAX);
        self.range("scaling.targets.percentile", percentile, 50, 99);
    }

    pub(super) fn reservations(&mut self, scaling: &Scaling) {
        let (reservations, placements) = (&self.deployment.reservations, &self.deployment.placements);
        if reservations.is_empty() {
            return;
        }
        self.at_most("reservations", reservations.len(), Reservation::ENTRIES_MAX);
        let has_keda = placements.iter().any(|it| matches!(it.scaler, Some(Scaler::Keda(_))));
        self.reject(has_keda, "reservations", "cannot be kept under KEDA, whose replicas edges do not see");
        let mut tenants = BTreeSet::new();
        for (at, Reservation { tenant, requests }) in
            reservations.iter().enumerate().take(Reservation::ENTRIES_MAX)
        {
            self.range(&format!("reservations[{at}].requests"), *requests, 1, Reservation::REQUESTS_MAX);
            let field = format!("reservations[{at}].tenant");
            self.reject(!tenants.insert(tenant), &field, "has another reservation for this model");
            let is_open = |it: &Placement| it.tenants.is_empty() || it.tenants.contains(tenant);
            self.reject(!placements.iter().any(is_open), &field, "may use none of the placements");
        }
        let needed: u64 = reservations.iter().map(|it| u64::from(it.requests)).sum();
        let (most, limit) = self.most_slots(scaling);
        let after = if scaling.headroom { " after the loss of a region" } else { "" };
        let text = format!("need {needed} slots together, but {limit} allows at most {most}{after}");
        self.reject(needed > most, "reservations", &text);
    }

    /// An upper bound of the slots that a deployment can keep, and the limit that sets it. Replicas may turn out to have fewer.
    fn most_slots(&self, scaling: &Scaling) -> (u64, &'static str) {
        let placements = &self.deployment.placements;
        let slots =
            |it: &Placement| u64::from(self.deployment.on_hardware(it.hardware.as_ref()).engine.slots);
        let largest = placements.iter().map(slots).max().unwrap_or(0);
        let regions = BTreeSet::from_iter(placements.iter().map(|it| &it.region));
        // The largest region has at least its part of the replicas.
        let left = |replicas: u64| {
            replicas - if scaling.headroom { replicas.div_ceil(regions.len().max(1) as u64) } else { 0 }
        };
        let cheapest = placements.iter().map(|it| it.price_per_hour.unwrap_or_default().0).min().unwrap_or(0);
        let affordable = scaling.budget_per_hour.and_then(|budget| budget.0.checked_div(cheapest));
        let in_region = |region| -> u64 {
            let own = placements.iter().filter(|it| it.region == region);
            own.map(|it| u64::from(it.max.unwrap_or(scaling.max)).saturating_mul(slots(it)))
                .fold(0, u64::saturating_add)
        };
        let by_region = Vec::from_iter(regions.iter().map(|region| in_region((*region).clone())));
        let lost = by_region.iter().copied().max().filter(|_| scaling.headroom).unwrap_or(0);
        let bounds = [
            (left(scaling.max.into()).saturating_mul(largest), "`scaling.max`"),
            (affordable.map_or(u64::MAX, |replicas| left(replicas).saturating_mul(largest)), "the budget"),
            (by_region.into_iter().fold(0, u64::saturating_add) - lost, "the `max` of the placements"),
        ];
        bounds.into_iter().min_by_key(|(most, _)| *most).unwrap_or_default()
    }

    fn at_most(&mut self, field: &str, count: usize, most: usize) {
        if count > most {
            self.faults.add(self.subject, field, Reason::TooMany { most: most as u64 });
        }
    }
}

/// Clients do not wait longer.
const TARGET_MS_MAX: u32 = 600_000;
