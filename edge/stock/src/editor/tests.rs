//! Single streams. `tests/engines` resumes those of running engines.

use super::*;
use crate::json::to_json;
use crate::request::Request;
use openai::Endpoint;
use proptest::prelude::*;

fn request(engine: Engine) -> Request<'static> {
    Request::new(engine, Endpoint::Chat, Object::default(), true)
}

fn read(editor: &mut Editor, chunk: &str) -> Result<String, Differs> {
    if let Some((shown, ..)) = editor.read_alike(chunk.as_bytes()) {
        return Ok(String::from_utf8(shown.to_vec()).unwrap());
    }
    let mut shown = String::new();
    editor.read(chunk.as_bytes(), None, |chunk| {
        shown += chunk;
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

#[test]
fn a_replay_must_repeat_both_ids_and_text() {
    let (mut first, mut transcript) = (request(Engine::Vllm).editor(), Transcript::default());
    read(&mut first, &vllm("né", "[1,2]")).unwrap();
    first.commit(Some(&mut transcript));
    let replayed = |text, ids| {
        let mut editor = request(Engine::Vllm).replay(&transcript).editor;
        let shown = read(&mut editor, &vllm(text, ids))?;
        editor.has_caught_up().then_some(shown).ok_or(Differs)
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
        ids in r#"[1-9]{1,3}(,7)?|0|07|-1|99999999999|1\],"usage":\[1|"#,
    ) {
        let chunk = |text: &str, ids: &str| form.replace("TEXT", text).replace("IDS", ids);
        let [fast, slow] = [true, false].map(|keeps_pattern| {
            let mut editor = request(engine).editor();
            read(&mut editor, &chunk(r#""first""#, "5")).unwrap();
            assert!(editor.pattern.is_some());
            editor.pattern.take_if(|_| !keeps_pattern);
            (read(&mut editor, &chunk(&text, &ids)), editor.part)
        });
        prop_assert_eq!(fast, slow);
    }
}
