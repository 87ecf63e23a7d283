//! Derives the grammar for the rest of a JSON response from its schema and its beginning.
//!
//! vLLM starts a grammar anew with each request, so a continuation needs one that begins where the response broke. It is
//! written as a structural tag of xgrammar. Only the values that are open at the cut have to be understood here: earlier
//! ones have passed the first server's grammar, and later ones keep their schemas.

use crate::json::{Object, to_json};
use serde::Serialize;
use serde::de::IgnoredAny;
use serde_json::Value;
use serde_json::value::RawValue;
use std::cell::Cell;

/// The `response_format` for what may follow `beginning` under this one. `None` if an open value has a constraint that is
/// not understood, such as a pattern.
pub fn response_format(original: &str, beginning: &str) -> Option<String> {
    let original = Object::parse(original)?;
    let named: Object<'_> = original.get("json_schema").unwrap_or_default();
    let schema = match original.get("type")? {
        "json_object" => r#"{"type":"object"}"#,
        "json_schema" => named.json("schema")?,
        _ => return None,
    };
    if !can_be_split(&serde_json::from_str(schema).ok()?) {
        return None;
    }
    let root = Object::parse(schema)?;
    let rest = Walk { root: &root, budget: Cell::new(WORK_MAX) }.rest(schema, beginning, 0).ok()?;
    Some(format!(r#"{{"type":"structural_tag","format":{}}}"#, to_json(sequence(rest))))
}

#[derive(Debug, Clone, Serialize)]
#[serde(tag = "type", rename_all = "snake_case")]
enum Format {
    ConstString {
        value: String,
    },
    Regex {
        pattern: String,
    },
    JsonSchema {
        json_schema: Box<RawValue>,
    },
    Sequence {
        elements: Vec<Format>,
    },
    Or {
        elements: Vec<Format>,
    },
    /// A `max` of -1 is none.
    Repeat {
        min: i64,
        max: i64,
        content: Box<Format>,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum NoRest {
    /// The text cannot belong to this schema.
    Mismatch,
    Unsupported,
}

/// The formats that follow each other.
type Rest = Result<Vec<Format>, NoRest>;

struct Walk<'a> {
    root: &'a Object<'a>,
    /// How many more bytes may be read and written. References let a small schema stand for a huge one.
    budget: Cell<usize>,
}

/// A property that an object can still get.
struct Property<'a> {
    name: &'a str,
    schema: &'a str,
    is_required: bool,
}

impl Walk<'_> {
    /// `text` is all that there is of one value.
    fn rest(&self, json: &str, text: &str, depth: usize) -> Rest {
        self.spend(json.len() + text.len())?;
        let text = text.trim_ascii_start();
        let Some(first) = text.bytes().next() else { return Ok(vec![space(), self.whole(json)?]) };
        if split_value(text).is_some() {
            return Ok(Vec::new());
        }
        let schema = if json == "true" { Some(Object::default()) } else { Object::parse(json) };
        let schema = schema.filter(|_| depth < DEPTH_MAX).ok_or(NoRest::Unsupported)?;
        let types: Vec<&str> =
            schema.get("type").or_else(|| Some(vec![schema.get("type")?])).unwrap_or_default();
        let allows = |name| types.is_empty() || types.contains(&name);
        let kind = match first {
            b'{' => "object",
            b'[' => "array",
            b'"' => "string",
            b't' | b'f' => "boolean",
            b'n' => "null",
            _ if allows("number") => "number",
            _ => "integer",
        };
        if !allows(kind) {
            return Err(NoRest::Mismatch);
        }
        let understands =
            |names: &[&str]| schema.fields().all(|(name, _)| NOTES.contains(&name) || names.contains(&name));
        let alternatives = schema.get::<Vec<&RawValue>>("anyOf").or_else(|| schema.get("oneOf"));
        match (schema.get::<&str>("$ref"), alternatives, options(&schema)) {
            (Some(path), ..) if understands(&["$ref"]) => self.rest(&self.resolve(path)?, text, depth + 1),
            (_, Some(all), _) if understands(&["anyOf", "oneOf"]) => self.of_alternatives(&all, text, depth),
            (.., Some(options)) if understands(&["enum", "const"]) => {
                one_of(options.iter().map(to_json), text)
            }
            _ if !understands(CONSTRAINTS) => Err(NoRest::Unsupported),
            _ => match kind {
                "object" => self.of_object(&schema, &text[1..], depth + 1),
                "array" => self.of_array(&schema, &text[1..], depth + 1),
                "string" => of_string(&schema, &text[1..]),
                "number" | "integer" => Ok(of_number(text, kind == "integer")),
                _ => one_of(["true", "false", "null"].map(str::to_owned).into_iter(), text),
            },
        }
    }

    /// Complete values are hardly checked, so all alternatives but one must be ruled out.
    fn of_alternatives(&self, all: &[&RawValue], text: &str, depth: usize) -> Rest {
        let rests = all.iter().map(|schema| self.rest(schema.get(), text, depth + 1));
        let mut possible = rests.filter(|rest| !matches!(rest, Err(NoRest::Mismatch)));
        let first = possible.next().unwrap_or(Err(NoRest::Mismatch));
        if possible.next().is_some() { Err(NoRest::Unsupported) } else { first }
    }

    /// `text` follows the brace.
    fn of_object(&self, schema: &Object<'_>, mut text: &str, depth: usize) -> Rest {
        let required: Vec<String> = schema.get("required").unwrap_or_default();
        let declared = Object::parse(schema.json("properties").unwrap_or("{}")).ok_or(NoRest::Unsupported)?;
        let property =
            |(name, schema)| Property { name, schema, is_required: required.iter().any(|it| it == name) };
        let mut left: Vec<Property<'_>> = declared.fields().map(property).collect();
        let additional = schema.json("additionalProperties");
        // The schema of all values, if any name is allowed.
        let of_map = Some(additional.unwrap_or("true")).filter(|json| left.is_empty() && *json != "false");
        if required.iter().any(|name| declared.json(name).is_none()) {
            return Err(NoRest::Unsupported);
        }
        let mut is_first = true;
        loop {
            text = text.trim_ascii_start();
            let Some((name, after)) = split_value(text) else {
                return self.of_name(&left, of_map, text, is_first);
            };
            let name: String = serde_json::from_str(name).map_err(|_| NoRest::Unsupported)?;
            let of_value = match (left.iter().position(|it| it.name == name), of_map) {
                (Some(at), _) => {
                    let found = left.remove(at);
                    // Grammars keep the order, so the optional ones before it have been left out.
                    left = left
                        .into_iter()
                        .enumerate()
                        .filter(|(place, it)| *place >= at || it.is_required)
                        .map(|(_, it)| it)
                        .collect();
                    found.schema
                }
                (None, Some(of_map)) => of_map,
                (None, None)
                    if declared.json(&name).is_none() && additional.is_none_or(|json| json == "false") =>
                {
                    return Err(NoRest::Mismatch);
                }
                (None, None) => return Err(NoRest::Unsupported),
            };
            let open =
                match after.trim_ascii_start().strip_prefix(':').map(|value| (value, split_value(value))) {
                    None => vec![space(), constant(":"), space(), self.whole(of_value)?],
                    Some((value, None)) => self.rest(of_value, value, depth)?,
                    Some((_, Some((value, after)))) => {
                        check_options(of_value, value)?;
                        if let Some(more) = after.trim_ascii_start().strip_prefix(',') {
                            text = more;
                            is_first = false;
                            continue;
                        }
                        Vec::new()
                    }
                };
            return Ok([open, self.end_of_object(&left, of_map)?].concat());
        }
    }

    /// The rest of an object where a name is due. `text` is what there is of that.
    fn of_name(&self, left: &[Property<'_>], of_map: Option<&str>, text: &str, is_first: bool) -> Rest {
        let member = |name: Vec<Format>, schema, after| {
            let value = vec![space(), constant(":"), space(), self.whole(schema)?];
            Ok(sequence([name, value, self.end_of_object(after, of_map)?].concat()))
        };
        let mut ways = Vec::new();
        if let Some(schema) = of_map {
            let name = text
                .strip_prefix('"')
                .map_or_else(|| Ok(vec![any_name()]), |name| of_string(&Object::default(), name));
            ways.push(member(name?, schema, &[])?);
        }
        let first_required = left.iter().position(|it| it.is_required);
        for (at, property) in left.iter().enumerate().take(first_required.map_or(left.len(), |at| at + 1)) {
            if let Some(name) = to_json(property.name).strip_prefix(text) {
                ways.push(member(vec![constant(name)], property.schema, &left[at + 1..])?);
            }
        }
        if is_first && text.is_empty() && first_required.is_none() {
            ways.push(constant("}"));
        }
        let before = text.is_empty().then(space);
        Ok(before.into_iter().chain([or(ways).ok_or(NoRest::Mismatch)?]).collect())
    }

    /// What follows a value in an object.
    fn end_of_object(&self, left: &[Property<'_>], of_map: Option<&str>) -> Rest {
        let member = |name, schema| {
            Ok(sequence(vec![
                space(),
                constant(","),
                space(),
                name,
                space(),
                constant(":"),
                space(),
                self.whole(schema)?,
            ]))
        };
        let mut rest = Vec::new();
        for Property { name, schema, is_required } in left {
            let member = member(constant(&to_json(name)), *schema)?;
            rest.push(if *is_required {
                member
            } else {
                Format::Repeat { min: 0, max: 1, content: member.into() }
            });
        }
        if let Some(schema) = of_map {
            rest.push(Format::Repeat { min: 0, max: -1, content: member(any_name(), schema)?.into() });
        }
        Ok([rest, vec![space(), constant("}")]].concat())
    }

    /// `text` follows the bracket.
    fn of_array(&self, schema: &Object<'_>, mut text: &str, depth: usize) -> Rest {
        let of_item = schema.json("items").unwrap_or("true");
        let least: i64 = schema.get("minItems").unwrap_or(0);
        let most: Option<i64> = schema.get("maxItems");
        // Including the item at the cut.
        let mut count = 1;
        while let Some(more) =
            split_value(text).and_then(|(_, after)| after.trim_ascii_start().strip_prefix(','))
        {
            text = more;
            count += 1;
        }
        let end = vec![space(), constant("]")];
        if most.is_some_and(|most| most < count) {
            return if text.trim_ascii().is_empty() && count == 1 { Ok(end) } else { Err(NoRest::Mismatch) };
        }
        let mut rest = self.rest(of_item, text, depth)?;
        if most != Some(count) {
            let content = sequence(vec![space(), constant(","), space(), self.whole(of_item)?]).into();
            rest.push(Format::Repeat {
                min: least.max(count) - count,
                max: most.map_or(-1, |most| most - count),
                content,
            });
        }
        if count == 1 && least == 0 && text.trim_ascii().is_empty() {
            rest = vec![Format::Repeat { min: 0, max: 1, content: sequence(rest).into() }];
        }
        Ok([rest, end].concat())
    }

    /// A value that has not begun. Its schema stands alone, so it needs the definitions.
    fn whole(&self, json: &str) -> Result<Format, NoRest> {
        let mut json = json.to_owned();
        if json.contains("$ref") {
            let mut schema = Object::parse(&json).ok_or(NoRest::Unsupported)?;
            for name in DEFINITIONS {
                if let Some(definitions) = self.root.json(name) {
                    schema.set_json(name, definitions.to_owned());
                }
            }
            json = schema.to_json();
        }
        self.spend(json.len() + MEMBER_BYTES)?;
        Ok(Format::JsonSchema { json_schema: RawValue::from_string(json).map_err(|_| NoRest::Unsupported)? })
    }

    fn resolve(&self, path: &str) -> Result<String, NoRest> {
        let (place, name) =
            path.strip_prefix("#/").and_then(|path| path.split_once('/')).ok_or(NoRest::Unsupported)?;
        self.spend(self.root.json(place).map_or(0, str::len))?;
        let definitions: Object<'_> = self.root.get(place).ok_or(NoRest::Unsupported)?;
        definitions.json(name).map(str::to_owned).ok_or(NoRest::Unsupported)
    }

    fn spend(&self, bytes: usize) -> Result<(), NoRest> {
        let left = self.budget.get().checked_sub(bytes);
        self.budget.set(left.unwrap_or(0));
        left.map(drop).ok_or(NoRest::Unsupported)
    }
}

/// Whether each part of a schema is enforced if it stands alone in a structural tag. vLLM gives a whole schema to another
/// backend if xgrammar would ignore some of it, but not a tag. A property that is named like a keyword may count as one.
fn can_be_split(schema: &Value) -> bool {
    let fields = match schema {
        Value::Object(fields) => fields,
        Value::Array(items) => return items.iter().all(can_be_split),
        _ => return true,
    };
    let text = |name| fields.get(name).and_then(Value::as_str);
    let has_length = fields.contains_key("minLength") || fields.contains_key("maxLength");
    let is_defined = |path: &str| DEFINITIONS.iter().any(|name| path.starts_with(&format!("#/{name}/")));
    !IGNORED.iter().any(|name| fields.contains_key(*name))
        && text("$ref").is_none_or(is_defined)
        && text("format").is_none_or(|format| FORMATS.contains(&format))
        && !(has_length && text("format").or(text("pattern")).is_some())
        && fields.values().all(can_be_split)
}

/// `text` follows the first quote.
fn of_string(schema: &Object<'_>, text: &str) -> Rest {
    // The characters so far, including one whose escape is open, and what that still needs.
    let mut count: u64 = 0;
    let mut open = String::new();
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        // The string has ended, and is invalid.
        if character == '"' {
            return Err(NoRest::Unsupported);
        }
        count += 1;
        match (character == '\\').then(|| characters.next()) {
            Some(None) => open = ESCAPED.to_owned(),
            Some(Some('u')) => open = HEX_DIGIT.repeat(4 - characters.by_ref().take(4).count()),
            None | Some(Some(_)) => {}
        }
    }
    let least = schema.get::<u64>("minLength").unwrap_or(0).saturating_sub(count);
    let most = schema
        .get::<u64>("maxLength")
        .map(|most| most.checked_sub(count).ok_or(NoRest::Mismatch))
        .transpose()?;
    let more = match most {
        Some(0) => String::new(),
        Some(most) => format!("{CHARACTER}{{{least},{most}}}"),
        None => format!("{CHARACTER}{{{least},}}"),
    };
    Ok(vec![regex(format!("{open}{more}\""))])
}

fn of_number(text: &str, is_integer: bool) -> Vec<Format> {
    let exponent = if is_integer { "" } else { "([eE][+-]?[0-9]+)?" };
    let fraction = if is_integer { "" } else { r"(\.[0-9]+)?" };
    let digits = if text.ends_with(|last: char| last.is_ascii_digit()) { "[0-9]*" } else { "[0-9]+" };
    let pattern = match text {
        "-" => format!("(0|[1-9][0-9]*){fraction}{exponent}"),
        "0" | "-0" => format!("{fraction}{exponent}"),
        _ if text.ends_with(['e', 'E']) => "[+-]?[0-9]+".to_owned(),
        _ if text.contains(['e', 'E']) => digits.to_owned(),
        _ if text.contains('.') => format!("{digits}{exponent}"),
        _ => format!("{digits}{fraction}{exponent}"),
    };
    if pattern.is_empty() { Vec::new() } else { vec![regex(pattern)] }
}

/// The rest of a value that must be one of these.
fn one_of(options: impl Iterator<Item = String>, text: &str) -> Rest {
    let rests = options.filter_map(|option| option.strip_prefix(text).map(constant));
    Ok(vec![or(rests.collect()).ok_or(NoRest::Mismatch)?])
}

fn options(schema: &Object<'_>) -> Option<Vec<Value>> {
    schema.get("enum").or_else(|| Some(vec![schema.get("const")?]))
}

/// Fails for a complete text that its schema does not list. That tells the alternatives of a tagged union apart.
fn check_options(schema: &str, value: &str) -> Result<(), NoRest> {
    let options = Object::parse(schema).and_then(|schema| options(&schema));
    match (options, serde_json::from_str(value)) {
        (Some(options), Ok(text @ Value::String(_))) if !options.contains(&text) => Err(NoRest::Mismatch),
        _ => Ok(()),
    }
}

/// The complete value with which `text` begins, and what follows it. A number at the end may still grow.
fn split_value(text: &str) -> Option<(&str, &str)> {
    let mut values = serde_json::Deserializer::from_str(text).into_iter::<IgnoredAny>();
    values.next()?.ok()?;
    let (value, after) = text.split_at_checked(values.byte_offset())?;
    let may_grow = after.is_empty() && value.ends_with(|last: char| last.is_ascii_digit());
    (!may_grow).then_some((value, after))
}

/// xgrammar takes no empty text, sequence or choice.
fn constant(text: &str) -> Format {
    if text.is_empty() { nothing() } else { Format::ConstString { value: text.to_owned() } }
}

fn sequence(elements: Vec<Format>) -> Format {
    if elements.is_empty() { nothing() } else { Format::Sequence { elements } }
}

fn or(elements: Vec<Format>) -> Option<Format> {
    (!elements.is_empty()).then_some(Format::Or { elements })
}

fn regex(pattern: impl Into<String>) -> Format {
    Format::Regex { pattern: pattern.into() }
}

/// Stands for no text at the end of a value, where a space does no harm.
fn nothing() -> Format {
    regex(" ?")
}

fn space() -> Format {
    regex(r"[ \n\t]*")
}

fn any_name() -> Format {
    regex(format!("\"{CHARACTER}*\""))
}

const DEFINITIONS: [&str; 2] = ["$defs", "definitions"];
/// Keywords that say nothing about a value, and `type`, which is always checked.
const NOTES: &[&str] = &[
    "$comment",
    "$defs",
    "$schema",
    "default",
    "definitions",
    "deprecated",
    "description",
    "discriminator",
    "examples",
    "title",
    "type",
];
const CONSTRAINTS: &[&str] = &[
    "additionalProperties",
    "items",
    "maxItems",
    "maxLength",
    "minItems",
    "minLength",
    "properties",
    "required",
];
/// Keywords that xgrammar does not always enforce.
const IGNORED: &[&str] =
    &["allOf", "contains", "multipleOf", "patternProperties", "propertyNames", "uniqueItems"];
/// Those of the formats of strings that it enforces and OpenAI documents.
const FORMATS: &[&str] =
    &["date", "date-time", "duration", "email", "hostname", "ipv4", "ipv6", "time", "uri", "uuid"];
const HEX_DIGIT: &str = "[0-9a-fA-F]";
/// What follows a backslash.
const ESCAPED: &str = r#"(["\\/bfnrt]|u[0-9a-fA-F]{4})"#;
const CHARACTER: &str = r#"([^"\\\x00-\x1f]|\\["\\/bfnrt]|\\u[0-9a-fA-F]{4})"#;
/// Values and references inside of each other. OpenAI allows ten levels of values.
const DEPTH_MAX: usize = 40;
/// A few milliseconds, and a grammar that vLLM still compiles.
const WORK_MAX: usize = 4 << 20;
/// About the size of the formats around a value.
const MEMBER_BYTES: usize = 400;

#[cfg(test)]
mod tests;
