//! Changes of optional fields, as in a JSON merge patch.

use serde::{Deserialize, Deserializer};
use std::collections::BTreeMap;

/// `None` (absent) keeps the value, `Some(None)` (null) removes it.
pub type Patch<T> = Option<Option<T>>;

/// Without this, serde reads null as absent.
pub fn given<'de, T: Deserialize<'de>, D: Deserializer<'de>>(field: D) -> Result<Patch<T>, D::Error> {
    Option::deserialize(field).map(Some)
}

/// For a field that always has a value: null restores its default.
pub(crate) fn or_default<'de, T: Deserialize<'de> + Default, D: Deserializer<'de>>(
    field: D,
) -> Result<Option<T>, D::Error> {
    Option::deserialize(field).map(|value| Some(value.unwrap_or_default()))
}

/// Null removes a key, and in place of the whole map, all of them.
pub(crate) type MapPatch<K, V> = Patch<BTreeMap<K, Option<V>>>;
