//! What is done about an edge that is too old to know a kind or a field. The edge itself always ignores it.
//!
//! Each kind and each field declares its precautions next to its cluster version. The functions here only read that.

#![deny(clippy::wildcard_enum_match_arm)]

use super::resource::Resource;
use super::since::Since;
use super::write::Operation;
use crate::ClusterVersion;

/// A precaution against an edge that would ignore something that it must not.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EdgePrecaution {
    /// Commands and the admin API name the edge as outdated, after the write.
    Warn,
    /// Voters reject a write that begins to use it while they know such an edge. The text names what the edge lacks.
    RejectWrite(&'static str),
    /// The edge gets the keys that it concerns as expired. Only for fields of keys, tenants, policies, regions and
    /// guards.
    BarKeys,
}

/// No precaution: an older edge does no harm by ignoring it.
pub const IGNORE: &[EdgePrecaution] = &[];
pub(super) const NO_VECTOR_STORES: &[EdgePrecaution] =
    &[EdgePrecaution::Warn, EdgePrecaution::RejectWrite("vector stores")];
pub(super) const NO_TRANSCRIPTS: &[EdgePrecaution] =
    &[EdgePrecaution::Warn, EdgePrecaution::RejectWrite("transcripts")];

/// A field that may only be written once all edges know it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EdgeRequirement {
    pub version: ClusterVersion,
    pub field: &'static str,
    /// What older edges lack, for the error.
    pub feature: &'static str,
}

impl EdgePrecaution {
    /// The newest version of a field with [`Self::BarKeys`]. Voters search no resources for edges that support it.
    pub const BARS_KEYS_BEFORE: ClusterVersion = ClusterVersion::MASKS;

    fn required_feature(&self) -> Option<&'static str> {
        match self {
            Self::RejectWrite(feature) => Some(feature),
            Self::Warn | Self::BarKeys => None,
        }
    }
}

impl Operation {
    /// Edges from before this version are named as outdated.
    pub fn warns_before(&self) -> ClusterVersion {
        let parts = self.newer_parts().into_iter();
        let warning = parts.filter(|part| part.older_edges.contains(&EdgePrecaution::Warn));
        warning.map(|part| part.version).max().unwrap_or_default()
    }
}

impl Resource {
    /// The newest requirement that this resource adds when it replaces `before`.
    pub fn new_edge_requirement(&self, before: Option<&Self>) -> Option<EdgeRequirement> {
        let used = before.map(Self::newer_parts).unwrap_or_default();
        let named = before.map(Self::guards).unwrap_or_default();
        let adds_guard = self.guards().iter().any(|guard| !named.contains(guard));
        let is_new = |part: &Since| !used.contains(part) || (part.field == "guards" && adds_guard);
        let requirement = |Since { version, field, older_edges }| {
            let feature = older_edges.iter().find_map(EdgePrecaution::required_feature)?;
            Some(EdgeRequirement { version, field, feature })
        };
        self.newer_parts().into_iter().filter(is_new).filter_map(requirement).max_by_key(|it| it.version)
    }

    /// Whether an edge that supports this version must reject the keys that the resource concerns.
    pub fn bars_keys_at(&self, supported: ClusterVersion) -> bool {
        let bars =
            |part: &Since| part.version > supported && part.older_edges.contains(&EdgePrecaution::BarKeys);
        self.newer_parts().iter().any(bars)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn resource(kind: &str, mut all: Value, more: Value) -> Resource {
        all.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        serde_json::from_value(json!({kind: all})).unwrap()
    }

    fn tenant(fields: Value) -> Resource {
        resource("tenant", json!({"name": "acme"}), fields)
    }

    fn key(fields: Value) -> Resource {
        resource("key", json!({"id": "a".repeat(16), "tenant": "acme", "hash": "01".repeat(32)}), fields)
    }

    /// The versions from which an edge gets no warning, holds up no write, and gets the keys.
    fn precautions(resource: &Resource) -> [u32; 3] {
        let warns = Operation::Put(resource.clone()).warns_before();
        let rejects = resource.new_edge_requirement(None).map(|it| it.version).unwrap_or_default();
        let serves = (1..).map_while(ClusterVersion::new).find(|it| !resource.bars_keys_at(*it)).unwrap();
        [warns, rejects, serves].map(ClusterVersion::number)
    }

    #[test]
    fn each_field_gets_the_precautions_that_it_declares() {
        let region = json!({"name": "a", "latitude_e6": 0, "longitude_e6": 0});
        let server = json!({
            "node": "a/n", "zone": "a", "kind": "openai", "base_url": "http://10.0.0.7/v1", "models": ["m"],
            "slots": 1,
        });
        for (resource, expected) in [
            (tenant(json!({})), [1, 1, 1]),
            (tenant(json!({"suspended": true})), [13, 1, 1]),
            (tenant(json!({"guards": ["g"]})), [16, 16, 16]),
            (tenant(json!({"guards": ["g"], "cache_generation": 1})), [18, 16, 16]),
            (resource("region", region, json!({"guards": ["g"]})), [16, 16, 16]),
            (resource("model", json!({"name": "m"}), json!({"private": true})), [13, 1, 1]),
            (resource("guard", json!({"name": "g"}), json!({})), [16, 1, 1]),
            (resource("guard", json!({"name": "g"}), json!({"rules": [{"name": "card"}]})), [25, 25, 25]),
            (resource("policy", json!({"name": "p"}), json!({"cache_seconds": 1})), [1, 1, 1]),
            (resource("node", server, json!({"role": "prefill"})), [1, 21, 1]),
            (key(json!({"name": "laptop"})), [1, 1, 1]),
            (key(json!({"networks": ["10.0.0.0/8"]})), [1, 17, 17]),
            // A suspension never waits for an upgrade.
            (key(json!({"suspended": true})), [1, 1, 17]),
        ] {
            assert_eq!(precautions(&resource), expected, "{resource:?}");
        }
    }

    #[test]
    fn only_a_write_that_adds_a_requirement_waits_for_edges() {
        let field =
            |before: Resource, after: Resource| Some(after.new_edge_requirement(Some(&before))?.field);
        let guarded = |names: &[&str]| tenant(json!({"guards": names}));
        assert_eq!(field(guarded(&[]), guarded(&["a"])), Some("guards"));
        assert_eq!(field(guarded(&["a"]), guarded(&["a", "b"])), Some("guards"));
        assert_eq!(field(guarded(&["a", "b"]), guarded(&["b"])), None);
        let bound = |network: &str| key(json!({"networks": [network]}));
        assert_eq!(field(key(json!({"suspended": true})), bound("10.0.0.0/8")), Some("networks"));
        assert_eq!(field(bound("10.0.0.0/8"), bound("10.1.0.0/16")), None);
    }
}
