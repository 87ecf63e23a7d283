//! Each tool that a client runs is offered as a function, and its calls have the client's own form.

use super::client::{Api, Client, call, calls_of, offered, outline, says};
use serde_json::{Value, json};
use std::collections::BTreeSet;

fn function(name: &str) -> Value {
    json!({ "type": "function", "name": name })
}

fn namespace(name: &str, tool: &str) -> Value {
    json!({ "type": "namespace", "name": name, "tools": [function(tool)] })
}

/// Lets the model call each function that is offered, and checks that the next turn names them again.
fn call_all(client: &mut Client) -> Vec<Value> {
    let names = offered(&client.chat());
    assert_eq!(names.iter().collect::<BTreeSet<_>>().len(), names.len(), "{names:?}");
    let calls: Vec<Value> = (0..).zip(&names).map(|(at, name)| call(&format!("c{at}"), name, "{}")).collect();
    let parts = client.whole(&json!({ "tool_calls": calls }));
    client.run(&parts);
    assert_eq!(client.chat()["messages"][1]["tool_calls"], json!(calls));
    parts
}

#[test]
fn names_that_do_not_fit_are_replaced_and_mapped_back() {
    let long = "x".repeat(70);
    let names = [
        format!("{long}a{long}"),
        format!("{long}b{long}"),
        "a.b".into(),
        "a b".into(),
        "a_b".into(),
        "лес".into(),
    ];
    let tools: Vec<Value> = names.iter().map(|name| json!({ "name": name, "input_schema": {} })).collect();
    let choice = json!({ "type": "tool", "name": names[1] });
    let mut client = Client::new(Api::Messages).with("tools", tools.into()).with("tool_choice", choice);
    let chat = client.chat();
    assert_eq!(chat["tool_choice"]["function"]["name"], offered(&chat)[1]);
    assert_eq!(offered(&chat)[4], "a_b");
    assert_eq!(
        calls_of(&call_all(&mut client)).into_iter().map(|(_, name, _)| name).collect::<Vec<_>>(),
        names
    );
    let without = client.clone().with("tools", json!([])).with("tool_choice", Value::Null);
    assert_eq!(
        without.chat()["messages"],
        client.chat()["messages"],
        "a name does not depend on other tools"
    );

    let own =
        [(Some(&*long), "f"), (Some("a"), "b"), (Some("a__"), "b"), (None, "a__b"), (Some("functions"), "f")];
    let tools = own.map(|(space, name)| space.map_or(function(name), |space| namespace(space, name)));
    let choice = json!({ "type": "function", "namespace": long, "name": "f" });
    let mut client = Client::new(Api::Responses).with("tools", tools.into()).with("tool_choice", choice);
    let chat = client.chat();
    assert_eq!(chat["tool_choice"]["function"]["name"], offered(&chat)[0]);
    assert_eq!([&offered(&chat)[1], &offered(&chat)[4]], ["a__b", "f"]);
    let items = call_all(&mut client);
    assert!(items.iter().map(|item| (item["namespace"].as_str(), item["name"].as_str().unwrap())).eq(own));
}

#[test]
fn parameters_are_the_schema_of_an_object() {
    let (none, some) = (json!({ "type": "object", "properties": {} }), json!({ "a": {} }));
    for (given, expected) in [
        (Value::Null, none.clone()),
        (json!([]), none.clone()),
        (json!({ "type": null, "required": null }), none),
        (json!({ "properties": some }), json!({ "type": "object", "properties": some })),
        (json!({ "anyOf": [{}] }), json!({ "type": "object", "anyOf": [{}] })),
    ] {
        let tools = json!([{ "type": "function", "name": "f", "parameters": given }]);
        let chat = Client::new(Api::Responses).with("tools", tools).chat();
        assert_eq!(chat["tools"][0]["function"]["parameters"], expected);
    }
}

#[test]
fn tools_that_anthropic_describes_by_a_type_are_functions() {
    let kinds = [
        "bash_20250124",
        "memory_20250818",
        "text_editor_20991231",
        "computer_20251124",
        "web_search_20260318",
    ];
    let tools = kinds.map(|kind| json!({ "type": kind, "name": kind[..3] }));
    let client = Client::new(Api::Messages).with("tools", tools.into());
    let chat = client.clone().with("tool_choice", json!({ "type": "tool", "name": "bas" })).chat();
    assert_eq!(offered(&chat), ["bas", "mem", "tex", "com"]);
    assert_eq!(chat["tools"][0]["function"]["parameters"]["properties"]["command"]["type"], "string");
    assert_eq!(
        client.with("tools", json!([{ "type": "browser_toolset_20260801" }])).rejected(),
        "tools[0].type"
    );
}

