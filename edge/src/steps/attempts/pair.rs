//! Sends one call to a prefill server and a decode server. `stock::prefill` writes the bodies.
//!
//! A failure that may be the prefill server's is [`Unanswered::Prefill`], and never counts against the decode server.

use crate::Edge;
use crate::base::alarm::sleep;
use crate::base::demand::Counted;
use crate::base::network::upstream::UpstreamError;
use crate::base::parse;
use crate::base::servers::Server;
use crate::process::probe::server::ServerProbe;
use crate::steps::attempts::ask::{Asked, Question, Unanswered, error_of};
use crate::steps::attempts::rejection::Rejection;
use crate::steps::response::stream::outcome_of;
use bytes::Bytes;
use openai::reply::ServerError;
use parking_lot::Mutex;
use routing::{InFlight, Node, NodeHealth, Outcome};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use stock::Call;
use stock::prefill::{self, Handover};
use types::error::chain;
use types::{Engine, ModelVersion, NodeKey};

/// The prefill server of a question.
pub(crate) struct Pair<'a> {
    edge: &'a Edge,
    pub(crate) key: NodeKey,
    node: Node,
    server: Arc<Server>,
    pub(crate) adapter: Option<ModelVersion>,
    /// How long the request is expected to wait at the decode server.
    pub(crate) queue: Duration,
    /// The part of the prompt that it probably has to compute.
    pub(crate) uncached_tokens: u64,
    /// Its load and its demand, until it has computed the prompt.
    pub(crate) booking: Mutex<Option<(InFlight, Option<Counted>)>>,
    is_used: AtomicBool,
    /// Set once it has computed the prompt.
    pub(crate) took: OnceLock<Duration>,
}

#[derive(Debug, thiserror::Error)]
#[error("{why}")]
pub(crate) struct PrefillFailed {
    pub(crate) why: String,
    /// For the prefill server, if the request then succeeds without it.
    pub(crate) outcome: Outcome,
}

/// While it lives, a request at the node waits for something else than that engine.
pub(crate) struct Away<'a>(&'a Edge, &'a NodeKey);

impl<'a> Pair<'a> {
    /// `None` unless the node is a server.
    pub(crate) fn new(edge: &'a Edge, key: NodeKey, node: Node) -> Option<Self> {
        let server = edge.servers.get(&key, &node.kind)?;
        let (adapter, queue, booking, is_used, took) = Default::default();
        Some(Self { edge, key, node, server, adapter, queue, uncached_tokens: 0, booking, is_used, took })
    }

    /// `body` is that of the call.
    pub(super) async fn send(
        &self,
        question: &Question<'_>,
        call: Call,
        body: Bytes,
    ) -> Result<Asked, Unanswered> {
        question.is_at_engine.inspect(|it| it.store(true, Relaxed));
        match self.check_alike(question).await? {
            Engine::Sglang => self.send_together(question, call, body).await,
            _ => self.send_in_turn(question, call, body).await,
        }
    }

    /// Returns the engine of both. A KV cache of other weights would give garbage, and no error.
    async fn check_alike(&self, question: &Question<'_>) -> Result<Engine, PrefillFailed> {
        let Self { edge, key, node, server, .. } = self;
        if server.run().is_none() {
            ServerProbe { edge, key, node, server }.run().await.map_err(|fault| blameless(fault.detail))?;
        }
        let [own, other] = [server, question.to.server].map(|server| {
            let run = server.run()?;
            run.listing.engine.zip(run.listing.weights(server.config.served_name(question.model)))
        });
        let alike = own.filter(|_| own == other).map(|(engine, _)| engine);
        alike.ok_or_else(|| blameless("it has another engine or other weights than the decode server"))
    }

