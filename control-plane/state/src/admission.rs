//! Rules for new writes alone. A voter checks them when it receives a write from an operator, before the write enters
//! the log. So they may change with any release, unlike those in [`check`](crate::check), which also judge old logs.

mod adapters;
mod after;
mod domains;
mod guards;
mod issuers;
mod jobs;
mod models;
mod scaling;
mod tenants;
mod tools;
mod versions;

use crate::check::{FAULTS_MAX, Faults};
use crate::state::State;
use after::After;
use std::collections::BTreeMap;
use types::ClusterVersion;
use types::intent::dialect::check_quirks;
use types::intent::{
    Change, ClientId, Expect, Fault, Kind, KindWriter, Node, NodeKey, Operation, Reason, Resource,
    ResourceId, Write,
};

/// `client` is the newest version that the writer supports.
pub fn check(state: &State, write: &Write, client: ClusterVersion) -> Vec<Fault> {
    let puts = write.changes.iter().filter_map(|change| match &change.operation {
        Operation::Put(resource) => Some(resource),
        Operation::Delete(_) => None,
    });
    let written_nodes: BTreeMap<_, _> =
        puts.clone().filter_map(as_node).map(|node| (&node.key, node)).collect();
    let fault = |resource: &Resource| {
        let (field, text) = invisible_text(state, resource)
            .or_else(|| drops_field(state, resource, client))
            .or_else(|| bad_quirks(resource))
            .or_else(|| field_without_role(resource))
            .or_else(|| unknown_replica(state, resource))
            .or_else(|| host_is_no_agent(state, &written_nodes, as_node(resource)?))?;
        Some(malformed(&resource.id(), field, text))
    };
    let too_new = write.changes.iter().filter_map(|change| change.operation.too_new_for(state.version()));
    let (after, mut others) = (After::new(state, write), Faults::default());
    for (id, resource) in &after.written {
        if let Some(resource) = resource {
            check_by_kind(&mut others, &after, &id.to_string(), resource);
        }
        jobs::check_removal(&mut others, &after, id);
        versions::check(&mut others, &after, id);
        adapters::check(&mut others, &after, id);
        domains::check(&mut others, &after, id);
    }
    let ids = write.changes.iter().map(|change| change.operation.id());
    let pools = ids.filter(|id| id.kind().rules().written_by == KindWriter::Planner);
    let pools =
        pools.map(|id| malformed(&id, "", "only the planner writes pools; change the deployment".to_owned()));
    too_new.chain(puts.filter_map(fault)).chain(others.0).chain(pools).take(FAULTS_MAX).collect()
}

/// The rules for a resource that is added or changed.
#[deny(clippy::wildcard_enum_match_arm)]
fn check_by_kind(faults: &mut Faults, after: &After<'_>, subject: &str, resource: &Resource) {
    match resource {
        Resource::Deployment(deployment) => scaling::check(faults, subject, deployment, after),
        Resource::Tenant(tenant) => tenants::check(faults, subject, tenant),
        Resource::Key(key) => tenants::check_key(faults, subject, key),
        Resource::Issuer(issuer) => issuers::check(faults, after, issuer),
        Resource::Model(model) => models::check(faults, subject, model, after),
        Resource::Tool(tool) => tools::check(faults, subject, tool, after),
        Resource::GpuJob(job) => jobs::check(faults, subject, job, after),
        // Their rules also judge removals, or hold for several kinds.
        Resource::Region(_)
        | Resource::Zone(_)
        | Resource::Node(_)
        | Resource::Policy(_)
        | Resource::Version(_)
        | Resource::Drain(_)
        | Resource::Pool(_)
        | Resource::Split(_)
        | Resource::Rollout(_)
        | Resource::Freeze(_)
        | Resource::Domain(_)
        | Resource::Frontend(_)
        | Resource::DnsKey(_)
        | Resource::Certificate(_)
        | Resource::Acme(_)
        | Resource::Guard(_)
        | Resource::FormerStore(_)
        | Resource::Erasure(_)
        | Resource::Adoption(_) => {}
    }
    guards::check(faults, resource);
}

