//! `rhumb_node`: a server. The node of an agent belongs to its host, which writes it when it joins or moves.

use super::{Kind, fields};
use crate::protocol::{Attribute, Diagnostic, Result, Schema, Type, Value};
use operator::resources::find;
use operator::{Plan, Resources};
use serde_json::json;
use types::intent::{self, DrainScope, Node, NodeKind, Resource, ResourceId, Zone};

impl Kind for Node {
    const KIND: intent::Kind = intent::Kind::Node;
    const CONTEXT: &[intent::Kind] = &[intent::Kind::Zone, intent::Kind::Drain];
    const NAMED_BY: &[&str] = &["node"];

    fn schema() -> Schema {
        // A rollout sets the version of servers that state none.
        let schema = fields::schema_for::<Self>().replaced_by(&["node"]).adopting(&["version"]);
        let kinds = "`openai`, or `vllm`, `sglang`, `llama.cpp` or `attach` for a server on an agent's host.";
        schema
            .without(&["kind", "models", "key", "ingress", "server_name", "public_ingress", "dials_out"])
            .with([
                Attribute::required("kind", Type::String, kinds),
                Attribute::required("models", Type::list(Type::String), "The names that clients request."),
                Attribute::optional(RENAMED, Type::map(Type::String), "By model: what the server calls it."),
            ])
    }

    fn changes(value: &Value, known: &Resources) -> Result<Plan> {
        if value["kind"].as_str() == Some("agent") {
            return Err(Diagnostic::invalid(
                "kind",
                "The node of an agent is added by `rhumb join` on its host.",
            ));
        }
        let models =
            Vec::from_iter(value["models"].items().iter().map(|model| model.as_str().unwrap_or_default()));
        if let Some((model, _)) = value[RENAMED].entries().find(|(model, _)| !models.contains(model)) {
            return Err(Diagnostic::invalid(RENAMED, format!("{model} is not in `models`")));
        }
        let entry = |name: &str| {
            value[RENAMED][name].as_str().map_or(json!(name), |it| json!({"name": name, RENAMED: it}))
        };
        let mut json = fields::without(value, &[RENAMED]);
        json["models"] = models.into_iter().map(entry).collect();
        let mut node: Self = fields::parse(json)?;
        // Only `rhumb node add` can store a server's key.
        let stored = find::<Self>(known, &ResourceId::Node(node.key.clone())).and_then(Self::server);
        if let (NodeKind::OpenAi(server), Some(stored), None) =
            (&mut node.kind, stored, value["secret"].as_str())
        {
            server.key = stored.key.clone();
        }
        let zone = Zone { region: node.key.region.clone(), name: node.zone.clone() };
        Ok(Plan::put(known, [Resource::Zone(zone), Resource::Node(node.into())]))
    }

    fn attributes(resource: &Resource, _: &Resources) -> Value {
        let mut value = Value::from(fields::without(&operator::difference::inner(resource).into(), &["key"]));
        match resource {
            Resource::Node(node) if let Some(server) = node.server() => {
                value.set("models", json!(server.models));
                value.set(RENAMED, (!server.served_as.is_empty()).then(|| json!(server.served_as)));
            }
            _ => value.set("kind", "agent"),
        }
        value
    }

    fn removal(id: &ResourceId, known: &Resources) -> Plan {
        let ResourceId::Node(key) = id else { return Plan::default() };
        let drain = known.get(&ResourceId::Drain(DrainScope::Node(key.clone())));
        Plan::remove(drain.into_iter().chain(known.get(id)))
    }
}

const RENAMED: &str = "served_as";
