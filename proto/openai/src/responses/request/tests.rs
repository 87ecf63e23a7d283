use super::*;
use crate::ErrorObject;
use crate::responses::References;
use crate::translate::lists::LIST_MAX;

fn parsed(body: impl AsRef<[u8]>) -> Result<Translated, ErrorObject> {
    let request = ResponsesRequest::parse(body.as_ref(), "0f", None).map_err(|bad| bad.to_error())?;
    assert_eq!(request.input_to_keep, None);
    Ok(request.translated)
}

fn chat(body: &str) -> String {
    String::from_utf8(parsed(body).unwrap().chat).unwrap()
}

#[test]
fn a_text_is_a_chat_of_one_message() {
    insta::assert_snapshot!(
        chat(r#"{"model":"m","input":"Hi \"you\"","instructions":"Be brief.","max_output_tokens":5,"temperature":0,"stream":true,"seed":7}"#),
        @r#"{"model":"m","messages":[{"role":"system","content":"Be brief."},{"role":"user","content":"Hi \"you\""}],"stream":true,"stream_options":{"include_usage":true},"max_completion_tokens":5,"temperature":0.0,"seed":7}"#
    );
}

#[test]
fn a_conversation_with_tools_keeps_its_turns() {
    let body = r#"{"model":"m","store":false,"previous_response_id":null,
        "input":[
          {"role":"developer","content":"Use tools."},
          {"type":"message","role":"user","content":[{"type":"input_text","text":"Weather in"},{"type":"input_text","text":"Oslo?"}]},
          {"type":"reasoning","id":"rs_1","summary":[{"type":"summary_text","text":"hm"}]},
          {"type":"message","id":"msg_1","status":"completed","role":"assistant","content":[{"type":"output_text","text":"I look.","annotations":[]}]},
          {"type":"function_call","call_id":"call_1","name":"weather","arguments":"{\"city\":\"Oslo\"}"},
          {"type":"function_call","call_id":"call_2","name":"time","arguments":"{}"},
          {"type":"function_call_output","call_id":"call_1","output":"rain"},
          {"type":"function_call_output","call_id":"call_2","output":[{"type":"input_text","text":"noon"}]},
          {"role":"user","content":[{"type":"input_text","text":"And this?"},{"type":"input_image","image_url":"data:,x","detail":"low"}]}
        ],
        "tools":[{"type":"function","name":"weather","description":"d","strict":true,"parameters":{"type":"object","properties":{"z":1,"a":2}}}],
        "tool_choice":{"type":"function","name":"weather"},"parallel_tool_calls":false,
        "text":{"format":{"type":"json_schema","name":"s","schema":{"b":1,"a":2},"strict":true}}}"#;
    insta::assert_snapshot!(chat(body));
}

