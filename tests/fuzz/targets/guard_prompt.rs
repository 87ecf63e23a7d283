//! What guards read in a request: no other field hides a message, and no text ends its turn in the call of a guard.

#![no_main]

use guard::dialect::{self, Side};
use guard::prompt::Prompt;
use libfuzzer_sys::fuzz_target;
use serde::de::IgnoredAny;
use serde_json::{Value, json};
use std::sync::LazyLock;
use types::intent::Guard;

const JSON: &str = "application/json";
const SECRET: &str = "a forbidden word";

static GUARD: LazyLock<Guard> = LazyLock::new(|| {
    serde_json::from_value(json!({"name": "g", "model": "m", "speaks": "qwen3guard"})).unwrap()
});

fn check_texts(prompt: &Prompt) {
    let texts = Vec::from_iter(prompt.texts());
    assert_eq!(texts.concat().len(), prompt.bytes(), "some bytes belong to no text");
    let call: Value = serde_json::from_str(&dialect::request(&GUARD, Side::Input, &texts)).unwrap();
    let content = call["messages"][0]["content"].as_str().unwrap();
    assert!(!content.contains("<|") && !content.contains("<END "), "{content}");
}

/// Adds a message before the fields of a request, and after them.
fn check_message_is_found(request: &str) {
    let Some(fields) = request.trim().strip_prefix('{').and_then(|rest| rest.strip_suffix('}')) else {
        return;
    };
    let message = format!(r#""messages":[{{"role":"user","content":"{SECRET}"}}]"#);
    for body in [format!("{{{message},{fields}}}"), format!("{{{fields},{message}}}")] {
        if let Ok(prompt) = Prompt::read(JSON, body.as_bytes()) {
            assert!(prompt.any(|text| text.contains(SECRET)), "{body}");
        }
    }
}

fuzz_target!(|body: &[u8]| {
    for content_type in [JSON, "multipart/form-data; boundary=b"] {
        if let Ok(prompt) = Prompt::read(content_type, body) {
            check_texts(&prompt);
        }
    }
    // The edge has checked that a body is JSON before a guard reads it.
    if let Ok(request) = str::from_utf8(body)
        && serde_json::from_str::<IgnoredAny>(request).is_ok()
    {
        check_message_is_found(request);
    }
});
