//! Sends a server a small request of the edge's own: after the start of a replica, and when clients' requests fail.
//! [`routing::Proof`] decides when, and what follows.

use super::{INTERVAL, ServerProbe, TEST_MAX};
use crate::network::upstream::UpstreamError;
use crate::servers::{Run, Use};
use openai::reply::{Cause, ServerError};
use routing::Test;
use serde_json::Value;
use std::sync::Arc;
use tokio::time::sleep;
use types::ModelName;

/// The result of one request.
enum Reply {
    Completed,
    /// The model does not do that.
    Unsupported(String),
    /// It dislikes the request.
    Rejected(String),
    Busy,
    Failed(Test, String),
}

impl ServerProbe<'_> {
    pub(in crate::probe) async fn keep_proving(self) {
        let Self { edge, key, server, .. } = self;
        let mut known: Option<Arc<Run>> = None;
        loop {
            let (run, now) = (self.answering(), edge.clock.now());
            let has_ended = |known: Arc<Run>| run.as_ref().is_none_or(|run| !Arc::ptr_eq(run, &known));
            if std::mem::replace(&mut known, run.clone()).is_some_and(has_ended) {
                edge.health().server_ended(key, now);
            }
            self.deployed_model().into_iter().for_each(|model| edge.servers.uses.collect(model, server, now));
            let proof = edge.health().node(key).map(|node| node.proof.clone());
            if let Some((run, proof)) = run.zip(proof).filter(|(_, proof)| proof.wants_test(now)) {
                let (test, detail) = tokio::select! {
                    biased;
                    // A test that hangs would hold the drain up.
                    () = self.until_leaving() => (Test::Busy, None),
                    tested = self.prove(&run, proof.has_worked()) => tested,
                };
                server.facts().failed_test = detail;
                edge.health().tested(key, test, edge.clock.now());
            }
            sleep(INTERVAL).await;
        }
    }

    async fn until_leaving(self) {
        while !self.edge.routing_table().is_ok_and(|table| table.is_drained(self.key)) {
            sleep(INTERVAL).await;
        }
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
        // Providers may charge for it, and it must not load a model.
        let is_free = (is_planned || run.listing.engine.is_some()) && !run.listing.is_router();
        let ([model], true) = (&config.models[..], is_free && !self.is_asleep(run).await) else {
            return (Test::Untestable, None);
        };
        // The servers that an operator has added for one model need not be alike.
        let used = if is_planned { uses.recent(model, self.edge.clock.now()) } else { Vec::new() };
        // A start should cost little. Later, an engine may fail only after its first token.
        let tokens = if has_worked { TOKENS } else { 1 };
        let name = run.listing.request_name(config.served_name(model));
        let mut result = (Test::Untestable, None);
        for tried in if used.is_empty() { &Use::ALL[..] } else { &used } {
            let is_testable = is_planned && uses.is_testable(model, *tried);
            let (test, why) = match self.try_use(*tried, name, tokens).await {
                Reply::Completed => {
                    self.deployed_model().into_iter().for_each(|model| uses.note_passed_test(model, *tried));
                    result = (Test::Passed, None);
                    if used.is_empty() { break } else { continue }
                }
                Reply::Busy => return (Test::Busy, None),
                Reply::Failed(test, why) => (test, why),
                Reply::Rejected(why) if is_testable => (Test::Failed, why),
                // Its successors may do more than it does.
                Reply::Unsupported(why) if !has_worked && (is_testable || !used.is_empty()) => {
                    (Test::Failed, why)
                }
                Reply::Rejected(_) | Reply::Unsupported(_) => continue,
            };
            if !used.is_empty() {
                return (test, Some(why));
            } else if result.1.is_none() {
                result = (test, Some(why));
            }
        }
        result
    }

    async fn try_use(self, tried: Use, model: &str, tokens: u32) -> Reply {
        let (content_type, request) = tried.request(model, tokens);
        let headers = [("content-type", content_type)];
        let (status, mut body) =
            match self.exchange("POST", tried.path(), &headers, request.into(), TEST_MAX).await {
                Ok((200, body)) if is_result(&body) => return Reply::Completed,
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
        let why = format!("it responds to a test request for {} with status {status}{said}", tried.path());
        match error.cause {
            Cause::Request => Reply::Rejected(why),
            Cause::NoRoom => Reply::Busy,
            Cause::Unsupported | Cause::NotHere => Reply::Unsupported(why),
            Cause::Unclear if status == 501 => Reply::Unsupported(why),
            Cause::Account => Reply::Failed(Test::Denied, why),
            Cause::Unclear | Cause::Server => Reply::Failed(Test::Failed, why),
        }
    }
}

/// Some servers send their errors with status 200.
fn is_result(body: &[u8]) -> bool {
    serde_json::from_slice::<Value>(body).is_ok_and(|body| body["error"].is_null())
}

const TOKENS: u32 = 8;
