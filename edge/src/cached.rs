//! Answers a request from the response cache, or lets its response be stored there: a [`chat`], or the [`vectors`] of
//! embeddings. This file has what both share.
//!
//! A hit is not checked by guards again. Its key has them, so they have passed the same text before.

pub(crate) mod chat;
pub(crate) mod vectors;

use crate::Edge;
use crate::admit::Chosen;
use crate::admitted::Admitted;
use crate::decision_log::{Decision, Event};
use crate::network::client::ClientGone;
use crate::outcome::Ended;
use crate::recipient::Recipient;
use crate::refusal::stop::Stop;
use crate::relay::fix_version;
use crate::relay::keep_alive::KeepAlive;
use crate::request_record::Record;
use crate::response_cache::{Cached, Content, Flight, Owner};
use crate::tenant_table::Caller;
use cache::{Directives, Key, Scope};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use types::ModelVersion;
use types::intent::{GuardMode, OnFailure};

/// One request's use of the cache.
pub(crate) struct Visit<'a> {
    edge: &'a Edge,
    caller: &'a Caller,
    decision: &'a Decision,
    owner: Owner,
    lifetime: Duration,
    directives: Directives,
    /// Set while equal requests wait for this one.
    flight: Option<Flight<'a>>,
}

pub(crate) enum Looked<T> {
    /// The response has been sent.
    Hit,
    /// With what stores the response, if it may be stored.
    Miss(Option<Box<T>>),
}

impl<'a> Visit<'a> {
    /// `None` if the request may not use the cache.
    fn begin(
        edge: &'a Edge,
        caller: &'a Caller,
        decision: &'a Decision,
        recipient: &mut Recipient<'_>,
    ) -> Option<Self> {
        let (lifetime, stamp) = caller.cache_in(&edge.region)?;
        let header = match &caller.line {
            Some(line) => line.cache_control.as_deref().map(str::as_bytes),
            None => recipient.client().and_then(|client| client.header("cache-control")),
        };
        let directives = Some(Directives::parse(header.unwrap_or_default())).filter(|it| it.may_store)?;
        Some(Self {
            edge,
            caller,
            decision,
            owner: (caller.tenant.clone(), stamp),
            lifetime,
            directives,
            flight: None,
        })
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
        if caller.is_guarded(&edge.region) {
            let table = edge.routing_table().ok()?;
            for known in caller.guards(&edge.region)? {
                let (guard, model) = (&known.guard, known.guard.model.as_ref());
                let blocks = [guard.input, guard.output].contains(&GuardMode::Block);
                (!(blocks && model.is_some() && guard.on_failure == OnFailure::Allow)).then_some(())?;
                let version = model.and_then(|model| Some(table.models.get(model)?.version));
                scope.add(format!("{} {} {version:?}", guard.name, known.revision.0).as_bytes());
            }
        }
        Some(scope)
    }

    fn get(&self, key: &Key) -> Option<Arc<Cached>> {
        let age_max = self.directives.age_max?.min(self.lifetime);
        self.edge.cache.get(key).filter(|cached| self.age(cached) < age_max)
    }

    fn put(&self, key: Key, content: Content) -> Arc<Cached> {
        let cached = Arc::new(Cached { content, stored: self.edge.clock.now() });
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
        self.decision.add(Event::Cached { saved_tokens, age_seconds: age.as_secs() });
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
