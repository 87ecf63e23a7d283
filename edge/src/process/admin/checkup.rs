//! Tries what works through one server, for `rhumb node test`. `stock` writes the requests and judges the responses.
//!
//! They take the way of a client's from the server's dialect on. Routing never hears of them, so they count for no
//! tenant, limit or circuit breaker.

use crate::base::network::upstream::UpstreamError;
use crate::base::servers::{Run, Server, Use};
use crate::process::probe::server::ServerProbe;
use crate::process::probe::server::proof::Reply;
use crate::steps::attempts::ask::{Asked, Question, Unanswered};
use crate::steps::attempts::attempt::pass_through::JSON;
use crate::steps::attempts::pair::Pair;
use crate::steps::response::stream::StreamError;
use futures_util::future::join_all;
use openai::reply::Cause;
use routing::NodeHealth;
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;
use stock::checkup::{
    Check, Checkup, Exchange, Failure, Finding, Outcome, Prompt, Resumed, Software, Verdict, counting_chat,
    transfer_chat,
};
use stock::{Resumption, Transcript, Way};
use tokio::time::{Instant, timeout_at};
use types::error::chain;
use types::{ModelName, ModelVersion, NodeKey};

#[derive(Clone, Copy)]
pub(crate) struct Examiner<'a> {
    to: ServerProbe<'a>,
    run: &'a Run,
    model: &'a ModelName,
    checkup: Checkup,
    deadline: Instant,
}

/// A complete response.
struct Received {
    body: Vec<u8>,
    prompt_tokens: Option<u64>,
    adjusted: String,
    /// `None` if no resume could use it.
    transcript: Option<Transcript>,
}

impl<'a> Examiner<'a> {
    pub(crate) fn new(to: ServerProbe<'a>, run: &'a Run, model: &'a ModelName, deadline: Instant) -> Self {
        Self { to, run, model, checkup: Checkup(Software::from_listing(&run.listing)), deadline }
    }

    /// One finding for each check.
    pub(crate) async fn findings(self) -> Vec<Finding> {
        let (mut findings, transfer) = tokio::join!(Box::pin(self.alone()), Box::pin(self.transfer()));
        findings.extend(transfer);
        if self.to.server.config.is_prefill() {
            return findings.into_iter().map(|finding| self.checkup.at_prefill_server(finding)).collect();
        }
        findings
    }

    /// Sends a prompt through this server and one of the other role. `None` unless the model has prefill servers.
    async fn transfer(self) -> Option<Finding> {
        let ServerProbe { edge, key, server, .. } = self.to;
        let table = edge.routing_table().ok().filter(|table| table.prefill.contains_key(self.model))?;
        let (servers, is_prefill) = (edge.servers.all(), server.config.is_prefill());
        let versions = |it: &Server| table.versions_at(&it.config, self.model).next();
        let is_partner = |(other, it): &(&NodeKey, &Arc<Server>)| {
            it.config.models.contains(self.model)
                && versions(it).map(ModelVersion::for_prefill) == versions(server)
                && table.are_neighbours(key, other)
        };
        // A replica from before the model had prefill servers has no role, and takes no cache.
        let rank = |(other, it): &(&NodeKey, &Arc<Server>)| {
            (edge.health().node(other).is_some_and(NodeHealth::may_work), it.config.role.is_some())
        };
        let Some((other, partner)) = servers.iter().filter(is_partner).max_by_key(rank) else {
            return Some(self.checkup.no_partner(is_prefill));
        };
        let partner = ServerProbe { edge, key: other, node: table.nodes.get(other)?, server: partner };
        let (prefill, decode) = if is_prefill { (self.to, partner) } else { (partner, self.to) };
        let pair = Pair::new(edge, prefill.key.clone(), prefill.node.clone())?;
        let examiner = Examiner { to: decode, ..self };
        let transferred = async {
            decode.run().await.map_err(|fault| Failure::Broken(fault.detail))?;
            let before = decode.transfers().await;
            let chat = transfer_chat(&decode.server.request_name(self.model, None), fastrand::u64(..));
            let question = Question { pair: Some(&pair), ..examiner.question(chat)? };
            self.receive(question.ask()).await?;
            let Some(before) = before else { return Ok(true) };
            // Its metrics follow a moment later.
            for _ in 0..METRICS_POLLS {
                if decode.transfers().await.is_some_and(|now| now.has_received_since(before)) {
                    return Ok(true);
                }
                tokio::time::sleep(METRICS_PAUSE).await;
            }
            Ok(false)
        };
        Some(self.checkup.transfer(prefill.key, decode.key, &transferred.await))
    }

