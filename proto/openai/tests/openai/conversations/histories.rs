//! Whatever order a client's history has, the chat is one that strict servers accept.

use super::client::{APIS, Api, Client, outline, says};
use proptest::prelude::*;
use serde_json::{Value, json};

fn call(id: &str) -> Value {
    json!({ "type": "function_call", "call_id": id, "name": "read", "arguments": "{}" })
}

fn result(id: &str, output: impl Into<Value>) -> Value {
    json!({ "type": "function_call_output", "call_id": id, "output": output.into() })
}

fn image() -> Value {
    json!([{ "type": "input_text", "text": "see" }, { "type": "input_image", "image_url": "data:," }])
}

fn history_from_items(items: Value) -> String {
    outline(&Client::new(Api::Responses).after(items).chat()).join(" / ")
}

#[test]
fn messages_of_one_role_are_joined() {
    for api in APIS {
        let texts = json!([{ "type": "text", "text": "c" }, { "type": "text", "text": "" }, { "type": "text", "text": "d" }]);
        let history = json!([
            says("system", "a"), says("system", "b"), { "role": "user", "content": texts }, says("system", "e"),
            says("assistant", ""), says("user", "f"), { "role": "assistant", "content": texts }, says("assistant", "g"),
            says("user", "h"),
        ]);
        let chat = Client::new(api).after(history).chat();
        assert_eq!(outline(&chat), ["system: a+b", "user: c+d+e+f", "assistant: cd+g", "user: h"]);
    }
}

#[test]
fn each_call_is_followed_by_one_result() {
    let (user, assistant) = (says("user", "u"), says("assistant", "t"));
    for (items, expected) in [
        (
            json!([
                call("a"),
                call("b"),
                says("developer", "d"),
                result("b", image()),
                result("a", "1"),
                user
            ]),
            "assistant a b:  / tool a: 1 / tool b: see / user: image_url|d+u",
        ),
        (
            json!([call("a"), call("b"), result("a", "1"), call("c"), result("b", "2"), result("c", "3")]),
            "assistant a b:  / tool a: 1 / tool b: 2 / assistant c:  / tool c: 3",
        ),
        (json!([call("a"), user]), "assistant a:  / tool a: The tool has not returned a result. / user: u"),
        (json!([user, result("a", "1")]), "user: u+Result of tool call a:+1"),
        (
            json!([call("a"), result("a", "1"), result("a", "2"), assistant, result("a", "3")]),
            "assistant a:  / tool a: 1+2 / assistant: t / user: Result of tool call a:+3",
        ),
        (
            json!([call("a"), call("a"), result("a", "1"), result("a", "2"), call("a"), result("a", "3")]),
            "assistant a a:  / tool a: 1 / tool a: 2 / assistant a:  / tool a: 3",
        ),
    ] {
        assert_eq!(history_from_items(items), expected);
    }
}

