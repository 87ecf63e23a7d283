//! Attempts that need more than their server: a prefill server, or an adapter that its agent has yet to load. After a
//! setback the same server is asked again. That is still one attempt, with one bill.

use super::server::unsuitable;
use super::{Attempt, Failed, Head, NodeFailed, Setback};
use crate::base::decision_log::Event;
use crate::base::demand::Counted;
use crate::base::servers::Server;
use crate::steps::attempts::pair::{Away, Pair};
use crate::steps::attempts::route_request;
use crate::steps::attempts::untried_adapter::ADAPTER_OVERDUE_AFTER;
use crate::steps::response::stream::Stream;
use routing::prefill::{self, Decode, NoPrefill};
use routing::results::{RequestResult, Times};
use routing::{Family, Outcome, Purpose};
use std::sync::Arc;
use std::time::{Duration, Instant};
use stock::hosted::{CANNOT_LOAD_ADAPTER, LOADS_ADAPTER};
use telemetry::dependency::{Service, Tries};
use types::admin::adapters::AdapterState;
use types::{Engine, NodeKey};

impl<'a> Attempt<'a> {
    /// Each time that the server is asked, it has as long for its first token as `deadline` leaves now.
    pub(super) async fn ask_after_setbacks(
        &self,
        server: &Arc<Server>,
        deadline: Instant,
    ) -> Result<(Box<Stream>, Head), Failed> {
        let (edge, began) = (self.lease.edge, Instant::now());
        if self.admitted.adapter.is_some() && self.lease.entry.via.is_none() {
            return Err(unsuitable("only servers under a region agent load adapters".to_owned()));
        }
        // The prefill servers that have failed, and what that means for them if the request succeeds after all.
        let (mut tried, mut outcomes, mut loading) = (Vec::new(), Vec::new(), None);
        let mut is_overdue = false;
        let asked = loop {
            let may_pair = tried.is_empty() || server.is_dependent() && tried.len() < PREFILL_TRIES_MAX;
            let (pair, sent) = (may_pair.then(|| self.pair(server, &tried)).flatten(), Instant::now());
            if pair.is_none() && server.is_dependent() {
                // Once a probe has shown why, the request waits like one for a replica that starts.
                if self.number > 1 {
                    tokio::time::sleep(PROBE_SHOWS_IN).await;
                }
                break Err(unsuitable("no prefill server of its zone and version works".to_owned()));
            }
            let mut asked =
                self.ask_once(server, pair.as_ref(), sent + deadline.saturating_duration_since(began)).await;
            let setback =
                if let Err(Failed::Node(failed)) = &mut asked { failed.setback.take() } else { None };
            match (setback, pair) {
                (Some(Setback::Prefill(failed)), Some(pair)) => {
                    self.note_prefill(&pair.key, sent.elapsed(), Some(failed.why));
                    // The failure may quote a server, and that may quote the prompt.
                    self.report(
                        Service::PrefillHandsOver,
                        Tries::BAD,
                        &format!("the last from {} failed", pair.key),
                    );
                    if failed.outcome == Outcome::Failed {
                        edge.health().note_result(&pair.key, RequestResult::Failed, edge.clock.now());
                        edge.health().note_error(&pair.key, None, edge.clock.now());
                    }
                    tried.push(pair.key.clone());
                    outcomes.push(failed.outcome);
                }
                (Some(Setback::Adapter), _) if began.elapsed() < self.adapter_wait_max() => {
                    loading.get_or_insert_with(|| {
                        self.decision.add(Event::LoadsAdapter { attempt: self.number });
                        let detail = format!("{}: {LOADS_ADAPTER}", self.lease.node);
                        edge.adapter_states.lock().set(
                            self.admitted.name(),
                            AdapterState::Loading,
                            &detail,
                            edge.clock.now(),
                        );
                        Away::new(edge, &self.lease.node)
                    });
                    if !is_overdue && began.elapsed() > ADAPTER_OVERDUE_AFTER {
                        is_overdue = true;
                        self.report(
                            Service::AdapterLoads,
                            Tries::BAD,
                            &format!("{}: {LOADS_ADAPTER}", self.lease.node),
                        );
                    }
                    tokio::time::sleep(ASK_AGAIN_AFTER).await;
                }
                (setback, pair) => {
                    if asked.is_ok() {
                        self.note_prompt_time(pair.as_ref(), sent);
                    }
                    if let Err(Failed::Node(failed)) = &mut asked {
                        failed.setback = setback;
                    } else if let Some((pair, took)) = pair.as_ref().and_then(|it| Some((it, it.took.get()?)))
                    {
                        self.note_prefill(&pair.key, *took, None);
                        self.report_handover(&pair.key, server, sent);
                        tried.push(pair.key.clone());
                        outcomes.push(Outcome::Served);
                    }
                    break asked.map(|(stream, head)| {
                        (stream, Head { is_paired: outcomes.contains(&Outcome::Served), ..head })
                    });
                }
            }
        };
        for (key, outcome) in tried.iter().zip(outcomes).filter(|_| asked.is_ok()) {
            edge.health().settled(key, outcome, edge.clock.now());
        }
        if self.admitted.adapter.is_some() {
            self.note_adapter_state(asked.as_ref().err());
            match &asked {
                Ok(_) => self.report(Service::AdapterLoads, Tries::GOOD, ""),
                Err(Failed::Node(failed)) if failed.is_about_adapter() && !is_overdue => {
                    self.report(
                        Service::AdapterLoads,
                        Tries::BAD,
                        &format!("{}: {}", self.lease.node, failed.reason),
                    );
                }
                Err(_) => {}
            }
        }
        asked
    }

