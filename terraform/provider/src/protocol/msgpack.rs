//! Values on the wire: MessagePack in both directions, and JSON for stored states.
//!
//! Both need the type. Terraform sends a number as a string if no float has its exact value, and wants each attribute
//! of an object, and no other.

use super::{Attribute, Type, Value};
use serde_json::value::RawValue;
use std::collections::BTreeMap;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("a value does not match its schema")]
pub struct Malformed;

pub fn encode(value: &Value, attributes: &[Attribute]) -> Vec<u8> {
    let mut out = Vec::new();
    write(value, Shape::Object(attributes), &mut out);
    out
}

pub fn decode(mut bytes: &[u8], attributes: &[Attribute]) -> Result<Value, Malformed> {
    let value = read(&mut bytes, Shape::Object(attributes))?;
    if bytes.is_empty() { Ok(value) } else { Err(Malformed) }
}

/// Drops attributes that the schema no longer has.
pub fn decode_json(bytes: &[u8], attributes: &[Attribute]) -> Result<Value, Malformed> {
    read_json(serde_json::from_slice(bytes).map_err(|_| Malformed)?, Shape::Object(attributes))
        .map_err(|_| Malformed)
}

/// A borrowed [`Type`].
#[derive(Clone, Copy)]
enum Shape<'a> {
    Object(&'a [Attribute]),
    Other(&'a Type),
}

impl<'a> From<&'a Type> for Shape<'a> {
    fn from(kind: &'a Type) -> Self {
        if let Type::Object(attributes) = kind { Self::Object(attributes) } else { Self::Other(kind) }
    }
}

impl Shape<'_> {
    fn entry(self, key: &str) -> Option<Self> {
        match self {
            Self::Object(attributes) => {
                attributes.iter().find(|it| it.name == key).map(|it| (&it.kind).into())
            }
            Self::Other(Type::Map(element)) => Some((&**element).into()),
            Self::Other(_) => None,
        }
    }
}

fn write(value: &Value, shape: Shape<'_>, out: &mut Vec<u8>) {
    match (value, shape) {
        (Value::Null, _) => out.push(0xc0),
        (Value::Unknown, _) => out.extend([0xd4, 0, 0]),
        (Value::Bool(value), _) => out.push(0xc2 + u8::from(*value)),
        // Terraform takes a string for any number.
        (Value::Number(text) | Value::String(text), _) => write_text(text, out),
        (Value::List(items), _) => {
            write_head(0xdd, items.len(), out);
            let element = if let Shape::Other(Type::List(element) | Type::Set(element)) = shape {
                (&**element).into()
            } else {
                shape
            };
            items.iter().for_each(|item| write(item, element, out));
        }
        (Value::Map(_), Shape::Object(attributes)) => {
            write_head(0xdf, attributes.len(), out);
            for Attribute { name, kind, is_write_only, .. } in attributes {
                write_text(name, out);
                write(if *is_write_only { &Value::Null } else { &value[name] }, kind.into(), out);
            }
        }
        (Value::Map(entries), _) => {
            write_head(0xdf, entries.len(), out);
            for (key, entry) in entries {
                write_text(key, out);
                write(entry, shape.entry(key).unwrap_or(shape), out);
            }
        }
    }
}

fn write_text(text: &str, out: &mut Vec<u8>) {
    write_head(0xdb, text.len(), out);
    out.extend(text.as_bytes());
}

fn write_head(marker: u8, length: usize, out: &mut Vec<u8>) {
    out.push(marker);
    out.extend((length as u32).to_be_bytes());
}

