//! Gets the verdicts of a request's guards on texts, and counts them.

use super::call::call;
use crate::Edge;
use crate::base::decision_log::{Decision, Event};
use crate::base::parse;
use crate::base::refusal::Refusal;
use crate::base::tenant_table::TenantEntry;
use crate::features::guards::table::{CompiledGuard, TextKey};
use crate::steps::authorize::Authorized;
use futures_util::StreamExt;
use futures_util::future::try_join_all;
use futures_util::stream::FuturesUnordered;
use guard::dialect::{self, Side};
use guard::pieces;
use guard::prompt::Prompt;
use guard::verdict::{PATTERN, Verdict};
use std::collections::{HashSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};
use telemetry::dependency::{Service, Tries};
use types::intent::OnFailure;
use types::{ModelVersion, Priority, TenantName};

/// Asks the guards of one request for their verdicts, on behalf of its tenant. Cheap to clone.
#[derive(Clone)]
pub(crate) struct GuardClient {
    pub(crate) guards: Arc<[Arc<CompiledGuard>]>,
    pub(crate) edge: Arc<Edge>,
    pub(crate) tenant: TenantName,
    pub(crate) priority: Priority,
    entry: Arc<TenantEntry>,
    decision: Arc<Decision>,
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
    /// This and the next are the tenant's doing, so they never let a text pass.
    #[error("the tenant has sent more text than its share of the model can check in time")]
    Busy,
    #[error("the text is too long")]
    TooLong,
}

/// The purpose of a call to a model.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Wanted {
    /// Only whether a text is flagged, which may be remembered.
    Flag,
    Scores,
}

impl GuardClient {
    pub(crate) fn new(edge: &Arc<Edge>, caller: &Authorized) -> Result<Self, Refusal> {
        let guards = caller.guards(&edge.region).ok_or(Refusal::NotReady { missing: "guards" })?;
        let (tenant, entry) = (caller.tenant.clone(), caller.entry.clone());
        // A call of the class batch would yield to others for longer than its timeout.
        let priority =
            if caller.priority() == Priority::Batch { Priority::Standard } else { caller.priority() };
        let checker = Self {
            guards: guards.into(),
            edge: edge.clone(),
            tenant,
            priority,
            entry,
            decision: caller.decision.clone(),
        };
        for known in checker.guards.iter() {
            if let Err(bad) = known.patterns() {
                return Err(checker.fail(known, Side::Input, &Failure::Unreadable(bad.to_string())));
            }
        }
        Ok(checker)
    }

