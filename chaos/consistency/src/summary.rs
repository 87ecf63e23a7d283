//! What the checker has found in a history, for people.

use history::{Call, Contradiction, History, Outcome, Verdict};
use std::fmt;
use std::mem::discriminant;
use std::time::Duration;

/// It prints as one line.
pub struct Summary {
    pub history: History,
    pub verdict: Verdict,
}

impl Summary {
    pub fn new(history: History) -> Self {
        Self { verdict: history::check(&history), history }
    }

    /// Whether every promise was kept.
    pub fn is_good(&self) -> bool {
        self.verdict.contradictions.is_empty() && self.verdict.lost.is_empty()
    }

    /// The best explanation for each kind of contradiction, the best of all first, and then the whole history.
    pub fn explain(&self) -> String {
        let mut shown: Vec<&Contradiction> = Vec::new();
        for next in &self.verdict.contradictions {
            if shown.iter().all(|known| discriminant(&known.broken) != discriminant(&next.broken)) {
                shown.push(next);
            }
        }
        String::from_iter(shown.iter().map(|it| it.explain(&self.history) + "\n\n"))
            + &self.history.describe()
    }

    /// The longest time between two acknowledged writes.
    pub fn longest_wait(&self) -> Duration {
        let writes = self.history.operations.iter().filter(|it| is_acknowledged(&it.call));
        let mut ends = Vec::from_iter(writes.map(|write| write.ended));
        ends.sort_unstable();
        ends.windows(2).map(|pair| pair[1].since(pair[0])).max().unwrap_or_default()
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { history, verdict } = self;
        let count =
            |is_meant: fn(&Call) -> bool| history.operations.iter().filter(|it| is_meant(&it.call)).count();
        write!(f, "{} of {} acknowledged writes lost; ", verdict.lost.len(), count(is_acknowledged))?;
        if let Some(first) = verdict.contradictions.first() {
            return write!(f, "{} contradictions, first: {}", verdict.contradictions.len(), first.broken);
        }
        write!(
            f,
            "{} rejected, {} of {} without a response applied; {} reads, {} updates",
            count(|it| matches!(it, Call::Write { outcome: Outcome::Refused(_), .. })),
            verdict.applied_unanswered.len(),
            count(|it| matches!(it, Call::Write { outcome: Outcome::Unknown, .. })),
            count(|it| matches!(it, Call::Read { .. })),
            history.subscribers.iter().map(|it| it.updates.len()).sum::<usize>(),
        )
    }
}

fn is_acknowledged(call: &Call) -> bool {
    matches!(call, Call::Write { outcome: Outcome::Written(_), .. })
}
