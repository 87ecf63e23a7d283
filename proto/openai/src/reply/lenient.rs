//! Many servers differ a little from the OpenAI API, and clients accept that. So a value of an unexpected type counts as
//! missing.

use serde::Deserialize;
use serde::de::value::MapAccessDeserializer;
use serde::de::{Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use std::fmt;
use std::marker::PhantomData;

/// A value of any type.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Field {
    /// Missing, null, false, or without content.
    #[default]
    Empty,
    Count(u64),
    Other,
}

impl Field {
    pub(crate) fn is_empty(self) -> bool {
        self == Self::Empty
    }

    /// The value as a number of something.
    pub(crate) fn count(self) -> Option<u64> {
        self.number().map(|count| count.min(COUNT_MAX))
    }

    pub(crate) fn number(self) -> Option<u64> {
        match self {
            Self::Count(number) => Some(number),
            Self::Empty | Self::Other => None,
        }
    }
}

/// An object, or nothing.
pub(crate) struct Object<T>(pub(crate) Option<T>);

impl<T> Default for Object<T> {
    fn default() -> Self {
        Self(None)
    }
}

impl<'de> Deserialize<'de> for Field {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(FieldVisitor)
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Object<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ObjectVisitor(PhantomData))
    }
}

struct FieldVisitor;

impl<'de> Visitor<'de> for FieldVisitor {
    type Value = Field;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("anything")
    }

    fn visit_unit<E>(self) -> Result<Field, E> {
        Ok(Field::Empty)
    }

    fn visit_str<E>(self, text: &str) -> Result<Field, E> {
        Ok(if text.is_empty() { Field::Empty } else { text.parse().map_or(Field::Other, Field::Count) })
    }

    fn visit_bool<E>(self, value: bool) -> Result<Field, E> {
        Ok(if value { Field::Other } else { Field::Empty })
    }

    fn visit_u64<E>(self, count: u64) -> Result<Field, E> {
        Ok(Field::Count(count))
    }

    fn visit_i64<E>(self, _: i64) -> Result<Field, E> {
        Ok(Field::Other)
    }

    /// Some servers write 7.0 for 7.
    fn visit_f64<E>(self, number: f64) -> Result<Field, E> {
        let is_count = number >= 0.0 && number.fract() == 0.0 && number <= COUNT_MAX as f64;
        Ok(if is_count { Field::Count(number as u64) } else { Field::Other })
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Field, A::Error> {
        let mut any = Field::Empty;
        while seq.next_element::<IgnoredAny>()?.is_some() {
            any = Field::Other;
        }
        Ok(any)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Field, A::Error> {
        let mut any = Field::Empty;
        while map.next_entry::<IgnoredAny, IgnoredAny>()?.is_some() {
            any = Field::Other;
        }
        Ok(any)
    }
}

struct ObjectVisitor<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de>> Visitor<'de> for ObjectVisitor<T> {
    type Value = Object<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("anything")
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Object<T>, A::Error> {
        T::deserialize(MapAccessDeserializer::new(map)).map(|object| Object(Some(object)))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, seq: A) -> Result<Object<T>, A::Error> {
        FieldVisitor.visit_seq(seq).map(|_| Object(None))
    }

    fn visit_unit<E>(self) -> Result<Object<T>, E> {
        Ok(Object(None))
    }

    fn visit_str<E>(self, _: &str) -> Result<Object<T>, E> {
        Ok(Object(None))
    }

    fn visit_bool<E>(self, _: bool) -> Result<Object<T>, E> {
        Ok(Object(None))
    }

    fn visit_u64<E>(self, _: u64) -> Result<Object<T>, E> {
        Ok(Object(None))
    }

    fn visit_i64<E>(self, _: i64) -> Result<Object<T>, E> {
        Ok(Object(None))
    }

    fn visit_f64<E>(self, _: f64) -> Result<Object<T>, E> {
        Ok(Object(None))
    }
}

/// More tokens than any context has. Larger counts are wrong and would distort all sums.
const COUNT_MAX: u64 = 1_000_000_000;