    /// Tells routing how long the prompt has taken at the server that has computed it.
    fn note_prompt_time(&self, pair: Option<&Pair<'_>>, sent: Instant) {
        let Some(prompt) = self.prompt else { return };
        let (node, tokens, took) = match pair {
            Some(pair) => (&pair.key, pair.uncached_tokens, pair.took.get().copied()),
            // The time would include the whole response, a replay or the wait for a slot.
            None if !self.admitted.stream || self.interrupted.is_some() || !prompt.queue.is_zero() => return,
            None => (&self.lease.node, prompt.uncached_tokens, Some(sent.elapsed())),
        };
        if let Some(took) = took {
            let edge = self.lease.edge;
            edge.health().prompt_computed(node, tokens, edge.clock.at(sent)..edge.clock.at(sent + took));
        }
    }

    fn note_adapter_state(&self, failure: Option<&Failed>) {
        let (state, detail) = match failure {
            None => (AdapterState::Ready, String::new()),
            Some(Failed::Node(failed)) if failed.is_about_adapter() => {
                let state =
                    if failed.setback.is_some() { AdapterState::Loading } else { AdapterState::Failed };
                (state, format!("{}: {}", self.lease.node, failed.reason))
            }
            Some(_) => return,
        };
        let edge = self.lease.edge;
        edge.adapter_states.lock().set(self.admitted.name(), state, &detail, edge.clock.now());
    }

    fn report(&self, service: Service, tries: Tries, why: &str) {
        let admitted = self.admitted;
        if !admitted.origin.is_edge() {
            let model = if service == Service::AdapterLoads { admitted.name() } else { &admitted.model };
            let tenant = std::slice::from_ref(&admitted.tenant);
            self.lease.edge.telemetry.lock().dependencies.add(service, model.as_str(), tries, tenant, why);
        }
    }

    fn report_handover(&self, prefill: &NodeKey, decode: &Server, sent: Instant) {
        let clock = self.lease.edge.clock;
        let fate = decode.facts().transfers.note_handover(clock.at(sent), clock.now());
        let result =
            if fate.is_ok() { RequestResult::Completed(Times::default()) } else { RequestResult::Failed };
        self.lease.edge.health().note_result(prefill, result, clock.now());
        match fate {
            Ok(()) => self.report(Service::PrefillHandsOver, Tries::GOOD, ""),
            Err(why) => {
                self.report(Service::PrefillHandsOver, Tries::BAD, &format!("{} {why}", self.lease.node));
            }
        }
    }

