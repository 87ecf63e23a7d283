//! Edits some fields of a JSON object. All others keep their order and their bytes.

use crate::edited::Edited;
use openai::outline::{FIELDS_MAX, Field};
use serde::de::{Deserializer, MapAccess, Visitor};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use std::borrow::Cow;
use std::fmt;

/// Names, and values as JSON.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Object<'a>(Vec<(Cow<'a, str>, Cow<'a, str>)>);

/// A string that is copied only if it has escapes.
#[derive(Deserialize)]
pub(crate) struct Text<'a>(#[serde(borrow)] pub(crate) Cow<'a, str>);

impl<'a> Object<'a> {
    pub(crate) fn parse(json: &'a str) -> Option<Self> {
        serde_json::from_str(json).ok()
    }

    /// Reads a body whose fields have been found before.
    pub(crate) fn outlined(json: &'a [u8], fields: &[Field]) -> Option<Self> {
        let json =
            simdutf8::basic::from_utf8(json).ok().filter(|_| (1..=FIELDS_MAX).contains(&fields.len()))?;
        let mut object = Vec::with_capacity(fields.len() + FIELDS_ADDED_USUAL);
        for Field { name, value } in fields {
            let name = match json.get(name.clone())? {
                quoted if quoted.contains('\\') => Cow::Owned(serde_json::from_str(quoted).ok()?),
                quoted => quoted.strip_prefix('"')?.strip_suffix('"')?.into(),
            };
            object.push((name, json.get(value.clone())?.into()));
        }
        Some(Self(object))
    }

    /// The fields that are not null.
    pub(crate) fn fields(&self) -> impl DoubleEndedIterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, json)| (&**name, &**json)).filter(|(_, json)| *json != "null")
    }

    /// A value as JSON, unless it is missing or null. If two fields have one name, engines use the last.
    pub(crate) fn json(&self, name: &str) -> Option<&str> {
        self.0
            .iter()
            .rfind(|(known, _)| known == name)
            .map(|(_, json)| &**json)
            .filter(|json| *json != "null")
    }

    /// A value, unless it is missing or has another type.
    pub(crate) fn get<'s, T: Deserialize<'s>>(&'s self, name: &str) -> Option<T> {
        serde_json::from_str(self.json(name)?).ok()
    }

    /// Whether a field has a value other than false, zero or an empty one.
    pub(crate) fn is_set(&self, name: &str) -> bool {
        self.json(name).is_some_and(|json| !is_empty(json))
    }

    pub(crate) fn set(&mut self, name: &str, value: impl Serialize) {
        self.set_json(name, to_json(value));
    }

    pub(crate) fn set_json(&mut self, name: &str, json: String) {
        let at = self.0.iter().position(|(known, _)| known == name).unwrap_or(self.0.len());
        self.remove(name);
        self.0.insert(at, (name.to_owned().into(), json.into()));
    }

    /// Sets a field to null, if it exists.
    pub(crate) fn clear(&mut self, name: &str) {
        self.0.iter_mut().filter(|(known, _)| known == name).for_each(|(_, json)| *json = "null".into());
    }

    pub(crate) fn rename(&mut self, name: &str, to: &'static str) {
        self.0.iter_mut().filter(|(known, _)| known == name).for_each(|(known, _)| *known = to.into());
    }

    pub(crate) fn remove(&mut self, name: &str) {
        self.0.retain(|(known, _)| known != name);
    }

    pub(crate) fn to_json(&self) -> String {
        let length: usize = self.0.iter().map(|(name, json)| name.len() + json.len() + r#""":,"#.len()).sum();
        let mut out = String::with_capacity(length + "{}".len());
        self.write(|piece| out.push_str(piece));
        out
    }

    /// The same for an object that was read from `original`.
    pub(crate) fn to_edited(&self, original: &[u8]) -> Edited {
        Edited::from_pieces(original, |add| self.write(|piece| add(piece.as_bytes())))
    }

    fn write(&self, mut add: impl FnMut(&str)) {
        add("{");
        for (at, (name, json)) in self.0.iter().enumerate() {
            if at > 0 {
                add(",");
            }
            match name {
                // Only names without escapes are borrowed.
                Cow::Borrowed(name) => ["\"", name, "\""].into_iter().for_each(&mut add),
                Cow::Owned(name) => add(&to_json(name)),
            }
            add(":");
            add(json);
        }
        add("}");
    }
}

pub(crate) fn to_json(value: impl Serialize) -> String {
    serde_json::to_string(&value).expect("strings, numbers and lists of them always serialise")
}

pub(crate) fn list_to_json(objects: &[Object<'_>]) -> String {
    format!("[{}]", objects.iter().map(Object::to_json).collect::<Vec<_>>().join(","))
}

/// Whether some object in `json` has a field whose value begins with `start`, apart from white space. It is much faster than
/// parsing. Inside of a string, the quote after the name would be escaped.
pub(crate) fn has_field(json: &[u8], name: &str, start: &str) -> bool {
    memchr::memmem::find_iter(json, name).any(|at| {
        let rest = json[at + name.len()..].iter().copied().filter(|byte| !byte.is_ascii_whitespace());
        json[..at].ends_with(b"\"") && rest.take(2 + start.len()).eq("\":".bytes().chain(start.bytes()))
    })
}

pub(crate) fn is_empty(json: &str) -> bool {
    matches!(json, "false" | "\"\"" | "[]" | "{}") || json.parse() == Ok(0.0)
}

impl<'de> Deserialize<'de> for Object<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(ObjectVisitor)
    }
}

struct ObjectVisitor;

impl<'de> Visitor<'de> for ObjectVisitor {
    type Value = Object<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "an object with at most {FIELDS_MAX} fields")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Object<'de>, A::Error> {
        let mut fields = Vec::with_capacity(8);
        while let Some((Text(name), value)) = map.next_entry::<_, &RawValue>()? {
            if fields.len() == FIELDS_MAX {
                return Err(serde::de::Error::invalid_length(FIELDS_MAX + 1, &self));
            }
            fields.push((name, value.get().into()));
        }
        Ok(Object(fields))
    }
}

const FIELDS_ADDED_USUAL: usize = 4;
