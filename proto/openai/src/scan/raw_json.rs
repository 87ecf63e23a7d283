//! A piece of a request that stays JSON, and is not checked again.

use serde::de::{Error, Visitor};
use serde::ser::SerializeStruct;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::value::RawValue;
use std::fmt;

/// One valid JSON value, for the fields that hold most of a conversation.
///
/// It is read and written like a [`RawValue`]. But that parses its text once more for each level at which it is read,
/// which would nearly double the cost of a translation.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RawJson<'a>(&'a str);

impl<'a> RawJson<'a> {
    /// For JSON that this crate has put together from valid pieces. Only a development build checks it.
    pub(crate) fn written_here(json: &'a str) -> Self {
        debug_assert!(serde_json::from_str::<&RawValue>(json).is_ok(), "it is not one JSON value");
        Self(json)
    }

    pub(crate) fn get(self) -> &'a str {
        self.0
    }
}

impl<'a> From<&'a RawValue> for RawJson<'a> {
    fn from(value: &'a RawValue) -> Self {
        Self(value.get())
    }
}

impl<'de: 'a, 'a> Deserialize<'de> for RawJson<'a> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        struct Text;
        impl<'de> Visitor<'de> for Text {
            type Value = &'de str;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("any JSON value")
            }

            fn visit_borrowed_str<E: Error>(self, checked: &'de str) -> Result<Self::Value, E> {
                Ok(checked)
            }

            fn visit_newtype_struct<D: Deserializer<'de>>(self, from: D) -> Result<Self::Value, D::Error> {
                <&RawValue>::deserialize(from).map(RawValue::get)
            }
        }
        from.deserialize_newtype_struct(RAW_JSON, Text).map(Self)
    }
}

impl Serialize for RawJson<'_> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let mut value = to.serialize_struct(RAW_VALUE, 1)?;
        value.serialize_field(RAW_VALUE, self.0)?;
        value.end()
    }
}

/// The name for which [`super::from_checked`] hands out a value's text. Other readers see an ordinary wrapper.
pub(super) const RAW_JSON: &str = "RawJson";
/// The name under which serde_json writes text as it is. It is not public, so a test notices if it changes.
const RAW_VALUE: &str = "$serde_json::private::RawValue";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scan::from_checked;
    use crate::scan::tests::value;
    use proptest::prelude::*;
    use serde_json::json;

    proptest! {
        #[test]
        fn it_is_read_and_written_like_a_raw_value(any in value()) {
            let json = format!("{:#}", json!([any, { RAW_JSON: "1, 2" }, null]));
            let expected: Vec<&RawValue> = serde_json::from_str(&json).unwrap();
            for read in [from_checked::<Vec<RawJson<'_>>>(&json), serde_json::from_str(&json)] {
                let written = serde_json::to_string(&read.unwrap()).unwrap();
                prop_assert_eq!(written, serde_json::to_string(&expected).unwrap());
            }
        }
    }
}
