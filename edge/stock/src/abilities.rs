//! Finds out how a server can continue a chat. These ways are experimental or new, so neither release nor flags tell.

use crate::chunk::PROMPT_IDS;
use crate::derender;
use crate::json::Object;
use crate::resume::text::{self, Said, THOUGHTS};
use crate::resume::{HARMONY, TRANSFER_PARAMS};
use bytes::Bytes;
use openai::Endpoint;
use serde_json::{Value, json};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use types::Engine;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Abilities {
    /// It takes the prompt of a chat as token ids, and so continues thoughts and text.
    pub continues_chats: bool,
    /// It parses any token ids as a response, and so continues tool calls too.
    pub derenders: bool,
    /// It goes on inside of the last message of a chat.
    pub continues_text: bool,
    /// That message may have thoughts.
    pub continues_thoughts: bool,
}

impl Abilities {
    /// `post` sends a body to a path of the server, and returns status and body. The result is `None` if the server was
    /// busy or did not respond, and has to be asked again. So it is after an internal error, unless this
    /// `is_last_try`: some servers always respond with one to a field that they do not know.
    pub async fn probe<Reply: Future<Output = Option<(u16, Bytes)>>>(
        engine: Engine,
        model: &str,
        is_last_try: bool,
        post: impl Fn(&'static str, String) -> Reply,
    ) -> Option<Self> {
        let is_unanswered = AtomicBool::new(false);
        let ask = |path, body| {
            let reply = post(path, body);
            async {
                let may_pass =
                    |status: u16| matches!(status, 429 | 502..=504) || status >= 500 && !is_last_try;
                let reply = reply.await.filter(|(status, _)| !may_pass(*status));
                is_unanswered.fetch_or(reply.is_none(), Relaxed);
                reply.filter(|(status, _)| *status == 200).map(|(_, body)| body.into())
            }
        };
        let chat = json!({
            "model": model, "messages": [{"role": "user", "content": "Hello"}], "max_tokens": 1, "temperature": 0,
            "cache_salt": "rhumb",
        });
        let abilities = match engine {
            Engine::Vllm => Self::by_ids(chat, ask).await,
            Engine::LlamaCpp | Engine::Sglang => Self::by_text(engine, chat, ask).await,
        };
        (!is_unanswered.into_inner()).then_some(abilities)
    }

    /// What is tried at a server that has not been probed yet: each way whose result shows whether it has worked.
    pub(crate) fn presumed(engine: Engine) -> Self {
        let continues_thoughts = engine == Engine::LlamaCpp;
        Self { continues_chats: true, derenders: true, continues_text: true, continues_thoughts }
    }

    async fn by_ids<Reply: Future<Output = Option<Vec<u8>>>>(
        mut chat: Value,
        ask: impl Fn(&'static str, String) -> Reply,
    ) -> Self {
        let to_split =
            json!({"model": chat["model"], "messages": chat["messages"], "return_token_strs": true});
        let split = read(ask("/tokenize", to_split.to_string()).await);
        let is_harmony =
            split["token_strs"].as_array().is_some_and(|tokens| tokens.contains(&HARMONY.into()));
        // Only this finds the id at which the client's text ends.
        let to_join = json!({"model": chat["model"], "tokens": IDS});
        let detokenizes = ask("/detokenize", to_join.to_string()).await.is_some();
        chat["return_token_ids"] = true.into();
        let to_parse = json!({
            "stream": true, "model": chat["model"], "chat_request": chat, PROMPT_IDS: IDS,
            "generate_chunk": {"choices": [{"index": 0, "token_ids": IDS}]},
        });
        let parsed = read(ask(derender::PATH, to_parse.to_string()).await);
        chat[TRANSFER_PARAMS] = json!({ PROMPT_IDS: IDS });
        let continued = read(ask(Endpoint::Chat.path(), chat.to_string()).await);
        Self {
            continues_chats: continued[PROMPT_IDS] == json!(IDS) && detokenizes && !is_harmony,
            derenders: parsed["stream_state"].is_object(),
            ..Self::default()
        }
    }

    async fn by_text<Reply: Future<Output = Option<Vec<u8>>>>(
        engine: Engine,
        mut chat: Value,
        ask: impl Fn(&'static str, String) -> Reply,
    ) -> Self {
        chat["max_tokens"] = 4.into();
        chat["stream"] = true.into();
        let chat = chat.to_string();
        let chat = Object::parse(&chat).unwrap_or_default();
        let goes_on_in = async |said, field| {
            let Some((continued, _)) = text::continued(engine, &chat, said, &ask).await else { return false };
            let stream = ask(Endpoint::Chat.path(), continued.to_json()).await.unwrap_or_default();
            let text = streamed(&stream, field);
            // Older releases of llama.cpp continue a message too, but hide it from their parsers, and cannot repeat it.
            if engine == Engine::LlamaCpp { text.starts_with(COUNT) } else { !text.is_empty() }
        };
        // Many templates have no thoughts, and SGLang's parser may expect other markers than the edge writes.
        let continues_thoughts = goes_on_in(Said { thoughts: COUNT, content: "" }, THOUGHTS).await;
        let thoughts = if continues_thoughts { COUNT } else { "" };
        let continues_text = goes_on_in(Said { thoughts, content: COUNT }, "content").await;
        Self { continues_text, continues_thoughts, ..Self::default() }
    }
}

/// The text in one field of the deltas of a stream.
fn streamed(stream: &[u8], field: &str) -> String {
    let events = stream.split(|byte| *byte == b'\n').filter_map(|line| line.strip_prefix(b"data:"));
    let chunks = events.filter_map(|data| serde_json::from_slice::<Value>(data).ok());
    chunks.filter_map(|chunk| Some(chunk["choices"][0]["delta"][field].as_str()?.to_owned())).collect()
}

fn read(reply: Option<Vec<u8>>) -> Value {
    serde_json::from_slice(&reply.unwrap_or_default()).unwrap_or_default()
}

/// Every vocabulary has these, and no template makes them of the probe's message.
const IDS: [u32; 3] = [72, 73, 74];
/// A text that no model ends at once.
const COUNT: &str = "I count to ten: 1, 2, 3,";
