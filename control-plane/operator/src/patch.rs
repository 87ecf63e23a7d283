//! Changes of optional fields, as in a JSON merge patch.

use serde::{Deserialize, Deserializer};

/// `None` (absent) keeps the value, `Some(None)` (null) removes it.
pub type Patch<T> = Option<Option<T>>;

/// Without this, serde reads null as absent.
pub fn given<'de, T: Deserialize<'de>, D: Deserializer<'de>>(field: D) -> Result<Patch<T>, D::Error> {
    Option::deserialize(field).map(Some)
}
