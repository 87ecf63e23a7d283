//! Keeps the routing decisions of the latest requests and their results, for `rhumb request`.
//!
//! Steps are kept as values; they are turned into JSON only when an operator asks for a request.

mod troubled;

use crate::base::outcome::Cause;
use crate::base::trace_context::Context;
use parking_lot::Mutex;
use routing::Prediction;
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;
use troubled::Troubled;
pub(crate) use types::admin::request::{Ending, Event};
use types::admin::request::{Filter, RequestTrace, Step};
use types::admin::route::Predicted;
use types::{
    ApiKey, IssuerName, ModelName, ModelVersion, NodeKey, Principal, RequestId, SubjectId, TenantName,
    UnixMs, VersionName,
};

/// The latest requests of one edge. Those without a valid key are only among the troubled ones: unauthenticated clients
/// must not push others out.
#[derive(Debug, Default)]
pub(crate) struct DecisionLog {
    ring: Mutex<VecDeque<Arc<Decision>>>,
    troubled: Mutex<Troubled>,
    /// How many steps are held, by requests in the ring and by those that left it but are still running.
    steps: Arc<AtomicUsize>,
}

/// The decisions for one request.
#[derive(Debug)]
pub(crate) struct Decision {
    id: RequestId,
    began: Instant,
    pub(crate) began_unix_ms: UnixMs,
    /// `None` if its key belongs to no tenant.
    pub(crate) tenant: Option<TenantName>,
    sent_by: SentBy,
    /// `None` unless this edge exports traces.
    pub(crate) context: Option<Context>,
    progress: Mutex<Progress>,
    steps: Arc<AtomicUsize>,
}

/// Who has sent a request, as far as that is proven.
#[derive(Debug, Default)]
pub(crate) struct SentBy {
    pub(crate) principal: Option<Principal>,
    pub(crate) issuer: Option<IssuerName>,
    /// Only this log keeps it.
    pub(crate) client: Option<SocketAddr>,
    /// The digits of the job whose line the request is. They explain it too.
    pub(crate) job: Option<RequestId>,
}

#[derive(Debug, Default)]
struct Progress {
    model: Option<ModelName>,
    version: Option<ModelVersion>,
    version_name: Option<VersionName>,
    response_id: Option<Box<str>>,
    steps: Vec<Step>,
    steps_left_out: u32,
    ended: Option<Ending>,
    attempts: u32,
    is_traced: bool,
}

impl DecisionLog {
    pub(crate) fn begin(
        &self,
        id: RequestId,
        tenant: TenantName,
        sent_by: SentBy,
        began_unix_ms: UnixMs,
        context: Option<Context>,
    ) -> Arc<Decision> {
        let decision = Arc::new(Decision {
            id,
            began: Instant::now(),
            began_unix_ms,
            tenant: Some(tenant),
            sent_by,
            context,
            progress: Mutex::default(),
            steps: self.steps.clone(),
        });
        let mut ring = self.ring.lock();
        ring.push_back(decision.clone());
        if ring.len() > REQUESTS_MAX {
            ring.pop_front();
        }
        // Bounded, since a request that is still running frees its steps only later.
        for _ in 0..OLDEST_AT_ONCE {
            if self.steps.load(Relaxed) <= STEPS_MAX {
                break;
            }
            ring.pop_front();
        }
        drop(ring);
        decision
    }

    /// JSON of one request, or of the latest one of a job; `edge` is the name of this edge.
    pub(crate) fn explain(&self, id: RequestId, edge: &str) -> Option<String> {
        self.explain_latest(|it| it.id == id || it.sent_by.job == Some(id), edge)
    }

    /// The same by the id that a server has given its response.
    pub(crate) fn explain_response(&self, id: &str, edge: &str) -> Option<String> {
        self.explain_latest(|it| it.progress.lock().response_id.as_deref() == Some(id), edge)
    }

