//! The guards that this edge knows, and what it remembers of their models.

use guard::canary::CanaryResults;
use guard::patterns::BadPatterns;
use guard::rules::CompiledRules;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use types::intent::{Guard, OnFailure, Revision};
use types::{GuardName, ModelName, NodeKey, RegionName};

#[derive(Debug, Clone, Default)]
pub(crate) struct GuardTable {
    pub(crate) by_name: BTreeMap<GuardName, Arc<CompiledGuard>>,
    /// Only regions that name some.
    pub(crate) of_regions: BTreeMap<RegionName, Vec<GuardName>>,
    /// Derived from the guards on first use.
    models: OnceLock<BTreeMap<ModelName, GuardModel>>,
}

/// A guard at one revision, with its compiled rules and what this edge has learnt about its model.
#[derive(Debug)]
pub(crate) struct CompiledGuard {
    pub(crate) guard: Guard,
    revision: Revision,
    /// Compiled for the first request, since an edge knows the guards of all tenants.
    rules: OnceLock<Result<CompiledRules, BadPatterns>>,
    pub(crate) canary: Mutex<CanaryResults>,
    /// Locked while the canary is sent. It has how that went the last time.
    pub(crate) canary_turn: Arc<tokio::sync::Mutex<Result<(), Failure>>>,
    /// A node that has left a call unanswered which another one has answered, and when.
    suspect: Mutex<Option<(NodeKey, Instant)>>,
    counted_categories: Mutex<BTreeSet<String>>,
}

/// What the guards that share a model ask of it.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct GuardModel {
    /// The longest of their timeouts.
    pub(crate) timeout: Duration,
    /// One of them lets texts pass if the model fails.
    pub(crate) may_pass: bool,
}

/// Why a guard has given no verdict. It never quotes a text.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Failure {
    #[error("its model runs nowhere")]
    NoModel,
    #[error("its model has not responded in time")]
    Late,
    #[error("its model has rejected the call with status {0}")]
    Rejected(u16),
    #[error("its model cannot be reached: {0}")]
    Unreachable(&'static str),
    #[error("{0}")]
    Unreadable(String),
    #[error("its model has passed the canary, which it must flag")]
    Blind,
    #[error("the servers of its model that have flagged the canary are full or down")]
    OnlyExcluded,
    #[error("the servers of its model are full or at their rate limit, which never lets a text pass")]
    Overloaded,
    #[error("its model is late because it works on other calls, which never lets a text pass")]
    Overtaken,
    #[error("the text has waited for two minutes in the queue of its model")]
    Busy,
    #[error("the text is too long")]
    TooLong,
    #[error("its model gives verdicts, but none on this text, which never lets a text pass")]
    OnlyThisText,
}

impl Failure {
    /// Whether a tenant can cause it. Then it never lets a text pass.
    pub(crate) fn may_be_from_tenant(&self) -> bool {
        match self {
            Self::Overloaded
            | Self::Overtaken
            | Self::OnlyExcluded
            | Self::Busy
            | Self::TooLong
            | Self::OnlyThisText => true,
            Self::NoModel
            | Self::Late
            | Self::Rejected(_)
            | Self::Unreachable(_)
            | Self::Unreadable(_)
            | Self::Blind => false,
        }
    }
}

impl GuardTable {
    pub(crate) fn for_change(&mut self) -> &mut Self {
        self.models.take();
        self
    }

    /// `None` unless a guard has this model.
    pub(crate) fn model(&self, name: &ModelName) -> Option<GuardModel> {
        let collect = || {
            let mut models = BTreeMap::<ModelName, GuardModel>::new();
            for guard in self.by_name.values().map(|known| &known.guard) {
                let Some(name) = &guard.model else { continue };
                let model = models.entry(name.clone()).or_default();
                model.timeout = model.timeout.max(guard.timeout());
                model.may_pass |= guard.on_failure == OnFailure::Allow;
            }
            models
        };
        self.models.get_or_init(collect).get(name).copied()
    }
}

impl CompiledGuard {
    pub(crate) fn new(guard: Guard, revision: Revision) -> Self {
        let (rules, canary, suspect, counted_categories) = Default::default();
        Self {
            guard,
            revision,
            rules,
            canary,
            canary_turn: Arc::new(Ok(()).into()),
            suspect,
            counted_categories,
        }
    }

    /// It takes milliseconds.
    pub(crate) fn compile(&self) -> Result<(), Failure> {
        let compiled = self.rules.get_or_init(|| CompiledRules::new(&self.guard));
        compiled.as_ref().map(drop).map_err(|bad| Failure::Unreadable(bad.to_string()))
    }

    /// `None` until they are compiled.
    pub(crate) fn rules(&self) -> Option<&CompiledRules> {
        self.rules.get()?.as_ref().ok()
    }

    /// Unlike a model that answers chats, it takes lists of texts, and judges input and output alike.
    pub(crate) fn is_classifier(&self) -> bool {
        guard::dialect::path(self.guard.speaks).is_some()
    }

    /// What it has found or passed holds for as long as this stays the same.
    pub(crate) fn scope(&self) -> String {
        format!("{} {} {}", self.guard.name, self.revision.0, self.canary.lock().generation())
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

/// Probes need less to find that a node is down.
const SUSPECTED_FOR: Duration = Duration::from_secs(10);
const CATEGORIES_MAX: usize = 32;
