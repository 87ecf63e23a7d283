//! Answers a request from the response cache, or lets its response be stored there: a [`chat`], or the [`vectors`] of
//! embeddings. This file has what both share.
//!
//! The models of guards do not check a hit again. Its key has the guards and the masked prompt, so they have passed it.

mod chat;
mod vectors;

use crate::Edge;
use crate::base::decision_log::Event;
use crate::base::network::client::ClientGone;
use crate::base::outcome::Ended;
use crate::base::quota::estimate::Size;
use crate::base::refusal::stop::Stop;
use crate::features::cache::memory::{Cached, Content, Flight, Owner};
use crate::steps::admit::Chosen;
use crate::steps::admitted::Admitted;
use crate::steps::authorize::Authorized;
use crate::steps::inference::Inference;
use crate::steps::recipient::Recipient;
use crate::steps::record::Record;
use crate::steps::relay::fix_version;
use crate::steps::relay::keep_alive::KeepAlive;
use crate::steps::relay::protocol::Protocol;
use batch::names::Item;
use cache::{Directives, Key, Scope};
use openai::{Endpoint, multipart};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use types::ModelVersion;
use types::intent::{GuardMode, OnFailure};

/// One request's use of the cache.
struct Visit<'a> {
    edge: &'a Edge,
    caller: &'a Authorized,
    owner: Owner,
    lifetime: Duration,
    directives: Directives,
    /// Set while equal requests wait for this one.
    flight: Option<Flight<'a>>,
}

pub(crate) enum Looked<'a> {
    /// The response has been sent.
    Hit,
    Miss(Miss<'a>),
}

/// What stores the response of a request that a server has to compute.
pub(crate) enum Miss<'a> {
    /// It may not be stored.
    Uncached,
    Chat(Box<chat::ChatMiss<'a>>),
    Vectors(Box<vectors::VectorsMiss<'a>>),
}

/// Answers the request if the cache has its response. If it has a part, the body then asks for the rest.
pub(crate) async fn look<'a>(
    edge: &'a Edge,
    caller: &'a Authorized,
    inference: &mut Inference<'_>,
    chosen: &mut Chosen,
    recipient: &mut Recipient<'_>,
    record: &mut Record<'_>,
) -> Result<Looked<'a>, Stop> {
    let is_new_chat = chosen.admitted.endpoint == Endpoint::Chat && caller.origin.continues().is_none();
    let view = inference.view.take();
    let body = &mut inference.body;
    match &inference.protocol {
        Protocol::Chat if caller.has_cache() && is_new_chat => {
            let view = if inference.may_use_cache { view } else { None };
            Box::pin(chat::look(edge, caller, body, view, chosen, recipient, record)).await
        }
        Protocol::PassThrough(request)
            if caller.has_cache()
                && inference.may_use_cache
                && request.path == rollout::vectors::PATH
                && !multipart::is_form(&request.content_type) =>
        {
            Box::pin(vectors::look(edge, caller, body, chosen, recipient, record)).await
        }
        Protocol::Chat | Protocol::PassThrough(_) | Protocol::Realtime(_) => Ok(Looked::Miss(Miss::Uncached)),
    }
}

impl Miss<'_> {
    /// Vectors of two versions must not be mixed, so another one gets all inputs. Returns their size if only a part of
    /// them was admitted.
    pub(crate) fn attempts_failed(
        &mut self,
        inference: &mut Inference<'_>,
        recipient: &mut Recipient<'_>,
    ) -> Option<Size> {
        let Self::Vectors(miss) = self else { return None };
        let whole_size = miss.whole_size;
        inference.body = miss.whole.clone();
        recipient.tap = None;
        *self = Self::Uncached;
        whole_size
    }

    /// Stores the response that has been delivered, and then sends its end.
    pub(crate) async fn store(
        self,
        admitted: &Admitted,
        recipient: &mut Recipient<'_>,
        record: &mut Record<'_>,
    ) -> Result<(), Stop> {
        match self {
            Self::Uncached => Ok(()),
            Self::Chat(miss) => Box::pin(miss.finish(admitted, recipient, record)).await,
            Self::Vectors(miss) => Box::pin(miss.finish(admitted, recipient, record)).await,
        }
    }
}

