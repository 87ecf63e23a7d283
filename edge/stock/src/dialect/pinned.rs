//! Quirks that an operator has pinned for a server. They hold for all its models and tenants, and do not expire.

use super::Dialect;
use super::change::Change;
use super::quirks::{QUIRKS, Quirks};
use types::intent::dialect::{NO_LEARNING, token_limit};

#[derive(Debug, Clone, Copy, Default)]
pub struct Pinned {
    quirks: Quirks,
    limit_max: Option<u64>,
    is_fixed: bool,
}

impl Pinned {
    /// Skips names that only a newer release knows.
    pub fn new(names: &[String]) -> Self {
        let has = |name: &str| names.iter().any(|one| one == name);
        let is_pinned = |at: &usize| {
            has(QUIRKS[*at].name) || has("alternating-roles") && ALSO_ALTERNATING.contains(&QUIRKS[*at].name)
        };
        let quirks = (0..QUIRKS.len()).filter(is_pinned).fold(Quirks::default(), Quirks::with);
        Self {
            quirks,
            limit_max: names.iter().find_map(|name| token_limit(name)),
            is_fixed: has(NO_LEARNING),
        }
    }

    /// For a dialect in which nothing was learned yet.
    pub fn apply(self, dialect: Dialect) -> Dialect {
        Dialect { quirks: self.quirks, limit_max: self.limit_max, is_fixed: self.is_fixed, ..dialect }
    }

    /// The name and the effect of each.
    pub fn list(self) -> impl Iterator<Item = (String, String)> {
        let quirks = self.quirks.places().map(Change::Quirk);
        let changes = quirks.chain(self.limit_max.map(Change::LimitMax)).map(|it| (it.name(), it.effect()));
        let effect = "changes nothing after a rejection, and sends no probes for that";
        changes.chain(self.is_fixed.then(|| (NO_LEARNING.to_owned(), effect.to_owned())))
    }
}

/// A template that needs alternating roles needs these too. Probes test each by itself.
const ALSO_ALTERNATING: [&str; 3] = ["no-developer-role", "system-role-first", "no-user-after-tool"];
