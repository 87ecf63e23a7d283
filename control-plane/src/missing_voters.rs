//! Warns when another voter does not answer, because the next loss may stop all changes. Requests go on either way, so
//! nobody would notice otherwise.

use raft::{Member, MemberHealth, Raft};
use state::State;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use tokio::time::MissedTickBehavior;
use tracing::{info, warn};
use types::loss_of_voters;

/// What to log about another voter.
#[derive(Debug, PartialEq, Eq)]
enum Notice {
    Missing,
    Back,
}

/// Decides what to log about one voter.
#[derive(Debug, Clone, Default)]
struct Reminder {
    /// The last warning. `None` if the voter has answered since.
    warned: Option<Instant>,
}

impl Reminder {
    /// `silent` is the time since the voter last answered.
    fn notice(&mut self, silent: Duration, now: Instant) -> Option<Notice> {
        if silent < SILENT_MAX {
            return self.warned.take().map(|_| Notice::Back);
        }
        let is_due = self.warned.is_none_or(|warned| now.saturating_duration_since(warned) >= REMIND_EVERY);
        is_due.then(|| {
            self.warned = Some(now);
            Notice::Missing
        })
    }
}

/// Watches the other voters.
pub(crate) async fn watch(raft: Raft<State>) {
    let mut reminders: BTreeMap<u64, Reminder> = BTreeMap::new();
    let mut second = tokio::time::interval(CHECK_EVERY);
    second.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        second.tick().await;
        let (members, mut health) = (raft.members(), raft.health());
        health.retain(|member| members.is_voter(member.id));
        // Nobody misses a voter that was removed.
        reminders.retain(|id, _| members.is_voter(*id));
        let missing = health.iter().filter(|voter| voter.silent >= SILENT_MAX).count();
        let consequence = loss_of_voters(health.len(), missing);
        for MemberHealth { id, silent, .. } in health {
            let Some(voter) = members.all.get(&id).map(Member::full_name) else { continue };
            match reminders.entry(id).or_default().notice(silent, Instant::now()) {
                Some(Notice::Missing) => warn!(
                    voter,
                    address = raft.address(id).map(|address| address.to_string()),
                    silent_seconds = silent.as_secs(),
                    consequence,
                    "another voter does not respond"
                ),
                Some(Notice::Back) => info!(voter, "the voter responds again"),
                None => {}
            }
        }
    }
}

const CHECK_EVERY: Duration = Duration::from_secs(1);
/// Longer than a restart takes, and than an election.
const SILENT_MAX: Duration = Duration::from_secs(10);
const REMIND_EVERY: Duration = Duration::from_secs(600);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silence_is_reported_once_then_every_ten_minutes_and_at_its_end() {
        let (mut reminder, start) = (Reminder::default(), Instant::now());
        let mut at = |second: u64, silent: u64| {
            reminder.notice(Duration::from_secs(silent), start + Duration::from_secs(second))
        };
        assert_eq!(at(0, 0), None);
        assert_eq!(at(9, 9), None, "a restart takes this long");
        assert_eq!(at(10, 10), Some(Notice::Missing));
        assert_eq!(at(609, 609), None);
        assert_eq!(at(610, 610), Some(Notice::Missing));
        assert_eq!(at(700, 0), Some(Notice::Back));
        assert_eq!(at(701, 1), None);
        assert_eq!(at(711, 11), Some(Notice::Missing), "a new silence is reported at once");
    }
}
