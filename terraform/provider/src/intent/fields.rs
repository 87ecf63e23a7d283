//! Attributes from the JSON schemas of Rust types. So a new field of the intent is a new attribute, with its comment.

use crate::protocol::{Attribute, Diagnostic, Result, Schema, Type, Value};
use schemars::JsonSchema;
use schemars::generate::SchemaSettings;
use serde::de::DeserializeOwned;
use serde_json::Value as Json;
use serde_path_to_error::Segment;
use std::time::Duration;

pub fn schema_for<T: JsonSchema>() -> Schema {
    let settings = SchemaSettings::default().with(|settings| settings.inline_subschemas = true);
    let mut json = settings.into_generator().into_root_schema_for::<T>().to_value();
    json.sort_all_objects();
    Schema::new(&description(&json), attributes(&json))
}

pub fn parse<T: DeserializeOwned>(json: Json) -> Result<T> {
    serde_path_to_error::deserialize(json).map_err(|error| match error.path().iter().next() {
        Some(Segment::Map { key }) => {
            Diagnostic::new(format!("invalid {}", error.path()), error.inner()).at(key)
        }
        _ => Diagnostic::new("invalid configuration", error.inner()),
    })
}

/// The JSON of an object without the attributes that are not fields.
pub fn without(value: &Value, names: &[&str]) -> Json {
    let fields = value.entries().filter(|(name, _)| !names.contains(name));
    Value::object(fields.map(|(name, value)| (name, value.clone()))).to_json()
}

pub fn duration(object: &Value, name: &str, default: Duration) -> Result<Duration> {
    let parsed = object[name].as_str().map_or(Ok(default), terminal::duration::parse);
    parsed.map_err(|why| Diagnostic::invalid(name, why))
}

/// Adjustments of a derived schema. They panic for an attribute that does not exist, which fails every test.
impl Schema {
    pub(super) fn attribute(&mut self, name: &str) -> &mut Attribute {
        self.attributes.iter_mut().find(|it| it.name == name).expect("the type has this field")
    }

    pub(super) fn replaced_by(mut self, names: &[&str]) -> Self {
        names.iter().for_each(|name| self.attribute(name).forces_replacement = true);
        self
    }

    /// Unless the configuration has these, they stay as the cluster or an operator has set them.
    pub(super) fn adopting(mut self, names: &[&str]) -> Self {
        for name in names {
            let attribute = self.attribute(name);
            (attribute.is_required, attribute.is_optional, attribute.is_computed) = (false, true, true);
        }
        self
    }

    pub(super) fn without(mut self, names: &[&str]) -> Self {
        self.attributes.retain(|attribute| !names.contains(&attribute.name.as_str()));
        self
    }

    pub(super) fn with(mut self, attributes: impl IntoIterator<Item = Attribute>) -> Self {
        self.attributes.extend(attributes);
        self
    }
}

/// An object of an enum has the fields of all variants, and requires those that all require.
fn attributes(json: &Json) -> Vec<Attribute> {
    let variants = variants(json);
    let mut attributes: Vec<Attribute> = Vec::new();
    for (name, field) in variants.iter().filter_map(|variant| variant["properties"].as_object()).flatten() {
        let requires = |variant: &&Json| list(&variant["required"]).iter().any(|it| it == name);
        let new = if variants.iter().all(requires) { Attribute::required } else { Attribute::optional };
        if attributes.iter().all(|attribute| attribute.name != *name) {
            attributes.push(new(name, kind(field), &description(field)));
        }
    }
    attributes
}

fn kind(json: &Json) -> Type {
    let first = variants(json).first().copied().unwrap_or(json);
    // The type of an `Option` is a list which ends with "null".
    match list(&first["type"]).first().unwrap_or(&first["type"]).as_str() {
        Some("boolean") => Type::Bool,
        Some("integer" | "number") => Type::Number,
        Some("array") => Type::list(kind(&first["items"])),
        Some("object") => {
            let by_pattern = first["patternProperties"].as_object().and_then(|it| it.values().next());
            let element = by_pattern.or(first.get("additionalProperties")).filter(|it| it.is_object());
            element.map_or_else(|| Type::Object(attributes(json)), |element| Type::map(kind(element)))
        }
        _ => Type::String,
    }
}

/// The alternatives other than null.
fn variants(json: &Json) -> Vec<&Json> {
    match json.get("oneOf").or(json.get("anyOf")) {
        Some(alternatives) => list(alternatives).iter().flat_map(variants).collect(),
        None => Some(json).filter(|json| json["type"] != "null").into_iter().collect(),
    }
}

fn description(json: &Json) -> String {
    let own = json["description"].as_str().or_else(|| variants(json).first()?["description"].as_str());
    own.unwrap_or_default().replace('\n', " ")
}

fn list(json: &Json) -> &[Json] {
    json.as_array().map_or(&[], Vec::as_slice)
}
