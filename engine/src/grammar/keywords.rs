//! The keywords of JSON Schema that llguidance cannot enforce: removes those that restrict nothing, and finds the others
//! for an error.

use serde_json::{Map, Value, json};

/// A keyword that may be the reason why a schema does not compile. It is none if no `$ref` leads to it.
#[derive(Debug, Clone)]
pub struct Suspect {
    pub keyword: String,
    /// A JSON pointer to its schema.
    pub place: String,
    /// What llguidance's error has if the keyword is the reason.
    pub sign: String,
}

/// Changes one schema, but not those within it, so that it allows no more values than before. Unless it `is_strict`,
/// a pattern that cannot be enforced is removed too.
pub fn simplify(schema: &mut Map<String, Value>, is_strict: bool) {
    let idle: Vec<String> =
        schema.keys().filter(|keyword| restricts_nothing(keyword, schema)).cloned().collect();
    for keyword in idle {
        schema.shift_remove(&keyword);
    }
    let narrower = match schema.get("format").and_then(Value::as_str) {
        Some("idn-email") => Some("email"),
        Some("idn-hostname") => Some("hostname"),
        Some("uri-reference" | "iri" | "iri-reference") => Some("uri"),
        _ => None,
    };
    if let Some(format) = narrower {
        schema.insert("format".to_owned(), format.into());
    }
    if !is_strict && schema.get("pattern").and_then(Value::as_str).is_some_and(is_irregular) {
        schema.shift_remove("pattern");
    }
    let patterns = schema.get("patternProperties").and_then(Value::as_object);
    if !is_strict && patterns.is_some_and(|named| named.keys().any(|key| is_irregular(key))) {
        schema.shift_remove("patternProperties");
        schema.shift_remove("additionalProperties");
    }
    // zod 3 writes this case for a value that may be left out.
    if let Some(Value::Array(cases)) = schema.get_mut("anyOf") {
        cases.retain(|case| *case != json!({"not": {}}));
    }
    list_names(schema);
}

/// Turns a record whose keys are an enum into an object with those properties.
fn list_names(schema: &mut Map<String, Value>) {
    let Some(Value::Object(names)) = schema.get("propertyNames") else { return };
    let is_plain =
        names.keys().all(|keyword| ["enum", "type", "title", "description"].contains(&keyword.as_str()));
    let Some(Value::Array(names)) = names.get("enum").filter(|_| is_plain) else { return };
    let value = schema.get("additionalProperties").cloned().unwrap_or(true.into());
    let text = value.to_string();
    // Records within records would multiply.
    let is_small = names.len() * text.len() <= LISTED_BYTES_MAX && !text.contains("propertyNames");
    if !is_small || schema.contains_key("properties") || schema.contains_key("patternProperties") {
        return;
    }
    let properties =
        names.iter().filter_map(Value::as_str).map(|name| (name.to_owned(), value.clone())).collect();
    schema.shift_remove("propertyNames");
    schema.insert("properties".to_owned(), Value::Object(properties));
    schema.insert("additionalProperties".to_owned(), false.into());
}

/// The suspects among the keywords of one schema.
pub fn suspects<'a>(schema: &'a Map<String, Value>, place: &'a str) -> impl Iterator<Item = Suspect> + 'a {
    schema.iter().filter_map(move |(keyword, value)| {
        let sign = match (keyword.as_str(), value) {
            ("pattern", Value::String(pattern)) if is_irregular(pattern) => "regex".to_owned(),
            ("patternProperties", Value::Object(named)) if named.keys().any(|key| is_irregular(key)) => {
                "regex".to_owned()
            }
            ("format", Value::String(format)) => format!("Unknown format: {format}"),
            ("oneOf", _) => "oneOf".to_owned(),
            (keyword, _) if UNIMPLEMENTED.contains(&keyword) => format!("{keyword:?}"),
            _ => return None,
        };
        Some(Suspect { keyword: keyword.clone(), place: place.to_owned(), sign })
    })
}

fn restricts_nothing(keyword: &str, schema: &Map<String, Value>) -> bool {
    let value = &schema[keyword];
    let has = |other: &str| schema.contains_key(other);
    let excludes = |kind: &str| match schema.get("type") {
        Some(Value::String(own)) => own != kind,
        Some(Value::Array(own)) => own.iter().all(|own| own != kind),
        _ => false,
    };
    match keyword {
        "deprecated" | "contentSchema" | "$vocabulary" | "$dynamicAnchor" | "$recursiveAnchor" => true,
        // llguidance rejects a draft that it does not know, or that is spelled with `https`.
        "$schema" => true,
        // Others, such as Pydantic's `path` and OpenAPI's `int32`, only annotate.
        "format" => value.as_str().is_some_and(|format| !FORMATS.contains(&format)),
        "uniqueItems" => {
            *value == false
                || excludes("array")
                || schema.get("maxItems").and_then(Value::as_u64).is_some_and(|most| most < 2)
        }
        "minContains" | "maxContains" => !has("contains"),
        "propertyNames" => excludes("object") || allows_all(value, "string"),
        "unevaluatedProperties" => excludes("object") || has("additionalProperties") || allows_all(value, ""),
        "unevaluatedItems" => excludes("array") || allows_all(value, ""),
        "dependencies" | "dependentRequired" | "dependentSchemas" => {
            value.as_object().is_some_and(Map::is_empty)
        }
        "if" => !has("then") && !has("else"),
        "then" | "else" => !has("if"),
        "not" => *value == false,
        _ => false,
    }
}

/// Whether a schema allows every value of this type, or of any type for "".
fn allows_all(schema: &Value, kind: &str) -> bool {
    let is_idle = |(keyword, value): (&String, &Value)| match keyword.as_str() {
        "type" => *value == kind,
        "title" | "description" | "$comment" | "examples" => true,
        _ => false,
    };
    *schema == true || schema.as_object().is_some_and(|fields| fields.iter().all(is_idle))
}

/// Whether no automaton can match a pattern, because it looks around, refers back, or is in another dialect.
fn is_irregular(pattern: &str) -> bool {
    !regex_syntax::parse(pattern).is_ok_and(|parsed| !parsed.properties().look_set().contains_word())
}

const LISTED_BYTES_MAX: usize = 16 << 10;
const UNIMPLEMENTED: [&str; 16] = [
    "uniqueItems",
    "contains",
    "minContains",
    "maxContains",
    "propertyNames",
    "unevaluatedProperties",
    "unevaluatedItems",
    "dependencies",
    "dependentRequired",
    "dependentSchemas",
    "if",
    "then",
    "else",
    "not",
    "$dynamicRef",
    "$recursiveRef",
];
/// Those of the standard.
const FORMATS: [&str; 19] = [
    "date-time",
    "date",
    "time",
    "duration",
    "email",
    "idn-email",
    "hostname",
    "idn-hostname",
    "ipv4",
    "ipv6",
    "uri",
    "uri-reference",
    "iri",
    "iri-reference",
    "uuid",
    "uri-template",
    "json-pointer",
    "relative-json-pointer",
    "regex",
];
