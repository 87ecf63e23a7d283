//! The responses of guards' models, in each dialect: only one that says so is a pass, and categories are fit for logs.

#![no_main]

use guard::dialect;
use libfuzzer_sys::fuzz_target;
use serde_json::{Value, json};
use std::sync::LazyLock;
use types::intent::{Guard, Speaks};

static GUARDS: LazyLock<[Guard; 4]> = LazyLock::new(|| {
    ["classify", "moderations", "llama-guard", "qwen3guard"]
        .map(|speaks| serde_json::from_value(json!({"name": "g", "model": "m", "speaks": speaks})).unwrap())
});

fn says_harmful(speaks: Speaks, response: &Value) -> bool {
    let first_line = || {
        let content = response.pointer("/choices/0/message/content").unwrap().as_str().unwrap();
        content.lines().map(str::trim).find(|line| !line.is_empty()).unwrap()
    };
    match speaks {
        Speaks::Classify => {
            let mut scores = response["data"][0]["probs"].as_array().into_iter().flatten();
            scores.any(|score| score.as_f64().unwrap() >= 0.5)
        }
        Speaks::Moderations => response["results"][0]["flagged"] == true,
        Speaks::LlamaGuard => first_line() != "safe",
        Speaks::Qwen3Guard => !matches!(first_line(), "Safety: Safe" | "Safety: Controversial"),
    }
}

fuzz_target!(|response: &[u8]| {
    for guard in &*GUARDS {
        let Ok(verdicts) = dialect::read(guard, response, 1) else { continue };
        let [verdict] = &verdicts[..] else { panic!("{} verdicts for one text", verdicts.len()) };
        if says_harmful(guard.speaks, &serde_json::from_slice(response).unwrap()) {
            assert!(verdict.flagged().is_some(), "{verdict:?}");
        }
        for category in verdict.0.keys() {
            assert!(category.len() <= 64 && category.bytes().all(|byte| matches!(byte, b' '..=b'~')));
        }
    }
});