#[test]
fn tools_with_their_own_items_are_functions_and_back() {
    let ran = json!([{ "stdout": "a", "stderr": "", "outcome": { "type": "timeout" } }]);
    for (kind, arguments, (field, value), mut output, result) in [
        (
            "shell",
            json!({ "commands": "ls" }),
            ("action", json!({ "commands": ["ls"], "timeout_ms": null, "max_output_length": null })),
            json!({ "type": "shell_call_output", "call_id": "c", "output": ran }),
            ran.to_string(),
        ),
        (
            "local_shell",
            json!({ "command": ["ls"], "env": null }),
            ("action", json!({ "type": "exec", "command": ["ls"], "env": {} })),
            json!({ "type": "local_shell_call_output", "id": "c", "output": "a" }),
            "a".into(),
        ),
        (
            "apply_patch",
            json!({ "type": "create_file", "path": "a", "diff": "+b" }),
            ("operation", json!({ "type": "create_file", "path": "a", "diff": "+b" })),
            json!({ "type": "apply_patch_call_output", "call_id": "c", "status": "failed", "output": "exists" }),
            "The patch failed.+exists".into(),
        ),
        (
            "tool_search",
            json!({ "query": "git" }),
            ("arguments", json!({ "query": "git" })),
            json!({ "type": "tool_search_output", "call_id": "c", "tools": [namespace("git", "log")] }),
            r#"{"tools_now_available":["git__log"]}"#.into(),
        ),
    ] {
        let tools = json!([{ "type": kind, "execution": "client" }]);
        let mut client =
            Client::new(Api::Responses).with("tools", tools).with("tool_choice", json!({ "type": kind }));
        assert_eq!(client.chat()["tool_choice"]["function"]["name"], kind);
        let items =
            client.streamed(&[json!({ "tool_calls": [call("c", kind, &arguments.to_string())] })]).unwrap();
        assert_eq!((&items[0]["type"], &items[0][field]), (&json!(format!("{kind}_call")), &value));
        client.history.push(output.take());
        let chat = client.chat();
        assert_eq!(chat["messages"][1]["tool_calls"], json!([call("c", kind, &value.to_string())]));
        assert_eq!(outline(&chat)[2], format!("tool c: {result}"));
    }
    let hosted =
        json!([{ "type": "shell", "environment": { "type": "container_auto" } }, { "type": "tool_search" }]);
    assert_eq!(Client::new(Api::Responses).with("tools", hosted).chat().get("tools"), None);
    let choice = json!({ "type": "shell" });
    assert_eq!(Client::new(Api::Responses).with("tool_choice", choice).rejected(), "tool_choice");
    let computer = json!([{ "type": "computer_use_preview", "environment": "browser" }]);
    assert_eq!(Client::new(Api::Responses).with("tools", computer).rejected(), "tools[0].type");
}

#[test]
fn a_history_changes_the_tools_without_moving_the_others() {
    let update = |tools: Value| json!({ "type": "configuration_update", "tools": tools, "reasoning": { "effort": "low" } });
    let mut client = Client::new(Api::Responses).with("reasoning", json!({ "effort": "high" }));
    for (item, expected) in [
        (
            json!({ "type": "additional_tools", "tools": [namespace("git", "log"), function("read")] }),
            "read read_all write git__log",
        ),
        (json!({ "type": "tool_search_output", "tools": [function("f")] }), "read read_all write git__log f"),
        (
            update(json!({ "remove": [function("read"), { "type": "namespace", "name": "git" }] })),
            "read_all write f",
        ),
        (
            update(
                json!({ "replace": [{ "definition": function("g") }, { "reference": function("read") }] }),
            ),
            "read g",
        ),
    ] {
        client.history.push(item);
        assert_eq!(offered(&client.chat()).join(" "), expected);
    }
    assert_eq!(client.chat()["reasoning_effort"], "low");

    let changes = json!([
        { "type": "tool_removal", "tool": { "type": "tool_reference", "name": "read" } },
        { "type": "tool_addition", "tool": { "type": "tool_definition", "definition": { "name": "f", "input_schema": {} } } },
    ]);
    let client = Client::new(Api::Messages)
        .after(json!([says("user", "u"), { "role": "system", "content": changes }]));
    assert_eq!(offered(&client.chat()), ["read_all", "write", "f"]);
}

#[test]
fn the_work_for_tools_is_bounded() {
    let many: Vec<Value> = (0..2000).map(|at| function(&format!("f{at}"))).collect();
    let updates = vec![json!({ "type": "configuration_update", "tools": {} }); 501];
    assert_eq!(
        Client::new(Api::Responses).with("tools", many.into()).after(updates.into()).rejected(),
        "tools"
    );
    assert_eq!(
        Client::new(Api::Responses).with("tools", json!([namespace(&"n".repeat(513), "f")])).rejected(),
        "tools"
    );
}
