//! Tools that the client runs, but that have types of their own instead of a description and a schema. The arguments of
//! their functions are one field of their calls.

use serde_json::{Map, Value};

pub(super) struct BuiltIn {
    /// The type of the tool, and the name of its function. The type of a call adds `_call`, and that of a result `_output`.
    pub(super) name: &'static str,
    pub(super) description: &'static str,
    pub(super) parameters: &'static str,
    /// The prefix of the ids of its calls.
    pub(super) prefix: &'static str,
    /// The field of a call that has the arguments.
    pub(super) field: &'static str,
    /// The fields that a call must have, also if the model has left them out.
    blank: &'static str,
}

impl BuiltIn {
    pub(super) fn named(name: &str) -> Option<&'static Self> {
        ALL.iter().find(|tool| tool.name == name)
    }

    /// The fields of a call, other than its ids and status.
    pub(super) fn call(&self, arguments: &str) -> Map<String, Value> {
        let mut call: Map<String, Value> =
            serde_json::from_str(self.blank).expect("tests read each constant");
        call.insert("type".to_owned(), format!("{}_call", self.name).into());
        for (name, value) in serde_json::from_str::<Map<String, Value>>(arguments).unwrap_or_default() {
            match (&mut call[self.field][name], value) {
                // Clients would run each letter as a command.
                (Value::Array(list), one @ Value::String(_)) => list.push(one),
                (blank, value) if blank.is_null() || !value.is_null() => *blank = value,
                _ => {}
            }
        }
        call
    }
}

const ALL: &[BuiltIn] = &[
    BuiltIn {
        name: "shell",
        description: "Runs shell commands, and returns the output and the exit code of each.",
        parameters: r#"{"type":"object","required":["commands"],"properties":{
"commands":{"type":"array","items":{"type":"string"},"description":"Whole command lines."},
"timeout_ms":{"type":"integer"},
"max_output_length":{"type":"integer"}}}"#,
        prefix: "sh",
        field: "action",
        blank: r#"{"action":{"commands":[],"timeout_ms":null,"max_output_length":null},"environment":null}"#,
    },
    BuiltIn {
        name: "local_shell",
        description: "Runs a program, and returns its output.",
        parameters: r#"{"type":"object","required":["command"],"properties":{
"command":{"type":"array","items":{"type":"string"},"description":"The program and its arguments, such as bash, -c, ls."},
"working_directory":{"type":"string"},
"timeout_ms":{"type":"integer"}}}"#,
        prefix: "lsh",
        field: "action",
        blank: r#"{"action":{"type":"exec","command":[],"env":{}}}"#,
    },
    BuiltIn {
        name: "apply_patch",
        description: "Creates, changes or deletes one file. For create_file, each line of `diff` begins with `+`. For \
            update_file, `diff` has hunks: a line `@@`, then lines that begin with a space (unchanged), `-` (removed) or \
            `+` (added). There are no line numbers, so give three unchanged lines around each change.",
        parameters: r#"{"type":"object","required":["type","path"],"properties":{
"type":{"type":"string","enum":["create_file","update_file","delete_file"]},
"path":{"type":"string"},
"diff":{"type":"string"}}}"#,
        prefix: "apc",
        field: "operation",
        blank: r#"{"operation":{"type":"update_file","path":"","diff":""}}"#,
    },
    BuiltIn {
        name: "tool_search",
        description: "Finds more tools, which can then be called.",
        parameters: r#"{"type":"object","required":["query"],"properties":{"query":{"type":"string"}}}"#,
        prefix: "tsc",
        field: "arguments",
        blank: r#"{"execution":"client","arguments":{}}"#,
    },
];
