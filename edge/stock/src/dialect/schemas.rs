//! Takes keywords out of the schemas of tools, for servers that cannot compile them. Without `strict` they are only hints,
//! and the user of an agent cannot change its tools.

use crate::json::Object;
use serde_json::value::RawValue;
use std::collections::BTreeSet;

/// Whether to drop a keyword, by its name and its value as JSON.
pub(super) type Drops<'a> = &'a mut dyn FnMut(&str, &str) -> bool;

pub(super) fn prune(function: &mut Object<'_>, drops: Drops<'_>) {
    let schema = function.json("parameters").filter(|_| !function.is_set("strict"));
    if let Some(pruned) = schema.and_then(|schema| pruned(schema, drops, DEPTH_MAX)) {
        function.set_json("parameters", pruned);
    }
}

pub(super) fn is_unanchored(name: &str, json: &str) -> bool {
    name == "pattern" && !(json.starts_with("\"^") && json.ends_with("$\""))
}

/// llama.cpp writes a rule for each repetition, and refuses this many.
pub(super) fn is_large_bound(name: &str, json: &str) -> bool {
    matches!(name, "minLength" | "maxLength" | "minItems" | "maxItems")
        && json.parse().is_ok_and(|bound: f64| bound >= 2000.0)
}

pub(super) fn is_constraint(name: &str, _: &str) -> bool {
    CONSTRAINTS.iter().any(|(known, ..)| *known == name)
}

/// The fields of a probe whose tool has the same constraints as the tools of a request, with harmless values.
pub(super) fn sample(request: &Object<'_>) -> Option<String> {
    let mut found = BTreeSet::new();
    for tool in request.get::<Vec<Object<'_>>>("tools")? {
        prune(&mut tool.get("function").unwrap_or_default(), &mut |name, _| {
            found.extend(CONSTRAINTS.iter().find(|(known, ..)| *known == name));
            false
        });
    }
    let property = |(name, kind, json): &(&str, &str, &str)| {
        format!(r#""{name}Of":{{"type":"{kind}","{name}":{json}}}"#)
    };
    let properties: Vec<_> = found.into_iter().map(property).collect();
    let schema = format!(
        r#"{{"type":"object","properties":{{"at":{{"type":"object","properties":{{{}}}}}}}}}"#,
        properties.join(",")
    );
    Some(format!(
        r#"{{"tools":[{{"type":"function","function":{{"name":"now","description":"Tells the time","parameters":{schema}}}}}]}}"#
    ))
}

/// A schema or a list of schemas, or `None` if nothing was dropped. The order of properties stays.
fn pruned(json: &str, drops: Drops<'_>, depth: u32) -> Option<String> {
    let depth = depth.checked_sub(1)?;
    if json.starts_with('[') {
        let schemas: Vec<&RawValue> = serde_json::from_str(json).ok()?;
        let new: Vec<_> = schemas.iter().map(|schema| pruned(schema.get(), drops, depth)).collect();
        let all = schemas.iter().zip(&new).map(|(old, new)| new.as_deref().unwrap_or(old.get()));
        return new.iter().any(Option::is_some).then(|| format!("[{}]", all.collect::<Vec<_>>().join(",")));
    }
    edit_fields(json, |schema, name, json| {
        let new = match name {
            "const" if drops(name, json) => {
                schema.remove(name);
                return schema.set_json("enum", format!("[{json}]"));
            }
            _ if drops(name, json) => return schema.remove(name),
            "properties" | "patternProperties" | "$defs" | "definitions" => {
                edit_fields(json, |all, name, json| {
                    pruned(json, drops, depth).into_iter().for_each(|new| all.set_json(name, new));
                })
            }
            _ if HOLDS_SCHEMAS.contains(&name) => pruned(json, drops, depth),
            _ => None,
        };
        new.into_iter().for_each(|new| schema.set_json(name, new));
    })
}

fn edit_fields(json: &str, mut edit: impl FnMut(&mut Object<'_>, &str, &str)) -> Option<String> {
    let before = Object::parse(json)?;
    let mut after = before.clone();
    before.fields().for_each(|(name, json)| edit(&mut after, name, json));
    (after != before).then(|| after.to_json())
}

const HOLDS_SCHEMAS: [&str; 12] = [
    "items",
    "prefixItems",
    "additionalProperties",
    "propertyNames",
    "anyOf",
    "oneOf",
    "allOf",
    "not",
    "contains",
    "if",
    "then",
    "else",
];
/// Each with a type that it applies to, and a value. They narrow values; the form of the arguments does not need them.
static CONSTRAINTS: [(&str, &str, &str); 18] = [
    ("const", "string", r#""a""#),
    ("pattern", "string", r#""^a$""#),
    ("format", "string", r#""date-time""#),
    ("minLength", "string", "1"),
    ("maxLength", "string", "9"),
    ("minimum", "integer", "1"),
    ("maximum", "integer", "9"),
    ("exclusiveMinimum", "integer", "1"),
    ("exclusiveMaximum", "integer", "9"),
    ("multipleOf", "integer", "2"),
    ("minItems", "array", r#"1,"items":{"type":"string"}"#),
    ("maxItems", "array", r#"9,"items":{"type":"string"}"#),
    ("uniqueItems", "array", r#"true,"items":{"type":"string"}"#),
    ("minProperties", "object", "1"),
    ("maxProperties", "object", "9"),
    ("propertyNames", "object", r#"{"type":"string"}"#),
    ("patternProperties", "object", r#"{"^a$":{"type":"string"}}"#),
    ("additionalProperties", "object", "false"),
];
/// Each level reads its part of the schema again.
const DEPTH_MAX: u32 = 24;