    async fn alone(self) -> Vec<Finding> {
        let checkup = self.checkup;
        // Alone, because it may have to load the model. The others run together, so that a slow model ends in time.
        let first = Self { deadline: self.deadline - AFTER_FIRST, ..self };
        let stream = first.exchange(Prompt::Plain { stream: true }).await;
        let mut findings = vec![checkup.chat(Check::Streams, &stream)];
        if !stream.as_ref().is_err_and(Failure::ends_the_test) {
            let whole = self.exchange(Prompt::Plain { stream: false }).await;
            findings.push(checkup.chat(Check::WholeResponses, &whole));
            let plain = if stream.is_ok() { &stream } else { &whole };
            if plain.is_ok() {
                let (turns, images, reasoning, resumed) = tokio::join!(
                    Box::pin(self.two_turns(plain)),
                    Box::pin(self.images()),
                    Box::pin(self.exchange(Prompt::Reasoning)),
                    Box::pin(self.resume()),
                );
                findings.push(checkup.usage(&stream, &whole));
                findings.extend(turns);
                findings.extend([images, checkup.reasoning(&reasoning), checkup.resume(&resumed)]);
            }
        }
        let lacks_chats =
            matches!(&stream, Err(Failure::Server(it)) if it.is_rejection() || it.cause == Cause::NotHere);
        if lacks_chats && findings.iter().all(|it| it.result != Verdict::Works) {
            let others = timeout_at(self.deadline, self.other_endpoints()).await.unwrap_or_default();
            if !others.is_empty() {
                return Check::for_chats().map(|check| checkup.not_for_chats(check)).chain(others).collect();
            }
        }
        let untried = Check::for_chats().skip(findings.len());
        findings.into_iter().chain(untried.map(|check| checkup.skipped(check))).collect()
    }

    /// A finding for each that works.
    async fn other_endpoints(self) -> Vec<Finding> {
        let model = self.served_name();
        let used = |it: Use| (it.path(), it.request(model, 16));
        let json = |path, body: serde_json::Value| (path, (JSON, body.to_string().into_bytes()));
        let requests = [
            (Check::Completions, used(Use::Completions)),
            (Check::Embeddings, used(Use::Embeddings)),
            (Check::Rerank, used(Use::Rerank)),
            (Check::Classify, json("/classify", json!({ "model": model, "input": "Hello" }))),
            (Check::Transcriptions, used(Use::Transcription)),
            (
                Check::Speech,
                json("/v1/audio/speech", json!({ "model": model, "input": "Hello", "voice": "alloy" })),
            ),
            (
                Check::ImageGeneration,
                json("/v1/images/generations", json!({ "model": model, "prompt": "A boat" })),
            ),
        ];
        let tried = requests.map(|(check, (path, (content_type, body)))| async move {
            let reply = self.to.try_request(path, content_type, body).await;
            matches!(reply, Reply::Completed).then(|| self.checkup.works(check, ""))
        });
        join_all(tried).await.into_iter().flatten().collect()
    }

    /// A call of a tool and its result, or without tools another question.
    async fn two_turns(self, plain: &Outcome) -> [Finding; 2] {
        let mut offered = self.exchange(Prompt::Tools { is_forced: false }).await;
        let mut tools = self.checkup.tools(&offered, plain);
        if tools.result == Verdict::Unproven
            && offered.is_ok()
            && let Ok(forced) = self.exchange(Prompt::Tools { is_forced: true }).await
            && let Some(finding) = self.checkup.forced_tools(&forced)
        {
            (offered, tools) = (Ok(forced), finding);
        }
        let with_tools = offered.is_ok() && tools.result != Verdict::Unsupported;
        let Ok(reply) = (if with_tools { &offered } else { plain }) else {
            return [tools, self.checkup.skipped(Check::SecondTurn)];
        };
        let mut second =
            self.checkup.chat(Check::SecondTurn, &self.exchange(Prompt::After { reply, with_tools }).await);
        if second.result == Verdict::Works {
            second.detail = if with_tools { "with the result of a tool" } else { "without tools" }.to_owned();
        }
        [tools, second]
    }

