//! Applies a tenant's guards to the result of a hosted tool. A model reads it and a client gets it, so it is both input
//! and output.

use super::checker::{GuardClient, GuardedText};
use super::findings::GuardFinding;
use crate::Edge;
use crate::base::parse;
use crate::base::refusal::Refusal;
use crate::features::guards::table::CompiledGuard;
use crate::steps::authorize::Authorized;
use bytes::Bytes;
use guard::dialect::Side;
use guard::prompt::Prompt;
use guard::source::Source;
use openai::BadRequest;
use serde::{Deserialize, Serialize};
use serde_json::json;
use serde_json::value::{RawValue, to_raw_value};
use std::sync::Arc;
use types::intent::{GuardMode, RuleAction};

/// Checks the results of one response.
#[derive(Default)]
pub(crate) struct ResultGuard {
    /// The chat at its first calls, and the results that have been masked since. A mask must not get a number that these have.
    conversation: tokio::sync::Mutex<Bytes>,
}

#[derive(Default, Serialize, Deserialize)]
struct Chat<'a> {
    #[serde(borrow)]
    messages: Vec<&'a RawValue>,
}

#[derive(Deserialize)]
struct Message {
    content: String,
}

impl ResultGuard {
    pub(crate) fn new(chat: Bytes) -> Self {
        Self { conversation: chat.into() }
    }

    /// Returns the text with its masks.
    pub(crate) async fn check(
        &self,
        edge: &Arc<Edge>,
        caller: &Authorized,
        text: String,
    ) -> Result<String, Refusal> {
        let checker = GuardClient::new(edge, caller).await?;
        // No model of a guard may get what any rule masks.
        let mut text = self.apply_rules(&checker, text).await?;
        for side in Side::ALL {
            let scoring = guards(&checker, side, GuardMode::Score);
            let blocking = guards(&checker, side, GuardMode::Block);
            if scoring.is_empty() && blocking.is_empty() {
                continue;
            }
            let chat;
            (chat, text) = as_chat(&checker, side, text).await;
            let source = Source::json(chat);
            for known in scoring {
                checker.score(known, side, GuardedText::new(source.clone()));
            }
            if blocking.iter().any(|known| known.guard.model.is_some()) {
                let prompt =
                    parse::in_turn(&caller.tenant, text.len(), move || Prompt::read(&source)).await?;
                checker.enforce(&blocking, side, &prompt, |_| prompt.texts()).await?;
            }
            blocking.iter().for_each(|known| checker.pass(&known.guard.name, side));
        }
        Ok(text)
    }

    /// The same without the models of guards.
    pub(crate) async fn apply_only_rules(
        &self,
        edge: &Arc<Edge>,
        caller: &Authorized,
        text: String,
    ) -> Result<String, Refusal> {
        self.apply_rules(&GuardClient::new(edge, caller).await?, text).await
    }

    async fn apply_rules(&self, checker: &GuardClient, mut text: String) -> Result<String, Refusal> {
        for side in Side::ALL {
            text = self.apply_rules_of(checker, side, text).await?;
        }
        Ok(text)
    }

    async fn apply_rules_of(
        &self,
        checker: &GuardClient,
        side: Side,
        text: String,
    ) -> Result<String, Refusal> {
        let acting = guards(checker, side, GuardMode::Block);
        if acting.is_empty() {
            return Ok(text);
        }
        let search = |chat: Bytes| {
            let (checker, acting) = (checker.clone(), acting.clone());
            move || checker.search(&acting, true, &GuardedText::new(Source::json(chat)))
        };
        let (chat, text) = as_chat(checker, side, text).await;
        let alone = parse::in_turn(&checker.tenant, text.len(), search(chat)).await?;
        for found in &alone.findings {
            let finding = GuardFinding { place: None, ..GuardFinding::from_search(found, side) };
            match found.rule.action {
                RuleAction::Block => return Err(checker.block(finding)),
                RuleAction::Count => checker.note(finding, "flagged"),
                RuleAction::Mask => checker.note(finding, "masked"),
            }
        }
        if alone.masked.is_none() {
            return Ok(text);
        }
        let mut conversation = self.conversation.lock().await;
        let earlier = conversation.clone();
        let bytes = earlier.len() + text.len();
        let all = parse::work(&checker.tenant, bytes, move || with_message(&earlier, side, &text)).await;
        let masked = parse::in_turn(&checker.tenant, all.len(), search(all.clone())).await?.masked;
        let masked = masked.or(alone.masked).unwrap_or_default();
        // Unmasked, so that a value gets the same number in the next result.
        *conversation = all;
        Ok(parse::work(&checker.tenant, masked.len(), move || last_text(&masked)).await?)
    }
}

/// A chat with the text as its only message, and the text. Escaping a large one would delay the worker's other requests.
async fn as_chat(checker: &GuardClient, side: Side, text: String) -> (Bytes, String) {
    parse::work(&checker.tenant, text.len(), move || (with_message(b"", side, &text), text)).await
}

fn guards(checker: &GuardClient, side: Side, mode: GuardMode) -> Vec<Arc<CompiledGuard>> {
    let has_mode = |known: &&Arc<CompiledGuard>| match side {
        Side::Input => known.guard.input == mode,
        Side::Output => known.guard.output == mode,
    };
    checker.guards.iter().filter(has_mode).cloned().collect()
}

/// The messages of a chat, and after them the text in the role that rules for this side expect.
fn with_message(chat: &[u8], side: Side, text: &str) -> Bytes {
    let role = match side {
        Side::Input => "tool",
        Side::Output => "assistant",
    };
    let message = to_raw_value(&json!({"role": role, "content": text})).expect("strings always serialise");
    let mut chat: Chat<'_> = serde_json::from_slice(chat).unwrap_or_default();
    chat.messages.push(&message);
    serde_json::to_vec(&chat).expect("JSON always serialises").into()
}

fn last_text(chat: &[u8]) -> Result<String, BadRequest> {
    let read = || {
        let last = serde_json::from_slice::<Chat<'_>>(chat).ok()?.messages.pop()?;
        serde_json::from_str::<Message>(last.get()).ok()
    };
    read()
        .map(|message| message.content)
        .ok_or_else(|| BadRequest::NotJson { reason: "a mask has broken it".to_owned() })
}