    /// Asks the models of guards that block. `texts` returns what a guard is to check.
    pub(crate) async fn enforce<'t>(
        &self,
        guards: &[Arc<CompiledGuard>],
        side: Side,
        texts: impl Fn(&CompiledGuard) -> Vec<&'t str>,
    ) -> Result<(), Refusal> {
        let checks: Vec<_> = guards.iter().map(|known| self.enforce_one(known, side, texts(known))).collect();
        try_join_all(checks).await.map(drop)
    }

    async fn enforce_one(&self, known: &CompiledGuard, side: Side, texts: Vec<&str>) -> Result<(), Refusal> {
        match self.by_model(known, side, texts, Wanted::Flag).await {
            Ok(verdict) => {
                verdict.flagged().map_or(Ok(()), |category| Err(self.block(known, side, category)))
            }
            Err(failure) => {
                let refusal = self.fail(known, side, &failure);
                let is_allowed =
                    refusal == Refusal::GuardUnavailable && known.guard.on_failure == OnFailure::Allow;
                if is_allowed { Ok(()) } else { Err(refusal) }
            }
        }
    }

    /// Checks texts in the background, if the edge has room for them.
    pub(crate) fn score(&self, guards: Vec<Arc<CompiledGuard>>, side: Side, prompt: Arc<Prompt>) {
        for known in guards {
            let kib = u32::try_from(prompt.bytes() >> 10).unwrap_or(u32::MAX).max(SCORED_KIB_MIN);
            let Ok(room) = self.edge.scoring_room.clone().try_acquire_many_owned(kib) else {
                self.count(&known, side, "skipped");
                continue;
            };
            let (checker, prompt) = (self.clone(), prompt.clone());
            tokio::spawn(self.edge.leaving.clone().run_until_cancelled_owned(async move {
                match checker.judge(&known, side, &prompt, Wanted::Flag).await.as_ref().map(Verdict::flagged)
                {
                    Ok(None) => checker.pass(&known, side),
                    Ok(Some(category)) => checker.flag(&known, side, "flagged", category),
                    Err(failure) => drop(checker.fail(&known, side, failure)),
                }
                drop(room);
            }));
        }
    }

    /// The scores of all guards, for a client that has asked for them.
    pub(crate) async fn scores(&self, side: Side, prompt: &Arc<Prompt>) -> Result<Verdict, Refusal> {
        let mut all = Verdict::default();
        for known in self.guards.iter() {
            let verdict = self.judge(known, side, prompt, Wanted::Scores).await;
            all.add(verdict.map_err(|failure| self.fail(known, side, &failure))?);
        }
        Ok(all)
    }

    /// The names of the guards, which clients get in place of a model's.
    pub(crate) fn name(&self) -> String {
        self.guards.iter().map(|known| known.guard.name.as_str()).collect::<Vec<_>>().join(",")
    }

    /// The client will send this output back with its next turn, and need not wait for it again. A model that
    /// answers chats judges the two by different rules.
    pub(crate) fn remember_as_input(&self, known: &CompiledGuard, text: &str) {
        if let Ok(version) = self.version(known)
            && known.is_classifier()
        {
            self.edge.verdicts.insert(self.key(known, version, Side::Input, text), None);
        }
    }

    pub(crate) fn block(&self, known: &CompiledGuard, side: Side, category: &str) -> Refusal {
        self.flag(known, side, "blocked", category);
        self.report(known, passing(side), Tries::BAD, category);
        Refusal::Blocked { category: category.to_owned() }
    }

    pub(crate) fn fail(&self, known: &CompiledGuard, side: Side, failure: &Failure) -> Refusal {
        let (outcome, refusal) = match failure {
            Failure::Busy => ("over-share", Refusal::GuardBusy),
            Failure::TooLong => ("over-share", Refusal::TooMuchText { max: TEXT_BYTES_MAX }),
            _ => ("failed", Refusal::GuardUnavailable),
        };
        let why = failure.to_string();
        if refusal == Refusal::GuardUnavailable {
            self.report(known, Service::GuardGivesVerdicts, Tries::BAD, &why);
        }
        self.note(known, side, outcome, why);
        refusal
    }

    pub(crate) fn pass(&self, known: &CompiledGuard, side: Side) {
        self.count(known, side, "passed");
        self.report(known, passing(side), Tries::GOOD, "");
    }

    fn report(&self, known: &CompiledGuard, service: Service, tries: Tries, why: &str) {
        let tenant = std::slice::from_ref(&self.tenant);
        self.edge.telemetry.lock().dependencies.add(service, known.guard.name.as_str(), tries, tenant, why);
    }

    fn count(&self, known: &CompiledGuard, side: Side, outcome: &str) {
        let labels = [known.guard.name.as_str(), side.as_str(), outcome];
        self.edge.metrics.guard_checks.with_label_values(&labels).inc();
    }

    fn flag(&self, known: &CompiledGuard, side: Side, outcome: &'static str, category: &str) {
        let labels = [known.guard.name.as_str(), side.as_str(), known.label(category)];
        self.edge.metrics.guard_flags.with_label_values(&labels).inc();
        self.note(known, side, outcome, category.to_owned());
    }

    fn note(&self, known: &CompiledGuard, side: Side, outcome: &'static str, why: String) {
        self.count(known, side, outcome);
        let (guard, of) = (known.guard.name.to_string(), side.as_str().into());
        self.decision.add(Event::Guarded { guard, of, outcome: outcome.into(), why });
    }

    /// By patterns and by the model.
    async fn judge(
        &self,
        known: &Arc<CompiledGuard>,
        side: Side,
        prompt: &Arc<Prompt>,
        wanted: Wanted,
    ) -> Result<Verdict, Failure> {
        // Never on this thread, since one request may have hundreds of texts.
        let matches = if known.guard.patterns.is_empty() {
            None
        } else {
            let known = known.clone();
            let prompt = prompt.clone();
            parse::aside(&self.tenant, move || known.matches(&prompt)).await
        };
        let mut verdict = match matches {
            Some(true) if wanted == Wanted::Flag => return Ok(Verdict::flagging(PATTERN)),
            Some(true) => Verdict::flagging(PATTERN),
            Some(false) => Verdict([(PATTERN.to_owned(), Default::default())].into()),
            None => Verdict::default(),
        };
        verdict.add(self.by_model(known, side, prompt.texts().collect(), wanted).await?);
        Ok(verdict)
    }

    async fn by_model(
        &self,
        known: &CompiledGuard,
        side: Side,
        mut texts: Vec<&str>,
        wanted: Wanted,
    ) -> Result<Verdict, Failure> {
        texts.retain(|text| known.guard.model.is_some() && !text.trim().is_empty());
        if texts.is_empty() {
            return Ok(Verdict::default());
        }
        if texts.iter().map(|text| text.len()).sum::<usize>() > TEXT_BYTES_MAX {
            return Err(Failure::TooLong);
        }
        let (version, verdicts) = (self.version(known)?, &self.edge.verdicts);
        let key = |text: &str| self.key(known, version, side, text);
        let recall = |key| verdicts.get(key).filter(|_| wanted == Wanted::Flag);
        let (mut new, mut seen, mut wholes) = (Vec::new(), HashSet::new(), Vec::new());
        for text in texts {
            let whole = key(text);
            if recall(whole) == Some(None) {
                continue;
            }
            wholes.push(whole);
            for piece in pieces::split(text, known.guard.piece_bytes()) {
                let own = if piece.len() == text.len() { whole } else { key(piece) };
                match recall(own) {
                    Some(Some(category)) => return Ok(Verdict::flagging(&category)),
                    None if seen.insert(own) => new.push(piece),
                    Some(None) | None => {}
                }
            }
        }
        let asked = tokio::time::timeout(CHECK_MAX, self.ask_all(known, version, side, &new, wanted));
        let verdict = asked.await.map_err(|_| Failure::Busy)??;
        if verdict.flagged().is_none() {
            wholes.into_iter().for_each(|whole| verdicts.insert(whole, None));
        }
        Ok(verdict)
    }

    async fn ask_all(
        &self,
        known: &CompiledGuard,
        version: ModelVersion,
        side: Side,
        mut pieces: &[&str],
        wanted: Wanted,
    ) -> Result<Verdict, Failure> {
        let mut waiting = VecDeque::new();
        while !pieces.is_empty() {
            let count =
                if known.is_classifier() { pieces::fitting(pieces, known.guard.piece_bytes()) } else { 1 };
            waiting.extend(pieces.split_off(..count).map(<[&str]>::to_vec));
        }
        let (mut running, mut all) = (FuturesUnordered::new(), Verdict::default());
        while wanted == Wanted::Scores || all.flagged().is_none() {
            while running.len() < CALLS_MAX
                && let Some(texts) = waiting.pop_front()
            {
                running.push(self.ask(known, version, side, texts));
            }
            let Some((texts, verdicts)) = running.next().await else { break };
            // A piece may have more tokens than the model's context. Servers have no common way to say so.
            let smaller: Vec<&str> = match (verdicts, &texts[..]) {
                (Ok(verdicts), _) => {
                    for (text, verdict) in texts.iter().zip(verdicts) {
                        let key = self.key(known, version, side, text);
                        self.edge.verdicts.insert(key, verdict.flagged().map(Into::into));
                        all.add(verdict);
                    }
                    continue;
                }
                (Err(Failure::Rejected(400 | 413 | 422)), [_, _, ..]) => texts.clone(),
                (Err(Failure::Rejected(400 | 413 | 422)), [text]) if text.len() > PIECE_BYTES_MIN => {
                    pieces::split(text, text.len() * 2 / 3).collect()
                }
                (Err(failure), _) => return Err(failure),
            };
            smaller.into_iter().for_each(|text| waiting.push_front(vec![text]));
        }
        Ok(all)
    }

    async fn ask<'t>(
        &self,
        known: &CompiledGuard,
        version: ModelVersion,
        side: Side,
        texts: Vec<&'t str>,
    ) -> (Vec<&'t str>, Result<Vec<Verdict>, Failure>) {
        let (guard, bytes) = (&known.guard, texts.iter().map(|text| text.len()).sum());
        let gate = self.entry.guard_gates.lock().entry(guard.name.clone()).or_default().clone();
        let Some(mut entered) = gate.enter(bytes, guard.timeout()).await else {
            return (texts, Err(Failure::Late));
        };
        let began = Instant::now();
        let response = call(self, known, version, dialect::request(guard, side, &texts).into()).await;
        entered.is_answered = matches!(response, Ok(_) | Err(Failure::Rejected(_)));
        if response == Err(Failure::Late) {
            gate.note_late();
        }
        let metrics = &self.edge.metrics;
        metrics
            .guard_call_seconds
            .with_label_values(&[guard.name.as_str()])
            .observe(began.elapsed().as_secs_f64());
        metrics.guard_bytes.with_label_values(&[guard.name.as_str()]).inc_by(bytes as u64);
        let read = |response: Vec<u8>| {
            dialect::read(guard, &response, texts.len())
                .map_err(|error| Failure::Unreadable(error.to_string()))
        };
        let verdicts = response.and_then(read);
        if verdicts.is_ok() {
            self.report(known, Service::GuardGivesVerdicts, Tries::GOOD, "");
        }
        (texts, verdicts)
    }

    /// The key under which the verdict on a text is remembered.
    fn key(&self, known: &CompiledGuard, version: ModelVersion, side: Side, text: &str) -> TextKey {
        let identity = known.guard.model.as_ref().map_or(0, |model| self.edge.model_identity(model, version));
        known.key(&self.tenant, version, identity, side, text)
    }

    /// The deployed version of its model.
    fn version(&self, known: &CompiledGuard) -> Result<ModelVersion, Failure> {
        let (edge, name) = (&self.edge, known.guard.model.as_ref().ok_or(Failure::NoModel)?);
        let table = edge.routing_table().map_err(|_| Failure::NoModel)?;
        let model = *table.models.get(name).ok_or(Failure::NoModel)?;
        let residency = edge.tenants.residency(&self.tenant);
        let regions = table.regions_for(name.as_str(), &self.tenant, residency.regions());
        Ok(routing::version(&mut edge.health(), model, regions.as_deref(), edge.clock.now()))
    }
}

fn passing(side: Side) -> Service {
    match side {
        Side::Input => Service::GuardPassesPrompts,
        Side::Output => Service::GuardPassesResponses,
    }
}

/// A million tokens.
const TEXT_BYTES_MAX: usize = 4 << 20;
/// Verdicts are remembered, so a client that tries again continues where this has ended.
const CHECK_MAX: Duration = Duration::from_secs(120);
/// The calls of one check are limited, so that the short texts of its tenant take turns with a long one.
const CALLS_MAX: usize = 8;
/// Every model reads this many tokens.
const PIECE_BYTES_MIN: usize = 128;
/// So at most 4,096 texts wait to be scored.
const SCORED_KIB_MIN: u32 = 16;
