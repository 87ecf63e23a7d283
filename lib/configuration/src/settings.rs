//! What the comments of a configuration say: the doc comments of the structs that the file is read into. So each
//! setting is described in one place.

use schemars::{JsonSchema, schema_for};
use serde_json::Value;

/// A setting of a role.
#[derive(Debug, Clone)]
pub struct Setting {
    pub name: String,
    pub comment: String,
    /// A TOML value to show in a line that is commented out, if the configuration has none.
    pub example: Option<&'static str>,
    /// The settings of a table or of a list of tables; empty for a map, whose keys are data.
    pub inside: Vec<Self>,
}

/// Examples by path, such as `usage.dir`.
type Examples = &'static [(&'static str, &'static str)];

/// The settings of a file, in the order of its fields.
pub(crate) fn from_schema<File: JsonSchema>(examples: Examples) -> Vec<Setting> {
    let root = schema_for!(File).to_value();
    fields(&root, &root, "", examples)
}

fn fields(root: &Value, schema: &Value, prefix: &str, examples: Examples) -> Vec<Setting> {
    let Some(properties) = schema.get("properties") else { return Vec::new() };
    let order = schema["order"].as_array().expect("each struct of a file states the order of its fields");
    let setting = |name: &str| {
        let (field, path) = (properties.get(name)?, format!("{prefix}{name}"));
        // A struct stands alone, in a `Vec` or in an `Option`.
        let reference =
            [field, &field["items"], &field["anyOf"][0]].iter().find_map(|it| it["$ref"].as_str());
        let inner = reference.and_then(|reference| root.pointer(reference.strip_prefix('#')?));
        Some(Setting {
            name: name.to_owned(),
            comment: field["description"].as_str().unwrap_or_default().to_owned(),
            example: examples.iter().find(|(of, _)| *of == path).map(|(_, example)| *example),
            inside: inner.map_or_else(Vec::new, |inner| fields(root, inner, &format!("{path}."), examples)),
        })
    };
    order.iter().filter_map(Value::as_str).filter_map(setting).collect()
}
