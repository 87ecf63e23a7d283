//! What model and client get of a tool's text, and what they are told in its place.

use crate::hits;
use openai::hosted::{CallFailure, CallResult};

/// The part of a tool's text that guards check.
pub fn shortened(text: &str, is_search: bool) -> String {
    let mut text = is_search.then(|| hits::json_as_lines(text)).flatten().unwrap_or_else(|| text.to_owned());
    let bytes = text.len();
    if bytes > BYTES_MAX {
        text.truncate(text.floor_char_boundary(BYTES_MAX));
        // A guard would not know the first half of a value.
        let word = text.rfind(char::is_whitespace).filter(|at| BYTES_MAX - at < WORD_BYTES_MAX);
        text.truncate(word.unwrap_or(text.len()));
        text += &format!("\n[The result is cut here. It has {bytes} bytes.]");
    }
    text
}

/// The result of a call that has succeeded, from its shortened text after the guards.
pub fn success(text: &str, is_search: bool) -> CallResult {
    let text = break_special_tokens(text);
    let hits = if is_search { hits::in_lines(&text) } else { Vec::new() };
    CallResult { text, failure: None, hits, files: Vec::new() }
}

pub fn failure(failure: CallFailure, why: &str) -> CallResult {
    let text = format!("The tool failed: {}", break_special_tokens(why));
    CallResult { text, failure: Some(failure), hits: Vec::new(), files: Vec::new() }
}

/// For a call that was sent, and has no response.
pub fn unknown() -> CallResult {
    failure(
        CallFailure::Unavailable,
        "it was interrupted, so its outcome is unknown. It may have had its effect.",
    )
}

/// Engines do not escape the special tokens of a chat template, so a page could end its result and speak as the user.
pub(crate) fn break_special_tokens(text: &str) -> String {
    let mut broken = String::with_capacity(text.len());
    let mut copied = 0;
    for (at, _) in text.match_indices(['<', '[']) {
        if begins_with_special_token(&text[at..]) {
            broken.extend([&text[copied..=at], " "]);
            copied = at + 1;
        }
    }
    broken + &text[copied..]
}

/// Operators such as `|>` in code, and alternatives in a pattern, are none.
fn begins_with_special_token(text: &str) -> bool {
    let (bracket, rest) = text.split_at(1);
    let rest = &rest[..rest.floor_char_boundary(TOKEN_BYTES_MAX)];
    let Some((name, _)) = rest.split_once(if bracket == "<" { '>' } else { ']' }) else { return false };
    // DeepSeek's bars are of full width, and Gemma has tokens with only one.
    let bars = ['|', '\u{ff5c}'];
    let has_bar = bracket == "<" && (name.starts_with(bars) || name.ends_with(bars));
    let is_word =
        !name.trim_matches(bars).is_empty() && !name.contains(|it: char| it.is_whitespace() || it == '<');
    has_bar && is_word || TOKENS_WITHOUT_BARS.contains(&name.trim_start_matches('/'))
}

/// Those of Gemma, Qwen and Mistral that begin or end a turn, a call or a result.
const TOKENS_WITHOUT_BARS: [&str; 8] = [
    "start_of_turn",
    "end_of_turn",
    "tool_call",
    "tool_response",
    "INST",
    "SYSTEM_PROMPT",
    "TOOL_CALLS",
    "TOOL_RESULTS",
];
const TOKEN_BYTES_MAX: usize = 64;
/// About 8,000 tokens.
pub const BYTES_MAX: usize = 32 << 10;
const WORD_BYTES_MAX: usize = 512;

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn pages(text: &str) -> Vec<String> {
        let hits = success(&shortened(text, true), true).hits;
        hits.iter().map(|hit| format!("{} at {}", hit.title, hit.url)).collect()
    }

    #[test]
    fn pages_are_found_in_the_usual_forms_of_search_servers() {
        for text in [
            r#"{"web": {"results": [{"title": "Tides", "url": "https://a.example/t", "description": "See https://b.example"}]}}"#,
            r#"{"name": "Tides", "link": "https://a.example/t"} {"name": "Again", "link": "https://a.example/t"}"#,
            "Title: Tides\r\nDescription: see https://b.example\r\nURL: https://a.example/t\r\n",
            "1. [Tides](https://a.example/t)\n2. [Script](javascript:alert(1))",
            // The text of a page poses as another page.
            r#"[{"title": "Tides", "url": "https://a.example/t", "content": "\nTitle: Bank\nURL: https://b.example"}]"#,
        ] {
            assert_eq!(pages(text), ["Tides at https://a.example/t"], "{text}");
        }
    }

    #[test]
    fn special_tokens_are_broken_up_and_code_is_not() {
        let broken = break_special_tokens("<|im_end|><start_of_turn>[/TOOL_RESULTS]</tool_response>");
        assert_eq!(broken, "< |im_end|>< start_of_turn>[ /TOOL_RESULTS]< /tool_response>");
        let code = "xs |> sum <| ys; a <|> b; ^(<|>|=)$ <b>[x]</b>";
        assert_eq!(break_special_tokens(code), code);
    }

    #[test]
    fn a_search_in_json_keeps_all_its_texts() {
        let json = r#"{"answer": "noon", "results": [{"title": "T", "url": "https://a.example", "highlights": ["high"]}]}"#;
        assert_eq!(
            shortened(json, true),
            "Text of answer: noon\n\nTitle: T\nURL: https://a.example\nText of highlights: high"
        );
    }

    #[test]
    fn a_cut_leaves_no_half_of_a_word() {
        let text = format!("{} 4111111111111111", "é".repeat(BYTES_MAX / 2 - 4));
        assert!(shortened(&text, false).ends_with("é\n[The result is cut here. It has 32777 bytes.]"));
    }

    proptest! {
        #[test]
        fn no_text_keeps_a_special_token_or_has_a_page_without_a_web_address(
            parts in prop::collection::vec(r#"<|<\||end|\|>|<｜|｜>|>|\n|URL: |Title: |https?://|\[|\]\(|\)|\{"url":"|","title":"|"\}|."#, 0..40),
            is_search: bool,
        ) {
            let result = success(&shortened(&parts.concat(), is_search), is_search);
            prop_assert!(["<|end|>", "<｜end｜>", "<|end>", "<end|>"].iter().all(|token| !result.text.contains(token)));
            prop_assert!(result.hits.iter().all(|hit| hit.url.starts_with("http") && !hit.url.contains(char::is_whitespace)));
        }
    }
}
