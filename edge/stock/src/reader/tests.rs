//! Single streams. `tests/engines` resumes those of running engines.

use super::*;
use crate::Request;
use crate::json::to_json;
use openai::Endpoint;
use proptest::prelude::*;

fn request(engine: Engine) -> Request<'static> {
    Request::parse(engine, Endpoint::Chat, br#"{"model":"m","stream":true}"#).unwrap()
}

fn read(reader: &mut Reader, chunk: &str) -> Result<String, Differs> {
    let mut shown = String::new();
    reader.read(chunk.as_bytes(), |chunk, audience| {
        shown.extend((audience == Audience::Client).then_some(chunk));
        Ok::<_, Differs>(())
    })?;
    Ok(shown)
}

fn vllm(text: &str, ids: &str) -> String {
    format!(
        r#"{{"id":"a","choices":[{{"delta":{{"content":{}}},"finish_reason":null,"token_ids":{ids}}}]}}"#,
        to_json(text)
    )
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
    let mut reader = request(Engine::Vllm).reader();
    assert_eq!(with.map(|chunk| read(&mut reader, chunk).unwrap()).concat(), without.concat());
    assert_eq!((reader.prompt_tokens(), reader.completion_tokens()), (Some(8), Some(2)));
}

#[test]
fn a_replay_must_repeat_both_ids_and_text() {
    let (request, mut transcript) = (request(Engine::Vllm), Transcript::default());
    let mut first = request.reader();
    read(&mut first, &vllm("né", "[1,2]")).unwrap();
    first.commit(Some(&mut transcript));
    let replayed = |text, ids| {
        let mut reader = request.replay(&transcript).reader;
        let shown = read(&mut reader, &vllm(text, ids))?;
        reader.end(|_, _| Ok::<_, Differs>(())).map(|()| shown)
    };
    assert_eq!(replayed("née", "[1,2,3]"), Ok(vllm("e", "null")));
    for (text, ids) in [("née", "[1,9,3]"), ("nèe", "[1,2,3]"), ("n", "[1]"), ("née", "null")] {
        assert_eq!(replayed(text, ids), Err(Differs), "{text} {ids}");
    }
}

proptest! {
    #[test]
    fn a_chunk_that_fits_the_pattern_is_read_as_if_it_were_parsed(
        (engine, form) in prop::sample::select(vec![
            (Engine::Vllm, r#"{"id":"a","choices":[{"delta":{"content":TEXT},"token_ids":[IDS]}]}"#),
            (Engine::Vllm, r#"{"id": "a", "choices": [{"text": TEXT, "token_ids": [IDS]}]}"#),
            (Engine::Vllm, r#"{"choices":[{"delta":{"tool_calls":[{"index":1,"function":{"arguments":TEXT}}]},"token_ids":[IDS]}]}"#),
            (Engine::LlamaCpp, r#"{"choices":[{"delta":{"reasoning":TEXT},"logprobs":{"content":[{"id":IDS}]}}],"id":"a"}"#),
            (Engine::Sglang, r#"{"id":"a","choices":[{"delta":{"content":TEXT},"finish_reason":null}]}"#),
        ]),
        text in r#""(a|é|\\n|\\"|\\ud83e|"|\\|","reasoning":"){0,3}"|null"#,
        ids in r#"[1-9]{1,3}(,7)?|-1|99999999999|1\],"usage":\[1|"#,
    ) {
        let chunk = |text: &str, ids: &str| form.replace("TEXT", text).replace("IDS", ids);
        let [fast, slow] = [true, false].map(|keeps_pattern| {
            let mut reader = request(engine).reader();
            read(&mut reader, &chunk(r#""first""#, "5")).unwrap();
            assert!(reader.pattern.is_some());
            reader.pattern.take_if(|_| !keeps_pattern);
            (read(&mut reader, &chunk(&text, &ids)), reader.part)
        });
        prop_assert_eq!(fast, slow);
    }
}