    async fn images(self) -> Finding {
        let outcome = self.exchange(Prompt::Image).await;
        let finding = self.checkup.images(&outcome);
        if let (Verdict::Unproven, Ok(with)) = (finding.result, &outcome)
            && let Ok(without) = self.exchange(Prompt::NoImage).await
        {
            return self.checkup.dropped_image(with, &without).unwrap_or(finding);
        }
        finding
    }

    /// Takes a short response for the beginning of a long one that broke, and continues it at the same server.
    async fn resume(self) -> Result<Option<Resumed>, Failure> {
        if self.run.engine().is_none() {
            return Ok(None);
        }
        let short = self.question(counting_chat(self.served_name(), CUT_AFTER_TOKENS))?;
        let Some(transcript) = self.receive(short.ask()).await?.transcript.map(Arc::new) else {
            return Ok(None);
        };
        let long = self.question(counting_chat(self.served_name(), 2 * CUT_AFTER_TOKENS))?;
        let long = Question { replayed: Some(transcript.clone()), ..long };
        let dialect = long.negotiation(Some(self.run)).await.dialect();
        let mut resumption = Resumption::new(&long.terms, &long.body, &dialect, &transcript);
        let call = async {
            let way = resumption.ways().into_iter().find(|way| *way != Way::Replay)?;
            resumption.call(way, |path, body| long.prepare(path, body)).await
        };
        let call = timeout_at(self.deadline, call).await;
        let by_ids = match call.map_err(|_| Failure::Late)? {
            Some(call) => Some(self.receive(long.send(call)).await.map(drop)),
            None => None,
        };
        let by_replay = self.receive(long.ask()).await.map(drop);
        let peers = self.to.edge.servers.count_alike(self.to.key, self.model);
        Ok(Some(Resumed { has_ids: transcript.has_ids(), by_ids, by_replay, peers }))
    }

    async fn exchange(self, prompt: Prompt<'_>) -> Outcome {
        let exchange = Exchange::new(prompt, self.served_name(), self.checkup.0 != Software::Other)?;
        let Received { body, prompt_tokens, adjusted, .. } =
            self.receive(self.question(exchange.chat.clone())?.ask()).await?;
        exchange.read(&body, prompt_tokens, adjusted)
    }

    fn question(self, chat: String) -> Result<Question<'a>, Failure> {
        // Longer than the test, so that only `receive` decides what is late.
        let within = 2 * self.deadline.saturating_duration_since(Instant::now()) + AFTER_FIRST;
        Question::own(self.to, self.model, chat, within).map_err(Failure::broken)
    }

    async fn receive(
        self,
        asked: impl Future<Output = Result<Asked, Unanswered>>,
    ) -> Result<Received, Failure> {
        let received = async {
            let Asked { mut stream, adjusted, obstacle, .. } = asked.await.map_err(failure)?;
            let (mut body, mut transcript) = (Vec::new(), obstacle.is_none().then(Transcript::default));
            loop {
                let batch = stream.take(transcript.as_mut());
                body.extend(batch.events);
                if body.len() > BODY_BYTES_MAX {
                    return Err(Failure::broken("the server ignores the token limit"));
                }
                if stream.is_done() {
                    let prompt_tokens = batch.prompt_tokens.filter(|_| !batch.is_estimated);
                    return Ok(Received { body, prompt_tokens, adjusted, transcript });
                }
                stream.advance().await.map_err(|error| failure(Unanswered::Broken(error)))?;
            }
        };
        timeout_at(self.deadline, Box::pin(received)).await.unwrap_or(Err(Failure::Late))
    }

    fn served_name(self) -> &'a str {
        self.run.listing.request_name(self.to.server.config.served_name(self.model))
    }
}

fn failure(unanswered: Unanswered) -> Failure {
    match unanswered {
        Unanswered::Error { error, .. } | Unanswered::Broken(StreamError::Server(error)) => {
            Failure::Server(error)
        }
        Unanswered::Broken(StreamError::Differs(_)) => Failure::Differs,
        Unanswered::Upstream(UpstreamError::Stalled(_)) => Failure::Late,
        other => Failure::Broken(chain(&other)),
    }
}

/// The time that the first request must leave for the others.
const AFTER_FIRST: Duration = Duration::from_secs(15);
const METRICS_POLLS: u32 = 10;
const METRICS_PAUSE: Duration = Duration::from_millis(200);
const CUT_AFTER_TOKENS: u64 = 12;
/// Many times what the longest response of a test needs.
const BODY_BYTES_MAX: usize = 2 << 20;
