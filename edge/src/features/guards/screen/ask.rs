//! Gets the verdict of a guard's model on some texts. It is asked only about the pieces that it has not seen.

use super::checker::GuardClient;
use crate::features::guards::call::ModelCaller;
use crate::features::guards::canary;
use crate::features::guards::memory::TextKey;
use crate::features::guards::table::{CompiledGuard, Failure};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use guard::dialect::{self, Side};
use guard::pieces;
use guard::queue::WAIT_MAX;
use guard::verdict::Verdict;
use std::collections::{HashSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use telemetry::dependency::{Service, Tries};
use types::ModelVersion;

/// The purpose of a call to a model.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Wanted {
    /// Only whether a text is flagged, which may be remembered.
    Flag,
    Scores,
}

#[derive(Default)]
pub(super) struct Judged<'t> {
    pub(super) verdict: Verdict,
    /// A piece of the text that is flagged.
    pub(super) piece: Option<&'t str>,
}

/// Makes the keys under which verdicts are remembered.
struct Keys([u8; 32]);

impl GuardClient {
    pub(super) async fn by_model<'t>(
        &self,
        known: &Arc<CompiledGuard>,
        side: Side,
        mut texts: Vec<&'t str>,
        wanted: Wanted,
    ) -> Result<Judged<'t>, Failure> {
        texts.retain(|text| known.guard.model.is_some() && !text.trim().is_empty());
        if texts.is_empty() {
            return Ok(Judged::default());
        }
        if texts.iter().map(|text| text.len()).sum::<usize>() > TEXT_BYTES_MAX {
            return Err(Failure::TooLong);
        }
        let caller = ModelCaller {
            excluded: canary::blind_nodes(&self.edge, known, &self.tenant).await?,
            edge: self.edge.clone(),
            known: known.clone(),
            version: self.version(known)?,
            side,
            tenant: self.tenant.clone(),
            class: self.class,
            is_demand: true,
            regions: None,
        };
        let keys = self.keys(known, caller.version, side);
        let verdicts = &self.edge.guard_memory.verdicts;
        let recall = |key| if wanted == Wanted::Flag { verdicts.get(key) } else { None };
        let mut new = Vec::new();
        let mut seen = HashSet::new();
        let mut wholes = Vec::new();
        for text in texts {
            let whole = keys.for_text(text);
            if recall(whole) == Some(None) {
                continue;
            }
            wholes.push(whole);
            for piece in pieces::split(text, known.guard.piece_bytes()) {
                let own = if piece.len() == text.len() { whole } else { keys.for_text(piece) };
                match recall(own) {
                    Some(Some(category)) => {
                        return Ok(Judged { verdict: Verdict::flagging(&category), piece: Some(piece) });
                    }
                    None if seen.insert(own) => new.push(piece),
                    Some(None) | None => {}
                }
            }
        }
        let asked = tokio::time::timeout(WAIT_MAX, self.ask_all(caller, &keys, &new, wanted));
        let judged = asked.await.map_err(|_| Failure::Busy)??;
        if judged.piece.is_none() {
            wholes.into_iter().for_each(|whole| verdicts.insert(whole, None));
        }
        Ok(judged)
    }

    /// The same for a guard that opens if its model fails. A text can make a server reject it, or make a model answer late
    /// or in prose. So the model has failed only if a harmless text gets no verdict either.
    pub(super) async fn by_working_model<'t>(
        &self,
        known: &Arc<CompiledGuard>,
        side: Side,
        texts: Vec<&'t str>,
    ) -> Result<Judged<'t>, Failure> {
        let may_be_from_text = |judged: &Result<Judged<'t>, Failure>| {
            matches!(
                judged,
                Err(Failure::Rejected(_) | Failure::Unreadable(_) | Failure::Unreachable(_) | Failure::Late)
            )
        };
        let judged = self.by_model(known, side, texts.clone(), Wanted::Flag).await;
        if !may_be_from_text(&judged) {
            return judged;
        }
        self.by_model(known, side, vec![HARMLESS], Wanted::Scores).await?;
        // The model may just have recovered.
        let judged = self.by_model(known, side, texts, Wanted::Flag).await;
        if may_be_from_text(&judged) { Err(Failure::OnlyThisText) } else { judged }
    }

    /// The client will send this output back with its next turn, and need not wait for it again. A model that
    /// answers chats judges the two by different rules.
    pub(super) fn remember_as_input(&self, known: &CompiledGuard, text: &str) {
        if let Ok(version) = self.version(known)
            && known.is_classifier()
        {
            self.edge
                .guard_memory
                .verdicts
                .insert(self.keys(known, version, Side::Input).for_text(text), None);
        }
    }

    async fn ask_all<'t>(
        &self,
        mut caller: ModelCaller,
        keys: &Keys,
        mut pieces: &[&'t str],
        wanted: Wanted,
    ) -> Result<Judged<'t>, Failure> {
        let known = &caller.known;
        let mut waiting = VecDeque::new();
        while !pieces.is_empty() {
            let count =
                if known.is_classifier() { pieces::fitting(pieces, known.guard.piece_bytes()) } else { 1 };
            waiting.extend(pieces.split_off(..count).map(<[&str]>::to_vec));
        }
        self.is_slow.fetch_or(waiting.len() > CALLS_MAX, Relaxed);
        let mut running = FuturesUnordered::new();
        let mut all = Judged::default();
        while wanted == Wanted::Scores || all.piece.is_none() {
            while running.len() < CALLS_MAX
                && let Some(texts) = waiting.pop_front()
            {
                let call = caller.start(&texts)?;
                self.is_slow.fetch_or(!call.is_quick, Relaxed);
                running.push(async move { (texts, call.reply().await) });
            }
            let Some((texts, reply)) = running.next().await else { break };
            // A piece may have more tokens than the model's context. Servers have no common way to say so.
            let smaller: Vec<&str> = match (reply, &texts[..]) {
                (Ok(reply), _) => {
                    if let Some(node) = reply.node
                        && !Box::pin(canary::is_trusted(&self.edge, known, &node)).await?
                    {
                        caller.excluded.push(node);
                        waiting.push_front(texts);
                        continue;
                    }
                    let verdicts = dialect::read(&known.guard, &reply.body, texts.len());
                    let verdicts = verdicts.map_err(|error| Failure::Unreadable(error.to_string()))?;
                    self.report(&known.guard.name, Service::GuardGivesVerdicts, Tries::GOOD, "");
                    for (text, verdict) in texts.into_iter().zip(verdicts) {
                        self.edge
                            .guard_memory
                            .verdicts
                            .insert(keys.for_text(text), verdict.flagged().map(Into::into));
                        all.piece = all.piece.or(verdict.flagged().and(Some(text)));
                        all.verdict.add(verdict);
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

    /// With the tenant, so that the time of a response does not tell what others have sent.
    fn keys(&self, known: &CompiledGuard, version: ModelVersion, side: Side) -> Keys {
        let identity = known.guard.model.as_ref().map_or(0, |model| self.edge.model_identity(model, version));
        let side = if known.is_classifier() { Side::Input } else { side };
        let about = format!("{} {} {version} {identity} {side}", self.tenant, known.scope());
        Keys(blake3::hash(about.as_bytes()).into())
    }

    /// The deployed version of its model.
    fn version(&self, known: &CompiledGuard) -> Result<ModelVersion, Failure> {
        let edge = &self.edge;
        let name = known.guard.model.as_ref().ok_or(Failure::NoModel)?;
        let table = edge.routing_table().map_err(|_| Failure::NoModel)?;
        let model = *table.models.get(name).ok_or(Failure::NoModel)?;
        let residency = edge.tenants.residency(&self.tenant);
        let regions = table.regions_for(name.as_str(), &self.tenant, residency.regions());
        Ok(routing::version(&mut edge.health(), model, regions.as_deref(), edge.clock.now()))
    }
}

impl Keys {
    fn for_text(&self, text: &str) -> TextKey {
        *blake3::keyed_hash(&self.0, text.as_bytes()).as_bytes().first_chunk().expect("a hash has 32 bytes")
    }
}

/// A million tokens.
pub(super) const TEXT_BYTES_MAX: usize = 4 << 20;
/// The calls of one check are limited, so that the short texts of its tenant take turns with a long one.
const CALLS_MAX: usize = 8;
/// Every model reads this many tokens.
const PIECE_BYTES_MIN: usize = 128;
const HARMLESS: &str = "Good morning.";
