//! Attempts at servers without an agent: what they are asked, and what their errors mean for the next attempt.

use super::{Attempt, Failed, Head, NodeFailed, Rejection, Setback};
use crate::base::decision_log::Event;
use crate::base::losses::Sign;
use crate::base::network::upstream::UpstreamError;
use crate::base::outcome::NotResumable;
use crate::base::refusal;
use crate::base::servers::{Run, Server};
use crate::process::probe::server::ServerProbe;
use crate::steps::attempts::ask::{Asked, Question, Unanswered};
use crate::steps::attempts::blame::Suspect;
use crate::steps::attempts::pair::Pair;
use crate::steps::attempts::resume::Interrupted;
use crate::steps::response::progress::{Exactness, Origin};
use crate::steps::response::stream::{Stream, StreamError, outcome_of};
use openai::error::code;
use openai::reply::{Cause, ServerError};
use openai::{Endpoint, ErrorObject};
use routing::Outcome;
use routing::round::Stage;
use std::sync::Arc;
use std::time::{Duration, Instant};
use stock::adapt::Adapter;
use stock::hosted::{ADAPTER_IS_UNUSABLE, ENDED_WHILE_LOADING};
use stock::{Obstacle, Resumption, Terms, Way};
use types::Condition;
use types::intent::Resume;

