//! What guards read in a request: no other field hides a message, masks keep it JSON, and no text ends its turn in the call
//! of a guard.

#![no_main]

use guard::dialect::{self, Side};
use guard::prompt::Prompt;
use guard::rules::CompiledRules;
use guard::search::{ItemMatches, Memory, Search};
use guard::source::Source;
use libfuzzer_sys::fuzz_target;
use serde::de::IgnoredAny;
use serde_json::{Value, json};
use std::sync::{Arc, LazyLock};
use types::intent::Guard;

const JSON: &str = "application/json";
const SECRET: &str = "a forbidden word";

static GUARD: LazyLock<Guard> = LazyLock::new(|| {
    let rules = json!([{"name": "personal-data", "action": "mask"}, {"name": "own", "pattern": r"a\S+|\b1", "action": "mask"}]);
    serde_json::from_value(json!({"name": "g", "model": "m", "speaks": "qwen3guard", "rules": rules}))
        .unwrap()
});
static RULES: LazyLock<CompiledRules> = LazyLock::new(|| CompiledRules::new(&GUARD).unwrap());

struct NoMemory;

impl Memory for NoMemory {
    fn recall(&self, _: [u8; 16]) -> Option<Arc<ItemMatches>> {
        None
    }

    fn remember(&self, _: [u8; 16], _: Arc<ItemMatches>) {}
}

fn masked(source: &Source) -> Option<Vec<u8>> {
    let search =
        Search { patterns: RULES.all.iter().collect(), masks: true, scope: String::new(), memory: &NoMemory };
    search.run(source).ok()?.masked
}

fn check_texts(prompt: &Prompt) {
    let texts = prompt.texts();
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
        if let Ok(prompt) = Prompt::read(&Source::json(body.clone())) {
            assert!(prompt.texts().iter().any(|text| text.contains(SECRET)), "{body}");
        }
    }
}

fuzz_target!(|body: &[u8]| {
    for content_type in [JSON, "multipart/form-data; boundary=b"] {
        let source = Source::Request { content_type: content_type.to_owned(), body: body.to_vec().into() };
        if let Ok(prompt) = Prompt::read(&masked(&source).map_or(source, Source::json)) {
            check_texts(&prompt);
        }
    }
    // The edge has checked that a body is JSON before a guard reads it.
    if let Ok(request) = str::from_utf8(body)
        && serde_json::from_str::<IgnoredAny>(request).is_ok()
    {
        check_message_is_found(request);
        if let Some(masked) = masked(&Source::json(body.to_vec())) {
            serde_json::from_slice::<IgnoredAny>(&masked).unwrap();
        }
    }
});
