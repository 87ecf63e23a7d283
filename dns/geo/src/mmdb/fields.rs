//! The fields of a record that say where a network is. All others, such as the names of a city in all languages, are
//! skipped without being decoded, whatever their type is.

use serde::de::value::MapAccessDeserializer;
use serde::de::{Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use std::fmt;

/// A record, or a map in it.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Record {
    pub country_code: Value,
    pub country: Value,
    pub iso_code: Value,
    pub location: Value,
    pub latitude: Value,
    pub longitude: Value,
    pub lat: Value,
    pub lng: Value,
}

/// Vendors give the same field different types.
#[derive(Default)]
pub(super) enum Value {
    Text(String),
    Number(f64),
    Map(Box<Record>),
    #[default]
    Other,
}

impl Value {
    pub fn text(&self) -> Option<&str> {
        if let Self::Text(text) = self { Some(text) } else { None }
    }

    pub fn number(&self) -> Option<f64> {
        if let Self::Number(number) = self { Some(*number) } else { self.text()?.parse().ok() }
    }

    pub fn map(&self) -> Option<&Record> {
        if let Self::Map(map) = self { Some(map) } else { None }
    }
}

impl<'de> Deserialize<'de> for Value {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(AnyValue)
    }
}

struct AnyValue;

macro_rules! visit {
    ($($method:ident($value:tt: $type:ty) => $result:expr,)*) => {$(
        fn $method<E: Error>(self, $value: $type) -> Result<Value, E> {
            Ok($result)
        }
    )*};
}

impl<'de> Visitor<'de> for AnyValue {
    type Value = Value;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("any value")
    }

    visit! {
        visit_str(text: &str) => Value::Text(text.to_owned()),
        visit_f64(number: f64) => Value::Number(number),
        visit_i64(number: i64) => Value::Number(number as f64),
        visit_u64(number: u64) => Value::Number(number as f64),
        visit_u128(_: u128) => Value::Other,
        visit_bool(_: bool) => Value::Other,
        visit_bytes(_: &[u8]) => Value::Other,
    }

    fn visit_seq<A: SeqAccess<'de>>(self, items: A) -> Result<Value, A::Error> {
        IgnoredAny.visit_seq(items).map(|_| Value::Other)
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Value, A::Error> {
        Record::deserialize(MapAccessDeserializer::new(map)).map(|record| Value::Map(Box::new(record)))
    }
}