/// Each level of the input takes one of the shape, so the schema limits the recursion.
fn read(bytes: &mut &[u8], shape: Shape<'_>) -> Result<Value, Malformed> {
    let marker = take(bytes, 1)?[0];
    let number = |text: String| match shape {
        Shape::Other(Type::Number) => Ok(Value::Number(text)),
        _ => Err(Malformed),
    };
    // Within a family of markers, the width of the length or number doubles from one to the next.
    let mut sized = |first: u8, width: usize| {
        let digits = take(bytes, width << (marker - first))?;
        Ok(digits.iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte)))
    };
    match marker {
        0xc0 => Ok(Value::Null),
        0xc2 | 0xc3 => Ok(Value::Bool(marker == 0xc3)),
        0x00..=0x7f | 0xe0..=0xff => number((marker as i8).to_string()),
        0xca => number(f32::from_bits(sized(0xca, 4)? as u32).to_string()),
        0xcb => number(f64::from_bits(sized(0xcb, 8)?).to_string()),
        0xcc..=0xcf => number(sized(0xcc, 1)?.to_string()),
        0xd0..=0xd3 => {
            let unused_bits = 64 - (8 << (marker - 0xd0));
            number(((sized(0xd0, 1)? << unused_bits) as i64 >> unused_bits).to_string())
        }
        // Every extension is an unknown value. Its payload may narrow that down, which no plan here needs.
        0xc7..=0xc9 => {
            sized(0xc7, 1).and_then(|length| take(bytes, length as usize + 1)).map(|_| Value::Unknown)
        }
        0xd4..=0xd8 => take(bytes, (1 << (marker - 0xd4)) + 1).map(|_| Value::Unknown),
        0xa0..=0xbf => read_text(bytes, (marker & 0x1f).into(), shape),
        0xd9..=0xdb => sized(0xd9, 1).and_then(|length| read_text(bytes, length, shape)),
        0x90..=0x9f => read_list(bytes, (marker & 0x0f).into(), shape),
        0xdc | 0xdd => sized(0xdc, 2).and_then(|length| read_list(bytes, length, shape)),
        0x80..=0x8f => read_map(bytes, (marker & 0x0f).into(), shape),
        0xde | 0xdf => sized(0xde, 2).and_then(|length| read_map(bytes, length, shape)),
        0xc1 | 0xc4..=0xc6 => Err(Malformed),
    }
}

fn read_text(bytes: &mut &[u8], length: u64, shape: Shape<'_>) -> Result<Value, Malformed> {
    let text = str::from_utf8(take(bytes, length as usize)?).map_err(|_| Malformed)?.to_owned();
    match shape {
        Shape::Other(Type::Number) => Ok(Value::Number(text)),
        Shape::Other(Type::String) => Ok(Value::String(text)),
        _ => Err(Malformed),
    }
}

fn read_list(bytes: &mut &[u8], length: u64, shape: Shape<'_>) -> Result<Value, Malformed> {
    let Shape::Other(Type::List(element) | Type::Set(element)) = shape else { return Err(Malformed) };
    (0..length).map(|_| read(bytes, (&**element).into())).collect()
}

fn read_map(bytes: &mut &[u8], length: u64, shape: Shape<'_>) -> Result<Value, Malformed> {
    let entry = |_| {
        let Value::String(key) = read(bytes, Shape::Other(&Type::String))? else { return Err(Malformed) };
        let value = read(bytes, shape.entry(&key).ok_or(Malformed)?)?;
        Ok((key, value))
    };
    (0..length).map(entry).collect::<Result<_, _>>().map(Value::Map)
}

fn take<'a>(bytes: &mut &'a [u8], length: usize) -> Result<&'a [u8], Malformed> {
    bytes.split_off(..length).ok_or(Malformed)
}

