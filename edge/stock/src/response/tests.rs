use crate::Terms;
use crate::dialect::tests::{dialect_of, terms};
use crate::dialect::{Change, Dialect};
use serde_json::{Value, json};

/// The chunks that the client gets of a stream, one on each line.
fn relayed(terms: &Terms, dialect: &Dialect, body: &str, chunks: &[&str]) -> String {
    let (mut response, mut out) = (terms.call(body.as_bytes(), dialect, None).unwrap().response, Vec::new());
    let mut emit = |chunk: &[u8], _| out.push(String::from_utf8_lossy(chunk).into_owned());
    for chunk in chunks {
        response.event(chunk.as_bytes(), None, &mut emit).unwrap();
        if response.is_cut() {
            break;
        }
    }
    response.end(true, &mut emit).unwrap();
    out.join("\n")
}

/// Recorded from vLLM 0.32, without and with the fields that the edge adds; `id`, `object` and `created` are left out.
#[test]
fn the_client_gets_the_bytes_that_it_would_get_without_the_edge() {
    let without = [
        r#"{"model":"m","choices":[{"index":0,"delta":{"role":"assistant","content":""},"logprobs":null,"finish_reason":null}],"prompt_token_ids":null,"prompt_text":null}"#,
        r#"{"model":"m","choices":[{"index":0,"delta":{"content":"Rhumb"},"logprobs":null,"finish_reason":null,"token_ids":null}]}"#,
        r#"{"model":"m","choices":[{"index":0,"delta":{"content":" is"},"logprobs":null,"finish_reason":"length","stop_reason":null,"token_ids":null}],"system_fingerprint":"vllm-0.32.0-29c0583b"}"#,
    ];
    let with = [
        r#"{"model":"m","choices":[{"index":0,"delta":{"role":"assistant","content":""},"logprobs":null,"finish_reason":null}],"prompt_token_ids":[0,3,316,287,335,36,5,4],"prompt_text":null}"#,
        r#"{"model":"m","choices":[{"index":0,"delta":{"content":"Rhumb"},"logprobs":null,"finish_reason":null,"token_ids":[584]}]}"#,
        r#"{"model":"m","choices":[{"index":0,"delta":{"content":" is"},"logprobs":null,"finish_reason":"length","stop_reason":null,"token_ids":[287]}]}"#,
        r#"{"model":"m","choices":[],"usage":{"prompt_tokens":8,"total_tokens":10,"completion_tokens":2},"system_fingerprint":"vllm-0.32.0-29c0583b"}"#,
    ];
    let body = r#"{"model":"m","stream":true}"#;
    assert_eq!(relayed(&terms(body), &dialect_of("vllm"), body, &with), without.join("\n"));
}

