use super::*;
use proptest::prelude::*;

use crate::dialect::Side;
use crate::search::tests::try_search;
use serde_json::json;

fn read(json: &str) -> Prompt {
    Prompt::read(&Source::json(json.to_owned())).unwrap()
}

fn matches(json: &str, pattern: &str) -> bool {
    let rules = crate::rules::from_json(json!([{"name": "r", "pattern": pattern}]));
    !try_search(&rules, &Source::json(json.to_owned())).unwrap().findings.is_empty()
}

/// The fields and kinds, for the input and for the output.
fn unreadable(source: &Source) -> [String; 2] {
    let all = try_search(&crate::rules::from_json(json!([])), source).unwrap().unreadable;
    [Side::Input, Side::Output].map(|side| {
        let own = all.iter().filter(|it| it.0 == side).map(|(_, kind, field)| format!("{field} {kind}"));
        Vec::from_iter(own).join(", ")
    })
}

#[test]
fn a_body_that_is_no_object_has_its_text_found() {
    for body in [r#""word""#, r#"["m", "word"]"#, r#"[{"a": "b"}, "word"]"#] {
        assert!(matches(body, "word"), "{body}");
    }
}

#[test]
fn all_roles_tools_and_unknown_fields_have_their_text_found() {
    let json = r#"{"model": "m", "user": "u", "stream": true, "tool_choice": "auto", "messages": [
        {"role": "system", "content": "\u0041\u200bB"},
        {"role": "user", "content": "first", "Content": [{"type": "text", "text": "AC"}, {"text": "ME"}]},
        {"role": "assistant", "content": null, "tool_calls": [
            {"id": "call_1", "type": "function", "function": {"name": "f", "arguments": "{\"\\u0041\": 1}"}}]},
        {"role": "say it", "tool_call_id": "call_1", "content": "result"}],
        "tools": [{"type": "function", "function": {"image": {"my key": 1}}}], "odd": {"deep": ["text"]}}"#;
    let texts =
        ["AB", "first\nAC\nME", "f\n{\"A\": 1}", "say it\nresult", "type\nfunction\nimage\nmy key", "text"];
    assert_eq!(read(json).texts(), texts);
    assert!(matches(json, "^firstACME$") && !matches(json, "Bfirst"));
    assert!(matches(json, "^A B$") && !matches(json, "imagemy") && !matches(json, "^u$"));
    assert_eq!(unreadable(&Source::json(json)), ["", ""]);
    let data =
        read(r#"{"documents": [{"data": "one"}], "messages": [{"reasoning_details": [{"data": "two"}]}]}"#);
    assert_eq!(data.texts(), ["one"]);
    let odd = read(r#"{"documents": [{"a key": "x"}], "tools": [{"data": "a.word"}]}"#);
    assert_eq!(odd.texts(), ["a key\nx", "data\na.word"]);
}

#[test]
fn what_is_not_text_is_named() {
    for (json, input, output) in [
        (r#""messages": [{"content": [{"type": "image_url"}]}]"#, "messages images", ""),
        (r#""messages": [{"image_url": {"url": "data:image\/png;base64,AA"}}]"#, "messages images", ""),
        (
            r#""messages": [{"image_url": {"url": "\u0044ata:text/plain,A"}}]"#,
            "messages images, messages files",
            "",
        ),
        (r#""messages": [{"type": "image_url", "file": {}}]"#, "messages images, messages files", ""),
        (r#""messages": [{"content": [{"type": "image_embeds"}]}]"#, "messages token-ids", ""),
        (r#""messages": [{"content": [{"Input_Audio": {}}]}]"#, "messages audio", ""),
        (r#""messages": [{"images": ["AAAA"]}]"#, "messages images", ""),
        (r#""messages": [{"audio": null}], "logprobs": true, "top_logprobs": 0"#, "", ""),
        (r#""prompt": [[1, 2]], "logprobs": 2"#, "prompt token-ids", "logprobs logprobs"),
        (r#""input_ids": [1]"#, "input_ids token-ids", ""),
        (r#""kv_transfer_params": {"prompt_token_ids": [1]}"#, "kv_transfer_params token-ids", ""),
        (r#""prompt_embeds": "AAAA""#, "prompt_embeds token-ids", ""),
        (r#""audio": {"voice": "a"}"#, "audio audio", "audio audio"),
        (r#""documents": ["\ud83d", {"text": "b", "id": 1, "file_name": "c", "file_path": "d"}]"#, "", ""),
        (r#""metadata": {"file": "a", "type": "image"}"#, "", ""),
        (r#""return_token_ids": true, "return_documents": true"#, "", "return_token_ids token-ids"),
        (r#""top_logprobs": "2""#, "", "top_logprobs logprobs"),
    ] {
        assert_eq!(unreadable(&Source::json(format!("{{{json}}}"))), [input, output], "{json}");
    }
    let part =
        |name, value| format!("--b\r\nContent-Disposition: form-data; name=\"{name}\"\r\n\r\n{value}\r\n");
    let form = [part("model", "m"), part("image[]", "GIF"), part("prompt", "a cat"), "--b--\r\n".to_owned()];
    let form = Source::Request {
        content_type: "multipart/form-data; boundary=b".into(),
        body: form.concat().into(),
    };
    assert_eq!(Prompt::read(&form).unwrap().texts(), ["a cat"]);
    assert_eq!(unreadable(&form), ["image[] images", ""]);
    let many = format!(r#"{{"input": [{}"a"]}}"#, r#""a","#.repeat(200_000));
    assert!(Prompt::read(&Source::json(many)).is_err());
}

proptest! {
    #[test]
    fn a_body_may_be_anything(json in r#"(\{"(input|tools|arguments)":|\[|\]|\}|,|"a\\u200b"|"\\u200b"|""|1){0,16}"#) {
        let is_json = serde_json::from_str::<serde::de::IgnoredAny>(&json).is_ok();
        prop_assert_eq!(Prompt::read(&Source::json(json)).is_ok(), is_json);
    }
}