/// The faults that a new resource has in any cluster, whatever else exists there. So a client can find them in advance.
pub fn check_alone(resource: &Resource) -> Vec<Fault> {
    let (state, operation) = (State::default(), Operation::Put(resource.clone()));
    let too_new = operation.too_new_for(state.version());
    let changes = vec![Change { expect: Expect::Anything, operation }];
    let write = Write { client: ClientId([0; 16]), sequence: 0, changes, expects_shrink: false, act: None };
    let mut faults = Faults::default();
    crate::check::fields(&mut faults, resource);
    // Only in these fields does a rule for new writes ask for something else to exist.
    let lacks_region = |fault: &Fault| {
        resource.kind() == Kind::Domain
            && ["weights", "networks"].contains(&fault.field.as_str())
            && matches!(fault.reason, Reason::Malformed { .. })
    };
    let lacks_key =
        |fault: &Fault| resource.kind() == Kind::Issuer && matches!(fault.reason, Reason::Unknown { .. });
    let lacks_other =
        |fault: &Fault| lacks_region(fault) || lacks_key(fault) || fault.field == "adapter.base";
    let others = check(&state, &write, state.version()).into_iter();
    faults.0.extend(others.filter(|fault| Some(fault) != too_new.as_ref() && !lacks_other(fault)));
    faults.0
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

/// A client of an older release reads a resource without its newer fields, and would write it back without them.
fn drops_field(state: &State, resource: &Resource, client: ClusterVersion) -> Option<(&'static str, String)> {
    let stored = state.get(&resource.id())?.resource.since();
    let text = "is set, and this client is too old to know it and would remove it; upgrade the client";
    (stored.version > client.max(resource.since().version)).then(|| (stored.field, text.to_owned()))
}

fn bad_quirks(resource: &Resource) -> Option<(&'static str, String)> {
    Some(("quirks", check_quirks(&as_node(resource)?.server()?.quirks).err()?.to_string()))
}

fn field_without_role(resource: &Resource) -> Option<(&'static str, String)> {
    let server = as_node(resource)?.server().filter(|server| !server.is_prefill())?;
    let field =
        server.from_tokens.map(|_| "from_tokens").or(server.bootstrap_port.map(|_| "bootstrap_port"))?;
    Some((field, "is only for the role prefill".to_owned()))
}

fn unknown_replica(state: &State, resource: &Resource) -> Option<(&'static str, String)> {
    let is_unknown =
        matches!(resource, Resource::Drain(it) if it.pod && !crate::plan::is_replica(state, &it.scope));
    is_unknown.then(|| {
        ("scope", "is not a pod of a scaler or a replica; `rhumb deployment explain` lists those".to_owned())
    })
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
        Resource::Freeze(freeze) => Some(("reason", &freeze.reason)),
        Resource::Key(key) => Some(("name", key.name.as_ref()?.as_str())),
        Resource::Region(_)
        | Resource::Zone(_)
        | Resource::Node(_)
        | Resource::Policy(_)
        | Resource::Tenant(_)
        | Resource::Model(_)
        | Resource::Deployment(_)
        | Resource::Split(_)
        | Resource::Rollout(_)
        | Resource::Pool(_)
        | Resource::Domain(_)
        | Resource::Frontend(_)
        | Resource::DnsKey(_)
        | Resource::Certificate(_)
        | Resource::Acme(_)
        | Resource::Guard(_)
        | Resource::Issuer(_)
        | Resource::Tool(_)
        | Resource::FormerStore(_)
        | Resource::Erasure(_)
        | Resource::GpuJob(_)
        | Resource::Adoption(_) => None,
    }
}

/// Marks, embeddings, overrides and isolates of direction, and separators of lines and paragraphs. Joiners are allowed,
/// because some languages need them.
fn is_invisible_control(letter: char) -> bool {
    matches!(letter, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}
