//! Gets what the guards of a request make of its texts: to enforce that, to count it, or to tell it to the client.

use super::ask::{Judged, Wanted};
use super::findings::GuardFinding;
use crate::Edge;
use crate::base::decision_log::Decision;
use crate::base::parse;
use crate::base::refusal::Refusal;
use crate::features::guards::table::{CompiledGuard, Failure};
use crate::steps::authorize::Authorized;
use futures_util::future::try_join_all;
use guard::dialect::Side;
use guard::prompt::Prompt;
use guard::search::{Finding, Search, Searched};
use guard::source::Source;
use guard::verdict::{PATTERN, Verdict};
use openai::BadRequest;
use openai::translate::names::FieldNames;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use types::intent::{GuardRule, OnFailure, RuleAction, TextRole};
use types::{Priority, TenantName};

/// Asks the guards of one request for their verdicts, on behalf of its tenant. Cheap to clone.
#[derive(Clone)]
pub(crate) struct GuardClient {
    pub(crate) guards: Arc<[Arc<CompiledGuard>]>,
    pub(super) edge: Arc<Edge>,
    pub(super) tenant: TenantName,
    pub(super) class: Priority,
    pub(super) decision: Arc<Decision>,
    /// Set if the request was translated into a chat.
    pub(super) names: Option<Arc<FieldNames>>,
    /// Set by a check that has to queue, or whose model is slow.
    pub(super) is_slow: Arc<AtomicBool>,
}

/// The text of a request or of a response.
#[derive(Clone)]
pub(crate) struct GuardedText {
    /// For rules.
    pub(crate) unmasked: Source,
    /// For models, if anything is masked.
    pub(crate) masked: Option<Source>,
    /// The client's request, if that was translated.
    pub(crate) untranslated: Option<Source>,
}

impl GuardedText {
    pub(crate) fn new(unmasked: Source) -> Self {
        Self { unmasked, masked: None, untranslated: None }
    }

    pub(super) fn for_models(&self) -> &Source {
        self.masked.as_ref().unwrap_or(&self.unmasked)
    }

    pub(super) fn bytes(&self) -> usize {
        self.masked.iter().chain(&self.untranslated).chain([&self.unmasked]).map(Source::bytes).sum()
    }
}

impl GuardClient {
    pub(crate) async fn new(edge: &Arc<Edge>, caller: &Authorized) -> Result<Self, Refusal> {
        let guards = caller.guards(&edge.region).ok_or(Refusal::NotReady { missing: "guards" })?;
        let checker = Self {
            guards: guards.into(),
            edge: edge.clone(),
            tenant: caller.tenant.clone(),
            class: caller.priority(),
            decision: caller.decision.clone(),
            names: None,
            is_slow: Arc::default(),
        };
        for known in checker.guards.iter().filter(|known| known.rules().is_none()) {
            let own = known.clone();
            let compiled = parse::in_turn(&checker.tenant, 0, move || own.compile()).await;
            compiled.map_err(|failure| checker.fail(&known.guard.name, Side::Input, &failure))?;
        }
        Ok(checker)
    }

    /// Searches a text for the rules of these guards, on this thread.
    pub(crate) fn search(
        &self,
        guards: &[Arc<CompiledGuard>],
        masks: bool,
        text: &GuardedText,
    ) -> Result<Searched, BadRequest> {
        let search = Search {
            patterns: guards.iter().filter_map(|known| known.rules()?.all.as_ref()).collect(),
            masks,
            scope: guards.iter().fold(self.tenant.to_string(), |all, known| all + " " + &known.scope()),
            memory: &self.edge.guard_memory,
        };
        let mut searched = search.run(&text.unmasked)?;
        if let Some((names, untranslated)) = self.names.as_ref().zip(text.untranslated.as_ref()) {
            search.locate(&mut searched.findings, names, untranslated);
        }
        Ok(searched)
    }

