//! One search: embeds its queries, has replicas find the best chunks, reads their texts, and guards and reranks those.
//!
//! It fails if it cannot read anything that it needs. Only what has been removed, or what a guard blocks, is left out.

use super::models::{self, ModelReply, ModelRequest};
use super::replica;
use crate::Edge;
use crate::base::decision_log::Event;
use crate::base::entrance::Entrance;
use crate::base::parse;
use crate::base::refusal::Refusal;
use crate::features::batches::stores::store::{AT_ONCE, Unavailable};
use crate::features::batches::stores::vector_store::VectorStore;
use crate::features::guards::screen::results::ResultGuard;
use crate::steps::authorize::Authorized;
use batch::names::Kind;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use openai::BadRequest;
use std::sync::Arc;
use telemetry::dependency::Service;
use types::{RegionName, UserId};
use usage::Record;
use vectors::catalog::Catalog;
use vectors::models::{Embedded, Embedder, RERANK_PATH, from_0_to_1, rerank_request, rerank_scores};
use vectors::objects::Found;
use vectors::query::{Hit, Query, Reply, Searched};
use vectors::rank::{Question, RESULTS_MAX};
use vectors::request::Search;

pub(crate) struct Searcher<'a> {
    pub(crate) edge: &'a Arc<Edge>,
    pub(crate) caller: &'a Authorized,
    pub(crate) guard: &'a ResultGuard,
    pub(crate) user: Option<UserId>,
    /// Those of embedder and reranker, if the caller is a job.
    pub(crate) bills: Vec<Record>,
}

/// A vector store, with its catalog from after the search has arrived.
pub(crate) type Target = (VectorStore, Arc<Catalog>);

enum Unread {
    Refused(Refusal),
    /// An object is missing or damaged, in the store of this region. Its file may just have been changed.
    Lacks(RegionName, String),
}

