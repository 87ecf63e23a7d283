//! The grammars as regular expressions. `tests/engines/test_json_streams.py` gives them to the real vLLM.

use super::*;
use proptest::prelude::*;
use serde_json::json;

const SCHEMA: &str = r##"{"type": "object", "additionalProperties": false, "required": ["name", "tags", "pet"], "properties": {
    "name": {"type": "string", "maxLength": 9},
    "age": {"type": ["number", "null"]},
    "tags": {"type": "array", "items": {"enum": ["a", "ab", 1]}, "minItems": 2, "maxItems": 3},
    "more": {"type": "object", "additionalProperties": {"type": "integer"}},
    "pet": {"anyOf": [{"$ref": "#/$defs/cat"}, {"type": "null"}]}},
    "$defs": {"cat": {"type": "object", "properties": {"purrs": {"type": "boolean"}, "toys": {"type": "array"}}}}}"##;

fn rest(schema: &str, beginning: &str) -> Option<Value> {
    let original = format!(r#"{{"type":"json_schema","json_schema":{{"schema":{schema}}}}}"#);
    Some(serde_json::from_str::<Value>(&response_format(&original, beginning)?).unwrap()["format"].take())
}

/// Any text passes for a value that has not begun.
fn pattern(format: &Value) -> String {
    let all = || format["elements"].as_array().unwrap().iter().map(pattern).collect::<Vec<_>>();
    let inside = match format["type"].as_str().unwrap() {
        "const_string" => regex::escape(format["value"].as_str().unwrap()),
        "regex" => format["pattern"].as_str().unwrap().to_owned(),
        "json_schema" => r#"[^,\s]+|[\[{].*[\]}]"#.to_owned(),
        "sequence" => all().concat(),
        "or" => all().join("|"),
        _ => format!("{}{{{},{}}}", pattern(&format["content"]), format["min"], format["max"])
            .replace(",-1}", ",}"),
    };
    format!("(?:{inside})")
}

fn allows(beginning: &str, end: &str) -> bool {
    let rest = rest(SCHEMA, beginning).unwrap_or_else(|| panic!("nothing follows {beginning}"));
    regex::Regex::new(&format!("(?s)^{}$", pattern(&rest))).unwrap().is_match(end)
}

#[test]
fn a_valid_response_continues_after_each_of_its_characters() {
    for whole in [
        r#"{"name": "é\"\u00e9", "age": -0.5e+1, "tags": ["ab", 1, "a"], "more": {"x": 10, "": 0}, "pet": {"purrs": false, "toys": []}}"#,
        "{\n \"name\" : \"\" ,\"tags\":[ \"a\",\"a\" ],\"more\":{},\"pet\":null}",
    ] {
        for (at, _) in whole.char_indices().chain([(whole.len(), ' ')]) {
            assert!(allows(&whole[..at], &whole[at..]), "{}", &whole[..at]);
        }
    }
}

#[test]
fn the_rest_cannot_make_a_response_invalid() {
    for (beginning, end) in [
        (r#"{"name": "12345678"#, r#"90","tags":[1,1],"pet":null}"#),
        (r#"{"name": "\"#, r#"","tags":[1,1],"pet":null}"#),
        (r#"{"name": "\u00"#, r#"e","tags":[1,1],"pet":null}"#),
        (r#"{"name": "a""#, r#","pet":null}"#),
        (r#"{"name": "a","#, r#""pet":null}"#),
        (r#"{"name": "a", "age": 1."#, r#","tags":[1,1],"pet":null}"#),
        (r#"{"name": "a", "age": 0"#, r#"1,"tags":[1,1],"pet":null}"#),
        (r#"{"name": "a", "tags": ["a"#, r#"c",1],"pet":null}"#),
        (r#"{"name": "a", "tags": [1"#, r#"],"pet":null}"#),
        (r#"{"name": "a", "tags": [1, 1, 1"#, r#",1],"pet":null}"#),
        (r#"{"name": "a", "tags": [1, 1], "more": {"x": 1"#, r#".5},"pet":null}"#),
        (r#"{"name": "a", "tags": [1, 1], "more": {"x": 1,"#, r#"},"pet":null}"#),
        (r#"{"name": "a", "tags": [1, 1], "pet": null"#, r#","name":"b"}"#),
    ] {
        assert!(!allows(beginning, end), "{beginning}{end}");
    }
}

#[test]
fn what_is_not_understood_at_the_cut_gets_no_grammar() {
    let tagged =
        |tag: &str, of_value: &str| json!({"properties": {"a": {"const": tag}, "b": {"type": of_value}}});
    let union = json!({"anyOf": [tagged("x", "integer"), tagged("y", "number")]}).to_string();
    assert!(!pattern(&rest(&union, r#"{"a": "x", "b": 1"#).unwrap()).contains("[eE]"));
    for (schema, beginning) in [
        (&*union, r#"{"a": ""#),
        (r#"{"type": "string", "pattern": "^a+$"}"#, r#""a"#),
        (r#"{"type": "integer", "maximum": 15}"#, "1"),
        (r#"{"items": {"type": "array", "uniqueItems": true}}"#, "["),
        (r#"{"items": {"type": "string", "pattern": "a+", "maxLength": 2}}"#, "["),
        (r#"{"type": "array"}"#, "[\"\u{18}\", 1"),
        (r##"{"properties": {"a": {"$ref": "#"}}}"##, "{"),
        (
            r##"{"$ref": "#/$defs/a", "$defs": {"a": {"anyOf": [{"$ref": "#/$defs/a"}, {"$ref": "#/$defs/a"}]}}}"##,
            "{",
        ),
    ] {
        assert_eq!(rest(schema, beginning), None, "{schema}");
    }
}

proptest! {
    #[test]
    fn any_beginning_gives_json_or_nothing(beginning in r#"\{(name|tags|more|pet|":|[ ",:{}\[\]\\u1.eé-]){0,14}"#) {
        rest(SCHEMA, &beginning);
        rest("{}", &beginning[1..]);
    }
}