impl<'a> Visit<'a> {
    /// `None` if the request may not use the cache.
    fn begin(edge: &'a Edge, caller: &'a Authorized, recipient: &mut Recipient<'_>) -> Option<Self> {
        let (lifetime, stamp) = caller.cache_in(&edge.region)?;
        let header = match caller.origin.line() {
            Some(line) => line.cache_control().map(str::as_bytes),
            None => recipient.client().and_then(|client| client.header("cache-control")),
        };
        let directives = Some(Directives::parse(header.unwrap_or_default())).filter(|it| it.may_store)?;
        Some(Self { edge, caller, owner: (caller.tenant.clone(), stamp), lifetime, directives, flight: None })
    }

    /// All that a response depends on besides its body. `None` if a guard might let it pass unchecked.
    fn scope(&self, admitted: &Admitted, path: &str) -> Option<Scope> {
        let (Self { edge, caller, owner: (tenant, stamp), .. }, mut scope) = (self, Scope::default());
        let subject = caller.subject.as_ref().map_or(&[][..], |subject| &subject.id.0);
        let [of_tenant, of_policy] = stamp.map(|revision| revision.0.to_le_bytes());
        let (model, version) = (admitted.name().as_str().as_bytes(), &admitted.version.digest()[..]);
        admitted.adapter.iter().for_each(|adapter| scope.add(adapter.version.digest()));
        let api = [u8::from(admitted.is_translated)];
        for part in [
            tenant.as_str().as_bytes(),
            &of_tenant,
            &of_policy,
            subject,
            model,
            version,
            path.as_bytes(),
            &api,
        ] {
            scope.add(part);
        }
        scope.add(&edge.model_identity(&admitted.model, admitted.version).to_le_bytes());
        if caller.is_guarded(&edge.region) {
            let table = edge.routing_table().ok()?;
            for known in caller.guards(&edge.region)? {
                let (guard, model) = (&known.guard, known.guard.model.as_ref());
                let blocks = [guard.input, guard.output].contains(&GuardMode::Block);
                (!(blocks && model.is_some() && guard.on_failure == OnFailure::Allow)).then_some(())?;
                let version = model.and_then(|model| Some(table.models.get(model)?.version));
                scope.add(format!("{} {version:?}", known.scope()).as_bytes());
                if let Some((model, version)) = model.zip(version) {
                    scope.add(&edge.model_identity(model, version).to_le_bytes());
                }
            }
        }
        Some(scope)
    }

    fn get(&self, key: &Key) -> Option<Arc<Cached>> {
        let age_max = self.directives.age_max?.min(self.lifetime);
        self.edge.cache.get(key).filter(|cached| self.age(cached) < age_max)
    }

    /// Any edge can delete the results of a job, so only its store knows whether their copies may still be used.
    async fn may_use_results_of(&self, job: &Item) -> bool {
        if self.caller.origin.line().is_some_and(|line| *line.item == *job) {
            return true;
        }
        let has_results = async {
            for store in self.edge.stores.of_region(&job.id.region) {
                if matches!(store.has_results(job).await, Ok(true)) {
                    return true;
                }
            }
            false
        };
        tokio::time::timeout(STORE_WAIT_MAX, has_results).await == Ok(true)
    }

    fn entry(&self, content: Content) -> Arc<Cached> {
        let job = self.caller.origin.line().map(|line| line.item.clone());
        Arc::new(Cached { content, job, stored: self.edge.clock.now() })
    }

    fn put(&self, key: Key, content: Content) -> Arc<Cached> {
        let cached = self.entry(content);
        self.edge.cache.put(&self.owner, key, cached.clone(), cached.stored + self.lifetime);
        cached
    }

    fn age(&self, cached: &Cached) -> Duration {
        self.edge.clock.now().since(cached.stored)
    }

    /// Waits while an equal request is running. If there is none, equal ones wait for this one from now on.
    async fn take_turn(
        &mut self,
        key: Key,
        recipient: &mut Recipient<'_>,
        mut keep_alive: KeepAlive,
    ) -> Result<(), ClientGone> {
        // If the first one fails or its client leaves, a second takes over. After that, each goes its own way.
        for _ in (0..2).filter(|_| self.directives.age_max.is_some()) {
            let mut landing = match self.edge.cache.lead(key) {
                Ok(flight) => {
                    self.flight = Some(flight);
                    break;
                }
                Err(landing) => landing,
            };
            let landed = pin!(tokio::time::timeout(WAIT_MAX, landing.changed()));
            if !matches!(keep_alive.during(recipient, landed).await?, Ok(Err(_))) {
                break;
            }
        }
        Ok(())
    }

