//! The series of a tenant, which are counted separately. Most of them have usage every hour, so rows share one copy of
//! each.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;
use types::roll_up::{Mode, UNKNOWN, UsageLine};
use types::{KeyId, ModelName, ModelVersion, RegionName, UserId};

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Series {
    pub key: KeyId,
    pub model: ModelName,
    pub version: ModelVersion,
    pub region: RegionName,
    pub mode: Mode,
    /// Only in the rows of [`crate::users`].
    pub user: Option<UserId>,
}

/// One copy of each series. It may hold some that no row uses any more.
#[derive(Debug, Clone, Default)]
pub struct Interner {
    all: BTreeSet<Arc<Series>>,
    /// Series up to this one were checked for use.
    checked: Option<Series>,
}

impl Series {
    pub fn from_line(line: &UsageLine) -> Self {
        let UsageLine { key, model, version, region, mode, user, .. } = line;
        Self {
            key: *key,
            model: model.clone(),
            version: *version,
            region: region.clone(),
            mode: *mode,
            user: *user,
        }
    }

    /// Stands for all series if the ledger is full.
    pub fn unknown() -> Self {
        let model: ModelName = UNKNOWN.parse().expect("a fixed name");
        let version = ModelVersion::for_servers(&model);
        Self {
            key: KeyId::from_random([0; 10]),
            model,
            version,
            region: UNKNOWN.parse().expect("a fixed name"),
            mode: Mode::default(),
            user: None,
        }
    }
}

impl Interner {
    pub fn get(&mut self, series: Series) -> Arc<Series> {
        if let Some(copy) = self.all.get(&series) {
            return copy.clone();
        }
        let copy = Arc::new(series);
        self.all.insert(copy.clone());
        copy
    }

    /// Checks some more series, and forgets those that no row uses any more.
    pub fn forget_some(&mut self) {
        let after = self.checked.take().map_or(Bound::Unbounded, Bound::Excluded);
        let some = self.all.range::<Series, _>((after, Bound::Unbounded)).take(CHECKED_MAX);
        let some: Vec<Arc<Series>> = some.cloned().collect();
        if some.len() == CHECKED_MAX {
            self.checked = some.last().map(|last| Series::clone(last));
        }
        // One reference is in `self.all`, the other in `some`.
        for copy in some.iter().filter(|copy| Arc::strong_count(copy) == 2) {
            self.all.remove(copy);
        }
    }
}

/// This takes a few microseconds per command. A large ledger checks all of its series within an hour.
const CHECKED_MAX: usize = 200;
