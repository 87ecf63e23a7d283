//! The values of configurations, plans and states.

use serde_json::Value as Json;
use std::collections::BTreeMap;
use std::ops::Index;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Value {
    #[default]
    Null,
    /// Known only after apply. It may stand at any depth.
    Unknown,
    Bool(bool),
    /// In decimal. Terraform's numbers have 512 bits, and it rejects a plan that rounds one.
    Number(String),
    String(String),
    List(Vec<Value>),
    /// A map or an object. An attribute that an object lacks is null.
    Map(BTreeMap<String, Value>),
}

impl Value {
    pub fn object<'a>(attributes: impl IntoIterator<Item = (&'a str, Self)>) -> Self {
        Self::Map(attributes.into_iter().map(|(name, value)| (name.to_owned(), value)).collect())
    }

    /// Sets an attribute. What is not an object becomes one.
    pub fn set(&mut self, name: &str, value: impl Into<Self>) {
        match self {
            Self::Map(entries) => drop(entries.insert(name.to_owned(), value.into())),
            _ => *self = Self::object([(name, value.into())]),
        }
    }

    pub fn is_null(&self) -> bool {
        *self == Self::Null
    }

    /// True if nothing in it is unknown.
    pub fn is_known(&self) -> bool {
        match self {
            Self::Unknown => false,
            Self::List(items) => items.iter().all(Self::is_known),
            Self::Map(entries) => entries.values().all(Self::is_known),
            _ => true,
        }
    }

    pub fn as_str(&self) -> Option<&str> {
        if let Self::String(text) = self { Some(text) } else { None }
    }

    pub fn as_bool(&self) -> Option<bool> {
        if let Self::Bool(value) = self { Some(*value) } else { None }
    }

    /// `None` also for a number that does not fit `T`.
    pub fn as_number<T: std::str::FromStr>(&self) -> Option<T> {
        if let Self::Number(text) = self { text.parse().ok() } else { None }
    }

    /// The elements of a list; none for anything else.
    pub fn items(&self) -> &[Self] {
        if let Self::List(items) = self { items } else { &[] }
    }

    /// The entries of a map or an object; none for anything else.
    pub fn entries(&self) -> impl Iterator<Item = (&str, &Self)> {
        let entries = if let Self::Map(entries) = self { Some(entries) } else { None };
        entries.into_iter().flatten().map(|(name, value)| (name.as_str(), value))
    }

    /// Leaves out entries that are null or unknown, so that serde fills in their defaults.
    pub fn to_json(&self) -> Json {
        match self {
            Self::Null | Self::Unknown => Json::Null,
            Self::Bool(value) => Json::Bool(*value),
            Self::Number(text) => text.parse().map_or_else(|_| text.as_str().into(), Json::Number),
            Self::String(text) => text.as_str().into(),
            Self::List(items) => items.iter().map(Self::to_json).collect(),
            Self::Map(_) => {
                let entries = self.entries().map(|(name, value)| (name, value.to_json()));
                entries.filter(|(_, value)| !value.is_null()).collect()
            }
        }
    }
}

/// An attribute. Those of null are null, and those of an unknown value are unknown.
impl Index<&str> for Value {
    type Output = Self;

    fn index(&self, name: &str) -> &Self {
        match self {
            Self::Map(entries) => entries.get(name).unwrap_or(&Self::Null),
            Self::Unknown => self,
            _ => &Self::Null,
        }
    }
}

impl From<Json> for Value {
    fn from(json: Json) -> Self {
        match json {
            Json::Null => Self::Null,
            Json::Bool(value) => Self::Bool(value),
            Json::Number(number) => Self::Number(number.to_string()),
            Json::String(text) => Self::String(text),
            Json::Array(items) => Self::List(items.into_iter().map(Self::from).collect()),
            Json::Object(entries) => {
                Self::Map(entries.into_iter().map(|(key, it)| (key, it.into())).collect())
            }
        }
    }
}

macro_rules! from_as_json {
    ($($type:ty),+) => {$(
        impl From<$type> for Value {
            fn from(value: $type) -> Self {
                Json::from(value).into()
            }
        }
    )+};
}

from_as_json!(bool, u64, f64, &str, String);

impl<T: Into<Self>> From<Option<T>> for Value {
    fn from(value: Option<T>) -> Self {
        value.map_or(Self::Null, Into::into)
    }
}

impl<T: Into<Self>> FromIterator<T> for Value {
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> Self {
        Self::List(items.into_iter().map(Into::into).collect())
    }
}
