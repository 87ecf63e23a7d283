//! Rules for new writes alone. A voter checks them when it receives a write from an operator, before the write enters
//! the log. So they may change with any release, unlike those in [`check`](crate::check), which also judge old logs.

use crate::check::FAULTS_MAX;
use crate::state::State;
use std::collections::BTreeMap;
use types::ClusterVersion;
use types::intent::{
    EnginePriority, Fault, Node, NodeKey, Operation, PromptCache, Reason, Resource, ResourceId, Write,
};
use types::name::is_label;

pub fn check(state: &State, write: &Write) -> Vec<Fault> {
    let puts = write.changes.iter().filter_map(|change| match &change.operation {
        Operation::Put(resource) => Some(resource),
        Operation::Delete(_) => None,
    });
    let written_nodes: BTreeMap<_, _> =
        puts.clone().filter_map(as_node).map(|node| (&node.key, node)).collect();
    let fault = |resource: &Resource| {
        let (field, text) = invisible_text(state, resource)
            .or_else(|| too_new(state, resource))
            .or_else(|| host_is_no_agent(state, &written_nodes, as_node(resource)?))?;
        Some(malformed(&resource.id(), field, text))
    };
    // Voters of an older release would stop at a name that they cannot read, wherever it stands.
    let deletes = write.changes.iter().filter_map(|change| match &change.operation {
        Operation::Delete(id @ ResourceId::Tenant(name)) => Some((id, name.as_str())),
        Operation::Delete(id @ ResourceId::Policy(name)) => Some((id, name.as_str())),
        Operation::Delete(_) | Operation::Put(_) => None,
    });
    let unknown = deletes.filter_map(|(id, name)| Some(malformed(id, "name", name_too_new(state, name)?)));
    puts.filter_map(fault).chain(unknown).take(FAULTS_MAX).collect()
}

/// Why the name of a tenant or policy cannot be written to a log yet.
pub fn name_too_new(state: &State, name: &str) -> Option<String> {
    needs(state, ClusterVersion::TAKES_USUAL_VALUES).filter(|_| !is_label(name))
}

fn needs(state: &State, version: ClusterVersion) -> Option<String> {
    let advice = "update all voters and edges, then run `rhumb cluster raise-version`";
    (state.version() < version).then(|| format!("needs version {version} of the cluster; {advice}"))
}

fn malformed(id: &ResourceId, field: &str, text: String) -> Fault {
    Fault { subject: id.to_string(), field: field.to_owned(), reason: Reason::Malformed { text } }
}

/// Refuses free text with characters that nobody sees and that change how the rest is shown: they could make a terminal
/// print a reason backwards, or as a line of its own. Text that is stored already may stay.
fn invisible_text(state: &State, resource: &Resource) -> Option<(&'static str, String)> {
    let now @ (field, text) = free_text(resource)?;
    let before = state.get(&resource.id()).and_then(|stored| free_text(&stored.resource));
    let is_refused = before != Some(now) && text.chars().any(is_invisible_control);
    is_refused.then(|| (field, "contains invisible characters that change the order of the text".to_owned()))
}

/// Refuses what voters of an older release would drop, or could not read.
fn too_new(state: &State, resource: &Resource) -> Option<(&'static str, String)> {
    use ClusterVersion as Version;
    let (field, needed) = match resource {
        Resource::Tenant(tenant) if !is_label(tenant.name.as_str()) => ("name", Version::TAKES_USUAL_VALUES),
        Resource::Policy(policy) if !is_label(policy.name.as_str()) => ("name", Version::TAKES_USUAL_VALUES),
        Resource::Tenant(tenant) if !is_label(tenant.policy.as_ref()?.as_str()) => {
            ("policy", Version::TAKES_USUAL_VALUES)
        }
        Resource::Key(key) if !is_label(key.tenant.as_str()) => ("tenant", Version::TAKES_USUAL_VALUES),
        Resource::Version(version) if version.price?.has_picos() => ("price", Version::TAKES_USUAL_VALUES),
        Resource::Node(node) if node.host().is_some() => ("kind", Version::HOSTS_SERVERS),
        Resource::Node(node) if node.server()?.key.is_some() => ("key", Version::ADAPTS_REQUESTS),
        Resource::Node(node) if !node.server()?.served_as.is_empty() => {
            ("served_as", Version::ADAPTS_REQUESTS)
        }
        Resource::Policy(policy) if policy.keep_responses_seconds.is_some() => {
            ("keep_responses_seconds", Version::KEEPS_RESPONSES)
        }
        Resource::Policy(policy) if !policy.aliases.is_empty() => ("aliases", Version::ADAPTS_REQUESTS),
        Resource::Policy(policy) if policy.engine_priority != EnginePriority::default() => {
            ("engine_priority", Version::ADAPTS_REQUESTS)
        }
        Resource::Policy(policy) if policy.prompt_cache != PromptCache::default() => {
            ("prompt_cache", Version::ADAPTS_REQUESTS)
        }
        _ => return None,
    };
    Some((field, needs(state, needed)?))
}

fn host_is_no_agent(
    state: &State,
    written: &BTreeMap<&NodeKey, &Node>,
    node: &Node,
) -> Option<(&'static str, String)> {
    let key = node.host()?;
    let stored = || as_node(&state.get(&ResourceId::Node(key.clone()))?.resource);
    let host = written.get(&key).copied().or_else(stored)?;
    host.server().map(|_| ("agent", format!("node/{key} is a server, not a region agent")))
}

fn as_node(resource: &Resource) -> Option<&Node> {
    match resource {
        Resource::Node(node) => Some(node),
        _ => None,
    }
}

/// The field that may hold any text, and its value. All other fields have a form of their own.
fn free_text(resource: &Resource) -> Option<(&'static str, &str)> {
    match resource {
        Resource::Drain(drain) => Some(("reason", &drain.reason)),
        Resource::Version(version) => Some(("source", &version.source)),
        Resource::Region(_)
        | Resource::Zone(_)
        | Resource::Node(_)
        | Resource::Policy(_)
        | Resource::Tenant(_)
        | Resource::Key(_)
        | Resource::Model(_)
        | Resource::Deployment(_) => None,
    }
}

/// Marks, embeddings, overrides and isolates of direction, and separators of lines and paragraphs. Joiners are allowed,
/// because some languages need them.
fn is_invisible_control(letter: char) -> bool {
    matches!(letter, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}
