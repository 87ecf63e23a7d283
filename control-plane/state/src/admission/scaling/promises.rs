//! Checks what a deployment promises beyond its demand: its schedule.

use super::Check;
use types::intent::{Reason, Scaling, ScheduledMin, Weekday};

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

    fn at_most(&mut self, field: &str, count: usize, most: usize) {
        if count > most {
            self.faults.add(self.subject, field, Reason::TooMany { most: most as u64 });
        }
    }
}
