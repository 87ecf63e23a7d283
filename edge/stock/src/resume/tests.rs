//! Which way a response takes, and where it is cut. `tests/engines` has whole streams.

use super::*;
use crate::abilities::Abilities;
use crate::replay::Differs;
use serde_json::Value;
use std::task::{Context, Poll, Waker};

const TOKENS: [&str; 16] = [
    "<think>",
    "</think>",
    "<tool_call>",
    "ha",
    " ha",
    ".\n\n",
    " <",
    "tool",
    "\u{fffd}",
    "<|message|>",
    "\n",
    ">",
    "think",
    "[THINK]",
    "[/THINK]",
    "<|end_of_thought|>",
];
const BOTH: Abilities =
    Abilities { continues_chats: true, derenders: true, continues_text: false, continues_thoughts: false };
const TOOLS: &str = r#""tools":[{"function":{"name":"f"}}]"#;

fn request(body: &str) -> Request<'_> {
    Request::new(Engine::Vllm, Endpoint::Chat, Object::parse(body).unwrap(), true)
}

fn chunk(ids: &[u32], delta: &Value) -> String {
    json!({"choices": [{"index": 0, "delta": delta, "token_ids": ids}]}).to_string()
}

fn opening(prompt: &Value) -> String {
    json!({"prompt_token_ids": prompt, "choices": [{"index": 0, "delta": {"role": "assistant"}}]}).to_string()
}

fn transcript(chunks: &[(&[u32], Value)]) -> Transcript {
    let mut editor = request("{}").editor();
    let mut transcript = Transcript::default();
    for data in [opening(&json!([9]))].into_iter().chain(chunks.iter().map(|(ids, delta)| chunk(ids, delta)))
    {
        editor.read(data.as_bytes(), None, |_| Ok::<_, Differs>(())).unwrap();
    }
    editor.commit(Some(&mut transcript));
    transcript
}

fn as_chat(transcript: &Transcript) -> Option<EngineCall<'static>> {
    as_chat_of(r#"{"max_tokens":20}"#, transcript)
}

