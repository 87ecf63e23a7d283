//! Checks what a deployment promises beyond its demand: its schedule and its latency targets.

use super::Check;
use types::intent::{Reason, Scaling, ScheduledMin, Targets, Weekday};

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

    fn at_most(&mut self, field: &str, count: usize, most: usize) {
        if count > most {
            self.faults.add(self.subject, field, Reason::TooMany { most: most as u64 });
        }
    }
}

/// Clients do not wait longer.
const TARGET_MS_MAX: u32 = 600_000;