impl Searcher<'_> {
    pub(crate) async fn run(
        &mut self,
        mut targets: Vec<Target>,
        search: &Search,
    ) -> Result<Vec<Found>, Refusal> {
        let embedder = models::embedder(self.edge, self.caller)?;
        targets.retain(|(_, catalog)| catalog.indexed().next().is_some());
        if targets.is_empty() {
            return Ok(Vec::new());
        }
        let questions = self.questions(&embedder, &targets, search).await?;
        let reranker = self.caller.reranker().filter(|_| search.may_rerank);
        let mut found = self.find(&mut targets, &questions, search, reranker.is_some()).await?;
        if let Some(reranker) = reranker.filter(|_| !found.is_empty()) {
            let scores = self.rerank(reranker.as_str(), &search.queries.join("\n"), &found).await?;
            let scores = scores
                .ok_or_else(|| self.unavailable(&targets, "its reranker has returned no valid scores"))?;
            found.iter_mut().zip(scores).for_each(|(found, score)| found.score = score);
            found.sort_by(|one, other| other.score.total_cmp(&one.score));
            found.retain(|found| found.score >= search.score_threshold);
            found.truncate(search.limit);
        }
        targets.iter().for_each(|(target, _)| self.report(&target.store.region, None));
        Ok(found)
    }

    /// Applies the tenant's guards to a result. `None` if one blocks it.
    pub(crate) async fn guarded(&self, found: Found) -> Result<Option<Found>, Refusal> {
        if !self.caller.is_guarded(&self.edge.region) {
            return Ok(Some(found));
        }
        match self.guard.check(self.edge, self.caller, found.text.clone()).await {
            Ok(text) => Ok(Some(Found { text, ..found })),
            Err(Refusal::Blocked(_)) => Ok(None),
            Err(refusal) => Err(refusal),
        }
    }

    async fn questions(
        &mut self,
        embedder: &Embedder,
        targets: &[Target],
        search: &Search,
    ) -> Result<Vec<Question>, Refusal> {
        let request = embedder.request_for_queries(search.queries.iter().map(String::as_str));
        let Some(response) = self.ask(Embedder::PATH, request).await? else {
            // It does not say why.
            let shortest = embedder.request_for_queries(search.queries.iter().map(|_| "a"));
            let too_long =
                BadRequest::OutOfRange { param: "query", expected: "shorter; the embedder has rejected it" };
            return Err(match self.ask(Embedder::PATH, shortest).await? {
                Some(_) => too_long.into(),
                None => self.unavailable(targets, "its embedder rejects every query"),
            });
        };
        let count = search.queries.len();
        let embedded =
            parse::read(&self.caller.tenant, &response, move |it| Embedded::parse(it, count)).await;
        let Embedded { fingerprint, vectors } = embedded
            .ok_or_else(|| self.unavailable(targets, "its embedder has returned no valid vectors"))?;
        for (VectorStore { store, item, .. }, catalog) in targets {
            if !catalog.fingerprint.as_ref().is_some_and(|own| own.is_like(&fingerprint)) {
                let why = format!(
                    "{} was indexed with another embedder than today's {}",
                    item.public_id(),
                    embedder.model
                );
                self.report(&store.region, Some(&why));
                return Err(Refusal::EmbedderChanged);
            }
        }
        Ok(search.queries.iter().zip(&vectors).map(|(text, vector)| Question::new(text, vector)).collect())
    }

    /// Begins again if a file was changed between the read of its catalog and that of its objects.
    async fn find(
        &self,
        targets: &mut [Target],
        questions: &[Question],
        search: &Search,
        is_for_reranker: bool,
    ) -> Result<Vec<Found>, Refusal> {
        let mut tries = 1;
        loop {
            let (region, why) = match self.try_to_find(targets, questions, search, is_for_reranker).await {
                Ok(found) => return Ok(found),
                Err(Unread::Refused(refusal)) => return Err(refusal),
                Err(Unread::Lacks(region, why)) => (region, why),
            };
            let mut has_changed = false;
            for (target, catalog) in &mut *targets {
                let latest = target.catalog().await?.ok_or(Refusal::NotFound(Kind::VectorStore))?;
                has_changed |= std::mem::replace(catalog, latest).position != catalog.position;
            }
            if !has_changed || tries == TRIES_MAX {
                self.report(&region, Some(&why));
                return Err(Refusal::UnreadableVectorStore(region));
            }
            tries += 1;
        }
    }

    async fn try_to_find(
        &self,
        targets: &[Target],
        questions: &[Question],
        search: &Search,
        is_for_reranker: bool,
    ) -> Result<Vec<Found>, Unread> {
        let mut hits = self.hits(targets, questions, search).await?;
        let wanted = if is_for_reranker { RESULTS_MAX } else { search.limit };
        hits.retain(|hit| is_for_reranker || hit.cosine.max(0.0) >= search.score_threshold);
        let read = async |hit: Hit| self.read(&targets[hit.vector_store], &hit, search).await;
        let mut found = Vec::new();
        let mut hits = hits.into_iter();
        while found.len() < wanted && hits.len() > 0 {
            let next = Vec::from_iter(hits.by_ref().take(wanted - found.len()));
            for result in stream::iter(next).map(&read).buffered(AT_ONCE).collect::<Vec<_>>().await {
                found.extend(result?);
            }
        }
        Ok(found)
    }

    /// The best first. Their `vector_store` is an index into `targets`.
    async fn hits(
        &self,
        targets: &[Target],
        questions: &[Question],
        search: &Search,
    ) -> Result<Vec<Hit>, Unread> {
        let mut ranked = Vec::new();
        for (first, (VectorStore { store, .. }, _)) in targets.iter().enumerate() {
            let together =
                Vec::from_iter((0..targets.len()).filter(|at| Arc::ptr_eq(&targets[*at].0.store, store)));
            if together[0] != first {
                continue;
            }
            let searched = |at: &usize| {
                let (target, catalog) = &targets[*at];
                Searched { directory: target.item.directory(), position: catalog.position }
            };
            let query = Query {
                store: store.vectors().full_url(),
                vector_stores: together.iter().map(searched).collect(),
                questions: questions.to_vec(),
                filter: search.filter.clone(),
                weights: search.weights,
            };
            let reply = replica::ask(self.edge, self.caller, &store.region, &query).await;
            let hits = match reply.map_err(|refusal| self.failed(&store.region, refusal))? {
                Reply::Hits(hits) => hits,
                Reply::Lacks(why) | Reply::Unreadable(why) => {
                    return Err(Unread::Lacks(
                        store.region.clone(),
                        format!("its replica cannot read the store: {why}"),
                    ));
                }
            };
            let own = |hit: Hit| Some(Hit { vector_store: *together.get(hit.vector_store)?, ..hit });
            ranked.extend(hits.into_iter().filter_map(own).enumerate());
        }
        // Those of several stores take turns.
        ranked.sort_by(|one, other| one.0.cmp(&other.0).then(other.1.cosine.total_cmp(&one.1.cosine)));
        Ok(ranked.into_iter().map(|(_, hit)| hit).collect())
    }

    /// The replica's catalog may be newer than this one, which decides.
    async fn read(
        &self,
        (target, catalog): &Target,
        hit: &Hit,
        search: &Search,
    ) -> Result<Option<Found>, Unread> {
        let id = &hit.attachment;
        let Some((attachment, indexed)) = catalog.get(id).and_then(|it| Some((it, it.indexed()?))) else {
            return Ok(None);
        };
        let name = target.item.name(&id.text(indexed.author));
        let (description, bytes) = tokio::try_join!(
            target.description(id, attachment.description),
            target.store.get_range(&name, hit.span.range())
        )?;
        let text = bytes.as_deref().and_then(|bytes| hit.span.text(bytes));
        let Some((description, text)) = description.zip(text) else {
            let why = format!("{name} or its description is missing or damaged");
            return Err(Unread::Lacks(target.store.region.clone(), why));
        };
        if search.filter.as_ref().is_some_and(|filter| !filter.keeps(&description.filtered_attributes())) {
            return Ok(None);
        }
        let found = Found {
            file_id: format!("{}{}", Kind::File.prefix(), id.file),
            filename: description.filename,
            attributes: description.attributes,
            score: hit.cosine.clamp(0.0, 1.0),
            text: text.to_owned(),
        };
        Ok(self.guarded(found).await?)
    }

    /// `None` unless the reranker has returned a score for each.
    async fn rerank(
        &mut self,
        model: &str,
        query: &str,
        found: &[Found],
    ) -> Result<Option<Vec<f32>>, Refusal> {
        let mut all = Vec::new();
        for found in found.chunks(RERANKED_AT_ONCE) {
            let texts = Vec::from_iter(found.iter().map(|found| found.text.as_str()));
            let mut response = None;
            for bytes_max in RERANKED_BYTES {
                response = self.ask(RERANK_PATH, rerank_request(model, query, &texts, bytes_max)).await?;
                if response.is_some() {
                    break;
                }
            }
            let count = texts.len();
            let read = move |response: &[u8]| rerank_scores(response, count);
            let Some(scores) = parse::read(&self.caller.tenant, &response.unwrap_or_default(), read).await
            else {
                return Ok(None);
            };
            all.extend(scores);
        }
        Ok(Some(from_0_to_1(all)))
    }

    async fn ask(&mut self, path: &'static str, body: Vec<u8>) -> Result<Option<Bytes>, Refusal> {
        let (proof, origin) = (self.caller.proof(), self.caller.origin.clone());
        let request =
            ModelRequest { entrance: Entrance::SearchModel, proof, origin, user: self.user, path, body };
        let ModelReply { body, bill, id, node } = request.send(self.edge).await;
        let step = if path == RERANK_PATH { "reranking" } else { "embedding" };
        self.caller.decision.add(Event::Searched { step: step.into(), node, request: Some(id.to_string()) });
        self.bills.extend(bill);
        body
    }

    /// Counts it for the region of the first.
    fn unavailable(&self, targets: &[Target], why: &'static str) -> Refusal {
        let region = &targets[0].0.store.region;
        self.failed(region, Refusal::SearchUnavailable { region: region.clone(), why })
    }

    fn failed(&self, region: &RegionName, refusal: Refusal) -> Refusal {
        match &refusal {
            Refusal::SearchUnavailable { why, .. } => self.report(region, Some(why)),
            other => self.report(region, Some(&format!("rhumb-search: {other}"))),
        }
        refusal
    }

    /// Counts a search for the health of its region. `failure` never quotes a text.
    fn report(&self, region: &RegionName, failure: Option<&str>) {
        let uses = &mut self.edge.telemetry.lock().dependencies;
        match failure {
            Some(why) => uses.failed(Service::SearchWorks, region.as_str(), &self.caller.tenant, why),
            None => uses.worked(Service::SearchWorks, region.as_str(), &self.caller.tenant),
        }
    }
}

impl From<Refusal> for Unread {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

impl From<Unavailable> for Unread {
    fn from(unavailable: Unavailable) -> Self {
        Self::Refused(unavailable.into())
    }
}

const TRIES_MAX: u32 = 5;
/// How much of each text a reranker gets, in the tries after it has rejected more.
const RERANKED_BYTES: [usize; 4] = [16 << 10, 2 << 10, 512, 128];
/// The default limit of Text Embeddings Inference.
const RERANKED_AT_ONCE: usize = 32;