    fn explain_latest(&self, is_meant: impl Fn(&Decision) -> bool, edge: &str) -> Option<String> {
        let found = self.ring.lock().iter().rfind(|it| is_meant(it)).cloned();
        let found = found.or_else(|| self.troubled.lock().all().find(|it| is_meant(it)).cloned());
        found.map(|decision| proto::json::text(&decision.explained(edge)))
    }

    /// An entry for a request that has ended before its key was accepted. It is in no list until it is kept as troubled.
    pub(crate) fn unauthenticated(
        &self,
        id: RequestId,
        tenant: Option<TenantName>,
        sent_by: SentBy,
        began_unix_ms: UnixMs,
    ) -> Arc<Decision> {
        let (began, progress, steps) = (Instant::now(), Mutex::default(), self.steps.clone());
        Arc::new(Decision { id, began, began_unix_ms, tenant, sent_by, context: None, progress, steps })
    }

    /// Keeps a request that has failed, was slow or needed a second attempt.
    pub(crate) fn keep_troubled(&self, decision: Arc<Decision>, cause: Option<Cause>) {
        self.troubled.lock().keep(decision, cause);
    }

    /// The latest that match, without other steps than those of guards. It takes milliseconds. `subjects` are those that the
    /// filter's subject may mean.
    pub(crate) fn list(&self, filter: &Filter, subjects: &[SubjectId], edge: &str) -> Vec<RequestTrace> {
        let mut all = Vec::from_iter(self.troubled.lock().all().cloned());
        if filter.only.is_none() {
            all.extend(self.ring.lock().iter().cloned());
            all.sort_unstable_by_key(Arc::as_ptr);
            all.dedup_by_key(|decision| Arc::as_ptr(decision));
        }
        if filter.subject.is_some() {
            all.retain(|it| {
                it.sent_by.principal.and_then(|it| it.subject).is_some_and(|it| subjects.contains(&it))
            });
        }
        all.sort_unstable_by_key(|decision| std::cmp::Reverse(decision.began));
        filter.select(all.iter().map(|decision| decision.listed(&decision.progress.lock(), edge)))
    }
}

impl Decision {
    /// For a request that no client can ask about.
    pub(crate) fn unlisted(tenant: TenantName) -> Self {
        let id = RequestId::from_random([0; 16]);
        let (progress, steps) = Default::default();
        Self {
            id,
            began: Instant::now(),
            began_unix_ms: UnixMs(0),
            tenant: Some(tenant),
            sent_by: SentBy::default(),
            context: None,
            progress,
            steps,
        }
    }

    /// Notes the id in the first bytes that a server has sent.
    pub(crate) fn response_began(&self, start: &[u8]) {
        self.progress.lock().response_id = stock::response_id::find(start);
    }

    /// The guard that had this outcome last, and whether that was for the input.
    pub(crate) fn last_guard(&self, wanted: &str) -> Option<(String, bool)> {
        self.progress.lock().steps.iter().rev().find_map(|step| match &step.event {
            Event::Guarded { guard, of, outcome, .. } if outcome == wanted => {
                Some((guard.clone(), of == "input"))
            }
            _ => None,
        })
    }

    pub(crate) fn add(&self, event: Event) {
        let at_us = u64::try_from(self.began.elapsed().as_micros()).unwrap_or(u64::MAX);
        let mut progress = self.progress.lock();
        progress.attempts += u32::from(matches!(event, Event::Sent { .. }));
        if progress.steps.len() < STEPS_OF_ONE_MAX {
            progress.steps.push(Step { at_us, event });
            self.steps.fetch_add(1, Relaxed);
        } else {
            progress.steps_left_out += 1;
        }
    }

    /// The node of the latest attempt.
    pub(crate) fn last_node(&self) -> Option<NodeKey> {
        self.progress.lock().steps.iter().rev().find_map(|step| match &step.event {
            Event::Sent { node, .. } => Some(node.clone()),
            _ => None,
        })
    }

    /// The node that has responded last.
    pub(crate) fn responding_node(&self) -> Option<NodeKey> {
        nodes(&self.progress.lock().steps).pop()
    }