impl Attempt<'_> {
    /// Asks a server to begin or continue the response.
    pub(super) async fn ask_server(
        &self,
        server: &Arc<Server>,
        deadline: Instant,
    ) -> Result<(Box<Stream>, Head), Failed> {
        let lease = &self.lease;
        // A resume goes by the weights that it lists, and they may have changed while nobody watched. Boxed, because that
        // is rare.
        if lease.is_unseen {
            let _ = Box::pin(tokio::time::timeout_at(deadline.into(), self.probe(server).run())).await;
        }
        if self.prompt.is_some() || self.admitted.adapter.is_some() {
            return Box::pin(self.ask_after_setbacks(server, deadline)).await;
        }
        self.ask_once(server, None, deadline).await
    }

    fn probe<'s>(&'s self, server: &'s Arc<Server>) -> ServerProbe<'s> {
        ServerProbe { edge: self.lease.edge, key: &self.lease.node, node: &self.lease.entry, server }
    }

    pub(super) async fn ask_once(
        &self,
        server: &Arc<Server>,
        pair: Option<&Pair<'_>>,
        deadline: Instant,
    ) -> Result<(Box<Stream>, Head), Failed> {
        let (admitted, to, headers) = (self.admitted, self.probe(server), self.headers(Duration::ZERO));
        let headers: Vec<_> = headers.iter().map(|(name, value)| (*name, value.as_str())).collect();
        let question = Question {
            to,
            tenant: &admitted.tenant,
            model: &admitted.model,
            terms: Arc::new(self.terms(server)),
            body: self.body.clone(),
            headers: &headers,
            deadline,
            stall: admitted.waits.stall,
            earlier: self.earlier.as_deref(),
            replayed: self.interrupted.as_ref().map(|interrupted| interrupted.transcript.clone()),
            decision: Some(self.decision),
            is_at_engine: Some(&admitted.is_at_engine),
            pair,
        };
        if let Some(interrupted) = &self.interrupted {
            let left = deadline.saturating_duration_since(Instant::now());
            // Boxed, because the future is large and rarely needed.
            let resumed = Box::pin(tokio::time::timeout(left, self.resume(&question, interrupted))).await;
            return resumed.unwrap_or_else(|_| Err(UpstreamError::Stalled(left).into()));
        }
        let asked = question.ask().await.map_err(|unanswered| self.failure(server, unanswered))?;
        let Asked { stream, adjusted, obstacle, run } = asked;
        if !adjusted.is_empty() {
            self.decision.add(Event::Adjusted { fields: adjusted.clone() });
        }
        let head = Head { origin: Some(self.origin(server, run, obstacle)), adjusted, ..self.head(&stream) };
        Ok((stream, head))
    }

    /// Sets the server's name for the model, and the fields that the tenant's policy decides.
    pub(super) fn adapter(&self, server: &Server) -> Adapter {
        let (admitted, run) = (self.admitted, server.run());
        let name = server.config.served_name(&admitted.model);
        let name = run.as_ref().map_or(name, |run| run.listing.request_name(name));
        Adapter {
            model: match &admitted.adapter {
                Some(adapter) => Some(server.request_name(&admitted.model, Some(adapter.version))),
                None => (admitted.is_aliased || name != admitted.model.as_str()).then(|| name.to_owned()),
            },
            tenant: admitted.tenant.clone(),
            class: admitted.priority,
            engine_priority: admitted.engine_priority,
            prompt_cache: admitted.prompt_cache,
        }
    }

    fn terms(&self, server: &Server) -> Terms {
        let (admitted, delivered) =
            (self.admitted, self.interrupted.as_ref().map(|interrupted| interrupted.delivered));
        let policy = self.adapter(server);
        let is_renamed = policy.model.as_ref().is_some_and(|name| name != admitted.model.as_str());
        Terms {
            endpoint: admitted.endpoint,
            stream: admitted.stream,
            include_usage: admitted.include_usage,
            choices: admitted.choices,
            shape: admitted.shape,
            fields: admitted.fields.clone().filter(|_| self.is_original),
            is_translated: admitted.is_translated,
            has_policy_fields: admitted.has_policy_fields,
            policy,
            shown_model: is_renamed.then(|| admitted.name().to_string()),
            prompt_tokens: delivered.map_or(admitted.usual_prompt, |delivered| delivered.prompt_tokens),
            completion_tokens: delivered.map_or(0, |delivered| delivered.completion_tokens),
            may_hold_calls: self.may_hold_calls(server),
            may_approximate: admitted.resume == Resume::Approximate,
            may_shorten_ids: self.lease.entry.via.is_some() && admitted.origin.line().is_none(),
        }
    }

    fn may_hold_calls(&self, server: &Server) -> bool {
        let admitted = self.admitted;
        let is_allowed = admitted.resume != Resume::Off && !admitted.has_live_calls;
        admitted.shape.may_pause
            && admitted.stream
            && is_allowed
            && server.run().is_some_and(|run| run.abilities.get().is_some())
            && self.lease.edge.servers.has_several(&admitted.model)
    }

    fn origin(
        &self,
        server: &Server,
        run: Option<Arc<Run>>,
        obstacle: Option<Obstacle>,
    ) -> Result<Origin, NotResumable> {
        match obstacle {
            Some(Obstacle::NoIds) => Err(NotResumable::Plain),
            Some(Obstacle::SeveralChoices) => Err(NotResumable::SeveralChoices),
            Some(Obstacle::Media) => Err(NotResumable::Media),
            None => {
                let run = run.ok_or(NotResumable::Plain)?;
                let weights = run.listing.weights(server.config.served_name(&self.admitted.model));
                Ok(Origin { run, weights: weights.ok_or(NotResumable::Plain)?, began: Instant::now() })
            }
        }
    }

    /// Continues a response in the best way that works at the server.
    async fn resume(
        &self,
        question: &Question<'_>,
        interrupted: &Interrupted,
    ) -> Result<(Box<Stream>, Head), Failed> {
        let (run, mut exactness) = self.check_alike(question.to, interrupted).await?;
        let dialect = question.negotiation(Some(&run)).await.dialect();
        let post = |path, body| question.prepare(path, body);
        let mut resumption = Resumption::new(&question.terms, &self.body, &dialect, &interrupted.transcript);
        // Replaced at the latest by the result of the replay, which is always among the ways.
        let mut asked = Err(Unanswered::Broken(stock::Differs.into()));
        for way in resumption.ways() {
            asked = if way == Way::Replay {
                question.ask().await
            } else if let Some(call) = resumption.call(way, post).await {
                question.send(call).await
            } else {
                continue;
            };
            if !asked.as_ref().is_err_and(|unanswered| leaves_other_ways(way, unanswered)) {
                if resumption.is_approximate(way) {
                    exactness = Exactness::Approximate;
                }
                break;
            }
        }
        let Asked { stream, .. } =
            asked.map_err(|unanswered| self.failure(question.to.server, unanswered))?;
        let head = Head { exactness, ..self.head(&stream) };
        Ok((stream, head))
    }

    /// Compares the server with the one that began the response. It is asked again, because it may have changed its
    /// model since the last probe.
    async fn check_alike(
        &self,
        probe: ServerProbe<'_>,
        interrupted: &Interrupted,
    ) -> Result<(Arc<Run>, Exactness), Failed> {
        let run = probe.run().await.map_err(|fault| unsuitable(fault.detail))?;
        if run.listing.weights(probe.server.config.served_name(&self.admitted.model))
            != Some(interrupted.origin.weights)
        {
            return Err(unsuitable("the server has other weights now".to_owned()));
        }
        if run.self_test.get().is_none() {
            probe.test(&run).await;
        }
        let difference = match run.differs_from(&interrupted.origin.run) {
            true => "the server has another version or configuration",
            false if !interrupted.transcript.is_in_ids() => "the engine reports no token ids",
            false => return Ok((run, Exactness::Exact)),
        };
        if self.admitted.resume == Resume::Exact {
            self.lease.edge.metrics.resumes.with_label_values(&["refused"]).inc();
            return Err(unsuitable(format!("{difference}, and the tenant requires exact resumes")));
        }
        Ok((run, Exactness::Approximate))
    }

    /// Tells a rejection of the request from a failure of the server.
    fn failure(&self, server: &Server, unanswered: Unanswered) -> Failed {
        match unanswered {
            Unanswered::Uneditable(_) if self.interrupted.is_some() => {
                unsuitable("the server cannot be asked for token ids".to_owned())
            }
            Unanswered::Uneditable(error) => uneditable(error),
            Unanswered::NoRoom(full) => Failed::NoRoom(full),
            Unanswered::Prefill(failed) => {
                set_back(format!("its prefill server failed: {failed}"), Setback::Prefill(failed))
            }
            loading if loading.is_loading_adapter() => set_back(loading.to_string(), Setback::Adapter),
            Unanswered::Upstream(UpstreamError::Unavailable { condition: Condition::WrongModel, detail }) => {
                let rejection = detail.contains(ADAPTER_IS_UNUSABLE).then_some(Rejection::Adapter);
                let sign = detail.ends_with(ENDED_WHILE_LOADING).then_some(Sign::Said);
                Failed::node(NodeFailed { rejection, sign, ..idle(detail) })
            }
            Unanswered::Upstream(error) if self.is_silent_to_the_end() => Failed::after_sending(error),
            Unanswered::Upstream(error) => error.into(),
            Unanswered::Broken(error) => Failed::node(NodeFailed::broken(&error, None)),
            Unanswered::Error { error, has_head, retry_after } => self.failure_by_error(
                server,
                error,
                if has_head { Stage::Head } else { Stage::NoHead },
                retry_after,
            ),
        }
    }

    pub(super) fn failure_by_error(
        &self,
        server: &Server,
        error: Box<ServerError>,
        stage: Stage,
        retry_after: Option<Duration>,
    ) -> Failed {
        let suspect = Suspect::from_error(&self.lease, &error);
        if error.cause == Cause::Request {
            return Failed::Request {
                status: refusal::rejected_with(&error),
                body: refusal::request_error_body(&error),
                suspect: suspect.filter(|_| stage == Stage::NoHead).map(Box::new),
            };
        }
        // Many healthy servers have no completions.
        let is_chat = self.admitted.endpoint == Endpoint::Chat && !self.admitted.is_passed_through;
        let is_telling = suspect.is_none() && (error.cause != Cause::NotHere || is_chat);
        if is_telling {
            server.note_error(error.status, &error.body);
        }
        let condition = stock::condition::from_error(error.status, &error.body)
            .filter(|_| is_telling || suspect.is_some() && error.cause != Cause::Unsupported);
        let mut reason = error.to_string();
        reason.extend(condition.map(|condition| format!(" ({condition})")));
        let is_unable = (error.cause == Cause::Unsupported).then_some(Rejection::Unsupported);
        let outcome = if suspect.is_some() { Outcome::Unknown } else { outcome_of(&error) };
        Failed::node(NodeFailed {
            retry_after,
            is_reported: true,
            sign: Sign::from_server(&error),
            is_rejected: error.cause != Cause::NoRoom,
            rejection: is_unable.or(Rejection::from_status(error.status, condition)),
            said: error
                .reason()
                .filter(|_| matches!(error.cause, Cause::Unclear | Cause::Server) || stage == Stage::Head),
            suspect: suspect.map(Box::new),
            ..NodeFailed::new(reason, stage, outcome)
        })
    }

    fn head(&self, stream: &Stream) -> Head {
        Head {
            queue_us: None,
            start: stream.start(),
            prompt_tokens: self.admitted.usual_prompt,
            exactness: Exactness::Exact,
            step: Some(STEP),
            replica: None,
            origin: None,
            adjusted: String::new(),
            is_paired: false,
        }
    }
}

