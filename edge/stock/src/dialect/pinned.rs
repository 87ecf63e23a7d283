//! Quirks that an operator has pinned for a server. They hold for all its models and tenants, and do not expire.

use super::Dialect;
use super::lessons::Fact;
use super::quirks::{QUIRKS, Quirks};
use types::intent::dialect::token_limit;

#[derive(Debug, Clone, Copy, Default)]
pub struct Pinned {
    quirks: Quirks,
    limit_max: Option<u64>,
}

impl Pinned {
    /// Skips names that only a newer release knows.
    pub fn new(names: &[String]) -> Self {
        let places = names.iter().filter_map(|name| QUIRKS.iter().position(|quirk| quirk.name == name));
        let limit_max = names.iter().find_map(|name| token_limit(name));
        Self { quirks: places.fold(Quirks::default(), Quirks::with), limit_max }
    }

    /// For a dialect in which nothing was learned yet.
    pub fn apply(self, dialect: Dialect) -> Dialect {
        Dialect { quirks: self.quirks, limit_max: self.limit_max, ..dialect }
    }

    /// The name and the effect of each.
    pub fn list(self) -> impl Iterator<Item = (String, String)> {
        let quirks = (0..QUIRKS.len()).filter(move |at| self.quirks.has(*at)).map(Fact::Quirk);
        quirks.chain(self.limit_max.map(Fact::LimitMax)).map(Fact::text)
    }
}
