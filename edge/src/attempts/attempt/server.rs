//! Attempts at servers without an agent. The package `stock` makes the bodies; this sends them.

use super::{Attempt, Failed, Head, NodeFailed, REFUSAL_BYTES_MAX, REFUSAL_DEADLINE, Rejection};
use crate::attempts::resume::Interrupted;
use crate::network::upstream::{Upstream, UpstreamError};
use crate::probe::server::ServerProbe;
use crate::request::receive;
use crate::response::plain_stream::{self, Counted};
use crate::response::progress::{Exactness, NotResumable, Origin};
use crate::response::stream::{Kind, Stream};
use crate::servers::{Run, Server};
use bytes::Bytes;
use openai::{Endpoint, ErrorObject};
use routing::Outcome;
use routing::round::Stage;
use std::sync::Arc;
use std::time::{Duration, Instant};
use stock::adapt::Adapter;
use stock::{Call, Obstacle, Request};
use types::Engine;
use types::intent::Resume;

impl Attempt<'_> {
    /// Asks a server to begin or continue the answer.
    pub(super) async fn ask_server(
        &self,
        server: &Arc<Server>,
        deadline: Instant,
    ) -> Result<(Stream, Head), Failed> {
        if let Some(answer) = &self.interrupted {
            let left = deadline.saturating_duration_since(Instant::now());
            // Boxed, because the future is large and rarely needed.
            let resumed = Box::pin(tokio::time::timeout(left, self.resume(server, answer))).await;
            return resumed.unwrap_or_else(|_| Err(UpstreamError::Stalled(left).into()));
        }
        let (admitted, run) = (self.admitted, server.run());
        let engine = run.as_ref().and_then(|run| run.engine());
        let body = self.adapted_body(server, engine, JSON).await?;
        let counted = Counted::new(admitted.usual_prompt);
        let (body, kind, origin) = match self.stock_call(engine, &body).await {
            Some((Call { body, reader, .. }, obstacle)) => {
                (body.into(), Kind::Stock(counted, reader), self.origin(server, run, obstacle))
            }
            None if admitted.stream => (body, Kind::Counted(counted), Err(NotResumable::Plain)),
            None => (body, Kind::Json(counted, Vec::new()), Err(NotResumable::Plain)),
        };
        let sent = self.post(self.path, body, deadline).await?;
        let sent = self.check_status(server, sent).await?;
        let (stream, head) = self.reading(server, sent, kind);
        Ok((stream, Head { origin: Some(origin), ..head }))
    }

    /// The body with the server's name for the model, and with the fields that the tenant's policy decides.
    pub(super) async fn adapted_body(
        &self,
        server: &Server,
        engine: Option<Engine>,
        content_type: &str,
    ) -> Result<Bytes, Failed> {
        let admitted = self.admitted;
        let name = server.config.served_name(&admitted.model);
        let adapter = Adapter {
            engine,
            needs_max_tokens: server.run().is_some_and(|run| run.listing.is_ollama),
            model: (admitted.is_aliased || name != admitted.model.as_str()).then(|| name.to_owned()),
            tenant: admitted.tenant.clone(),
            class: admitted.priority,
            engine_priority: admitted.engine_priority,
            prompt_cache: admitted.prompt_cache,
        };
        if !admitted.has_policy_fields && !adapter.adds_anything() {
            return Ok(self.body.clone());
        }
        let content_type = content_type.to_owned();
        match receive::read(&self.body, move |body| adapter.apply(&content_type, body)).await {
            Ok(adapted) => Ok(adapted.map_or_else(|| self.body.clone(), Bytes::from)),
            Err(error) => {
                let error = ErrorObject::new(error.to_string(), "invalid_request_error", "invalid_json");
                Err(Failed::Request { status: 400, body: error.to_json().into() })
            }
        }
    }

    /// The request for a stream with token ids and usage, if the engine is known to accept that.
    async fn stock_call(&self, engine: Option<Engine>, body: &Bytes) -> Option<(Call, Option<Obstacle>)> {
        let (engine, endpoint) = (engine.filter(|_| self.admitted.stream)?, self.admitted.endpoint);
        let begin = |request: Request<'_>| (request.begin(), request.obstacle());
        receive::read(body, move |body| Request::parse(engine, endpoint, body).map(begin)).await
    }

    fn origin(
        &self,
        server: &Server,
        run: Option<Arc<Run>>,
        obstacle: Option<Obstacle>,
    ) -> Result<Origin, NotResumable> {
        let run = run.ok_or(NotResumable::Plain)?;
        match (obstacle, run.listing.weights(server.config.served_name(&self.admitted.model))) {
            (Some(Obstacle::SeveralAnswers), _) => Err(NotResumable::SeveralAnswers),
            (Some(Obstacle::Media), _) => Err(NotResumable::Media),
            (None, None) => Err(NotResumable::Plain),
            (None, Some(weights)) => Ok(Origin { run, weights, began: Instant::now() }),
        }
    }

    /// Continues an answer by its token ids if possible, and otherwise replays it.
    async fn resume(&self, server: &Arc<Server>, answer: &Interrupted) -> Result<(Stream, Head), Failed> {
        let (lease, transcript) = (&self.lease, &answer.transcript);
        let probe = ServerProbe { edge: lease.edge, key: &lease.node, node: &lease.entry, server };
        let (run, exactness) = self.check_alike(probe, answer).await?;
        let body = self.adapted_body(server, run.engine(), JSON).await?;
        let request = run.engine().and_then(|engine| Request::parse(engine, self.admitted.endpoint, &body));
        let request = request.ok_or_else(|| unsuitable("the request cannot be edited".to_owned()))?;
        let context = run
            .listing
            .model(server.config.served_name(&self.admitted.model))
            .and_then(|model| model.context);
        let mut by_ids = request.by_ids(transcript, context, |path, body| probe.post(path, body)).await;
        let (sent, reader) = loop {
            let is_replay = by_ids.is_none();
            let Call { endpoint, body, reader } = by_ids.take().unwrap_or_else(|| request.replay(transcript));
            let sent = self.post(endpoint.path(), body.into(), self.deadline).await?;
            // A server may accept the client's own request although it refuses the completion.
            if is_replay || !matches!(sent.status(), 400 | 404 | 405 | 422) {
                break (self.check_status(server, sent).await?, reader);
            }
        };
        let mut counted = Counted::new(answer.delivered.prompt_tokens);
        counted.completion_tokens = answer.delivered.completion_tokens;
        let (stream, head) = self.reading(server, sent, Kind::Stock(counted, reader));
        Ok((stream, Head { exactness, ..head }))
    }

    /// Compares the server with the one that began the answer. It is asked again, because it may have changed its model
    /// since the last probe.
    async fn check_alike(
        &self,
        probe: ServerProbe<'_>,
        answer: &Interrupted,
    ) -> Result<(Arc<Run>, Exactness), Failed> {
        let run = probe.run().await.map_err(|fault| unsuitable(fault.detail))?;
        if run.listing.weights(probe.server.config.served_name(&self.admitted.model))
            != Some(answer.origin.weights)
        {
            return Err(unsuitable("the server has other weights now".to_owned()));
        }
        if run.self_test.get().is_none() {
            probe.test(&run).await;
        }
        let doubt = match run.differs_from(&answer.origin.run) {
            true => "the server has another version or configuration",
            false if !answer.transcript.has_ids() => "the engine reports no token ids",
            false => return Ok((run, Exactness::Exact)),
        };
        if self.admitted.resume == Resume::Exact {
            self.lease.edge.metrics.resumes.with_label_values(&["refused"]).inc();
            return Err(unsuitable(format!("{doubt}, and the tenant requires exact resumes")));
        }
        Ok((run, Exactness::Approximate))
    }

    /// Tells an answer from a refusal of the request and from a failure of the server.
    async fn check_status(&self, server: &Server, mut sent: Upstream) -> Result<Upstream, Failed> {
        let status = sent.status();
        let head = plain_stream::Head::of(status);
        let outcome = match head {
            plain_stream::Head::Answer => return Ok(sent),
            plain_stream::Head::Refusal => {
                let body = sent.read_all(REFUSAL_BYTES_MAX, REFUSAL_DEADLINE).await?;
                return Err(Failed::Request { status, body: body.ok_or_else(|| Failed::too_long(None))? });
            }
            plain_stream::Head::NoRoom | plain_stream::Head::NotHere => Outcome::Unknown,
            plain_stream::Head::Fault => Outcome::Failed,
        };
        let retry_after =
            plain_stream::retry_after(sent.header("retry-after"), sent.header("retry-after-ms"));
        let mut condition = None;
        // Many healthy servers have no completions.
        if head != plain_stream::Head::NotHere || self.admitted.endpoint == Endpoint::Chat {
            let body =
                sent.read_all(REFUSAL_BYTES_MAX, ERROR_DEADLINE).await.ok().flatten().unwrap_or_default();
            condition = server.note_error(status, &body);
        }
        let mut reason = format!("the server answered {status}");
        reason.extend(condition.map(|condition| format!(" ({condition})")));
        let rejection = Rejection::of(status, condition);
        Err(Failed::Node(NodeFailed {
            retry_after,
            rejection,
            ..NodeFailed::new(reason, Stage::NoHead, outcome)
        }))
    }

    fn reading(&self, server: &Arc<Server>, sent: Upstream, kind: Kind) -> (Stream, Head) {
        let (start, prompt_tokens) = (kind.start(), self.admitted.usual_prompt);
        let head = Head {
            start,
            prompt_tokens,
            exactness: Exactness::Exact,
            step: Some(STEP),
            replica: None,
            origin: None,
        };
        (Stream::of_server(sent, kind, server.clone(), &self.admitted.model), head)
    }
}

/// A server that cannot continue this answer, and has done no work for it.
fn unsuitable(reason: String) -> Failed {
    Failed::Node(NodeFailed::new(reason, Stage::NotReached, Outcome::Unknown))
}

const JSON: &str = "application/json";
/// Servers do not report how long a step takes, and many pause their streams for each new prompt. With this, a stream
/// may be silent for four seconds before another server is asked.
const STEP: Duration = Duration::from_secs(1);
/// The body of an error only serves operators, and the client is waiting for the next attempt.
const ERROR_DEADLINE: Duration = Duration::from_millis(100);