fn read_json(json: &RawValue, shape: Shape<'_>) -> serde_json::Result<Value> {
    let text = json.get();
    match shape {
        _ if text == "null" => Ok(Value::Null),
        Shape::Other(Type::Bool) => serde_json::from_str(text).map(Value::Bool),
        Shape::Other(Type::Number) => {
            serde_json::from_str::<f64>(text).map(|_| Value::Number(text.to_owned()))
        }
        Shape::Other(Type::String) => serde_json::from_str(text).map(Value::String),
        Shape::Other(Type::List(element) | Type::Set(element)) => {
            let items: Vec<&RawValue> = serde_json::from_str(text)?;
            items.into_iter().map(|item| read_json(item, (&**element).into())).collect()
        }
        _ => {
            let entries: BTreeMap<String, &RawValue> = serde_json::from_str(text)?;
            let entries = entries.into_iter().filter_map(|(key, entry)| {
                Some(read_json(entry, shape.entry(&key)?).map(|value| (key, value)))
            });
            entries.collect::<Result<_, _>>().map(Value::Map)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::{btree_map, vec};
    use proptest::prelude::*;

    fn attributes() -> Vec<Attribute> {
        let optional = |name, kind| Attribute::optional(name, kind, "");
        let inner =
            Type::Object(vec![optional("flag", Type::Bool), optional("texts", Type::map(Type::String))]);
        vec![optional("number", Type::Number), optional("objects", Type::list(inner))]
    }

    /// Values of a type, with null and `other` at any depth.
    fn values(kind: &Type, other: &Value) -> BoxedStrategy<Value> {
        let present = match kind {
            Type::Bool => any::<bool>().prop_map(Value::Bool).boxed(),
            Type::Number => r"-?(0|[1-9][0-9]{0,30})(\.[0-9]{1,150})?".prop_map(Value::Number).boxed(),
            Type::String => any::<String>().prop_map(Value::String).boxed(),
            Type::List(element) | Type::Set(element) => {
                vec(values(element, other), 0..4).prop_map(Value::List).boxed()
            }
            Type::Map(element) => {
                btree_map(any::<String>(), values(element, other), 0..4).prop_map(Value::Map).boxed()
            }
            Type::Object(attributes) => {
                let entries = attributes.iter().map(|it| (Just(it.name.clone()), values(&it.kind, other)));
                Vec::from_iter(entries).prop_map(|entries| Value::Map(entries.into_iter().collect())).boxed()
            }
        };
        prop_oneof![6 => present, 1 => Just(Value::Null), 1 => Just(other.clone())].boxed()
    }

    /// As Terraform writes a state.
    fn json(value: &Value) -> String {
        let entry = |(key, value)| format!("{}: {}", serde_json::json!(key), json(value));
        match value {
            Value::Number(digits) => digits.clone(),
            Value::List(items) => format!("[{}]", Vec::from_iter(items.iter().map(json)).join(", ")),
            Value::Map(_) => format!("{{{}}}", Vec::from_iter(value.entries().map(entry)).join(", ")),
            _ => value.to_json().to_string(),
        }
    }

    fn number(bytes: &[u8]) -> Result<Value, Malformed> {
        Ok(decode(&[b"\x81\xa6number", bytes].concat(), &attributes())?["number"].clone())
    }

    proptest! {
        #[test]
        fn a_value_survives_and_no_part_of_it_does(value in values(&Type::Object(attributes()), &Value::Unknown)) {
            let bytes = encode(&value, &attributes());
            prop_assert_eq!(decode(&bytes, &attributes()), Ok(value));
            prop_assert!((0..bytes.len()).all(|end| decode(&bytes[..end], &attributes()).is_err()));
        }

        #[test]
        fn a_state_keeps_every_digit(value in values(&Type::Object(attributes()), &Value::Null)) {
            prop_assert_eq!(decode_json(json(&value).as_bytes(), &attributes()), Ok(value));
        }

        #[test]
        fn damaged_bytes_cause_no_panic(value in values(&Type::Object(attributes()), &Value::Unknown), at: usize, byte: u8) {
            let mut bytes = encode(&value, &attributes());
            let at = at % bytes.len();
            bytes[at] = byte;
            let _ = decode(&bytes, &attributes());
        }

        #[test]
        fn numbers_are_read_in_each_width(small: i8, medium: i32, large: u64, float in -1e9..1e9_f64) {
            for (marker, bytes, text) in [
                (0xd0, &small.to_be_bytes()[..], small.to_string()),
                (0xd2, &medium.to_be_bytes(), medium.to_string()),
                (0xd3, &i64::from(medium).to_be_bytes(), medium.to_string()),
                (0xcf, &large.to_be_bytes(), large.to_string()),
                (0xcb, &float.to_be_bytes(), float.to_string()),
            ] {
                prop_assert_eq!(number(&[&[marker], bytes].concat()), Ok(Value::Number(text)));
            }
        }
    }

    #[test]
    fn the_short_forms_of_terraform_are_read() {
        assert_eq!(number(b"\xff"), Ok(Value::Number("-1".into())));
        assert_eq!(number(b"\xa539.04"), Ok(Value::Number("39.04".into())));
        assert_eq!(number(b"\xc7\x03\x0c\x81\x01\xc2"), Ok(Value::Unknown), "refined as not null");
    }

    #[test]
    fn a_write_only_value_is_never_sent() {
        let attributes = [Attribute::optional("secret", Type::String, "").write_only()];
        let sent = encode(&Value::object([("secret", "hunter2".into())]), &attributes);
        assert_eq!(decode(&sent, &attributes), Ok(Value::object([("secret", Value::Null)])));
    }
}
