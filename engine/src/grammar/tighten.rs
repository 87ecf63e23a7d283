//! Narrows a schema where llguidance would allow values that validators reject.

use super::keywords::{self, Suspect};
use serde_json::{Map, Value};

/// The schema requires an integer that cannot be written exactly.
#[derive(Debug)]
pub struct Inexact;

/// Changes the schema at `place` and all schemas within it, and adds their keywords that may not compile to `suspects`.
pub fn tighten(
    schema: &mut Map<String, Value>,
    place: &str,
    is_strict: bool,
    suspects: &mut Vec<Suspect>,
) -> Result<(), Inexact> {
    // `$ref` can lead into any object, such as OpenAPI's `components`, whose keys are names and no keywords.
    let has_names = schema.values().all(Value::is_object)
        && !KEYWORDS_WITH_OBJECTS.iter().any(|it| schema.contains_key(*it));
    if !has_names {
        keywords::simplify(schema, is_strict);
    }
    suspects.extend(keywords::suspects(schema, place));
    calendar(schema);
    bounds(schema);
    for (keyword, value) in schema {
        let within: Vec<(String, &mut Value)> = match (keyword.as_str(), value) {
            ("const" | "enum", value) if is_inexact(value) => return Err(Inexact),
            ("const" | "enum" | "default" | "examples", _) => continue,
            ("properties" | "patternProperties" | "$defs" | "definitions", Value::Object(named)) => {
                named.iter_mut().map(|(name, inner)| (format!("/{name}"), inner)).collect()
            }
            (_, Value::Array(several)) => (0..).map(|index| format!("/{index}")).zip(several).collect(),
            (_, one) => vec![(String::new(), one)],
        };
        for (step, inner) in within {
            if let Value::Object(inner) = inner {
                let place: String =
                    place.chars().chain(format!("/{keyword}{step}").chars()).take(PLACE_MAX).collect();
                tighten(inner, &place, is_strict, suspects)?;
            }
        }
    }
    Ok(())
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

/// It computes bounds as f64, and may allow a whole number that is an exclusive bound.
fn bounds(schema: &mut Map<String, Value>) {
    for (inclusive, exclusive, inwards) in
        [("minimum", "exclusiveMinimum", 1e-6), ("maximum", "exclusiveMaximum", -1e-6)]
    {
        // Draft 4 has a flag.
        if schema.get(exclusive).is_some_and(|flag| *flag == true)
            && let Some(bound) = schema.shift_remove(inclusive)
        {
            schema.insert(exclusive.to_owned(), bound);
        }
        for keyword in [inclusive, exclusive] {
            let Some(bound) = schema.get(keyword).and_then(Value::as_f64) else { continue };
            if bound * inwards < 0.0 && bound.abs() > EXACT_MAX {
                schema.insert(keyword.to_owned(), EXACT_MAX.copysign(bound).into());
            } else if keyword == exclusive && bound.fract() == 0.0 {
                schema.insert(keyword.to_owned(), (bound + inwards).into());
            }
        }
    }
}

/// Whether a value has an integer that llguidance would round.
fn is_inexact(value: &Value) -> bool {
    match value {
        Value::Number(number) => !number.is_f64() && number.as_f64().is_some_and(|it| it.abs() > EXACT_MAX),
        Value::Array(list) => list.iter().any(is_inexact),
        Value::Object(fields) => fields.values().any(is_inexact),
        _ => false,
    }
}

const KEYWORDS_WITH_OBJECTS: [&str; 5] =
    ["properties", "patternProperties", "additionalProperties", "propertyNames", "items"];
/// Enough to find a field, and bounds the memory for a schema with long names.
const PLACE_MAX: usize = 200;
const EXACT_MAX: f64 = ((1u64 << 53) - 1) as f64;
/// The format checks the rest.
const DATE: &str = "([0-9]{3}[1-9]|[0-9]{2}[1-9]0|[0-9][1-9]00|[1-9]000)-((0[13-9]|1.)-..|02-([01].|2[0-8]))|\
    (..(0[48]|[2468][048]|[13579][26])|(0[48]|[2468][048]|[13579][26])00)-02-29";
const TIME: &str = "..:..:[0-5]";