    /// `None` if the server is to compute the prompt itself.
    fn pair(&self, server: &Server, tried: &[NodeKey]) -> Option<Pair<'a>> {
        let (admitted, lease, prompt) = (self.admitted, &self.lease, self.prompt?);
        let is_wanted = match server.run()?.listing.engine? {
            Engine::Vllm => prompt.is_long,
            Engine::Sglang => true,
            Engine::LlamaCpp => false,
        };
        // A replica from before the deployment had prefill replicas has no connector.
        if !is_wanted || lease.entry.is_planned && server.config.role.is_none() {
            return None;
        }
        let (edge, counted) = (lease.edge, self.count_prefill());
        let (mut health, now) = (edge.health(), edge.clock.now());
        let table = edge.routing_table().ok()?;
        let decode =
            Decode { node: &lease.node, is_dependent: server.is_dependent(), alone_us: prompt.alone_us };
        let request = route_request(admitted, None, prompt.tokens, tried, Purpose::First, Family::default());
        let (key, cost) = match prefill::choose(&table, &mut health, decode, request, now, fastrand::u64(..))
        {
            Ok(chosen) => chosen,
            Err(NoPrefill::Slower) => {
                edge.metrics.prefills.with_label_values(&["slower"]).inc();
                return None;
            }
            Err(NoPrefill::NoServer) => {
                edge.metrics.prefills.with_label_values(&["no-server"]).inc();
                drop(health);
                self.report(Service::PrefillHandsOver, Tries::BAD, "");
                return None;
            }
        };
        let mut pair = Pair::new(edge, key.clone(), table.nodes.get(&key)?.clone())?;
        (pair.adapter, pair.queue) = (admitted.adapter.as_ref().map(|it| it.version), prompt.queue);
        pair.uncached_tokens = cost.uncached_tokens();
        *pair.booking.get_mut() = Some((health.begin(&key, cost, now), counted));
        Some(pair)
    }

    /// The prompt is demand for prefill replicas in its server's region, whether or not there is one.
    fn count_prefill(&self) -> Option<Counted> {
        let (admitted, edge) = (self.admitted, self.lease.edge);
        admitted.counted.as_ref().and(admitted.hold)?;
        let model = *edge.routing_table().ok()?.models.get(&admitted.model)?;
        // Replicas that are being replaced are in the pools of the deployed version.
        let is_former = model.former == Some(admitted.version) && !model.is_former_kept;
        let version = if is_former { model.version } else { admitted.version }.for_prefill();
        let regions =
            if admitted.origin.is_demand() { std::slice::from_ref(&self.lease.node.region) } else { &[] };
        Some(edge.flows.count(&admitted.model, Some(version), Some(regions), admitted.priority))
    }

    fn note_prefill(&self, node: &NodeKey, took: Duration, failure: Option<String>) {
        let outcome = if failure.is_some() { "failed" } else { "handed-over" };
        self.lease.edge.metrics.prefills.with_label_values(&[outcome]).inc();
        self.decision.add(Event::Prefill {
            attempt: self.number,
            node: node.clone(),
            outcome: outcome.into(),
            took_us: took.as_micros() as u64,
            why: failure.unwrap_or_default(),
        });
    }

    /// As long as for a replica. A client that is reading a response expects it to go on.
    fn adapter_wait_max(&self) -> Duration {
        let hold = self.admitted.hold.unwrap_or_default().max(ADAPTER_WAIT_MIN);
        if self.interrupted.is_some() { self.admitted.waits.stall } else { hold }
    }
}

impl NodeFailed {
    /// Whether the node works, and lacks only the request's adapter.
    pub(crate) fn is_about_adapter(&self) -> bool {
        matches!(self.setback, Some(Setback::Adapter)) || self.reason.starts_with(CANNOT_LOAD_ADAPTER)
    }
}

const PREFILL_TRIES_MAX: usize = 3;
const PROBE_SHOWS_IN: Duration = Duration::from_millis(400);
/// The agent has held the request for a while already.
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(20);
/// Most adapters load within this time, even if nobody would wait for a replica.
const ADAPTER_WAIT_MIN: Duration = Duration::from_secs(2);
