//! Gets the ids of a prompt back that an agent has [shortened](crate::short_ids), from the server that continues.

use super::LIMITS;
use crate::chunk::PROMPT_IDS;
use crate::json::{Object, to_json};
use crate::prompt_ids::PromptIds;
use crate::request::Request;
use openai::Endpoint;

impl Request<'_> {
    /// `None` if the server makes another prompt of the request, unless that `may_differ`.
    pub(super) async fn whole_prompt<Reply: Future<Output = Option<Vec<u8>>>>(
        &self,
        short: &PromptIds,
        may_differ: bool,
        post: &impl Fn(&'static str, String) -> Reply,
    ) -> Option<PromptIds> {
        let mut chat = self.body.clone();
        ["stream_options", "min_tokens"].iter().chain(LIMITS).for_each(|name| chat.remove(name));
        chat.set("stream", false);
        chat.set("max_tokens", 1);
        let ids_from = async |path, field| {
            let reply = post(path, chat.to_json()).await?;
            serde_json::from_slice::<Object<'_>>(&reply).ok()?.get::<Vec<u32>>(field)
        };
        // This computes nothing, but misses some options of a template.
        if let Some(whole) = ids_from("/tokenize", "tokens").await.and_then(|ids| short.completed(&ids)) {
            return Some(whole);
        }
        // The continuation then finds the prompt in the server's cache.
        let ids = ids_from(Endpoint::Chat.path(), PROMPT_IDS).await?;
        short.completed(&ids).or_else(|| may_differ.then(|| to_json(&ids).into()))
    }
}