#[test]
fn repeated_fields_have_no_line_breaks() {
    let body =
        "{\"model\":\"m\",\"input\":\"x\",\"metadata\":{ \"a b\" :\r\n \"c \\\\\\\" d\" ,\n\t\"e\":\"\" }}";
    let echo = parsed(body).unwrap().translation.whole(br#"{"choices":[{"finish_reason":"stop"}]}"#).unwrap();
    assert!(echo.contains(r#""metadata":{"a b":"c \\\" d","e":""}"#), "{echo}");
    assert!(!echo.contains(['\n', '\r']));
}

#[test]
fn fields_that_need_stored_responses_are_rejected() {
    let refused = |fields: &str| {
        let body = format!(r#"{{"model":"m","input":"hi"{fields}}}"#);
        let error = parsed(body).err().unwrap();
        (error.code.unwrap(), error.param.unwrap())
    };
    for (fields, param) in [
        (r#","previous_response_id":"resp_1""#, "previous_response_id"),
        (r#","conversation":{"id":"conv_1"}"#, "conversation"),
        (r#","store":true"#, "store"),
        (r#","background":true"#, "background"),
        (r#","prompt":{"id":"p"}"#, "prompt"),
        (r#","truncation":"auto""#, "truncation"),
        (r#","tools":[{"type":"web_search"}],"tool_choice":"required""#, "tool_choice"),
        (r#","tool_choice":{"type":"web_search"}"#, "tool_choice.type"),
        (r#","text":{"format":{"type":"grammar"}}"#, "text.format.type"),
    ] {
        assert_eq!(refused(fields), ("unsupported_parameter".into(), param.into()), "{fields}");
    }
    for (input, code, param) in [
        (r#"[{"type":"item_reference","id":"x"}]"#, "unsupported_parameter", "input[0].type"),
        (r#"["hi"]"#, "invalid_type", "input[0]"),
        (r#"[]"#, "invalid_value", "input"),
        (r#"7"#, "invalid_type", "input"),
        (r#"[{"role":"user"}]"#, "missing_required_parameter", "input[0].content"),
        (r#"[{"content":"x"}]"#, "missing_required_parameter", "input[0].role"),
        (
            r#"[{"type":"function_call","name":"f","arguments":""}]"#,
            "missing_required_parameter",
            "input[0].call_id",
        ),
        (
            r#"[{"role":"user","content":[{"type":"input_text","text":"a"},{"type":"input_file","file_id":"f"}]}]"#,
            "unsupported_parameter",
            "input[0].content[1].file_id",
        ),
        (
            r#"[{"role":"user","content":[{"type":"input_image","file_id":"f"}]}]"#,
            "unsupported_parameter",
            "input[0].content[0].file_id",
        ),
    ] {
        let body = format!(r#"{{"model":"m","input":{input}}}"#);
        let error = parsed(body).err().unwrap();
        assert_eq!((error.code.as_deref(), error.param.as_deref()), (Some(code), Some(param)), "{input}");
    }
    let wrong = parsed(br#"{"model":"m","input":"x","tools":[{"type":"function","name":7}]}"#);
    assert_eq!(wrong.err().unwrap().param.as_deref(), Some("tools[0].name"));
    let missing = parsed(br#"{"model":"m"}"#);
    assert_eq!(missing.err().unwrap().param.as_deref(), Some("input"));
}

#[test]
fn lists_in_a_request_are_limited() {
    let list = |one: &str, times: usize| format!("[{}]", vec![one; times].join(","));
    let (part, tool) = (r#"{"type":"input_text","text":""}"#, r#"{"type":"function","name":"f"}"#);
    let (call, output) =
        (r#"{"role":"user","content":"#, r#"{"type":"function_call_output","call_id":"c","output":"#);
    let (few, many) = (list(part, LIST_MAX), list(part, LIST_MAX + 1));
    let ask = |fields: String| {
        parsed(format!(r#"{{"model":"m",{fields}}}"#)).err().map(|error| error.param.unwrap())
    };
    for (fields, refused) in [
        (format!(r#""input":{}"#, list(&format!(r#"{call}"x"}}"#), LIST_MAX)), None),
        (format!(r#""input":{}"#, list(&format!(r#"{call}"x"}}"#), LIST_MAX + 1)), Some("input")),
        (format!(r#""input":[{call}{few}}}]"#), None),
        (format!(r#""input":[{call}{many}}}]"#), Some("input[0].content")),
        (format!(r#""input":[{call}{few}}},{output}{few}}}]"#), None),
        (format!(r#""input":[{call}{few}}},{output}{few}}},{call}[{part}]}}]"#), Some("input")),
        (format!(r#""input":"x","tools":{}"#, list(tool, LIST_MAX)), None),
        (format!(r#""input":"x","tools":{}"#, list(tool, LIST_MAX + 1)), Some("tools")),
        (format!(r#""input":"x","include":{}"#, list(r#""i""#, LIST_MAX)), None),
        (format!(r#""input":"x","include":{}"#, list(r#""i""#, LIST_MAX + 1)), Some("include")),
    ] {
        let shown = fields.chars().take(80).collect::<String>();
        assert_eq!(ask(fields).as_deref(), refused, "{shown}");
    }
}

#[test]
fn tools_of_agents_become_functions() {
    let tools = r#""tools":[{"type":"web_search"},{"type":"function","name":"shell"},
        {"type":"namespace","name":"git","tools":[{"type":"function","name":"log"}]},
        {"type":"custom","name":"patch","format":{"type":"grammar","definition":"start: /.+/"}}]"#;
    let input = r#""instructions":"Be brief.","input":[{"role":"developer","content":"In French."},
        {"role":"user","content":[{"type":"input_file","filename":"a.pdf","file_data":"data:,"}]},
        {"type":"reasoning","content":[{"type":"reasoning_text","text":"hm"}]},
        {"type":"function_call","call_id":"a","namespace":"git","name":"log","arguments":"{}"},
        {"type":"custom_tool_call","call_id":"b","name":"patch","input":"+x"},
        {"type":"custom_tool_call_output","call_id":"b","output":"done"},{"role":"developer","content":"Now German."}]"#;
    insta::assert_snapshot!(chat(&format!(r#"{{"model":"m",{input},{tools}}}"#)));
    let allowed = r#""tool_choice":{"type":"allowed_tools","mode":"required","tools":[{"type":"namespace","name":"git"}]}"#;
    let only_git = r#""tools":[{"type":"function","function":{"name":"git__log","parameters":{"properties":{},"type":"object"}}}],"tool_choice":"required"}"#;
    assert!(chat(&format!(r#"{{"model":"m","input":"hi",{tools},{allowed}}}"#)).ends_with(only_git));
    let without =
        chat(r#"{"model":"m","input":"hi","tools":[],"tool_choice":"auto","parallel_tool_calls":true}"#);
    assert!(!without.contains("tool"), "{without}");
}

#[test]
fn refusals_of_engines_name_the_field_that_the_client_sent() {
    let body = r#"{"model":"m","instructions":"i","input":[{"role":"system","content":"s"},{"role":"user","content":"u"}]}"#;
    let translation = parsed(body).unwrap().translation;
    for (chat, own) in [
        ("messages[1].content", "input[1].content"),
        ("max_tokens", "max_output_tokens"),
        ("response_format", "text.format"),
    ] {
        let renamed =
            translation.renamed(&ErrorObject::new(format!("{chat} is wrong"), "t", "c").about(chat));
        assert_eq!(renamed, Some(ErrorObject::new(format!("{own} is wrong"), "t", "c").about(own)));
    }
}

#[test]
fn a_request_continues_a_kept_response() {
    let mut first = ResponsesRequest::parse(
        br#"{"model":"m","instructions":"i","input":"one"}"#,
        "0a",
        Some(&Earlier::default()),
    )
    .unwrap();
    let translation = &mut first.translated.translation;
    assert!(
        translation
            .whole(br#"{"choices":[{"message":{"content":"two"}}]}"#)
            .unwrap()
            .contains(r#""store":true"#)
    );
    let kept = |json: Option<String>| [("0a".to_owned(), json.unwrap().into_bytes())].into();
    let earlier = Earlier { inputs: kept(first.input_to_keep), outputs: kept(translation.take_output()) };
    let next = |fields: &str| {
        let body = format!(r#"{{"model":"m",{fields}}}"#);
        let references = References::parse(body.as_bytes()).unwrap();
        let request = ResponsesRequest::parse(body.as_bytes(), "0b", Some(&earlier));
        (
            references.outputs,
            request.map(|request| request.translated.chat).map_err(|bad| bad.to_error().code.unwrap()),
        )
    };
    let whole = br#"{"model":"m","messages":[{"role":"user","content":"one"},{"role":"assistant","content":"two"},{"role":"user","content":"three"}]}"#;
    for fields in [
        r#""previous_response_id":"resp_0a","input":"three""#,
        r#""input":[{"role":"user","content":"one"},{"type":"item_reference","id":"msg_0a_0"},{"role":"user","content":"three"}]"#,
    ] {
        assert_eq!(next(fields), (["0a".to_owned()].into(), Ok(whole.to_vec())));
    }
    assert_eq!(
        next(r#""previous_response_id":"resp_0c","input":"x""#).1.unwrap_err(),
        "previous_response_not_found"
    );
    assert_eq!(next(r#""input":[{"id":"msg_0a_1"}]"#).1.unwrap_err(), "item_not_found");
}
