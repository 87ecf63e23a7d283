//! Sends a server a small request of the edge's own: after the start of a replica, and when clients' requests fail.
//! [`routing::Proof`] decides when, and what follows.

use super::{INTERVAL, ServerProbe, TEST_MAX};
use crate::network::upstream::UpstreamError;
use crate::servers::{Run, Use};
use openai::reply::{Cause, ServerError};
use routing::Test;
use std::sync::Arc;
use tokio::time::sleep;

/// The result of one request.
enum Reply {
    Completed,
    /// The model does not do that.
    Unsupported(String),
    /// The server is busy, or dislikes the prompt.
    Unclear,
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
            edge.servers.collect_uses(server, now);
            let proof = edge.health().node(key).map(|node| node.proof.clone());
            if let Some((run, proof)) = run.zip(proof).filter(|(_, proof)| proof.wants_test(now)) {
                // A start should cost little. Later, an engine may fail only after its first token.
                let (test, detail) = self.prove(&run, if proof.is_proven() { TOKENS } else { 1 }).await;
                server.facts().failed_test = detail;
                edge.health().tested(key, test, edge.clock.now());
            }
            sleep(INTERVAL).await;
        }
    }

    /// It has to do all that clients use its model for. If that is not known, anything will do.
    async fn prove(self, run: &Run, tokens: u32) -> (Test, Option<String>) {
        let (config, is_planned) = (&self.server.config, self.node.is_planned);
        // Providers may charge for it, and it must not load a model.
        let is_free = (is_planned || run.listing.engine.is_some()) && !run.listing.is_router();
        let ([model], true) = (&config.models[..], is_free && !self.is_asleep(run).await) else {
            return (Test::Unclear, None);
        };
        // The servers that an operator has added for one model need not be alike.
        let used = if is_planned { self.edge.servers.uses(model, self.edge.clock.now()) } else { Vec::new() };
        let (name, mut result) = (run.listing.request_name(config.served_name(model)), (Test::Unclear, None));
        for tried in if used.is_empty() { &Use::ALL[..] } else { &used } {
            match self.try_use(*tried, name, tokens).await {
                Reply::Completed if used.is_empty() => return (Test::Passed, None),
                Reply::Completed => result.0 = Test::Passed,
                Reply::Unsupported(why) if !used.is_empty() => return (Test::Failed, Some(why)),
                Reply::Failed(test, why) if !used.is_empty() => return (test, Some(why)),
                Reply::Failed(test, why) if result.1.is_none() => result = (test, Some(why)),
                Reply::Failed(..) | Reply::Unsupported(_) | Reply::Unclear => {}
            }
        }
        result
    }

    async fn try_use(self, tried: Use, model: &str, tokens: u32) -> Reply {
        let (status, mut body) =
            match self.fetch(tried.path(), Some(tried.request(model, tokens)), TEST_MAX).await {
                Ok((200, _)) => return Reply::Completed,
                Ok((status, body)) => (status, Vec::from(body)),
                Err(UpstreamError::Stalled(_)) if self.hangs() => {
                    return Reply::Failed(Test::Failed, "it generates nothing for a test request".to_owned());
                }
                // It waits in the engine's queue like any request.
                Err(UpstreamError::Stalled(_)) => return Reply::Unclear,
                Err(error) => return Reply::Failed(Test::Failed, format!("a test request failed: {error}")),
            };
        self.server.redact(&mut body);
        let error = ServerError::new(status, body);
        let said = error.reason().map(|reason| format!(": {reason}")).unwrap_or_default();
        let why = format!("it responds to a test request for {} with status {status}{said}", tried.path());
        match error.cause {
            Cause::Request | Cause::NoRoom => Reply::Unclear,
            Cause::Unsupported | Cause::NotHere => Reply::Unsupported(why),
            Cause::Unclear if status == 501 => Reply::Unsupported(why),
            Cause::Account => Reply::Failed(Test::Denied, why),
            Cause::Unclear | Cause::Server => Reply::Failed(Test::Failed, why),
        }
    }
}

const TOKENS: u32 = 8;
