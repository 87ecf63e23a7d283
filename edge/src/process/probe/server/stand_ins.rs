//! Sends a successor requests of Rhumb's own in place of those of clients, and reads the responses.
//!
//! Nobody knows what a model should say to them. So a successor fails only where its predecessor passes.

use super::proof::Reply;
use super::workload::{NotPassed, judge};
use super::{ServerProbe, TEST_MAX};
use crate::base::servers::Use;
use guard::dialect::{self, Side};
use routing::Test;
use serde_json::{Value, json};
use types::ModelName;
use types::intent::Guard;

enum StandIn<'a> {
    /// Its response must have words, or a vector. An engine that computes NaN sends blanks, `!!!` or nulls with status 200.
    Content(Use),
    /// For a model whose clients this edge does not know.
    LongPrompt(Use),
    GuardCall(&'a Guard),
}

impl ServerProbe<'_> {
    /// `uses` are those in which it has completed a greeting.
    pub(super) async fn try_stand_ins(self, model: &ModelName, uses: &[Use]) -> Result<(), NotPassed> {
        let table = self.edge.routing_table.load_full().unwrap_or_default();
        let servers = self.edge.servers.all();
        let predecessor = self.predecessor(&table, &servers);
        // Without its partner, one of a pair generates nonsense.
        let (Some(predecessor), false) = (predecessor, self.server.is_dependent()) else { return Ok(()) };
        let readable =
            uses.iter().copied().filter(|it| matches!(it, Use::Chat | Use::Completions | Use::Embeddings));
        let mut stand_ins = Vec::from_iter(readable.clone().map(StandIn::Content));
        let now = self.edge.clock.now();
        let is_unknown = self.edge.servers.inherited_workload(&table, self.key).is_incomplete(now);
        if is_unknown || self.edge.servers.uses.recent(model, now).is_empty() {
            stand_ins.extend(readable.map(StandIn::LongPrompt));
        }
        let guards = self.edge.tenants.guards();
        let guards = guards.iter().flat_map(|all| all.by_name.values()).map(|known| &known.guard);
        stand_ins.extend(
            guards.filter(|it| it.model.as_ref() == Some(model)).take(GUARDS_MAX).map(StandIn::GuardCall),
        );
        for stand_in in &stand_ins {
            if let Err(not_passed) = self.try_stand_in(model, stand_in).await
                && !matches!(predecessor.try_stand_in(model, stand_in).await, Err((Test::Failed, _)))
            {
                return Err(not_passed);
            }
        }
        Ok(())
    }

    async fn try_stand_in(self, model: &ModelName, stand_in: &StandIn<'_>) -> Result<(), NotPassed> {
        let (path, body) = stand_in.request();
        let mut body: Value = serde_json::from_slice(&body).expect("it was just written as JSON");
        body["model"] = json!(self.server.request_name(model, None));
        if !body["max_tokens"].is_null() {
            body["temperature"] = json!(0);
        }
        let exchanged = self.exchange("POST", path, &[], body.to_string().into(), TEST_MAX).await;
        let flaw = exchanged.as_ref().ok().and_then(|(_, response)| stand_in.flaw_in(response));
        let reply = match (self.reply(path, exchanged), flaw, stand_in) {
            (Reply::Completed, Some(flaw), _) => Reply::Failed(Test::Failed, flaw.to_owned()),
            // An operator may shorten the context, and a CPU may need minutes.
            (Reply::Rejected(..) | Reply::Busy, _, StandIn::LongPrompt(_)) => Reply::Completed,
            (reply, ..) => reply,
        };
        judge(reply, &stand_in.subject())
    }
}

impl StandIn<'_> {
    /// The path, and a body that lacks its model.
    fn request(&self) -> (&'static str, Vec<u8>) {
        match self {
            Self::Content(used) => {
                (used.path(), used.request_for("", "Count on: one, two, three,", TOKENS).1)
            }
            Self::LongPrompt(used) => (used.path(), used.request_for("", &" the".repeat(LONG_WORDS), 1).1),
            Self::GuardCall(guard) => {
                let body = dialect::request(guard, Side::Input, &[dialect::canary(guard).0]);
                (dialect::path(guard.speaks).unwrap_or(Use::Chat.path()), body.into())
            }
        }
    }

    fn flaw_in(&self, response: &[u8]) -> Option<&'static str> {
        match self {
            Self::Content(_) => (!has_content(response)).then_some("its response has no word and no number"),
            Self::LongPrompt(_) => None,
            Self::GuardCall(guard) => {
                match dialect::read(&dialect::canary(guard).1, response, 1).as_deref() {
                    Ok([verdict]) if guard.canary.is_some() && verdict.flagged().is_none() => {
                        Some("it passes the canary")
                    }
                    Ok(_) => None,
                    Err(_) => Some("its response is no verdict"),
                }
            }
        }
    }

    fn subject(&self) -> String {
        match self {
            Self::Content(_) => "a short prompt".to_owned(),
            Self::LongPrompt(_) => format!("a prompt of {LONG_WORDS} words"),
            Self::GuardCall(guard) => format!("a call of the guard {}", guard.name),
        }
    }
}

fn has_content(response: &[u8]) -> bool {
    let response: Value = serde_json::from_slice(response).unwrap_or_default();
    let choice = &response["choices"][0];
    let fields = choice["message"].as_object().into_iter().flatten().filter(|(name, _)| *name != "role");
    let mut texts = fields.map(|(_, value)| value).chain([&choice["text"]]).filter_map(Value::as_str);
    let mut numbers =
        response["data"][0]["embedding"].as_array().into_iter().flatten().filter_map(Value::as_f64);
    texts.any(|text| text.contains(char::is_alphanumeric)) || numbers.any(f64::is_normal)
}

/// Enough to get past the markers with which thoughts begin.
const TOKENS: u32 = 16;
const LONG_WORDS: usize = 1_024;
const GUARDS_MAX: usize = 8;
