use super::super::ResponsesRequest;
use crate::BrokenResponse;
use crate::translate::Translation;

fn answering(fields: &str) -> Translation {
    let body = format!(r#"{{"model":"m","input":"hi"{fields}}}"#);
    ResponsesRequest::parse(body.as_bytes(), "0f", None).unwrap().translated.translation
}

fn chunk(choice: &str) -> String {
    format!(
        r#"{{"id":"chatcmpl-0f","object":"chat.completion.chunk","created":5,"model":"m","choices":[{choice}]}}"#
    )
}

fn events(mut translation: Translation, data: &[String]) -> String {
    let events = data.iter().flat_map(|data| translation.events(format!("data: {data}\n\n").as_bytes()));
    String::from_utf8(events.collect()).unwrap()
}

fn usage() -> String {
    r#"{"id":"chatcmpl-0f","created":5,"model":"m","choices":[],"usage":{"prompt_tokens":3,"completion_tokens":2,"total_tokens":5}}"#.to_owned()
}

fn kinds(events: &str) -> Vec<&str> {
    events.lines().filter_map(|line| line.strip_prefix("event: ")).collect()
}

#[test]
fn a_text_comes_in_the_events_that_sdks_expect() {
    let events = events(
        answering(r#","instructions":"Be brief.","metadata":{"z":"1","a":"2"}"#),
        &[
            chunk(
                r#"{"index":0,"delta":{"role":"assistant","content":"Hel"},"logprobs":null,"finish_reason":null}"#,
            ),
            chunk(r#"{"index":0,"delta":{"content":"lo"},"finish_reason":"stop"}"#),
            usage(),
            "[DONE]".to_owned(),
        ],
    );
    insta::assert_snapshot!(events);
}

#[test]
fn a_repeated_token_keeps_its_log_probabilities() {
    let token = chunk(
        r#"{"index":0,"delta":{"content":"a"},"logprobs":{"content":[{"token":"a","logprob":-0.25,"bytes":[97],"top_logprobs":[]}]}}"#,
    );
    let events = events(answering(r#","top_logprobs":1"#), &[token.clone(), token]);
    assert_eq!(events.matches("-0.25").count(), 2, "{events}");
}

#[test]
fn a_message_ends_where_calls_begin_and_calls_may_alternate() {
    let events = events(
        answering(""),
        &[
            chunk(r#"{"index":0,"delta":{"role":"assistant","content":"I look."}}"#),
            chunk(
                r#"{"index":0,"delta":{"tool_calls":[{"index":0,"id":"call_a","type":"function","function":{"name":"weather","arguments":""}}]}}"#,
            ),
            chunk(
                r#"{"index":0,"delta":{"tool_calls":[{"index":0,"function":{"arguments":"{\"ci"}},{"index":1,"id":"call_b","function":{"name":"time","arguments":"{"}}]}}"#,
            ),
            chunk(
                r#"{"index":0,"delta":{"tool_calls":[{"index":0,"function":{"arguments":"ty\":1}"}},{"index":1,"function":{"arguments":"}"}}]},"finish_reason":"tool_calls"}"#,
            ),
            "[DONE]".to_owned(),
        ],
    );
    assert_eq!(
        kinds(&events),
        [
            "response.created",
            "response.in_progress",
            "response.output_item.added",
            "response.content_part.added",
            "response.output_text.delta",
            "response.output_text.done",
            "response.content_part.done",
            "response.output_item.done",
            "response.output_item.added",
            "response.function_call_arguments.delta",
            "response.output_item.added",
            "response.function_call_arguments.delta",
            "response.function_call_arguments.delta",
            "response.function_call_arguments.delta",
            "response.function_call_arguments.done",
            "response.output_item.done",
            "response.function_call_arguments.done",
            "response.output_item.done",
            "response.completed",
        ]
    );
    let last = events.rsplit_once("data: ").unwrap().1;
    insta::assert_snapshot!(last.trim());
}

#[test]
fn missing_and_extra_fields_are_accepted() {
    let data = [
        r#"{"id":"","choices":[],"prompt_filter_results":[]}"#,
        r#"{"id":"c-7","model":"m","choices":[{"delta":{"content":"a"},"message":{"content":"a"},"finish_reason":""}]}"#,
        r#"{"id":"c-7","choices":[{"delta":{"content":"b"},"message":{"content":"ab"},"finish_reason":"length"}]}"#,
        r#"{"id":"c-7","usage":{"prompt_tokens":3.0,"completion_tokens":2,"prompt_tokens_details":[]}}"#,
        "[DONE]",
    ];
    let events = events(answering(""), &data.map(str::to_owned));
    let (_, last) = events.rsplit_once("event: response.incomplete").expect(&events);
    for part in [r#""id":"resp_0f""#, r#""text":"ab""#, r#""total_tokens":5"#] {
        assert!(last.contains(part), "{part}: {last}");
    }
}

#[test]
fn a_whole_chat_is_a_whole_response() {
    let chat = br#"{"id":"chatcmpl-0f","object":"chat.completion","created":5,"model":"m","choices":[{"index":0,"message":{"role":"assistant","content":null,"refusal":"No.","tool_calls":[{"id":"a","type":"function","function":{"name":"f","arguments":"{}"}},{"id":"b","type":"function","function":{"name":"g","arguments":"[]"}}]},"logprobs":null,"finish_reason":"length"}],"usage":{"prompt_tokens":3,"completion_tokens":2,"total_tokens":5,"prompt_tokens_details":{"cached_tokens":1},"completion_tokens_details":null}}"#;
    let mut translation = answering(r#","max_output_tokens":2,"temperature":0.5"#);
    insta::assert_snapshot!(translation.whole(chat).unwrap());
    assert_eq!(answering("").whole(b"{}"), Err(BrokenResponse::Unfinished));
}

#[test]
fn interrupted_stream_ends_with_failed_and_error_events() {
    let cut =
        r#"{"error":{"message":"cut off","type":"server_error","param":null,"code":"stream_interrupted"}}"#;
    let begun = chunk(r#"{"index":0,"delta":{"content":"Hel"}}"#);
    let written = events(answering(""), &[begun.clone(), cut.to_owned(), begun.clone(), "[DONE]".to_owned()]);
    assert_eq!(kinds(&written)[5..], ["response.failed", "error"], "{written}");
    assert!(
        written.contains(
            r#""status":"failed","background":false,"error":{"code":"server_error","message":"cut off"}"#
        ),
        "{written}"
    );
    assert!(written.contains(r#""id":"msg_0f_0","status":"incomplete""#), "{written}");
    let error = r#"data: {"type":"error","sequence_number":6,"code":"stream_interrupted","message":"cut off","param":null,"error":{"message":"cut off","type":"server_error","param":null,"code":"stream_interrupted"}}"#;
    assert!(written.trim_end().ends_with(error), "{written}");

    assert_eq!(kinds(&events(answering(""), &[cut.to_owned()])), ["error"]);
    // Invalid data must not look like a complete response.
    for broken in ["{", &chunk(r#"{"finish_reason":"tired"}"#), r#"{"error":7}"#] {
        let written = events(answering(""), &[begun.clone(), broken.to_owned(), "[DONE]".to_owned()]);
        assert_eq!(kinds(&written)[5..], ["response.failed", "error"], "{broken}: {written}");
    }
}

#[test]
fn too_long_response_fails() {
    let piece = chunk(&format!(r#"{{"index":0,"delta":{{"content":"{}"}}}}"#, "x".repeat(1 << 20)));
    let written = events(answering(""), &vec![piece; 18]);
    assert_eq!(kinds(&written).last(), Some(&"error"));
    assert_eq!(kinds(&written).iter().filter(|kind| **kind == "response.output_text.delta").count(), 16);
}

#[test]
fn thoughts_and_calls_get_their_own_items_and_names() {
    let tools = r#","tools":[{"type":"namespace","name":"git","tools":[{"type":"function","name":"log"}]},{"type":"custom","name":"patch"}]"#;
    // Neither call has an index of its own.
    let data = [
        chunk(r#"{"delta":{"reasoning_content":"hm","reasoning":"hm"}}"#),
        chunk(r#"{"delta":{"tool_calls":[{"id":"a","function":{"name":"git__log","arguments":"{}"}}]}}"#),
        chunk(
            r#"{"delta":{"tool_calls":[{"id":"b","function":{"name":"patch","arguments":"{\"input\":"}}]}}"#,
        ),
        chunk(
            r#"{"delta":{"tool_calls":[{"function":{"arguments":"\"+x\"}"}}]},"finish_reason":"tool_calls"}"#,
        ),
        "[DONE]".to_owned(),
    ];
    let events = events(answering(tools), &data);
    let inside = events.lines().filter(|line| line.starts_with("data: ") && !line.contains(r#""response":"#));
    insta::assert_snapshot!(inside.collect::<Vec<_>>().join("\n"));
}
