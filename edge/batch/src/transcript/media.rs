//! Takes images, audio and files out of a chat, and marks their places.

use super::REQUEST_BYTES_MAX;
use openai::Outline;
use serde::Deserialize;
use serde_json::value::RawValue;
use std::borrow::Cow;

#[derive(Deserialize)]
struct Chat<'a> {
    #[serde(borrow)]
    messages: Vec<Message<'a>>,
}

#[derive(Deserialize)]
struct Message<'a> {
    #[serde(borrow, default)]
    content: Option<&'a RawValue>,
}

#[derive(Deserialize)]
struct Part<'a> {
    #[serde(borrow, rename = "type")]
    kind: Cow<'a, str>,
}

/// `None` if the chat cannot be read, or is too large even so.
pub fn without_media(body: &[u8]) -> Option<Vec<u8>> {
    if body.len().saturating_sub(Outline::from_body(body).file_bytes) > REQUEST_BYTES_MAX {
        return None;
    }
    let Chat { messages } = serde_json::from_slice(body).ok()?;
    let lists =
        messages.iter().filter_map(|message| Some(message.content?.get())).filter(|it| it.starts_with('['));
    let mut edited = Vec::new();
    let mut copied = 0;
    for list in lists {
        for part in serde_json::from_str::<Vec<&RawValue>>(list).ok()? {
            let kind = serde_json::from_str(part.get()).map(|Part { kind }| kind).unwrap_or_default();
            let noun = match &*kind {
                "text" | "refusal" => continue,
                kind if kind.contains("image") => "image",
                kind if kind.contains("audio") => "audio",
                kind if kind.contains("video") => "video",
                _ => "file",
            };
            let start = part.get().as_ptr().addr() - body.as_ptr().addr();
            edited.extend_from_slice(&body[copied..start]);
            edited.extend_from_slice(format!(r#"{{"type":"text","text":"[{noun} omitted]"}}"#).as_bytes());
            copied = start + part.get().len();
        }
    }
    edited.extend_from_slice(&body[copied..]);
    (edited.len() <= REQUEST_BYTES_MAX).then_some(edited)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[test]
    fn each_part_that_is_no_text_is_replaced_by_a_mark() {
        let text = |text: &str| json!({"type": "text", "text": text});
        let chat = |parts: Value| json!({"messages": [{"content": null}, {"content": "[x]"}, {"content": parts}], "n": 1});
        let image = json!({"type": "image_url", "image_url": {"url": format!("data:image/png;base64,{}", "A".repeat(5 << 20))}});
        let parts = json!([image, text("?"), {"type": "input_audio", "input_audio": {"data": "AA"}}, {"image_url": "a"}]);
        let edited = without_media(format!("{:#}", chat(parts)).as_bytes()).unwrap();
        let marked =
            json!([text("[image omitted]"), text("?"), text("[audio omitted]"), text("[file omitted]")]);
        assert_eq!(serde_json::from_slice::<Value>(&edited).unwrap(), chat(marked));
    }
}