    /// Tells the equal requests that wait for this one that it has its response.
    fn wake_waiting(&mut self) {
        if let Some(flight) = self.flight.take() {
            flight.land();
        }
    }

    /// Admits a request that the cache answers whole, and sends the headers.
    async fn admit_hit(
        &self,
        chosen: &mut Chosen,
        (saved_tokens, age): (u64, Duration),
        recipient: &mut Recipient<'_>,
        record: &mut Record<'_>,
    ) -> Result<(), Stop> {
        chosen.saved_tokens = Some(saved_tokens);
        chosen.admit_hit(self.edge, recipient, self.caller, record).await?;
        self.count_saved(saved_tokens, age);
        tell(self.edge, recipient, HIT).await?;
        recipient.tell("age", &age.as_secs().to_string()).await?;
        if chosen.admitted.plan.is_some() {
            fix_version(self.edge, recipient, &chosen.admitted, record).await?;
        }
        Ok(())
    }

    fn count_saved(&self, saved_tokens: u64, age: Duration) {
        self.edge.metrics.cache_saved_tokens.inc_by(saved_tokens);
        self.caller.decision.add(Event::Cached { saved_tokens, age_seconds: age.as_secs() });
    }
}

impl Edge {
    /// Erases the cached responses that may no longer be used. Never returns.
    pub(crate) async fn keep_sweeping_cache(self: Arc<Self>) {
        loop {
            tokio::time::sleep(SWEEP_EVERY).await;
            let edge = self.clone();
            let sweep = move || {
                edge.cache
                    .sweep(|(tenant, stamp)| edge.tenants.stamp(tenant) == Some(*stamp), edge.clock.now());
            };
            let _ = tokio::task::spawn_blocking(sweep).await;
        }
    }
}

/// Whether the version in the key has made the whole response.
fn is_as_asked(version: ModelVersion, admitted: &Admitted, record: &Record<'_>) -> bool {
    let has_turned = admitted.plan.as_ref().is_some_and(|plan| plan.has_turned);
    record.ended() == Ended::Complete && admitted.version == version && !has_turned
}

/// Sends the end of a response that has missed the cache. The relay has recorded it as sent.
async fn send_end(recipient: &mut Recipient<'_>, record: &mut Record<'_>) -> Result<(), Stop> {
    let sent = recipient.send_held_end(record.request_id()).await;
    if sent.is_err() && record.ended() == Ended::Complete {
        record.delivered(record.so_far(), Ended::ClientGone);
    }
    Ok(sent?)
}

/// Tells the client that its request may not use the cache.
async fn bypass(edge: &Edge, recipient: &mut Recipient<'_>) -> Result<Looked<'static>, Stop> {
    tell(edge, recipient, BYPASS).await?;
    Ok(Looked::Miss(Miss::Uncached))
}

/// The label of the metric, and `cache-status` as in RFC 9211.
type Status = (&'static str, &'static str);

async fn tell(
    edge: &Edge,
    recipient: &mut Recipient<'_>,
    (outcome, status): Status,
) -> Result<(), ClientGone> {
    edge.metrics.cache_requests.with_label_values(&[outcome]).inc();
    recipient.tell("cache-status", status).await
}

const HIT: Status = ("hit", "rhumb; hit");
const PARTIAL: Status = ("partial", "rhumb; fwd=partial");
const MISS: Status = ("miss", "rhumb; fwd=miss");
const BYPASS: Status = ("bypass", "rhumb; fwd=bypass");
/// SDKs give up after ten minutes, so a request that has waited in vain still has time.
const WAIT_MAX: Duration = Duration::from_secs(240);
const SWEEP_EVERY: Duration = Duration::from_secs(2);
/// A store that is down must not hold up a request that servers can answer.
const STORE_WAIT_MAX: Duration = Duration::from_secs(1);