    async fn send_in_turn(
        &self,
        question: &Question<'_>,
        mut call: Call,
        body: Bytes,
    ) -> Result<Asked, Unanswered> {
        let (shape, model) = (question.terms.shape, self.server.request_name(question.model, self.adapter));
        let request =
            parse::read(question.tenant, &body, move |body| prefill::for_vllm(body, shape, &model)).await;
        // A call in another dialect would need another handover.
        let Some(request) = request.filter(|_| !self.is_used.swap(true, Relaxed)) else {
            self.release(false, None);
            return question.exchange(call, Some(vec![body])).await;
        };
        let _away = Away::new(self.edge, question.to.key);
        let response = self.post(question, call.endpoint.path(), request).await.map_err(as_prefills)?;
        let handover = Handover::read(&response).map_err(failed)?;
        self.release(true, handover.prompt_tokens.map(|prompt| (prompt, handover.cached_tokens)));
        call.response.prefilled_elsewhere(handover.cached_tokens);
        let body = prefill::with_fields(&body, &handover.fields);
        tokio::select! {
            biased;
            asked = question.exchange(call, Some(body)) => match asked {
                Err(Unanswered::Error { error, .. }) => Err(failed(format!("the transfer failed: {error}")).into()),
                asked => asked,
            },
            late = self.until_transfer_is_late(question) => Err(late.into()),
        }
    }

    /// Each engine would wait minutes for the other, so the first failure ends both requests.
    async fn send_together(
        &self,
        question: &Question<'_>,
        call: Call,
        body: Bytes,
    ) -> Result<Asked, Unanswered> {
        let path = call.endpoint.path();
        let room = self.server.new_room(&self.node);
        let (model, decode) =
            (self.server.request_name(question.model, self.adapter), prefill::with_fields(&body, &room));
        let request =
            parse::read(question.tenant, &body, move |body| prefill::for_sglang(body, &model, &room)).await;
        let request = request.ok_or(stock::adapt::Uneditable)?;
        let (began, away) = (Instant::now(), Away::new(self.edge, question.to.key));
        let mut decoded = pin!(question.exchange(call, Some(decode)));
        let mut prefilled = pin!(self.post(question, path, request));
        let asked = tokio::select! {
            biased;
            prefilled = &mut prefilled => {
                match prefilled {
                    // The decode server would say the same.
                    Err(Unanswered::Error { error, .. }) if error.is_rejection() => {
                        return Err(Unanswered::Error { error, has_head: false, retry_after: None });
                    }
                    Err(full @ Unanswered::NoRoom(_)) => return Err(full),
                    Err(loading) if loading.is_loading_adapter() => return Err(loading),
                    other => drop(other.map_err(as_prefills)?),
                }
                self.release(true, None);
                drop(away);
                return decoded.await;
            }
            asked = &mut decoded => asked,
        };
        match asked {
            Ok(asked) => {
                self.took.get_or_init(|| began.elapsed());
                self.release(true, None);
                Ok(asked)
            }
            // It may only have noticed the loss of the prefill server first.
            Err(error @ Unanswered::Error { .. }) => {
                match tokio::time::timeout(LOSS_SHOWS_IN, prefilled).await {
                    Ok(Err(lost @ Unanswered::Upstream(_))) => Err(as_prefills(lost).into()),
                    _ => Err(error),
                }
            }
            Err(error) => Err(error),
        }
    }

    /// Returns the body of a response with status 200. A long prompt takes long, so only the server's health limits the
    /// wait, and the time for a first token.
    async fn post(
        &self,
        question: &Question<'_>,
        path: &str,
        request: Vec<u8>,
    ) -> Result<Vec<u8>, Unanswered> {
        let began = Instant::now();
        let left = question.left();
        let body = [question.counted(request)?];
        let posted = async {
            let mut sent =
                self.edge.upstreams.send(&self.node, "POST", path, question.headers, &body, left).await?;
            if sent.status() != 200 {
                let (error, retry_after) = error_of(sent, &self.server).await;
                self.refused(&error);
                return Err(Unanswered::Error { error, has_head: false, retry_after });
            }
            let response = sent.read_all(RESPONSE_BYTES_MAX, left).await?;
            let response = response.ok_or_else(|| failed("its response is too long"))?;
            sent.release();
            self.server.note_output();
            self.took.get_or_init(|| began.elapsed());
            Ok(response)
        };
        let lost = async {
            while self.may_work() {
                sleep(CHECK_EVERY).await;
            }
            // While it responds to probes, it may only be slower than was known.
            let given_up = began.elapsed() * SUSPECT_WAITS;
            while self.is(|it| it.may_work() || it.hangs() && !it.is_frozen() && !it.is_down())
                && began.elapsed() < given_up
            {
                sleep(CHECK_EVERY).await;
            }
        };
        tokio::select! {
            biased;
            posted = posted => posted,
            () = lost => Err(blameless(HANGS).into()),
        }
    }

