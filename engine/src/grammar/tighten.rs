//! Narrows a schema where llguidance would allow values that validators reject.

use serde_json::{Map, Value};

/// Changes the schema and all schemas within it.
pub fn tighten(schema: &mut Map<String, Value>) {
    calendar(schema);
    exclusive_bounds(schema);
    for (keyword, value) in schema {
        let within: Vec<&mut Value> = match (keyword.as_str(), value) {
            ("const" | "enum" | "default" | "examples", _) => continue,
            ("properties" | "patternProperties" | "$defs" | "definitions", Value::Object(named)) => {
                named.values_mut().collect()
            }
            (_, Value::Array(several)) => several.iter_mut().collect(),
            (_, one) => vec![one],
        };
        within.into_iter().filter_map(Value::as_object_mut).for_each(tighten);
    }
}

/// Its formats have a 29 February in every year, a 60th second in every minute, and the year 0.
fn calendar(schema: &mut Map<String, Value>) {
    let pattern = match schema.get("format").and_then(Value::as_str) {
        Some("date") => format!("^({DATE})$"),
        Some("time") => format!("^{TIME}"),
        Some("date-time") => format!("^({DATE}).{TIME}"),
        _ => return,
    };
    schema.entry("pattern").or_insert(pattern.into());
}

/// If both bounds have the same whole part, it allows that whole number even as an exclusive bound.
fn exclusive_bounds(schema: &mut Map<String, Value>) {
    let bounds = [
        ("exclusiveMinimum", ["maximum", "exclusiveMaximum"]),
        ("exclusiveMaximum", ["minimum", "exclusiveMinimum"]),
    ];
    for (own, others) in bounds {
        let number = |keyword| schema.get(keyword).and_then(Value::as_f64);
        let Some(bound) = number(own).filter(|bound| bound.fract() == 0.0) else { continue };
        if let Some(other) = others.into_iter().filter_map(number).find(|other| (other - bound).abs() < 1.0) {
            schema.insert(own.to_owned(), (bound + (other - bound) / 1024.0).into());
        }
    }
}

/// The format checks the rest.
const DATE: &str = "([0-9]{3}[1-9]|[0-9]{2}[1-9]0|[0-9][1-9]00|[1-9]000)-((0[13-9]|1.)-..|02-([01].|2[0-8]))|\
    (..(0[48]|[2468][048]|[13579][26])|(0[48]|[2468][048]|[13579][26])00)-02-29";
const TIME: &str = "..:..:[0-5]";
