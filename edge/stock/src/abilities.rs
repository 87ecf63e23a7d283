//! Finds out how a vLLM can continue a chat. Both ways are experimental, so neither its release nor its flags tell.

use crate::chunk::PROMPT_IDS;
use crate::derender;
use crate::json::Object;
use crate::resume::TRANSFER_PARAMS;
use bytes::Bytes;
use openai::Endpoint;
use serde_json::json;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Abilities {
    /// It takes the prompt of a chat as token ids, and so continues thoughts and text.
    pub continues_chats: bool,
    /// It parses any token ids as a response, and so continues tool calls too.
    pub derenders: bool,
}

impl Abilities {
    /// `post` sends a body to a path of the server, and returns status and body. The result is `None` if the server was
    /// busy or did not respond, and has to be asked again.
    pub async fn probe<Reply: Future<Output = Option<(u16, Bytes)>>>(
        model: &str,
        post: impl Fn(&'static str, String) -> Reply,
    ) -> Option<Self> {
        let ask = |path, body| {
            let reply = post(path, body);
            async {
                reply.await.filter(|(status, _)| !matches!(status, 429 | 502..=504)).map(|(_, body)| body)
            }
        };
        let mut chat = json!({
            "model": model, "messages": [{"role": "user", "content": "Hello"}], "max_tokens": 1, "temperature": 0,
            "return_token_ids": true, "cache_salt": "rhumb",
        });
        let to_parse = json!({
            "stream": true, "model": model, "chat_request": chat, PROMPT_IDS: IDS,
            "generate_chunk": {"choices": [{"index": 0, "token_ids": IDS}]},
        });
        let parsed = ask(derender::PATH, to_parse.to_string()).await?;
        chat[TRANSFER_PARAMS] = json!({ PROMPT_IDS: IDS });
        let continued = ask(Endpoint::Chat.path(), chat.to_string()).await?;
        let read = |reply| serde_json::from_slice::<Object<'_>>(reply).unwrap_or_default();
        Some(Self {
            continues_chats: read(&continued).get(PROMPT_IDS) == Some(IDS),
            derenders: read(&parsed).is_set("stream_state"),
        })
    }
}

/// Every vocabulary has these, and no template makes them of the probe's message.
const IDS: [u32; 3] = [72, 73, 74];