fn as_chat_of(body: &'static str, transcript: &Transcript) -> Option<EngineCall<'static>> {
    let detokenize = |_, body: String| {
        let ids: Vec<usize> = Object::parse(&body).unwrap().get("tokens").unwrap();
        let text: String = ids.into_iter().map(|id| TOKENS[id]).collect();
        std::future::ready(Some(json!({ "prompt": text }).to_string().into_bytes()))
    };
    let request = request(body);
    let call = request.as_chat(transcript, &detokenize);
    let Poll::Ready(call) = std::pin::pin!(call).poll(&mut Context::from_waker(Waker::noop())) else {
        panic!("nothing waits");
    };
    call
}

/// The deltas that the client gets of a continuation that reports this prompt, and begins with this chunk.
fn joined(
    mut call: EngineCall<'_>,
    prompt: &Value,
    ids: &[u32],
    delta: &Value,
) -> Result<Vec<Value>, Differs> {
    let mut deltas = Vec::new();
    for data in [opening(prompt), chunk(ids, delta)] {
        call.editor.read(data.as_bytes(), None, |chunk| {
            deltas.push(serde_json::from_str::<Value>(chunk).unwrap()["choices"][0]["delta"].take());
            Ok::<_, Differs>(())
        })?;
    }
    Ok(deltas)
}

fn prompt_of(call: &EngineCall<'_>) -> Value {
    call.body.get::<Value>(TRANSFER_PARAMS).unwrap()["prompt_token_ids"].take()
}

#[test]
fn a_repeatable_response_is_replayed_first_and_no_way_loses_a_grammar() {
    use Way::{Chat, Completion, Derender, Replay};
    let thinking = transcript(&[(&[0, 3], json!({"reasoning": "ha"}))]);
    let writing = transcript(&[(&[3], json!({"content": "ha"}))]);
    let calling = transcript(&[(&[2, 3], json!({"tool_calls": [{"index": 0, "function": {"name": "ha"}}]}))]);
    let format = r#""response_format":{"type":"json_object"}"#;
    for (fields, transcript, ways) in [
        (TOOLS, &thinking, &[Chat, Derender, Replay][..]),
        (TOOLS, &calling, &[Derender, Replay]),
        (&format!(r#"{TOOLS},"seed":0"#), &calling, &[Replay, Derender]),
        (&format!(r#"{TOOLS},"tool_choice":"required""#), &calling, &[Replay]),
        (r#""tools":[{"function":{"strict" : true}}]"#, &calling, &[Replay]),
        (r#""temperature":0"#, &writing, &[Completion, Replay, Chat, Derender]),
        (r#""seed":1"#, &writing, &[Replay, Completion, Chat, Derender]),
        (r#""logprobs":true"#, &writing, &[Replay]),
        (format, &thinking, &[Chat, Replay]),
        (format, &writing, &[Chat, Replay]),
    ] {
        assert_eq!(request(&format!("{{{fields}}}")).ways(transcript, BOTH), ways, "{fields}");
    }
}

#[test]
fn text_is_continued_only_where_the_engine_keeps_parser_and_grammar() {
    use Engine::{LlamaCpp, Sglang};
    let thinking = transcript(&[(&[3], json!({"reasoning_content": "ha"}))]);
    let writing = transcript(&[(&[3], json!({"content": "ha"}))]);
    let calling = transcript(&[(&[2, 3], json!({"tool_calls": [{"index": 0, "function": {"name": "ha"}}]}))]);
    let format = r#","response_format":{"type":"json_object"}"#;
    for (engine, more, transcript, is_continued) in [
        (LlamaCpp, format, &thinking, true),
        (LlamaCpp, "", &calling, false),
        (LlamaCpp, r#","continue_final_message":true"#, &writing, false),
        (Sglang, "", &writing, true),
        (Sglang, "", &thinking, false),
        (Sglang, format, &writing, false),
        (Sglang, r#","regex":"a+""#, &writing, false),
        (Sglang, r#","tool_choice":"required""#, &writing, false),
    ] {
        let body = format!("{{{TOOLS}{more}}}");
        let request = Request::new(engine, Endpoint::Chat, Object::parse(&body).unwrap(), true);
        let ways = request.ways(transcript, Abilities::presumed(engine));
        assert_eq!(ways[0] == Way::Text, is_continued, "{engine:?} {more}");
    }
}

#[test]
fn calls_are_held_only_where_that_makes_a_resume_possible() {
    let only_chats = Abilities { derenders: false, ..BOTH };
    for (more, abilities, is_held) in [
        ("", only_chats, true),
        (r#","stop":"x""#, BOTH, true),
        ("", BOTH, false),
        ("", Abilities::default(), false),
        (r#","seed":1"#, only_chats, false),
        (r#","temperature":0.0"#, only_chats, false),
        (r#","logprobs":true"#, only_chats, false),
        (r#","return_token_ids":true"#, only_chats, false),
    ] {
        assert_eq!(request(&format!("{{{TOOLS}{more}}}")).needs_whole_calls(abilities), is_held, "{more}");
    }
}

#[test]
fn a_chat_is_cut_after_the_last_text_and_before_any_marker() {
    let thought = (&[0, 3][..], json!({"reasoning": "ha"}));
    for (last, prompt) in [
        // The marker is in the same chunk as the text, which repeats itself.
        (vec![(&[1, 4, 4, 2, 7][..], json!({"content": " ha ha"}))], Some(json!([9, 0, 3, 1, 4, 4]))),
        // It holds as much back as a stop string is long, and the thoughts have the same words.
        (
            vec![(&[4, 4], json!({"reasoning": " ha ha"})), (&[1, 4, 4], json!({"content": " ha"}))],
            Some(json!([9, 0, 3, 4, 4, 1, 4])),
        ),
        (vec![(&[1, 7], json!({"content": "t"}))], Some(json!([9, 0, 3, 1, 7]))),
        // The text's first place is inside of another marker.
        (vec![(&[1, 2, 7], json!({"content": "t"}))], None),
        (vec![(&[4, 8], json!({"reasoning": " ha"}))], Some(json!([9, 0, 3, 4]))),
        (vec![(&[1], json!({})), (&[2], json!({}))], Some(json!([9, 0, 3]))),
        // A marker of several tokens begins inside of the last one with text.
        (vec![(&[1, 3, 6], json!({"content": "ha "})), (&[7], json!({}))], None),
        (vec![(&[9, 4], json!({"content": " ha"}))], None),
        (vec![(&[4], json!({"content": "what the ids do not say"}))], None),
    ] {
        let call = as_chat(&transcript(&[vec![thought.clone()], last].concat()));
        assert_eq!(call.as_ref().map(prompt_of), prompt);
    }
}

#[test]
fn a_short_text_is_not_mistaken_for_a_marker_or_the_white_space_before_one() {
    for (ids, thoughts, content) in [
        // The parser has dropped the white space at the end of the thoughts.
        (&[0, 3, 10, 1, 10][..], "ha", "\n"),
        (&[3, 10, 15, 10], "ha", "\n"),
        (&[0, 10, 1, 10], "", "\n"),
        (&[10, 1, 10], "", "\n"),
        (&[0, 10, 1, 10], "\n", "\n"),
        (&[0, 3, 1, 11], "ha", ">"),
        (&[0, 3, 1, 12], "ha", "think"),
        (&[13, 10, 14, 10], "", "\n"),
        (&[0, 11], ">", ""),
        (&[0, 12], "think", ""),
        // No parser takes the markers out.
        (&[0, 10, 1, 10], "", "<think>\n</think>\n"),
    ] {
        let call = as_chat(&transcript(&[(ids, json!({"reasoning": thoughts, "content": content}))]));
        let whole = json!([&[9], ids].concat());
        assert_eq!(call.as_ref().map(prompt_of), Some(whole), "{thoughts:?}, {content:?}");
    }
}

#[test]
fn a_chat_is_not_cut_where_a_stop_string_may_have_held_back_the_end_of_unparsed_thoughts() {
    for (ids, content, kept) in [
        // Without a parser the client has the first line break, and with one the second.
        (&[10, 1, 10][..], "\n", None),
        (&[10, 14, 10], "\n", None),
        (&[10, 10, 1, 10, 10], "\n\n", None),
        (&[0, 1, 6], "<", None),
        // Only a parser leaves this text, and only its absence the next one.
        (&[10, 1, 3], "ha", Some(3)),
        (&[0, 10, 1, 10], "<think>\n", Some(2)),
    ] {
        let call = as_chat_of(
            r#"{"stop":"A long stop string"}"#,
            &transcript(&[(ids, json!({"content": content}))]),
        );
        let prompt = kept.map(|kept| json!([&[9], &ids[..kept]].concat()));
        assert_eq!(call.as_ref().map(prompt_of), prompt, "{ids:?}");
    }
}

#[test]
fn a_continuation_gets_what_a_parser_held_back_and_is_checked_before_its_first_byte() {
    let delivered = transcript(&[(&[0, 3, 5], json!({"reasoning": "ha."}))]);
    let call = || as_chat(&delivered).unwrap();
    let prompt = prompt_of(&call());
    assert_eq!(call().body.get("max_tokens"), Some(17));
    let thought = json!({"reasoning": "ha"});
    assert_eq!(joined(call(), &prompt, &[3], &thought), Ok(vec![json!({"reasoning": "\n\nha"})]));
    assert!(joined(call(), &prompt, &[1, 3], &json!({"content": "ha"})).is_ok());
    let swallowed =
        json!({"choices": [{"delta": {}, "token_ids": [3, 3, 3, 3, 3, 3], "finish_reason": "stop"}]});
    let mut editor = call().editor;
    let events = [opening(&prompt), swallowed.to_string(), json!({"usage": {"total_tokens": 1}}).to_string()];
    assert_eq!(
        events.iter().try_for_each(|data| editor.read(data.as_bytes(), None, |_| Ok(()))),
        Err(Differs)
    );
    for (prompt, delta) in [
        (&json!([9]), thought.clone()),
        (&Value::Null, thought),
        (&prompt, json!({"content": "ha"})),
        (&prompt, json!({"reasoning": "The whole prompt. ".repeat(10)})),
    ] {
        assert_eq!(joined(call(), prompt, &[3], &delta), Err(Differs), "{prompt} {delta}");
    }
}
