//! Fields that hold one of the types of [`types::access`] as JSON.

use crate::BadMessage;
use serde::Serialize;
use serde::de::DeserializeOwned;

pub fn text(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("plain data serialises")
}

pub fn parse<T: DeserializeOwned>(field: &str, json: &[u8]) -> Result<T, BadMessage> {
    serde_json::from_slice(json).map_err(|error| BadMessage::malformed(field, error))
}
