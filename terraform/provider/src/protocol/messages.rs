//! The protobuf messages of the service `tfplugin6.Provider`, with only the fields in use. The tags are the protocol's.

use prost::Message;
use std::collections::BTreeMap;

/// A `DynamicValue` in MessagePack, or a `RawState` in JSON.
#[derive(PartialEq, Message)]
pub struct Encoded {
    #[prost(bytes, tag = 1)]
    pub bytes: Vec<u8>,
}

#[derive(PartialEq, Message)]
pub struct Diagnostic {
    #[prost(int32, tag = 1)]
    pub severity: i32,
    #[prost(string, tag = 2)]
    pub summary: String,
    #[prost(string, tag = 3)]
    pub detail: String,
    #[prost(message, tag = 4)]
    pub attribute: Option<Path>,
}

#[derive(PartialEq, Message)]
pub struct Path {
    #[prost(message, repeated, tag = 1)]
    pub steps: Vec<Step>,
}

#[derive(PartialEq, Message)]
pub struct Step {
    #[prost(string, tag = 1)]
    pub attribute_name: String,
}

#[derive(PartialEq, Message)]
pub struct Schema {
    #[prost(message, tag = 2)]
    pub block: Option<Block>,
}

#[derive(PartialEq, Message)]
pub struct Block {
    #[prost(message, repeated, tag = 2)]
    pub attributes: Vec<Attribute>,
    #[prost(string, tag = 4)]
    pub description: String,
}

#[derive(PartialEq, Message)]
pub struct Attribute {
    #[prost(string, tag = 1)]
    pub name: String,
    #[prost(bytes, tag = 2)]
    pub type_json: Vec<u8>,
    #[prost(string, tag = 3)]
    pub description: String,
    #[prost(bool, tag = 4)]
    pub required: bool,
    #[prost(bool, tag = 5)]
    pub optional: bool,
    #[prost(bool, tag = 6)]
    pub computed: bool,
    #[prost(bool, tag = 7)]
    pub sensitive: bool,
    #[prost(message, tag = 10)]
    pub nested_type: Option<Nested>,
    #[prost(bool, tag = 11)]
    pub write_only: bool,
}

#[derive(PartialEq, Message)]
pub struct Nested {
    #[prost(message, repeated, tag = 1)]
    pub attributes: Vec<Attribute>,
    #[prost(int32, tag = 3)]
    pub nesting: i32,
}

#[derive(PartialEq, Message)]
pub struct Capabilities {
    #[prost(bool, tag = 1)]
    pub plan_destroy: bool,
    #[prost(bool, tag = 2)]
    pub get_provider_schema_optional: bool,
}

#[derive(PartialEq, Message)]
pub struct Schemas {
    #[prost(message, tag = 1)]
    pub provider: Option<Schema>,
    #[prost(btree_map = "string, message", tag = 2)]
    pub resources: BTreeMap<String, Schema>,
    #[prost(btree_map = "string, message", tag = 3)]
    pub data_sources: BTreeMap<String, Schema>,
    #[prost(message, tag = 6)]
    pub capabilities: Option<Capabilities>,
    #[prost(btree_map = "string, message", tag = 8)]
    pub ephemerals: BTreeMap<String, Schema>,
}

/// The request of each call that validates, configures, reads or opens. To configure, `name` is Terraform's version.
#[derive(PartialEq, Message)]
pub struct Named {
    #[prost(string, tag = 1)]
    pub name: String,
    #[prost(message, tag = 2)]
    pub value: Option<Encoded>,
}

/// The response to a call that validates or configures.
#[derive(PartialEq, Message)]
pub struct Checked {
    #[prost(message, repeated, tag = 1)]
    pub diagnostics: Vec<Diagnostic>,
}

/// The response to a call that reads or upgrades a state.
#[derive(PartialEq, Message)]
pub struct State {
    #[prost(message, tag = 1)]
    pub state: Option<Encoded>,
    #[prost(message, repeated, tag = 2)]
    pub diagnostics: Vec<Diagnostic>,
}

#[derive(PartialEq, Message)]
pub struct Opened {
    #[prost(message, repeated, tag = 1)]
    pub diagnostics: Vec<Diagnostic>,
    #[prost(message, tag = 3)]
    pub result: Option<Encoded>,
}

#[derive(PartialEq, Message)]
pub struct Upgrade {
    #[prost(string, tag = 1)]
    pub name: String,
    #[prost(message, tag = 3)]
    pub state: Option<Encoded>,
}

/// The request to plan or to apply.
#[derive(PartialEq, Message)]
pub struct Transition {
    #[prost(string, tag = 1)]
    pub name: String,
    #[prost(message, tag = 2)]
    pub prior: Option<Encoded>,
    #[prost(message, tag = 3)]
    pub next: Option<Encoded>,
    #[prost(message, tag = 4)]
    pub config: Option<Encoded>,
}

#[derive(PartialEq, Message)]
pub struct Planned {
    #[prost(message, tag = 1)]
    pub state: Option<Encoded>,
    #[prost(message, repeated, tag = 2)]
    pub requires_replace: Vec<Path>,
    #[prost(message, repeated, tag = 4)]
    pub diagnostics: Vec<Diagnostic>,
}

#[derive(PartialEq, Message)]
pub struct Applied {
    #[prost(message, tag = 1)]
    pub state: Option<Encoded>,
    #[prost(message, repeated, tag = 3)]
    pub diagnostics: Vec<Diagnostic>,
}

#[derive(PartialEq, Message)]
pub struct Import {
    #[prost(string, tag = 1)]
    pub name: String,
    #[prost(string, tag = 2)]
    pub id: String,
}

#[derive(PartialEq, Message)]
pub struct Imported {
    #[prost(message, repeated, tag = 1)]
    pub resources: Vec<Named>,
    #[prost(message, repeated, tag = 2)]
    pub diagnostics: Vec<Diagnostic>,
}

// Values of `Diagnostic::severity`.
pub const ERROR: i32 = 1;
pub const WARNING: i32 = 2;

// Values of `Nested::nesting`.
pub const SINGLE: i32 = 1;
pub const LIST: i32 = 2;
pub const MAP: i32 = 4;