    pub(crate) fn version_chosen(&self, model: ModelName, version: ModelVersion, name: Option<VersionName>) {
        let mut progress = self.progress.lock();
        (progress.model, progress.version, progress.version_name) = (Some(model), Some(version), name);
    }

    /// Notes the model of a request that gets no version. A client may have sent its key in that place.
    pub(crate) fn model_refused(&self, model: &str) {
        self.progress.lock().model = model.parse().ok().filter(|_| ApiKey::parse(model).is_err());
    }

    /// Returns the number of attempts, for all models that were tried.
    pub(crate) fn ended(&self, ending: Ending) -> u32 {
        let mut progress = self.progress.lock();
        progress.ended = Some(ending);
        progress.attempts
    }

    pub(crate) fn step_count(&self) -> u32 {
        self.progress.lock().steps.len() as u32
    }

    pub(crate) fn traced(&self) {
        self.progress.lock().is_traced = true;
    }

    pub(crate) fn explained(&self, edge: &str) -> RequestTrace {
        let progress = self.progress.lock();
        RequestTrace { steps: progress.steps.clone(), ..self.listed(&progress, edge) }
    }

    fn listed(&self, progress: &Progress, edge: &str) -> RequestTrace {
        RequestTrace {
            id: self.id.to_string(),
            edge: edge.to_owned(),
            tenant: self.tenant.clone(),
            key: self.sent_by.principal.map(|it| it.key),
            subject: self.sent_by.principal.and_then(|it| it.subject),
            issuer: self.sent_by.issuer.clone(),
            address: self.sent_by.client.map(|it| it.ip().to_canonical()),
            response_id: progress.response_id.as_deref().map(str::to_owned),
            model: progress.model.clone(),
            trace_id: self.context.filter(|_| progress.is_traced).map(|context| context.trace_id()),
            version: progress.version.map(|version| version.to_string()),
            version_name: progress.version_name.clone(),
            began_unix_ms: self.began_unix_ms,
            nodes: nodes(&progress.steps),
            steps: progress
                .steps
                .iter()
                .filter(|it| matches!(it.event, Event::Guarded { .. } | Event::Cached { .. }))
                .cloned()
                .collect(),
            steps_left_out: progress.steps_left_out,
            ended: progress.ended.clone(),
        }
    }
}

/// The nodes that got an attempt, with the one that responded last at the end.
fn nodes(steps: &[Step]) -> Vec<NodeKey> {
    let responded = steps.iter().rev().find_map(|step| match step.event {
        Event::Began { attempt, .. } => Some(attempt),
        _ => None,
    });
    let mut sent = Vec::from_iter(steps.iter().filter_map(|step| match &step.event {
        Event::Sent { attempt, node, .. } => Some((Some(*attempt) == responded, node)),
        _ => None,
    }));
    sent.sort_by_key(|(has_responded, _)| *has_responded);
    sent.into_iter().map(|(_, node)| node.clone()).collect()
}

pub(crate) fn predicted(prediction: Prediction) -> Predicted {
    let total_us = prediction.total_us();
    let Prediction { rtt_us, queue_us, slot_us, prefill_us, memory_us } = prediction;
    Predicted { rtt_us, queue_us, slot_us, prefill_us, memory_us, total_us }
}

impl Drop for Decision {
    fn drop(&mut self) {
        let steps = self.progress.get_mut().steps.len();
        self.steps.fetch_sub(steps, Relaxed);
    }
}

/// A few minutes' worth on a busy edge.
const REQUESTS_MAX: usize = 10_000;
/// About 20 MiB, at 200 bytes or so each. A request without failures has two steps.
const STEPS_MAX: usize = 100_000;
/// Three attempts and two resumes take a dozen.
const STEPS_OF_ONE_MAX: usize = 64;
/// Twice as many as one request can add, so that the ring shrinks faster than it grows, and no request pays for many.
const OLDEST_AT_ONCE: usize = 2 * STEPS_OF_ONE_MAX;