    /// Asks the models of guards that block. `texts` returns what a guard is to check; for an input, those of `prompt`.
    pub(super) async fn enforce<'t>(
        &self,
        guards: &[Arc<CompiledGuard>],
        side: Side,
        prompt: &Prompt,
        texts: impl Fn(&CompiledGuard) -> Vec<&'t str>,
    ) -> Result<(), Refusal> {
        let checks =
            Vec::from_iter(guards.iter().map(|known| self.enforce_one(known, side, prompt, texts(known))));
        try_join_all(checks).await.map(drop)
    }

    async fn enforce_one(
        &self,
        known: &Arc<CompiledGuard>,
        side: Side,
        prompt: &Prompt,
        texts: Vec<&str>,
    ) -> Result<(), Refusal> {
        let may_pass = known.guard.on_failure == OnFailure::Allow;
        let judged = if may_pass {
            Box::pin(self.by_working_model(known, side, texts)).await
        } else {
            self.by_model(known, side, texts, Wanted::Flag).await
        };
        match judged {
            Ok(judged) => self.flagged(known, side, prompt, &judged).map_or(Ok(()), |it| Err(self.block(it))),
            Err(failure) => {
                let refusal = self.fail(&known.guard.name, side, &failure);
                let is_allowed = may_pass && !failure.may_be_from_tenant();
                if is_allowed { Ok(()) } else { Err(refusal) }
            }
        }
    }

    /// Notes in the background what a guard that only scores would do.
    pub(super) fn score(&self, known: Arc<CompiledGuard>, side: Side, text: GuardedText) {
        // No client waits for it.
        let checker = Self { class: Priority::Batch, is_slow: Arc::default(), ..self.clone() };
        self.in_background(&known.clone(), side, text.bytes(), async move {
            if let Err(failure) = checker.score_now(&known, side, text).await {
                checker.fail(&known.guard.name, side, &failure);
            }
        });
    }

    /// Notes in the background the matches in a response of the rules that only count.
    pub(super) fn count_matches(&self, known: Arc<CompiledGuard>, text: GuardedText) {
        let checker = self.clone();
        self.in_background(&known.clone(), Side::Output, text.bytes(), async move {
            let searcher = checker.clone();
            let bytes = text.unmasked.bytes();
            let search = move || searcher.search(&[known], false, &text);
            let findings = parse::aside(&checker.tenant, bytes, search).await.unwrap_or_default().findings;
            for finding in findings.iter().filter(|it| it.rule.action == RuleAction::Count) {
                checker.note(GuardFinding::from_search(finding, Side::Output), "flagged");
            }
        });
    }

    /// The scores of all guards, for a client that has asked for them.
    pub(crate) async fn scores(&self, side: Side, text: &GuardedText) -> Result<Verdict, Refusal> {
        let mut all = Verdict::default();
        for known in self.guards.iter() {
            let (findings, prompt) = self.read_aside(known, text.clone()).await?;
            if known.rules().is_some_and(|rules| rules.all.is_some()) {
                all.0.entry(PATTERN.to_owned()).or_default();
            }
            for Finding { rule, .. } in findings {
                all.add(Verdict::flagging(PATTERN));
                if !rule.name.starts_with(GuardRule::UNNAMED) {
                    all.add(Verdict::flagging(&rule.name));
                }
            }
            let judged = self.by_model(known, side, prompt.texts(), Wanted::Scores).await;
            all.add(judged.map_err(|failure| self.fail(&known.guard.name, side, &failure))?.verdict);
        }
        Ok(all)
    }

    /// The names of the guards, which clients get in place of a model's.
    pub(crate) fn name(&self) -> String {
        self.guards.iter().map(|known| known.guard.name.as_str()).collect::<Vec<_>>().join(",")
    }

    /// The work is skipped unless the edge has room for its text.
    fn in_background(
        &self,
        known: &CompiledGuard,
        side: Side,
        bytes: usize,
        work: impl Future<Output = ()> + Send + 'static,
    ) {
        let kib = u32::try_from(bytes >> 10).unwrap_or(u32::MAX).max(SCORED_KIB_MIN);
        let Ok(room) = self.edge.scoring_room.clone().try_acquire_many_owned(kib) else {
            return self.count(&known.guard.name, side, "skipped");
        };
        tokio::spawn(self.edge.leaving.clone().run_until_cancelled_owned(async move {
            work.await;
            drop(room);
        }));
    }

    async fn score_now(
        &self,
        known: &Arc<CompiledGuard>,
        side: Side,
        text: GuardedText,
    ) -> Result<(), Failure> {
        // Its server rejects a body that is malformed.
        let Ok((findings, prompt)) = self.read_aside(known, text).await else { return Ok(()) };
        let mut of_rules = findings.iter().map(|finding| GuardFinding::from_search(finding, side));
        of_rules.clone().for_each(|finding| self.note(finding, "flagged"));
        let would_block = findings.iter().any(|it| it.rule.action == RuleAction::Block);
        let texts = if would_block { Vec::new() } else { prompt.texts() };
        let judged = self.by_model(known, side, texts, Wanted::Flag).await?;
        let of_model = self.flagged(known, side, &prompt, &judged).inspect(|it| self.note(*it, "flagged"));
        match of_model.or(of_rules.next()) {
            Some(finding) => self.count_flag(finding, "flagged"),
            None => self.pass(&known.guard.name, side),
        }
        Ok(())
    }

    /// The findings of a guard's rules, and the prompt for its model. Never on this thread, since one request may have
    /// hundreds of texts.
    async fn read_aside(
        &self,
        known: &Arc<CompiledGuard>,
        text: GuardedText,
    ) -> Result<(Vec<Finding>, Prompt), BadRequest> {
        let checker = self.clone();
        let known = known.clone();
        let bytes = text.unmasked.bytes();
        let read = move || {
            let prompt = known.guard.model.as_ref().map(|_| Prompt::read(text.for_models())).transpose()?;
            Ok((checker.search(&[known], false, &text)?.findings, prompt.unwrap_or_default()))
        };
        parse::aside(&self.tenant, bytes, read).await
    }

    fn flagged<'a>(
        &self,
        known: &'a CompiledGuard,
        side: Side,
        prompt: &Prompt,
        judged: &'a Judged<'_>,
    ) -> Option<GuardFinding<'a>> {
        let text = prompt.text_around(judged.piece?);
        let place = text.and_then(|text| text.place);
        Some(GuardFinding {
            guard: &known.guard.name,
            side,
            rule: GuardRule::MODEL,
            category: judged.verdict.flagged()?,
            role: text.map_or(Some(TextRole::Assistant), |text| text.role),
            place: place.map(|place| self.names.as_ref().map_or(place, |names| names.origin_of(place))),
        })
    }
}

/// So at most 4,096 texts wait to be scored.
const SCORED_KIB_MIN: u32 = 16;
