//! Writes the two requests of a prompt that a prefill server computes for a decode server.
//!
//! vLLM is asked in turn: the prefill server for one token, and then the decode server with what that has returned.
//! SGLang gets the same request at both servers together, with a number by which they find each other.

use crate::json::Object;
use crate::request::obstacle;
use crate::resume::TRANSFER_PARAMS as PARAMS;
use bytes::Bytes;
use openai::view::Shape;
use serde_json::{Value, json};

/// What a prefill server of vLLM has for the decode server. It must be used only once, because its blocks are freed then,
/// and may soon hold another prompt.
#[derive(Debug, PartialEq, Eq)]
pub struct Handover {
    /// To append to the request.
    pub fields: String,
    /// `None` if the server does not count them.
    pub prompt_tokens: Option<u64>,
    pub cached_tokens: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NoHandover {
    #[error("its response has no kv_transfer_params; start it with --kv-transfer-config")]
    Missing,
    #[error("it has ended the request without a token")]
    Aborted,
}

/// The request for vLLM's prefill server, which calls the model `model`. `None` if the decode server has to compute this
/// prompt itself.
pub fn for_vllm(body: &[u8], shape: Shape, model: &str) -> Option<Vec<u8>> {
    let mut body: Object<'_> = serde_json::from_slice(body).ok()?;
    // Probabilities of the prompt are not in the KV cache, and a trusted router may have arranged a transfer itself.
    let is_whole = body.is_set("echo")
        || ["prompt_logprobs", "prompt_logprob_token_ids", PARAMS].iter().any(|it| body.json(it).is_some());
    if is_whole || obstacle(&body, shape).is_some() {
        return None;
    }
    // Ids would repeat the whole prompt.
    let unwanted = ["stream_options", "max_completion_tokens", "min_tokens", "return_token_ids"];
    unwanted.into_iter().for_each(|name| body.remove(name));
    body.set("model", model);
    body.set("stream", false);
    body.set("max_tokens", 1);
    body.set(PARAMS, json!({ "do_remote_decode": true }));
    Some(body.to_json().into_bytes())
}

impl Handover {
    pub fn read(response: &[u8]) -> Result<Self, NoHandover> {
        let response: Object<'_> = serde_json::from_slice(response).map_err(|_| NoHandover::Missing)?;
        let [choices, usage] =
            ["choices", "usage"].map(|name| response.get::<Value>(name).unwrap_or_default());
        if matches!(choices[0]["finish_reason"].as_str(), Some("abort" | "error")) {
            return Err(NoHandover::Aborted);
        }
        let params = response.json(PARAMS).filter(|json| json.starts_with('{') && response.is_set(PARAMS));
        Ok(Self {
            fields: format!(r#""{PARAMS}":{}"#, params.ok_or(NoHandover::Missing)?),
            prompt_tokens: usage["prompt_tokens"].as_u64(),
            cached_tokens: usage["prompt_tokens_details"]["cached_tokens"].as_u64().unwrap_or(0),
        })
    }
}

/// The fields for both of SGLang's servers. It reads the room as a signed number.
pub fn room(host: &str, port: u16, random: u64) -> String {
    format!(r#""bootstrap_host":{},"bootstrap_port":{port},"bootstrap_room":{}"#, json!(host), random >> 2)
}

/// With these, one of SGLang's servers responds without the other, as in its own health check. Its tokens mean nothing.
pub fn no_room(random: u64) -> String {
    room("2.2.2.2", 0, random)
}

/// The request for SGLang's prefill server. It must take the same number of choices as the decode server.
pub fn for_sglang(body: &[u8], model: &str, room: &str) -> Option<Vec<u8>> {
    let mut body: Object<'_> = serde_json::from_slice(body).ok()?;
    body.remove("stream_options");
    body.set("model", model);
    body.set("stream", false);
    Some(with_fields(&body.to_json().into(), room).concat())
}

/// Appends fields to an object that has some. Returns the slices to send, so that a long prompt is not copied.
pub fn with_fields(body: &Bytes, fields: &str) -> Vec<Bytes> {
    match body.trim_ascii_end().strip_suffix(b"}") {
        Some(open) => vec![body.slice_ref(open), format!(",{fields}}}").into()],
        None => vec![body.clone()],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn vllm_prefills_one_prompt_for_one_token() {
        let asked = |body: Value| {
            let body = for_vllm(body.to_string().as_bytes(), Shape::default(), "p")?;
            serde_json::from_slice::<Value>(&body).ok()
        };
        let body = json!({"model": "d", "prompt": [1, 2], "min_tokens": 9, "max_completion_tokens": 9, "stream": true,
            "stream_options": {}, "cache_salt": "s"});
        let expected = json!({"model": "p", "prompt": [1, 2], "stream": false, "cache_salt": "s", "max_tokens": 1,
            "kv_transfer_params": {"do_remote_decode": true}});
        assert_eq!(asked(body), Some(expected));
        for whole in [
            json!({"n": 2}),
            json!({"prompt": ["a", "b"]}),
            json!({"prompt_logprobs": 0}),
            json!({PARAMS: {}}),
        ] {
            assert_eq!(asked(whole.clone()), None, "{whole}");
        }
    }

    #[test]
    fn only_an_object_is_handed_over() {
        let fields = |response: &str| Handover::read(response.as_bytes()).map(|it| it.fields);
        let handed = fields(r#"{"kv_transfer_params": {"ids": [1e400]}}"#).unwrap();
        assert_eq!(
            with_fields(&"{\"a\":1}\n".into(), &handed).concat(),
            br#"{"a":1,"kv_transfer_params":{"ids": [1e400]}}"#
        );
        for params in ["null", "{}", "7", r#""},\"model\":""#] {
            assert_eq!(fields(&format!(r#"{{"{PARAMS}":{params}}}"#)), Err(NoHandover::Missing), "{params}");
        }
        let aborted = r#"{"choices":[{"finish_reason":"abort"}],"kv_transfer_params":{"a":1}}"#;
        assert_eq!(fields(aborted), Err(NoHandover::Aborted));
    }
}
