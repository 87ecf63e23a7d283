//! A memory-saving wrapper for fields that few resources set.

use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;

/// Holds nothing if the value is the default, and shares the value between clones otherwise. Dereferences to the value;
/// `.into()` creates a new one.
///
/// Every edge holds all tenants and keys, which may be a million. With these fields inline, each would take twice its
/// 128 bytes.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Rare<T>(Option<Arc<T>>);

/// A type with a value that means "not set".
pub trait Nothing: PartialEq + 'static {
    const NOTHING: &'static Self;
}

impl<T: Nothing> Rare<T> {
    pub fn is_nothing(&self) -> bool {
        self.0.is_none()
    }
}

impl<T> Default for Rare<T> {
    fn default() -> Self {
        Self(None)
    }
}

impl<T: Nothing> From<T> for Rare<T> {
    fn from(value: T) -> Self {
        Self((value != *T::NOTHING).then(|| Arc::new(value)))
    }
}

impl<T: Nothing> Deref for Rare<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.0.as_deref().unwrap_or(T::NOTHING)
    }
}

impl<T> Nothing for Option<T>
where
    T: PartialEq + 'static,
{
    const NOTHING: &'static Self = &None;
}

impl<T> Nothing for Vec<T>
where
    T: PartialEq + 'static,
{
    const NOTHING: &'static Self = &Self::new();
}

impl<K, V> Nothing for BTreeMap<K, V>
where
    K: PartialEq + 'static,
    V: PartialEq + 'static,
{
    const NOTHING: &'static Self = &Self::new();
}

impl<T: Nothing + Serialize> Serialize for Rare<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        (**self).serialize(serializer)
    }
}

impl<'de, T: Nothing + Deserialize<'de>> Deserialize<'de> for Rare<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        T::deserialize(deserializer).map(Self::from)
    }
}

impl<T: JsonSchema> JsonSchema for Rare<T> {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        T::schema_name()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        generator.subschema_for::<T>()
    }
}
