use super::*;
use proptest::prelude::*;

const TEXT: &str = r#"{"choices":[{"delta":{"content":"a"}}]}"#;

fn reader(expected: Expected) -> Reader {
    Reader::new(expected, Meter::new(100, 0))
}

fn finish(reason: &str) -> String {
    format!(r#"{{"choices":[{{"delta":{{}},"finish_reason":{reason}}}]}}"#)
}

/// The result of a stream, which ends properly whether or not it has `[DONE]`.
fn verdict(expected: Expected, events: &[&str]) -> Result<(), Option<Cause>> {
    let (mut reader, has_done) = (reader(expected), events.last() == Some(&"[DONE]"));
    let mut chunks = events.iter().filter(|data| **data != "[DONE]");
    let read = chunks.try_for_each(|data| reader.chunk(data.as_bytes()).map(drop));
    read.and_then(|()| reader.end(has_done)).map_err(|incomplete| match incomplete {
        Incomplete::Error(error) => Some(error.cause),
        Incomplete::Malformed | Incomplete::Unfinished => None,
    })
}

fn billed(chunks: &[&str]) -> [u64; 3] {
    let mut reader = reader(Expected::default());
    for data in chunks {
        reader.chunk(data.as_bytes()).unwrap();
    }
    let Billed { prompt, cached, completion, .. } = reader.meter.billed();
    [prompt, cached, completion]
}

#[test]
fn a_finish_reason_that_gives_up_is_an_error_in_streams_and_whole_responses() {
    for (reason, expected) in [
        (r#""eos_token""#, Ok(())),
        (r#""MAX_TOKENS""#, Ok(())),
        (r#""tired""#, Ok(())),
        (r#""abort""#, Err(Some(Cause::Server))),
        (r#"{"type":"abort","message":"paused"}"#, Err(Some(Cause::Server))),
        (r#""insufficient_system_resource""#, Err(Some(Cause::Server))),
        (r#""ERROR""#, Err(Some(Cause::Unclear))),
        (r#""function_call_filter: MALFORMED_FUNCTION_CALL""#, Err(Some(Cause::Unclear))),
    ] {
        assert_eq!(verdict(Expected::default(), &[TEXT, &finish(reason), "[DONE]"]), expected, "{reason}");
        assert_eq!(reader(Expected::default()).whole(finish(reason).as_bytes()).is_ok(), expected.is_ok());
    }
}

#[test]
fn a_stream_is_complete_if_sdks_can_tell_that_it_is() {
    let (any, stop) = (Expected::default(), &*finish(r#""stop""#));
    let call = r#"{"choices":[{"delta":{"tool_calls":[{"id":"a"}]}}]}"#;
    for (expected, events, result) in [
        (any, &[TEXT, stop][..], Ok(())),
        (any, &[TEXT, "[DONE]"], Ok(())),
        (any, &[r#"{"type":"ping"}"#, "{}", TEXT, r#"{"choices":[{"delta":7}]}"#, stop], Ok(())),
        (any, &[TEXT], Err(None)),
        (any, &[TEXT, &finish(r#""null""#)], Err(None)),
        (any, &["[DONE]"], Err(None)),
        (any, &[r#"{"choices":[{"index":1,"text":"a"}]}"#, stop], Err(None)),
        (any, &["<html>", "[DONE]"], Err(None)),
        (Expected { choices: 2, ..any }, &[TEXT, stop], Err(None)),
        (Expected { is_strict: true, ..any }, &[TEXT, "[DONE]"], Err(None)),
        (Expected { is_strict: true, ..any }, &[TEXT, stop], Err(None)),
        (Expected { is_strict: true, choices: 2, ..any }, &[TEXT, stop, "[DONE]"], Ok(())),
        (
            Expected { choices: 2, ..any },
            &[r#"{"choices":[{"index":1,"text":"a"}]}"#, stop, "[DONE]"],
            Err(None),
        ),
        (Expected { demand: Demand::Call, ..any }, &[TEXT, stop, "[DONE]"], Err(Some(Cause::Unsupported))),
        (Expected { demand: Demand::Call, ..any }, &[call, stop, "[DONE]"], Ok(())),
        (Expected { demand: Demand::NoCall, ..any }, &[call, stop], Err(Some(Cause::Unsupported))),
    ] {
        assert_eq!(verdict(expected, events), result, "{events:?}");
    }
}

#[test]
fn an_error_in_a_stream_says_whose_fault_it_is() {
    for (error, cause) in [
        (r#"{"error":{"message":"too long","code":400}}"#, Cause::Request),
        (r#"{"error":{"type":"BadRequestError","code":null}}"#, Cause::Request),
        (r#"{"object":"error","message":"no","code":400}"#, Cause::Request),
        (r#"{"error":{"code":"429"}}"#, Cause::NoRoom),
        (r#"[{"error":{"code":503}}]"#, Cause::NoRoom),
        (r#"{"error":{"code":401}}"#, Cause::Account),
        (r#"{"error":"out of memory"}"#, Cause::Server),
        (r#"{"choices":[],"x_groq":{"error":"over_capacity"}}"#, Cause::Unclear),
        (r#"{"choices":null,"base_resp":{"status_code":1000,"status_msg":"timeout"}}"#, Cause::Server),
        (r#"{"choices":[{"error":{"code":502},"finish_reason":"stop"}]}"#, Cause::Server),
    ] {
        assert_eq!(verdict(Expected::default(), &[TEXT, error, "[DONE]"]), Err(Some(cause)), "{error}");
    }
}

#[test]
fn an_error_beside_the_data_of_an_event_is_found() {
    for (event, is_error) in [
        ("error: {\"message\":\"died\"}", true),
        ("event: error\ndata: died", true),
        ("[{\n \"error\": {\"message\": \"died\"}\n}]\ndata: [DONE]", true),
        ("{\"error\":\"died\"}", true),
        ("{\"type\":\"ping\"}", false),
        ("\u{feff}event: chunk\ndata: {}", false),
    ] {
        let mut framer = crate::sse::Framer::default();
        framer.push(format!("{event}\n\n").as_bytes()).unwrap();
        let reason = match Reader::check(&framer.next_event().unwrap()) {
            Err(Incomplete::Error(error)) => error.reason(),
            _ => None,
        };
        assert_eq!(reason.as_deref(), is_error.then_some("died"), "{event}");
    }
}

#[test]
fn only_chunks_with_content_count_until_the_server_has_counted() {
    let opening = r#"{"choices":[{"delta":{"role":"assistant","content":"","tool_calls":[]}}]}"#;
    let thought = r#"{"choices":[{"delta":{"reasoning_content":"hm"}}]}"#;
    let sound = r#"{"choices":[{"delta":{"audio":{"data":"AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA"}}}]}"#;
    let two = r#"{"choices":[{"index":0,"text":"a"},{"index":1,"text":"b"}]}"#;
    assert_eq!(billed(&[opening, TEXT, thought, sound, two, &finish(r#""stop""#)]), [100, 0, 5]);
    let arguments = "x".repeat(400);
    let call = format!(
        r#"{{"choices":[{{"delta":{{"tool_calls":[{{"function":{{"arguments":"{arguments}"}}}}]}}}}]}}"#
    );
    assert_eq!(billed(&[&call]), [100, 0, 100]);

    let usage = r#"{"usage":{"prompt_tokens":7,"completion_tokens":1}}"#;
    let with_usage = r#"{"choices":[{"text":"a"}],"usage":{"prompt_tokens":7,"completion_tokens":1}}"#;
    assert_eq!(billed(&[TEXT, TEXT, TEXT, usage]), [7, 0, 1]);
    assert_eq!(billed(&[usage, TEXT, TEXT, TEXT]), [7, 0, 4], "a preview");
    assert_eq!(billed(&[with_usage; 3]), [7, 0, 3], "a preview in each chunk");
}

#[test]
fn a_usage_of_one_choice_does_not_stand_for_all() {
    let choices = [0, 1, 2].map(|index| format!(r#"{{"index":{index},"text":"a"}}"#)).join(",");
    let whole = format!(r#"{{"choices":[{choices}],"usage":{{"prompt_tokens":7,"completion_tokens":1}}}}"#);
    for (counts_one_choice, choices, expected) in [(false, 3, (7, 1)), (true, 3, (7, 3)), (true, 1, (100, 3))]
    {
        let mut reader = reader(Expected { counts_one_choice, choices, ..Expected::default() });
        reader.whole(whole.as_bytes()).unwrap();
        assert_eq!((reader.meter.billed().prompt, reader.meter.billed().completion), expected);
    }
}

#[test]
fn usage_is_read_in_each_form() {
    for (usage, expected) in [
        (r#"{"prompt_tokens":7.0,"completion_tokens":"3","prompt_tokens_details":[]}"#, [7, 0, 3]),
        (r#"{"prompt_tokens":7,"completion_tokens":null}"#, [7, 0, 2]),
        (r#"{"prompt_tokens":0,"completion_tokens":0,"total_tokens":0}"#, [100, 0, 2]),
        (r#"{"prompt_tokens":-1,"completion_tokens":"many"}"#, [100, 0, 2]),
        ("7", [100, 0, 2]),
        (r#"{"prompt_tokens":10,"completion_tokens":4,"total_tokens":19}"#, [10, 0, 9]),
        (r#"{"prompt_tokens":10,"completion_tokens":9,"total_tokens":19,"reasoning_tokens":5}"#, [10, 0, 9]),
        (r#"{"prompt_tokens":10,"completion_tokens":4,"reasoning_tokens":5}"#, [10, 0, 9]),
        (r#"{"prompt_tokens":10,"completion_tokens":4,"prompt_cache_hit_tokens":9}"#, [10, 9, 4]),
        (r#"{"prompt_tokens":10,"completion_tokens":4,"total_tokens":14,"cached_tokens":9}"#, [10, 9, 4]),
        (r#"{"prompt_tokens":10,"completion_tokens":4,"total_tokens":23,"cached_tokens":9}"#, [19, 9, 4]),
        (r#"{"input_tokens":1,"output_tokens":4,"cache_read_input_tokens":9}"#, [10, 9, 4]),
    ] {
        for place in [r#"{"usage":U}"#, r#"{"x_groq":{"usage":U}}"#, r#"{"choices":[{"usage":U}]}"#] {
            assert_eq!(billed(&[TEXT, TEXT, &place.replace('U', usage)]), expected, "{usage} in {place}");
        }
    }
}

proptest! {
    #[test]
    fn a_chunk_that_fits_the_pattern_is_read_as_if_it_were_parsed(
        form in prop::sample::select(vec![
            r#"{"id":"c","choices":[{"index":0,"delta":{"content":"TEXT"},"finish_reason":null}],"usage":null}"#,
            r#"{"choices":[{"index":0,"text":"TEXT","logprobs":{"tokens":["x"]}}],"created":7}"#,
            r#"{"choices":[{"delta":{"content":"TEXT","reasoning":"some longer thoughts"}}]}"#,
            r#"{"choices":[{"delta":{"content":"TEXT"},"finish_reason":"stop"}]}"#,
        ]),
        text in r#"(é|a long word|"|\\|\n|\\n|\},|"\},"finish_reason":"abort","x":\{"y":"){0,3}"#,
    ) {
        let [fast, slow] = [true, false].map(|keeps_pattern| {
            let mut reader = reader(Expected::default());
            reader.chunk(form.replace("TEXT", "first").as_bytes()).unwrap();
            if !keeps_pattern {
                reader.pattern = Pattern::default();
            }
            (reader.chunk(form.replace("TEXT", &text).as_bytes()), reader.meter.billed())
        });
        prop_assert_eq!(fast, slow);
    }
}