#[cfg(test)]
mod tests {
    use super::*;

    const EDGE: &str = "us-east/e1";

    fn id(number: u64) -> RequestId {
        let mut bytes = [0; 16];
        bytes[..8].copy_from_slice(&number.to_le_bytes());
        RequestId::from_random(bytes)
    }

    fn begin(log: &DecisionLog, number: u64) -> Arc<Decision> {
        log.begin(id(number), "acme".parse().unwrap(), SentBy::default(), UnixMs(7), None)
    }

    #[test]
    fn a_request_can_be_explained_while_it_runs_and_after() {
        let log = DecisionLog::default();
        let decision = begin(&log, 1);
        decision.add(Event::Failed { attempt: 1, why: "dead".to_owned() });
        let page = |log: &DecisionLog| -> serde_json::Value {
            serde_json::from_str(&log.explain(id(1), EDGE).unwrap()).unwrap()
        };
        let running = page(&log);
        assert_eq!((running["tenant"].as_str(), &running["ended"]), (Some("acme"), &serde_json::Value::Null));
        assert_eq!(
            (&running["steps"][0]["what"], &running["steps"][0]["why"]),
            (&"failed".into(), &"dead".into())
        );
        decision.ended(Ending {
            ended: "complete".into(),
            status: Some(200),
            attempts: 2,
            prompt_tokens: 3,
            completion_tokens: 4,
            first_token_ms: None,
            duration_ms: 5,
            ..Ending::default()
        });
        drop(decision);
        assert_eq!(page(&log)["ended"]["ended"], "complete");
        assert_eq!(log.explain(id(2), EDGE), None);
    }

    #[test]
    fn only_the_latest_requests_are_kept() {
        let log = DecisionLog::default();
        (0..=REQUESTS_MAX as u64).for_each(|number| drop(begin(&log, number)));
        assert_eq!(log.explain(id(0), EDGE), None);
        assert!(log.explain(id(1), EDGE).is_some() && log.explain(id(REQUESTS_MAX as u64), EDGE).is_some());
    }

    #[test]
    fn floods_of_failures_push_out_only_their_own_kind() {
        let log = DecisionLog::default();
        let fail = |number: u64, tenant: Option<&str>, cause| {
            let decision = log.unauthenticated(
                id(number),
                tenant.map(|it| it.parse().unwrap()),
                SentBy::default(),
                UnixMs(number),
            );
            log.keep_troubled(decision, Some(cause));
        };
        fail(0, Some("acme"), Cause::NoCapacity);
        fail(1, Some("globex"), Cause::RateLimit);
        let flood = 2..3 * troubled::TROUBLED_MAX as u64;
        flood.clone().step_by(2).for_each(|number| fail(number, None, Cause::InvalidKey));
        flood.clone().skip(1).step_by(2).for_each(|number| fail(number, Some("acme"), Cause::RateLimit));
        let is_kept = |number| log.explain(id(number), EDGE).is_some();
        assert_eq!(
            [0, 1, 2, 3, flood.end - 2, flood.end - 1].map(is_kept),
            [true, true, false, false, true, true]
        );
        assert_eq!(log.troubled.lock().all().count(), troubled::TROUBLED_MAX);
    }

    #[test]
    fn requests_with_many_steps_push_out_more() {
        let log = DecisionLog::default();
        for number in 0..2 * (STEPS_MAX / STEPS_OF_ONE_MAX) as u64 {
            let decision = begin(&log, number);
            (0..STEPS_OF_ONE_MAX + 3).for_each(|_| decision.add(Event::FalseAlarm));
        }
        assert!(log.steps.load(Relaxed) <= STEPS_MAX + STEPS_OF_ONE_MAX);
        let page = log.explain(id(2 * (STEPS_MAX / STEPS_OF_ONE_MAX) as u64 - 1), EDGE).unwrap();
        assert!(page.contains(r#""steps_left_out":3"#));
        drop(log);
    }
}