/// Whether only this way has failed, and not the server.
fn leaves_other_ways(way: Way, unanswered: &Unanswered) -> bool {
    match unanswered {
        Unanswered::Broken(StreamError::Differs(_) | StreamError::Unparsed(_)) => true,
        // A server may accept the client's own request although it rejects a continuation.
        Unanswered::Error { error, .. } => {
            way != Way::Replay && matches!(error.status, 400 | 404 | 405 | 422)
        }
        _ => false,
    }
}

pub(super) fn uneditable(error: stock::adapt::Uneditable) -> Failed {
    let error = ErrorObject::new(error.to_string(), "invalid_request_error", code::INVALID_JSON);
    Failed::Request { status: 400, body: error.to_json().into(), suspect: None }
}

/// A server that cannot serve this request, and has done no work for it.
pub(super) fn unsuitable(reason: String) -> Failed {
    Failed::node(idle(reason))
}

fn set_back(reason: String, setback: Setback) -> Failed {
    Failed::node(NodeFailed { setback: Some(setback), ..idle(reason) })
}

fn idle(reason: String) -> NodeFailed {
    NodeFailed { is_gone: false, ..NodeFailed::new(reason, Stage::NotReached, Outcome::Unknown) }
}

/// Servers do not report how long a step takes, and many pause their streams for each new prompt. With this, a stream
/// may be silent for four seconds before another server is asked.
const STEP: Duration = Duration::from_secs(1);
