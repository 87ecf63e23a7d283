//! Sends a server a small request of the edge's own: after the start of a replica, and when clients' requests fail.
//! [`routing::Proof`] decides when, and what follows.

use super::{INTERVAL, ServerProbe, TEST_MAX};
use crate::base::network::upstream::UpstreamError;
use crate::base::servers::{Rejections, Run, Use};
use bytes::Bytes;
use futures_util::future::OptionFuture;
use openai::reply::{Cause, ServerError};
use routing::Test;
use serde_json::Value;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};
use types::ModelName;

/// The result of one request.
pub(crate) enum Reply {
    Completed,
    /// The model does not do that.
    Unsupported(String),
    /// It dislikes the request.
    Rejected(String, Box<ServerError>),
    Busy,
    Failed(Test, String),
}

impl ServerProbe<'_> {
    pub(in crate::process::probe) async fn keep_proving(self) {
        let Self { edge, key, server, .. } = self;
        let mut known: Option<Arc<Run>> = None;
        loop {
            let (run, now) = (self.answering(), edge.clock.now());
            let has_ended = |known: Arc<Run>| run.as_ref().is_none_or(|run| !Arc::ptr_eq(run, &known));
            if std::mem::replace(&mut known, run.clone()).is_some_and(has_ended) {
                edge.health().server_ended(key, now);
            }
            server.facts().proof_of.clone_from(&run);
            self.deployed_model().into_iter().for_each(|model| edge.servers.uses.collect(model, server, now));
            let rejections = run.as_deref().and_then(|run| self.due_rejections(run));
            if rejections.is_some() {
                edge.health().note_error(key, None, now);
            }
            let proof = edge.health().node(key).map(|node| node.proof.clone());
            if let Some((run, proof)) = run.zip(proof).filter(|(_, proof)| proof.wants_test(now)) {
                let (test, detail) = tokio::select! {
                    biased;
                    // A test that hangs would hold the drain up.
                    () = self.until_leaving() => (Test::Busy, None),
                    tested = self.prove(&run, proof.has_worked()), if rejections.is_none() => tested,
                    Some(tested) = OptionFuture::from(rejections.map(|it| self.check(it))) => tested,
                };
                server.facts().failed_test = detail;
                edge.health().tested(key, test, edge.clock.now());
            }
            let _ = timeout(INTERVAL, server.test_wanted.notified()).await;
        }
    }

    pub(super) async fn until_leaving(self) {
        while !self.edge.routing_table().is_ok_and(|table| table.is_drained(self.key)) {
            sleep(INTERVAL).await;
        }
    }

    /// Most rejections are their client's fault, and the next response shows that.
    fn due_rejections(self, run: &Run) -> Option<Rejections> {
        let facts = self.server.facts();
        let pause = if self.is_free(run) { INTERVAL } else { PAID_TEST_EVERY };
        let is_due =
            |it: &Rejections| it.count > 1 && it.since.elapsed() >= INTERVAL && !facts.gauges.is_asleep;
        facts
            .rejections
            .clone()
            .filter(|it| is_due(it) && facts.cleared_at.is_none_or(|at| at.elapsed() >= pause))
    }

    /// Finds out whether the server rejects the edge's own request too.
    async fn check(self, Rejections { model, used, is_disputed, .. }: Rejections) -> (Test, Option<String>) {
        let mut failed = match self.try_plainly(used, &model).await {
            Reply::Busy => return (Test::Busy, None),
            Reply::Failed(test, why) => Some((test, why)),
            // A model that only speaks rejects a chat too, but not in the same words as an embedding.
            Reply::Rejected(why, error) => {
                let other = if let Use::Embeddings = used { Use::Chat } else { Use::Embeddings };
                let is_broken = is_disputed
                    || self.edge.servers.uses.is_testable(&model, used)
                    || !self.server.is_only_for_others(used)
                        && matches!(self.try_plainly(other, &model).await, Reply::Rejected(_, same) if same.is_like(&error));
                is_broken.then_some((Test::Failed, why))
            }
            Reply::Completed | Reply::Unsupported(_) => None,
        };
        // It may have lost only one of its models.
        if let Some(other) =
            self.server.config.models.iter().find(|other| **other != model && failed.is_some())
        {
            let is_alike = |why: &str| failed.as_ref().is_some_and(|(_, first)| first == why);
            let reply = self.try_plainly(used, other).await;
            if !matches!(reply, Reply::Failed(_, why) | Reply::Rejected(why, _) if is_alike(&why)) {
                failed = None;
            }
        }
        failed.map(|(test, why)| (test, Some(why))).unwrap_or_else(|| {
            let mut facts = self.server.facts();
            (facts.rejections, facts.request_fault, facts.cleared_at) = (None, None, Some(Instant::now()));
            (Test::Passed, None)
        })
    }

    /// Whether it reads a small request of the edge's own, even if it dislikes that.
    pub(crate) async fn responds_to(self, tried: Use, model: &ModelName) -> bool {
        matches!(self.try_plainly(tried, model).await, Reply::Completed | Reply::Rejected(..))
    }

    /// For any server. Some know only the newer name of the token limit.
    async fn try_plainly(self, tried: Use, model: &ModelName) -> Reply {
        let (run, name) = (self.server.run(), self.server.config.served_name(model));
        let name = run.as_ref().map_or(name, |run| run.listing.request_name(name));
        let (content_type, request) = tried.request(name, PROVIDER_TOKENS_MIN);
        match (tried, self.try_request(tried.path(), content_type, request.clone()).await) {
            (Use::Chat, Reply::Rejected(..) | Reply::Unsupported(_)) => {
                let renamed = String::from_utf8_lossy(&request)
                    .replace("\"max_tokens\":", "\"max_completion_tokens\":");
                self.try_request(tried.path(), content_type, renamed.into()).await
            }
            (_, reply) => reply,
        }
    }

    /// Providers may charge for a test, and it must not load a model.
    fn is_free(self, run: &Run) -> bool {
        (self.node.is_planned || run.listing.engine.is_some()) && !run.listing.is_router()
    }

    /// Its model, if it is a replica of the deployed version. Other versions and servers may be able to do more.
    fn deployed_model(&self) -> Option<&ModelName> {
        let ([model], true) = (&self.server.config.models[..], self.node.is_planned) else { return None };
        let deployed = self.edge.routing_table().ok()?.models.get(model)?.version;
        self.server.config.version.is_none_or(|version| version == deployed).then_some(model)
    }

    /// A new replica has to do all that clients use its model for. If that is not known, anything will do.
    async fn prove(self, run: &Run, has_worked: bool) -> (Test, Option<String>) {
        let (config, is_planned, uses) = (&self.server.config, self.node.is_planned, &self.edge.servers.uses);
        let ([model], true) = (&config.models[..], self.is_free(run) && !self.is_asleep(run).await) else {
            return (Test::Untestable, None);
        };
        // The servers that an operator has added for one model need not be alike.
        let used = if is_planned { uses.recent(model, self.edge.clock.now()) } else { Vec::new() };
        // A start should cost little. Later, an engine may fail only after its first token.
        let tokens = if has_worked { TOKENS } else { 1 };
        let name = run.listing.request_name(config.served_name(model));
        let mut passed = Vec::new();
        let mut result = (Test::Untestable, None);
        for tried in if used.is_empty() { &Use::ALL[..] } else { &used } {
            let is_testable = is_planned && uses.is_testable(model, *tried);
            let (content_type, request) = tried.request(name, tokens);
            let (test, why) = match self.try_request(tried.path(), content_type, request).await {
                Reply::Completed => {
                    self.deployed_model().into_iter().for_each(|model| uses.note_passed_test(model, *tried));
                    let generates = matches!(tried, Use::Chat | Use::Completions);
                    if is_planned
                        && generates
                        && result.0 != Test::Passed
                        && let Err(not_passed) = Box::pin(self.try_workload(model, *tried, has_worked)).await
                    {
                        return not_passed;
                    }
                    passed.push(*tried);
                    result = (Test::Passed, None);
                    if used.is_empty() { break } else { continue }
                }
                Reply::Busy => return (Test::Busy, None),
                Reply::Failed(test, why) => (test, why),
                Reply::Rejected(why, _) if is_testable => (Test::Failed, why),
                // Its successors may do more than it does.
                Reply::Unsupported(why) if !has_worked && (is_testable || !used.is_empty()) => {
                    (Test::Failed, why)
                }
                Reply::Rejected(..) | Reply::Unsupported(_) => continue,
            };
            if !used.is_empty() {
                return (test, Some(why));
            } else if result.1.is_none() {
                result = (test, Some(why));
            }
        }
        if !has_worked
            && result.1.is_none()
            && let Err(not_passed) = Box::pin(self.try_stand_ins(model, &passed)).await
        {
            return not_passed;
        }
        result
    }

    pub(crate) async fn try_request(self, path: &str, content_type: &str, request: Vec<u8>) -> Reply {
        let headers = [("content-type", content_type)];
        self.reply(path, self.exchange("POST", path, &headers, request.into(), TEST_MAX).await)
    }

    pub(super) fn reply(self, path: &str, exchanged: Result<(u16, Bytes), UpstreamError>) -> Reply {
        let (status, mut body) = match exchanged {
            Ok((200, body)) if is_result(&body) || is_file(path, &body) => return Reply::Completed,
            Ok((200, _)) => {
                return Reply::Failed(
                    Test::Failed,
                    "it responds to a test request with no result".to_owned(),
                );
            }
            Ok((status, body)) => (status, Vec::from(body)),
            Err(UpstreamError::Stalled(_)) if self.hangs() => {
                return Reply::Failed(Test::Failed, "it generates nothing for a test request".to_owned());
            }
            // It waits in the engine's queue like any request.
            Err(UpstreamError::Stalled(_)) => return Reply::Busy,
            Err(error) => return Reply::Failed(Test::Failed, format!("a test request failed: {error}")),
        };
        self.server.redact(&mut body);
        let error = ServerError::new(status, body);
        let said = error.reason().map(|reason| format!(": {reason}")).unwrap_or_default();
        let why = format!("it responds to a test request for {path} with status {status}{said}");
        match error.cause {
            Cause::Request => Reply::Rejected(why, error.into()),
            Cause::NoRoom => Reply::Busy,
            Cause::Unsupported | Cause::NotHere => Reply::Unsupported(why),
            Cause::Unclear if status == 501 => Reply::Unsupported(why),
            Cause::Account => {
                self.server.note_error(status, &error.body);
                Reply::Failed(Test::Denied, why)
            }
            Cause::Unclear | Cause::Server => Reply::Failed(Test::Failed, why),
        }
    }
}

/// Speech is not JSON, and an image may be too long to be read.
fn is_file(path: &str, body: &[u8]) -> bool {
    match body.first() {
        Some(first) => path == "/v1/audio/speech" && *first != b'{',
        None => path == "/v1/images/generations",
    }
}

/// Some servers send their errors with status 200.
fn is_result(body: &[u8]) -> bool {
    let has_content =
        |body: Value| body["error"].is_null() && body.as_object().is_none_or(|all| !all.is_empty());
    serde_json::from_slice(body).is_ok_and(has_content) && !openai::pass_through::has_empty_list(body)
}

const TOKENS: u32 = 8;
const PROVIDER_TOKENS_MIN: u32 = 16;
/// So bad requests cost an idle provider one small request a minute.
const PAID_TEST_EVERY: Duration = Duration::from_secs(60);
