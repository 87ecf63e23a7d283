//! Record sets as Route 53 writes them. Its schema fixes the order of the fields.

use serde::{Deserialize, Serialize};

/// A deletion must repeat a set exactly, so this has every field that one of ours can have.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct RecordSet {
    /// With the final dot.
    pub name: String,
    #[serde(rename = "Type")]
    pub kind: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub set_identifier: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub weight: Option<u32>,
    #[serde(rename = "TTL", skip_serializing_if = "Option::is_none")]
    pub ttl: Option<u32>,
    #[serde(default, skip_serializing_if = "Records::is_empty")]
    pub resource_records: Records,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub alias_target: Option<Alias>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub health_check_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub geo_proximity_location: Option<Location>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct Records {
    pub resource_record: Vec<Record>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Record {
    pub value: String,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Alias {
    pub hosted_zone_id: String,
    #[serde(rename = "DNSName")]
    pub dns_name: String,
    pub evaluate_target_health: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Location {
    #[serde(rename = "AWSRegion", skip_serializing_if = "Option::is_none")]
    pub aws_region: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub local_zone_group: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub coordinates: Option<Coordinates>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bias: Option<i32>,
}

/// Degrees with at most two decimals.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Coordinates {
    pub latitude: String,
    pub longitude: String,
}

#[derive(Debug, PartialEq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Change {
    /// `UPSERT` or `DELETE`.
    pub action: &'static str,
    pub resource_record_set: RecordSet,
}

/// The name, the type and the set identifier, which are unique together.
pub(super) type Key = (String, String, Option<String>);

impl RecordSet {
    pub fn key(&self) -> Key {
        (self.name.clone(), self.kind.clone(), self.set_identifier.clone())
    }

    pub fn is_alias(&self) -> bool {
        self.alias_target.is_some()
    }
}

impl Records {
    fn is_empty(&self) -> bool {
        self.resource_record.is_empty()
    }
}