#[test]
fn the_ids_of_a_long_prompt_are_counted_and_reach_only_a_client_that_asks() {
    let ids = format!("[{}7]", "7, ".repeat(999));
    let first = format!(
        r#"{{"x":"\"prompt_token_ids\":[1]","choices":[{{"delta":{{}}}}],"prompt_token_ids":{ids}}}"#
    );
    let last = r#"{"choices":[{"delta":{"content":"a"},"finish_reason":"stop","token_ids":[1]}]}"#;
    for asks in [true, false] {
        let body = format!(
            r#"{{"model":"m","stream":true,"stream_options":{{"include_usage":true}},"return_token_ids":{asks}}}"#
        );
        let got = relayed(&terms(&body), &dialect_of("vllm"), &body, &[&first, last]);
        assert!(got.starts_with(&first.replace(&ids, if asks { &ids } else { "null" })), "{got}");
        assert!(
            got.ends_with(r#""prompt_tokens":1000,"completion_tokens":1,"total_tokens":1001}}"#),
            "{got}"
        );
    }
}

#[test]
fn a_client_is_told_what_it_is_billed_if_it_asks() {
    let text = r#"{"id":"a","choices":[{"delta":{"content":"a"},"finish_reason":"stop"}]}"#;
    let right =
        r#"{"id":"a","choices":[],"usage":{"prompt_tokens":100,"completion_tokens":1,"total_tokens":101}}"#;
    let zeros = right.replace("100", "0").replace("101", "0").replace(":1,", ":0,");
    let [asking, silent] = [true, false]
        .map(|asks| format!(r#"{{"model":"m","stream":true,"stream_options":{{"include_usage":{asks}}}}}"#));
    for chunks in [&[text][..], &[text, right], &[text, &zeros]] {
        assert_eq!(relayed(&terms(&asking), &Dialect::default(), &asking, chunks), [text, right].join("\n"));
        assert_eq!(relayed(&terms(&silent), &Dialect::default(), &silent, chunks), text);
    }

    let mut whole = terms(r#"{"model":"m"}"#).call(b"{}", &Dialect::default(), None).unwrap().response;
    let beside =
        br#"{"choices":[{"message":{}}],"usage":{"prompt_tokens":5,"completion_tokens":2,"total_tokens":9,"cost":1}}"#;
    let told = r#"{"prompt_tokens":5,"completion_tokens":4,"total_tokens":9,"cost":1,"completion_tokens_details":{"reasoning_tokens":2}}"#;
    assert_eq!(
        whole.whole(beside.to_vec()).unwrap(),
        format!(r#"{{"choices":[{{"message":{{}}}}],"usage":{told}}}"#).as_bytes()
    );
}

#[test]
fn a_text_that_the_client_has_begun_is_not_repeated() {
    let body = r#"{"model":"m","max_completion_tokens":9,"continue_final_message":true,"messages":[{"content":"It is"}]}"#;
    for (owner, expected) in [("llamacpp", r#"" north""#), ("vllm", r#""It is north""#)] {
        let mut response = terms(body).call(body.as_bytes(), &dialect_of(owner), None).unwrap().response;
        let got = response.whole(br#"{"choices":[{"message":{"content":"It is north"}}]}"#.to_vec()).unwrap();
        assert!(String::from_utf8(got).unwrap().contains(expected), "{owner}");
    }
}

#[test]
fn a_call_that_was_cut_off_is_never_complete() {
    let piece = |arguments: &str, id: u32| {
        let call = json!({ "index": 0, "function": { "arguments": arguments } });
        format!(r#"{{"choices":[{{"delta":{{"tool_calls":[{call}]}},"token_ids":[{id}]}}]}}"#)
    };
    let (end, body) = (
        r#"{"choices":[{"delta":{},"finish_reason":"tool_calls"}]}"#,
        r#"{"model":"m","stream":true,"max_tokens":4}"#,
    );
    for (pieces, reason) in [
        (&["{", r#""a":""#, "}", "x"][..], "length"),
        (&["{", r#""a":"\"#, r#""{""#, "}"], "tool_calls"),
        (&["{", r#""a":{}"#], "length"),
        (&["not JSON {"], "tool_calls"),
    ] {
        let chunks: Vec<_> = pieces
            .iter()
            .zip(1..)
            .map(|(arguments, id)| piece(arguments, id))
            .chain([end.to_owned()])
            .collect();
        for owner in ["vllm", "any"] {
            let got = relayed(
                &terms(body),
                &dialect_of(owner),
                body,
                &chunks.iter().map(String::as_str).collect::<Vec<_>>(),
            );
            assert!(got.contains(&format!(r#""finish_reason":"{reason}""#)), "{owner}: {got}");
        }
        let call = json!({ "function": { "arguments": pieces.concat() } });
        let whole =
            json!({ "choices": [{ "message": { "tool_calls": [call] }, "finish_reason": "tool_calls" }] });
        let mut response = terms(r#"{"model":"m"}"#).call(b"{}", &Dialect::default(), None).unwrap().response;
        let got: Value = serde_json::from_slice(&response.whole(whole.to_string().into()).unwrap()).unwrap();
        assert_eq!(got["choices"][0]["finish_reason"], reason);
    }
}

#[test]
fn a_limit_that_was_left_out_still_holds() {
    let dialect = Change::NoLimit.applied_to(Dialect::default());
    let body = r#"{"model":"m","stream":true,"stream_options":{"include_usage":true},"max_tokens":10}"#;
    for words in [1, 7, 500] {
        let chunk = json!({ "choices": [{ "delta": { "content": "sea ".repeat(words) } }] }).to_string();
        let got = relayed(&terms(body), &dialect, body, &[&*chunk; 20]);
        assert_eq!((got.matches("sea").count(), got.matches("length").count()), (10, 1), "{got}");
        assert!(got.contains(r#""completion_tokens":10,"#), "{got}");
    }
    let body = r#"{"model":"m","max_tokens":10}"#;
    let mut response = terms(body).call(body.as_bytes(), &dialect, None).unwrap().response;
    let message = json!({ "reasoning": "hm, ".repeat(4), "content": "sea ".repeat(96) });
    let whole = json!({ "choices": [{ "message": message, "finish_reason": "stop" }], "usage": { "completion_tokens": 100 } });
    let got: Value = serde_json::from_slice(&response.whole(whole.to_string().into()).unwrap()).unwrap();
    let expected = json!({ "message": { "reasoning": "hm, ".repeat(4), "content": "sea ".repeat(6) }, "finish_reason": "length" });
    assert_eq!((&got["choices"][0], &got["usage"]["completion_tokens"]), (&expected, &json!(10)));
}
