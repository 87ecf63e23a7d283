//! Reads back the items of hosted calls from earlier responses.
//!
//! Such an item has a call and its result. In a chat, all calls of one round come first, and then their results.

use crate::scan::RawJson;
use crate::translate::carrier::CarriedCall;
use crate::translate::conversation::Conversation;
use crate::translate::functions::ClientTool;
use crate::translate::message::Part;
use crate::translate::names::Origin;
use serde::Deserialize;
use serde_json::Value;

pub(super) struct EarlierCall {
    id: String,
    /// `None` if the client has dropped it. The call is then a turn of its own, which every template accepts.
    round: Option<u32>,
    pub(super) tool: ClientTool,
    arguments: String,
    result: String,
}

/// The results that wait for the last call of their round.
#[derive(Default)]
pub(super) struct HostedResults {
    round: Option<u32>,
    waiting: Vec<(Origin, String, String)>,
}

impl EarlierCall {
    /// `None` for an item that cannot be read. It is left out, like those of other providers.
    pub(super) fn from_mcp_call(item: RawJson<'_>) -> Option<Self> {
        #[derive(Deserialize)]
        struct Item {
            id: Option<String>,
            call_id: Option<String>,
            round: Option<u32>,
            server_label: String,
            name: String,
            arguments: String,
            output: Option<String>,
            error: Option<Value>,
        }
        let item: Item = serde_json::from_str(item.get()).ok()?;
        let error = || item.error.as_ref().map(text_of_error);
        let result = item.output.clone().or_else(|| Some(error()?.unwrap_or(FAILED).to_owned()))?;
        let tool = ClientTool::mcp(&item.server_label, &item.name);
        Some(Self {
            id: item.call_id.or(item.id)?,
            round: item.round,
            tool,
            arguments: item.arguments,
            result,
        })
    }
}

impl From<CarriedCall> for EarlierCall {
    fn from(CarriedCall { id, round, arguments, result, is_in_files }: CarriedCall) -> Self {
        let tool = if is_in_files { ClientTool::file_search() } else { ClientTool::search() };
        Self { id, round: Some(round), tool, arguments, result }
    }
}

impl HostedResults {
    /// `name` is that of the function in the chat.
    pub(super) fn call(
        &mut self,
        to: &mut Conversation<'_>,
        origin: Origin,
        name: String,
        call: EarlierCall,
    ) {
        if call.round.is_none() || call.round != self.round {
            self.add_to(to);
        }
        to.call(origin, &call.id, name, call.arguments.into());
        self.round = call.round;
        self.waiting.push((origin, call.id, call.result));
    }

    pub(super) fn add_to(&mut self, conversation: &mut Conversation<'_>) {
        for (origin, id, result) in self.waiting.drain(..) {
            conversation.answer_call(origin, &id, vec![Part::text(result)]);
        }
    }
}

/// Other providers also have a `message`, or only a text.
fn text_of_error(error: &Value) -> Option<&str> {
    error["content"][0]["text"].as_str().or(error["message"].as_str()).or(error.as_str())
}

const FAILED: &str = "The tool failed.";
