//! The guards that this edge knows, and what it remembers of their models.

use guard::dialect::Side;
use guard::patterns::{BadPatterns, Patterns};
use guard::prompt::Prompt;
use guard::share::{Part, Share};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use tokio::sync::Notify;
use types::intent::{Guard, Revision};
use types::{GuardName, ModelVersion, NodeKey, RegionName, TenantName};

#[derive(Debug, Clone, Default)]
pub(crate) struct GuardTable {
    pub(crate) by_name: BTreeMap<GuardName, Arc<CompiledGuard>>,
    /// Only regions that name some.
    pub(crate) of_regions: BTreeMap<RegionName, Vec<GuardName>>,
}

/// A guard at one revision, with its compiled patterns and what this edge has learnt about its model.
#[derive(Debug)]
pub(crate) struct CompiledGuard {
    pub(crate) guard: Guard,
    pub(crate) revision: Revision,
    /// Compiled for the first request, since an edge knows the guards of all tenants.
    patterns: OnceLock<Result<Patterns, BadPatterns>>,
    /// A node that has left a call unanswered which another one has answered, and when.
    suspect: Mutex<Option<(NodeKey, Instant)>>,
    counted_categories: Mutex<BTreeSet<String>>,
}

/// Recent verdicts, by a hash of all that they depend on. No text is kept.
#[derive(Debug, Default)]
pub(crate) struct Verdicts(Mutex<[HashMap<TextKey, Flagged>; 2]>);

pub(crate) type TextKey = [u8; 16];
/// The category, unless the text has passed.
pub(crate) type Flagged = Option<Arc<str>>;

/// Lets the calls of one tenant to one guard in, in order, as its [`Share`] allows.
#[derive(Debug, Default)]
pub(crate) struct Gate {
    queue: tokio::sync::Mutex<()>,
    share: Mutex<Share>,
    freed: Notify,
    /// When a call last timed out.
    late: Mutex<Option<Instant>>,
}

/// A call within a [`Gate`].
pub(crate) struct Entered<'a> {
    gate: &'a Gate,
    part: Option<Part>,
    at: Instant,
    timeout: Duration,
    pub(crate) is_answered: bool,
}

impl CompiledGuard {
    pub(crate) fn new(guard: Guard, revision: Revision) -> Self {
        let (patterns, suspect, counted_categories) = Default::default();
        Self { guard, revision, patterns, suspect, counted_categories }
    }

    /// `None` if it has none.
    pub(crate) fn patterns(&self) -> Result<Option<&Patterns>, &BadPatterns> {
        let own = &self.guard.patterns;
        (!own.is_empty()).then(|| self.patterns.get_or_init(|| Patterns::new(own)).as_ref()).transpose()
    }

    /// Unlike a model that answers chats, it takes lists of texts, and judges input and output alike.
    pub(crate) fn is_classifier(&self) -> bool {
        guard::dialect::path(self.guard.speaks).is_some()
    }

    /// `None` if it has no patterns.
    pub(crate) fn matches(&self, prompt: &Prompt) -> Option<bool> {
        self.patterns().ok().flatten().map(|patterns| prompt.any(|text| patterns.is_match(text)))
    }

    /// With the tenant, so that the time of a response does not tell what others have sent.
    pub(crate) fn key(
        &self,
        tenant: &TenantName,
        version: ModelVersion,
        identity: u128,
        side: Side,
        text: &str,
    ) -> TextKey {
        let side = if self.is_classifier() { Side::Input } else { side };
        let about = format!("{tenant} {} {} {version} {identity} {side} ", self.guard.name, self.revision.0);
        let mut key = TextKey::default();
        blake3::Hasher::new().update(about.as_bytes()).update(text.as_bytes()).finalize_xof().fill(&mut key);
        key
    }

    pub(crate) fn suspect(&self) -> Option<NodeKey> {
        self.suspect
            .lock()
            .as_ref()
            .filter(|(_, since)| since.elapsed() < SUSPECTED_FOR)
            .map(|(node, _)| node.clone())
    }

    pub(crate) fn note_suspect(&self, node: NodeKey) {
        *self.suspect.lock() = Some((node, Instant::now()));
    }

    /// The category as the value of a label. Servers choose the names, so their number is bounded.
    pub(crate) fn label<'a>(&self, category: &'a str) -> &'a str {
        let mut counted = self.counted_categories.lock();
        if counted.len() < CATEGORIES_MAX && !counted.contains(category) {
            counted.insert(category.to_owned());
        }
        if counted.contains(category) { category } else { "other" }
    }
}

impl Verdicts {
    pub(crate) fn get(&self, key: TextKey) -> Option<Flagged> {
        let found = self.0.lock().iter().find_map(|half| half.get(&key).cloned())?;
        self.insert(key, found.clone());
        Some(found)
    }

    /// When the newer half is full, the older one is forgotten.
    pub(crate) fn insert(&self, key: TextKey, flagged: Flagged) {
        let [newer, older] = &mut *self.0.lock();
        if newer.len() >= VERDICTS_MAX / 2 {
            *older = std::mem::take(newer);
        }
        newer.insert(key, flagged);
    }
}

impl Gate {
    /// `None` if a call has timed out meanwhile. Otherwise a model that hangs would fail the calls one after another.
    pub(crate) async fn enter(&self, bytes: usize, timeout: Duration) -> Option<Entered<'_>> {
        let (arrived, _first) = (Instant::now(), self.queue.lock().await);
        while self.late.lock().is_none_or(|late| late < arrived) {
            if let part @ Some(_) = { self.share.lock().take(bytes) } {
                return Some(Entered { gate: self, part, at: Instant::now(), timeout, is_answered: false });
            }
            self.freed.notified().await;
        }
        None
    }

    pub(crate) fn note_late(&self) {
        *self.late.lock() = Some(Instant::now());
    }
}

impl Drop for Entered<'_> {
    fn drop(&mut self) {
        if let Some(part) = self.part.take() {
            self.gate.share.lock().give_back(part, self.is_answered.then(|| self.at.elapsed()), self.timeout);
            self.gate.freed.notify_one();
        }
    }
}

/// They take 17 MB.
const VERDICTS_MAX: usize = 450_000;
/// Probes need less to find that a node is down.
const SUSPECTED_FOR: Duration = Duration::from_secs(10);
const CATEGORIES_MAX: usize = 32;