    /// vLLM waits for a prefill server that hangs without any limit.
    async fn until_transfer_is_late(&self, question: &Question<'_>) -> PrefillFailed {
        let (began, is_paced) = (Instant::now(), question.terms.stream && !question.terms.shape.may_pause);
        loop {
            sleep(CHECK_EVERY).await;
            // Until its transfer has ended, a request counts as waiting.
            let stock::Gauges { running, waiting, .. } = question.to.server.facts().gauges;
            if !self.may_work() && (is_paced || waiting != Some(0)) {
                return blameless(HANGS);
            }
            if began.elapsed() > TRANSFER_MAX + self.queue
                && (is_paced || running == Some(0) && waiting > Some(0))
            {
                let why = format!(
                    "the decode server has not got the KV cache after {} s",
                    began.elapsed().as_secs()
                );
                return if running > Some(0) && waiting > Some(1) { blameless(why) } else { failed(why) };
            }
        }
    }

    fn may_work(&self) -> bool {
        self.is(NodeHealth::may_work)
    }

    fn is(&self, test: impl Fn(&NodeHealth) -> bool) -> bool {
        self.edge.health().node(&self.key).is_none_or(test)
    }

    /// Records that the server has answered with an error.
    fn refused(&self, error: &ServerError) {
        let condition = stock::condition::from_error(error.status, &error.body);
        if let Some((held, _)) = &mut *self.booking.lock() {
            held.refused(Rejection::from_status(error.status, condition) == Some(Rejection::RateLimit));
        }
    }

    /// Only the transfer shows whether the server works, so its circuit breaker is told later.
    fn release(&self, is_complete: bool, tokens: Option<(u64, u64)>) {
        let Some((mut held, counted)) = self.booking.lock().take() else { return };
        if is_complete {
            held.complete();
            counted.iter().for_each(Counted::served);
        }
        tokens.into_iter().for_each(|(prompt, cached)| held.counted(prompt, cached));
        self.edge.end_at(&self.key, held, Outcome::Unknown);
    }
}

impl Drop for Pair<'_> {
    fn drop(&mut self) {
        self.release(false, None);
    }
}

impl<'a> Away<'a> {
    pub(crate) fn new(edge: &'a Edge, node: &'a NodeKey) -> Self {
        edge.health().set_away(node, true);
        Self(edge, node)
    }
}

impl Drop for Away<'_> {
    fn drop(&mut self) {
        self.0.health().set_away(self.1, false);
    }
}

fn as_prefills(unanswered: Unanswered) -> PrefillFailed {
    let outcome = match &unanswered {
        Unanswered::Prefill(failed) => failed.outcome,
        Unanswered::Error { error, .. } => outcome_of(error),
        Unanswered::Upstream(UpstreamError::Unavailable { .. }) | Unanswered::NoRoom(_) => Outcome::Unknown,
        _ => Outcome::Failed,
    };
    PrefillFailed { why: chain(&unanswered), outcome }
}

fn failed(why: impl ToString) -> PrefillFailed {
    PrefillFailed { why: why.to_string(), outcome: Outcome::Failed }
}

fn blameless(why: impl ToString) -> PrefillFailed {
    PrefillFailed { outcome: Outcome::Unknown, ..failed(why) }
}

const HANGS: &str = "it is down or hangs";
/// A transfer of gigabytes takes less than a second, even over TCP.
const TRANSFER_MAX: Duration = Duration::from_secs(5);
/// A prompt gets this multiple of the time after which its server was suspected to hang.
const SUSPECT_WAITS: u32 = 4;
const CHECK_EVERY: Duration = Duration::from_millis(200);
const LOSS_SHOWS_IN: Duration = Duration::from_millis(100);
/// The ids of the blocks of ten million tokens.
const RESPONSE_BYTES_MAX: usize = 8 << 20;