#[test]
fn earlier_arguments_are_objects() {
    for (arguments, expected) in [
        (json!(" "), "{}"),
        (json!({ "a": 1 }), r#"{"a":1}"#),
        (json!(r#"{"b": 1, "a": 2}"#), r#"{"b": 1, "a": 2}"#),
        (json!(r#"{"a":"cu"#), r#"{"invalid_arguments":"{\"a\":\"cu"}"#),
        (json!("[1]"), r#"{"invalid_arguments":"[1]"}"#),
    ] {
        let mut call = call("a");
        call["arguments"] = arguments;
        let chat = Client::new(Api::Responses).after(json!([call])).chat();
        assert_eq!(chat["messages"][0]["tool_calls"][0]["function"]["arguments"], expected);
    }
}

#[test]
fn items_are_translated_or_left_out_unless_the_model_would_miss_them() {
    let told = json!([{ "type": "input_text", "text": "From A:" }, { "type": "encrypted_content", "encrypted_content": "go" }]);
    let items = json!([
        says("user", "u"),
        { "type": "compaction", "encrypted_content": "gAAAA" },
        { "type": "reasoning", "summary": [], "content": null, "encrypted_content": "gAAAA" },
        { "type": "compaction_trigger" },
        { "type": "image_generation_call", "id": "ig", "result": "AA" },
        { "type": "mcp_call", "name": "f", "arguments": "{}", "output": "x" },
        { "type": "tool_search_call", "call_id": null, "execution": "server", "arguments": {} },
        { "type": "not_invented_yet", "input": {} },
        { "type": "agent_message", "author": "a", "recipient": "b", "content": told },
        { "type": "current_time_reminder", "current_time": "noon" },
        { "role": "user", "content": [{ "type": "input_audio", "audio_url": "data:audio/wav;base64,AA" }] },
    ]);
    assert_eq!(history_from_items(items), "user: u+From A:+go+It is now noon.|input_audio");
    for item in [json!({ "type": "mesage", "content": "u" }), json!({ "type": "computer_call_output" })] {
        assert_eq!(Client::new(Api::Responses).after(json!([item])).rejected(), "input[0].type");
    }
    assert_eq!(Client::new(Api::Responses).after(json!([{ "type": "web_search_call" }])).rejected(), "input");
}

#[test]
fn blocks_are_translated_or_left_out() {
    let text = json!([{ "type": "text", "text": "t" }]);
    let reminder = |text: &str| json!({ "role": "system", "content": text, "clear_at": "next_user_message" });
    let history = json!([
        says("system", "s"),
        says("user", "long ago"),
        { "role": "assistant", "content": [
            { "type": "compaction", "content": "all is well" },
            { "type": "server_tool_use", "id": "s", "name": "tool_search_tool_regex", "input": {} },
            { "type": "tool_search_tool_result", "tool_use_id": "s", "content": { "type": "tool_search_tool_search_result" } },
            { "type": "redacted_thinking", "data": "EmwK" },
            { "type": "text", "text": "a" },
        ] },
        reminder("old"),
        { "role": "user", "content": [
            { "type": "search_result", "title": "T", "source": "S", "content": text },
            { "type": "document", "source": { "type": "content", "content": text } },
        ] },
        { "role": "system", "output_config": { "effort": "low" } },
        reminder("new"),
    ]);
    let client = Client::new(Api::Messages).after(history).with("output_config", json!({ "effort": "max" }));
    let summary = "user: Summary of the conversation so far:+all is well";
    assert_eq!(outline(&client.chat()), ["system: s", summary, "assistant: a", "user: T+S+t+t+new"]);
    for (thinking, effort) in [("adaptive", "low"), ("disabled", "none"), ("between_tools", "none")] {
        assert_eq!(
            client.clone().with("thinking", json!({ "type": thinking })).chat()["reasoning_effort"],
            effort
        );
    }
    assert_eq!(client.chat().get("reasoning_effort"), None);
}

#[test]
fn a_compaction_carries_the_summary_that_the_model_wrote() {
    let asking =
        Client::new(Api::Responses).after(json!([says("user", "long"), { "type": "compaction_trigger" }]));
    assert_eq!(asking.chat()["tool_choice"], "none");
    let items =
        asking.clone().streamed(&[json!({ "reasoning": "hm" }), json!({ "content": "short" })]).unwrap();
    assert_eq!(items[0]["type"], "compaction");
    assert_eq!(history_from_items(items.into()), "user: Summary of the conversation so far:+short");
    assert!(asking.clone().streamed(&[json!({ "reasoning": "hm" })]).unwrap_err().contains("no summary"));
}

fn item() -> impl Strategy<Value = Value> {
    let thoughts = json!({ "type": "reasoning", "content": [{ "type": "reasoning_text", "text": "hm" }] });
    let said = ["system", "developer", "user", "assistant"].map(|role| [says(role, "x"), says(role, "")]);
    let calls = ["a", "b"].map(|id| [call(id), result(id, "1"), result(id, image())]);
    prop::sample::select([said.concat(), calls.concat(), vec![thoughts]].concat())
}

proptest! {
    /// The client checks each chat.
    #[test]
    fn the_next_turn_keeps_the_prefix_of_any_history(history in prop::collection::vec(item(), 0..12), last in item()) {
        let mut client = Client::new(Api::Responses).after([history, vec![says("user", "u")]].concat().into());
        let before = outline(&client.chat());
        client.history.extend([says("assistant", "t"), last, says("user", "u")]);
        prop_assert_eq!(&outline(&client.chat())[..before.len()], &before[..]);
    }
}
