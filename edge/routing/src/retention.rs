//! Learns how long a node keeps a prompt in its cache, from the cached tokens that its responses report.
//!
//! A busy node evicts a conversation within seconds, and an idle one keeps it for hours. Without this, an edge would
//! queue a request behind others for a cache that is gone.

/// What an edge expects of the node that has had the start of a prompt before.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Recalled {
    /// The part of the prompt that it has had.
    pub(crate) permille: u64,
    pub(crate) age_seconds: u32,
}

/// For each power of two of the age: how much of what was expected has been found lately.
#[derive(Debug, Clone, Default)]
pub(crate) struct Retention {
    by_age: [Found; AGES],
    /// vLLM reports cached tokens only with a flag. Without it, every prompt would seem to be forgotten.
    has_reported: bool,
}

#[derive(Debug, Clone, Copy, Default)]
struct Found {
    permille: u16,
    samples: u8,
}

impl Retention {
    /// Returns false if the response says nothing about the cache.
    pub(crate) fn learn(&mut self, recalled: Recalled, prompt_tokens: u64, cached_tokens: u64) -> bool {
        self.has_reported |= cached_tokens > 0;
        let expected = recalled.tokens(prompt_tokens);
        // The earlier request may not have been computed yet, and engines cache only whole blocks.
        if self.has_reported && recalled.age_seconds > 0 && expected >= TOKENS_MIN {
            let found = cached_tokens.min(expected).saturating_mul(1000) / expected;
            let Found { permille, samples } = &mut self.by_age[index(recalled.age_seconds)];
            *samples = SAMPLES_MAX.min(*samples + 1);
            *permille =
                ((u64::from(*permille) * u64::from(*samples - 1) + found) / u64::from(*samples)) as u16;
        }
        self.has_reported
    }

    /// An age without enough samples counts like the next younger one.
    pub(crate) fn has_forgotten(&self, age_seconds: u32) -> bool {
        let known = self.by_age[..=index(age_seconds)].iter().rfind(|found| found.samples >= SAMPLES_MIN);
        age_seconds > 0 && known.is_some_and(|found| found.permille < KEPT_PERMILLE_MIN)
    }

    pub(crate) fn forgets_after_seconds(&self) -> Option<u32> {
        (0..AGES).map(|power| 1 << power).find(|age| self.has_forgotten(*age))
    }
}

impl Recalled {
    pub(crate) fn tokens(self, prompt_tokens: u64) -> u64 {
        prompt_tokens.saturating_mul(self.permille) / 1000
    }
}

fn index(age_seconds: u32) -> usize {
    (age_seconds.max(1).ilog2() as usize).min(AGES - 1)
}

/// Up to two hours.
const AGES: usize = 14;
const TOKENS_MIN: u64 = 128;
/// One conversation that was edited proves nothing.
const SAMPLES_MIN: u8 = 4;
/// So the mean follows a change of the load within a dozen requests.
const SAMPLES_MAX: u8 = 8;
/// A miss costs less than a lost hit, so a node counts as forgetful only below this share.
const KEPT_PERMILLE_MIN: u16 = 200;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_node_that_reports_hits_is_found_to_forget_and_only_at_that_age() {
        let mut retention = Retention::default();
        let respond = |retention: &mut Retention, age_seconds, cached| {
            (0..20).for_each(|_| _ = retention.learn(Recalled { permille: 900, age_seconds }, 4_000, cached));
            retention.forgets_after_seconds()
        };
        assert_eq!(respond(&mut retention, 5, 0), None, "it may not report any");
        assert_eq!(respond(&mut retention, 5, 3_584), None);
        assert_eq!(respond(&mut retention, 0, 0), None, "the requests may have overlapped");
        assert_eq!(respond(&mut retention, 40, 16), Some(32));
        assert_eq!([31, 32, 9_999_999].map(|age| retention.has_forgotten(age)), [false, true, true]);
        assert_eq!(respond(&mut retention, 40, u64::MAX), None, "its load has fallen");
    }
}
