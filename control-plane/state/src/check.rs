//! Checks a write, and reports all of its faults at once, so that an operator can fix them together.
//!
//! **Never change what these rules accept or refuse.** They are part of the replicated state machine: a voter runs them
//! whenever it applies an entry of the log, also when it replays an old log after an upgrade. A stricter rule would
//! refuse a write that other voters have accepted, a looser one would accept a write that they have refused. Either
//! way, the states of the voters would differ.
//!
//! Rules for a new kind of resource are safe, because no old log contains that kind, and so are rules that begin with a
//! new [`ClusterVersion`]. Any other new rule belongs in [`admission`](crate::admission). The
//! texts of faults are stored nowhere and may change.
//!
//! All changes of a write are judged together, so one may refer to what another creates.

pub(crate) mod hosted;
mod limits;

pub use types::intent::CHANGES_MAX;

use crate::references;
use crate::state::State;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use types::ClusterVersion;
use types::base_url::is_host_name;
use types::intent::{
    Agent, Change, Deployment, Drain, EngineSettings, Expect, Fault, Key, Kind, Location, Model, Node,
    NodeKind, OpenAiServer, Operation, Policy, Reason, Region, Removal, Resource, ResourceId, Scaling,
    Stored, Version, Write, is_large_loss,
};
use types::{BaseUrl, ModelVersion};

/// The faults that were found so far.
#[derive(Debug, Default)]
pub(crate) struct Faults(pub(crate) Vec<Fault>);

/// The resources that a write changes, as they would be afterwards. `None` for those that it deletes.
type After<'a> = BTreeMap<ResourceId, Option<&'a Resource>>;

pub(crate) fn write(state: &State, write: &Write) -> Result<(), Vec<Fault>> {
    let mut faults = Faults::default();
    if write.changes.is_empty() && write.act.as_ref().is_none_or(|act| act.action.is_none()) {
        faults.add("write", "changes", Reason::Missing);
    }
    if write.changes.len() > CHANGES_MAX {
        faults.add("write", "changes", Reason::TooMany { most: CHANGES_MAX as u64 });
        return faults.into_result();
    }
    let mut after = After::new();
    for change in &write.changes {
        let id = change.operation.id();
        expectation(&mut faults, state.get(&id).map(AsRef::as_ref), change, &id);
        removal(&mut faults, state, change, &id);
        let resource = match &change.operation {
            Operation::Put(resource) => {
                fields(&mut faults, resource);
                immutable_fields(&mut faults, state, resource);
                hidden_key(&mut faults, state, resource);
                Some(resource)
            }
            Operation::Delete(_) => None,
        };
        if after.insert(id.clone(), resource).is_some() {
            faults.add(&id.to_string(), "", Reason::Duplicate);
        }
    }
    references(&mut faults, state, &after);
    limits::keys_and_tenants(&mut faults, state, &after);
    deletions(&mut faults, state, &after);
    counts(&mut faults, state, &after, write.expects_shrink);
    faults.into_result()
}

impl Faults {
    pub(crate) fn old_sequence(last: u64) -> Vec<Fault> {
        let mut faults = Self::default();
        faults.add("write", "sequence", Reason::OldSequence { last });
        faults.0
    }

    pub(crate) fn add(&mut self, subject: &str, field: &str, reason: Reason) {
        // A write can have one fault for each of its fields, and nobody reads more than this.
        if self.0.len() < FAULTS_MAX {
            self.0.push(Fault { subject: subject.to_owned(), field: field.to_owned(), reason });
        }
    }

    pub(crate) fn range(&mut self, subject: &str, field: &str, value: u64, least: u64, most: u64) {
        if !(least..=most).contains(&value) {
            let signed = |value: u64| i64::try_from(value).unwrap_or(i64::MAX);
            let (value, least, most) = (signed(value), signed(least), signed(most));
            self.add(subject, field, Reason::OutOfRange { value, least, most });
        }
    }

    pub(crate) fn text(&mut self, subject: &str, field: &str, text: &str, most: usize) {
        if text.len() > most {
            let text = format!("has {} bytes; the maximum is {most}", text.len());
            self.add(subject, field, Reason::Malformed { text });
        } else if text.chars().any(char::is_control) {
            let text = "contains control characters".to_owned();
            self.add(subject, field, Reason::Malformed { text });
        }
    }

    fn into_result(self) -> Result<(), Vec<Fault>> {
        if self.0.is_empty() { Ok(()) } else { Err(self.0) }
    }
}

fn expectation(faults: &mut Faults, before: Option<&Stored>, change: &Change, id: &ResourceId) {
    let reason = match (change.expect, before) {
        (Expect::Absent | Expect::AbsentOrRemoved, Some(_)) => Reason::Exists,
        (Expect::Revision(expected), Some(before)) if before.revision != expected => {
            Reason::Stale { expected, actual: before.revision }
        }
        (Expect::Revision(_), None) => Reason::NotFound,
        (Expect::Anything, None) if matches!(change.operation, Operation::Delete(_)) => Reason::NotFound,
        (Expect::Absent | Expect::AbsentOrRemoved, None)
            if matches!(change.operation, Operation::Delete(_)) =>
        {
            Reason::NotFound
        }
        (Expect::Anything | Expect::Absent | Expect::AbsentOrRemoved | Expect::Revision(_), _) => return,
    };
    faults.add(&id.to_string(), "", reason);
}

/// What was removed comes back only if the change says so. The writer may not know of the removal, for example because
/// it applies an old file. States of version 1 remember no removals, so nothing is refused there.
fn removal(faults: &mut Faults, state: &State, change: &Change, id: &ResourceId) {
    let is_put = matches!(change.operation, Operation::Put(_));
    let is_unaware = matches!(change.expect, Expect::Anything | Expect::Absent);
    // The removals of other kinds only stop `rhumb apply`, so that commands can use their names again.
    if is_put
        && is_unaware
        && id.kind().is_right()
        && let Some(Removal { revision, removed_unix_ms, .. }) = state.removal(id)
    {
        faults.add(&id.to_string(), "", Reason::Removed { revision, removed_unix_ms });
    }
}

/// Checks the fields of a resource that do not depend on anything else.
pub(crate) fn fields(faults: &mut Faults, resource: &Resource) {
    let subject = resource.id().to_string();
    match resource {
        Resource::Region(region) => region_fields(faults, &subject, region),
        Resource::Node(node) => node_fields(faults, &subject, node),
        Resource::Policy(policy) => policy_fields(faults, &subject, policy),
        Resource::Tenant(tenant) => limits::tenant_fields(faults, &subject, tenant),
        Resource::Key(key) => key_fields(faults, &subject, key),
        Resource::Version(version) => version_fields(faults, &subject, version),
        Resource::Deployment(deployment) => deployment_fields(faults, &subject, deployment),
        Resource::Drain(drain) => drain_fields(faults, &subject, drain),
        Resource::Model(model) => model_fields(faults, &subject, model),
        // Only the planner writes pools. The rules for the kinds after them are in `admission`.
        Resource::Zone(_)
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
        | Resource::Tool(_)
        | Resource::FormerStore(_)
        | Resource::Erasure(_)
        | Resource::GpuJob(_)
        | Resource::Adoption(_) => {}
        Resource::Issuer(issuer) => limits::issuer_fields(faults, &subject, issuer),
    }
}

fn region_fields(faults: &mut Faults, subject: &str, region: &Region) {
    if let Some(seconds) = region.grace_seconds {
        faults.range(subject, "grace_seconds", seconds.into(), 0, 365 * 24 * 3600);
    }
    if let Some(Err(bad)) = region.store.as_deref().map(str::parse::<types::destination::StoreUrl>) {
        faults.add(subject, "store", Reason::Malformed { text: bad.to_string() });
    }
    for (field, value, most) in
        [("latitude_e6", region.latitude_e6, 90_000_000), ("longitude_e6", region.longitude_e6, 180_000_000)]
    {
        if !(-most..=most).contains(&value) {
            let (value, least, most) = (value.into(), (-most).into(), most.into());
            faults.add(subject, field, Reason::OutOfRange { value, least, most });
        }
    }
}

fn node_fields(faults: &mut Faults, subject: &str, node: &Node) {
    match &node.kind {
        NodeKind::Agent(agent) => agent_fields(faults, subject, agent),
        NodeKind::OpenAi(server) => server_fields(faults, subject, server),
    }
}

fn server_fields(faults: &mut Faults, subject: &str, server: &OpenAiServer) {
    if server.models.is_empty() {
        faults.add(subject, "models", Reason::Missing);
    }
    if server.models.len() > SERVER_MODELS_MAX {
        faults.add(subject, "models", Reason::TooMany { most: SERVER_MODELS_MAX as u64 });
    }
    duplicates(faults, subject, "models", server.models.iter());
    faults.range(subject, "slots", server.slots.into(), 1, SERVER_SLOTS_MAX);
    match &server.location {
        Location::Url(url) => url_fields(faults, subject, server, url),
        Location::Hosted(hosted) => hosted::fields(faults, subject, hosted),
    }
    if server.secret.is_some() && server.key.is_some() {
        faults.add(
            subject,
            "key",
            Reason::Malformed { text: "cannot be used together with secret".to_owned() },
        );
    }
    if server.served_as.keys().any(|model| !server.models.contains(model)) {
        let text = "names a model that is not in models".to_owned();
        faults.add(subject, "served_as", Reason::Malformed { text });
    }
}

fn url_fields(faults: &mut Faults, subject: &str, server: &OpenAiServer, url: &BaseUrl) {
    if url.host().parse().is_ok_and(|ip: IpAddr| ip.is_unspecified()) {
        let text = "is not the address of a host".to_owned();
        faults.add(subject, "base_url", Reason::Malformed { text });
    }
    for (field, is_set) in [("secret", server.secret.is_some()), ("key", server.key.is_some())] {
        if is_set && !url.is_confidential() {
            let text =
                "would be sent unencrypted; use https:// in base_url, or a private IP address".to_owned();
            faults.add(subject, field, Reason::Malformed { text });
        }
    }
}

fn hidden_key(faults: &mut Faults, state: &State, resource: &Resource) {
    if state.with_stored_key(resource).is_none() {
        let text = "none is stored for this node at this base_url; set it with `rhumb node add --key-file`";
        faults.add(&resource.id().to_string(), "key", Reason::Malformed { text: text.to_owned() });
    }
}

fn agent_fields(faults: &mut Faults, subject: &str, node: &Agent) {
    if node.ingress.port() == 0 {
        faults.add(subject, "ingress", Reason::Malformed { text: "has no port".to_owned() });
    }
    if node.ingress.ip().is_unspecified() {
        faults.add(subject, "ingress", Reason::Malformed { text: "is not the address of a host".to_owned() });
    }
    if node.public_ingress.is_some_and(|it| it.port() == 0 || it.ip().is_unspecified()) {
        let text = "must be the address of a host, with a port".to_owned();
        faults.add(subject, "public_ingress", Reason::Malformed { text });
    }
    // Without a name, the certificate of the agent could not be verified.
    if node.server_name.is_empty() {
        faults.add(subject, "server_name", Reason::Missing);
    } else if !is_host_name(&node.server_name) {
        faults.add(subject, "server_name", Reason::Malformed { text: "is not a host name".to_owned() });
    }
}

fn policy_fields(faults: &mut Faults, subject: &str, policy: &Policy) {
    // An empty list would refuse every request. To do that, an operator revokes the keys.
    if policy.regions.as_ref().is_some_and(Vec::is_empty) {
        faults.add(subject, "regions", Reason::Missing);
    }
    duplicates(faults, subject, "regions", policy.regions.iter().flatten());
    if policy.aliases.len() > ALIASES_MAX {
        faults.add(subject, "aliases", Reason::TooMany { most: ALIASES_MAX as u64 });
    }
    if let Some(seconds) = policy.keep_responses_seconds {
        // As long as OpenAI keeps them.
        faults.range(subject, "keep_responses_seconds", seconds.into(), 1, 30 * 24 * 3600);
    }
    if let Some(seconds) = policy.keep_files_seconds {
        faults.range(subject, "keep_files_seconds", seconds.into(), 3600, 365 * 24 * 3600);
    }
    if let Some(kept) = *policy.transcripts {
        faults.range(subject, "transcripts.keep_seconds", kept.keep_seconds.into(), 3600, 365 * 24 * 3600);
        faults.range(subject, "transcripts.per_million", kept.per_million.into(), 1, 1_000_000);
    }
    if let Some(seconds) = policy.cache_seconds {
        faults.range(subject, "cache_seconds", seconds.into(), 1, 7 * 24 * 3600);
    }
    limits::policy_fields(faults, subject, policy);
}

fn key_fields(faults: &mut Faults, subject: &str, key: &Key) {
    if key.hash.as_bytes() == &[0; 32] {
        let text = "is all zeros, which is not the hash of any key".to_owned();
        faults.add(subject, "hash", Reason::Malformed { text });
    }
    if key.expires_unix_ms.at().is_some_and(|at| at.0 == 0) {
        let text = "is 0; leave it out for a key that never expires".to_owned();
        faults.add(subject, "expires_unix_ms", Reason::Malformed { text });
    }
    if key.models.as_ref().is_some_and(Vec::is_empty) {
        faults.add(subject, "models", Reason::Missing);
    }
    if key.models.as_ref().is_some_and(|models| models.len() > KEY_MODELS_MAX) {
        faults.add(subject, "models", Reason::TooMany { most: KEY_MODELS_MAX as u64 });
    }
    duplicates(faults, subject, "models", key.models.iter().flatten());
    limits::fields(faults, subject, "limits", &key.limits);
}

/// The field by which a write would make a secret work that should not. A new secret must name the current one as its
/// former, so that no older file brings one back. Otherwise an overlap can only get shorter.
fn revived_secret(before: &Key, after: &Key) -> Option<&'static str> {
    let rotation = after.extras.rotation;
    if before.hash != after.hash {
        let is_rotation = rotation.is_some_and(|it| it.former_hash == before.hash);
        let has_secrets = ![before.hash, after.hash].contains(&types::KeyHash::NO_SECRET);
        return (!is_rotation || !has_secrets).then_some("hash");
    }
    let new = rotation?;
    let is_kept = before.extras.rotation.is_some_and(|old| {
        old.former_hash == new.former_hash && new.overlap_until_unix_ms <= old.overlap_until_unix_ms
    });
    (!is_kept).then_some("rotation")
}

fn version_fields(faults: &mut Faults, subject: &str, version: &Version) {
    if let Some(price) = &version.price {
        limits::price_fields(faults, subject, price);
    }
    if version.source.is_empty() {
        let is_described = version.name.is_some() || version.origin.is_some() || version.engine.is_some();
        if !is_described && version.version != ModelVersion::for_servers(&version.model) {
            faults.add(subject, "source", Reason::Missing);
        }
        return;
    }
    faults.text(subject, "source", &version.source, SOURCE_BYTES_MAX);
    let is_file = version.source.strip_prefix("file://").is_some_and(|path| path.starts_with('/'));
    if !is_file {
        let text = "must be file:// followed by an absolute path".to_owned();
        faults.add(subject, "source", Reason::Malformed { text });
    }
}

fn model_fields(faults: &mut Faults, subject: &str, model: &Model) {
    faults.range(
        subject,
        "provider_prices",
        model.provider_prices.len() as u64,
        0,
        Scaling::REGIONS_MAX as u64,
    );
    if let Some(percent) = model.batch_price_percent {
        faults.range(subject, "batch_price_percent", percent.into(), 0, 100);
    }
    let Model { first_token_seconds, stall_seconds, .. } = model;
    for (field, seconds) in [("first_token_seconds", first_token_seconds), ("stall_seconds", stall_seconds)] {
        if let Some(seconds) = seconds {
            faults.range(subject, field, (*seconds).into(), 1, TIME_OUT_SECONDS_MAX);
        }
    }
}

fn deployment_fields(faults: &mut Faults, subject: &str, deployment: &Deployment) {
    if deployment.version == Some(ModelVersion::for_servers(&deployment.model)) {
        let text =
            "the built-in engine needs one from `rhumb model add`; for another, set `engine.kind`".to_owned();
        faults.add(subject, "version", Reason::Malformed { text });
    }
    duplicates(
        faults,
        subject,
        "placements",
        deployment.placements.iter().map(|placement| (&placement.region, &placement.hardware)),
    );
    for (at, placement) in deployment.placements.iter().enumerate() {
        let field = format!("placements[{at}].replicas_per_node");
        faults.range(subject, &field, placement.replicas_per_node.into(), 0, REPLICAS_PER_NODE_MAX);
    }
    let EngineSettings { slots, threads, kv_tokens, step_time_ms, .. } = deployment.engine;
    faults.range(subject, "engine.slots", slots.into(), 1, SLOTS_MAX);
    faults.range(subject, "engine.threads", threads.into(), 1, THREADS_MAX);
    faults.range(subject, "engine.step_time_ms", step_time_ms, 0, STEP_TIME_MS_MAX);
    if let Some(kv_tokens) = kv_tokens {
        faults.range(subject, "engine.kv_tokens", kv_tokens, 1, KV_TOKENS_MAX);
    }
}

fn drain_fields(faults: &mut Faults, subject: &str, drain: &Drain) {
    faults.text(subject, "reason", &drain.reason, REASON_BYTES_MAX);
    if drain.until_unix_ms.is_some_and(|at| at.0 == 0) {
        let text = "is 0; leave it out for a drain that never ends".to_owned();
        faults.add(subject, "until_unix_ms", Reason::Malformed { text });
    }
}

pub(crate) fn duplicates<T: Ord>(
    faults: &mut Faults,
    subject: &str,
    field: &str,
    values: impl Iterator<Item = T>,
) {
    let mut seen = BTreeSet::new();
    for (at, value) in values.enumerate() {
        if !seen.insert(value) {
            faults.add(subject, &format!("{field}[{at}]"), Reason::Duplicate);
        }
    }
}

/// A version always keeps its content and model, although its price may change. A key always keeps its tenant and
/// secret.
#[deny(clippy::wildcard_enum_match_arm)]
fn immutable_fields(faults: &mut Faults, state: &State, resource: &Resource) {
    let Some(before) = state.get(&resource.id()) else { return };
    let subject = resource.id().to_string();
    match resource {
        Resource::Version(version) => {
            let Resource::Version(before) = &before.resource else { return };
            // The digests of its files say what an adapter is.
            let may_move = before.adapter.is_some() && state.version() >= ClusterVersion::MOVES_ADAPTERS;
            if before.model != version.model {
                let to = ResourceId::Model(before.model.clone()).to_string();
                faults.add(&subject, "version", Reason::Taken { to });
            } else if before.source != version.source && !may_move {
                faults.add(&subject, "source", Reason::Immutable);
            }
        }
        Resource::Key(key) => {
            let Resource::Key(before) = &before.resource else { return };
            if before.tenant != key.tenant {
                let to = ResourceId::Tenant(before.tenant.clone()).to_string();
                faults.add(&subject, "id", Reason::Taken { to });
            } else if let Some(field) = revived_secret(before, key) {
                faults.add(&subject, field, Reason::Immutable);
            }
        }
        Resource::Region(_)
        | Resource::Zone(_)
        | Resource::Node(_)
        | Resource::Policy(_)
        | Resource::Tenant(_)
        | Resource::Model(_)
        | Resource::Deployment(_)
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
        | Resource::Issuer(_)
        | Resource::Tool(_)
        | Resource::FormerStore(_)
        | Resource::Erasure(_)
        | Resource::GpuJob(_)
        | Resource::Adoption(_) => {}
    }
}

/// Whatever a resource refers to must exist after the write.
fn references(faults: &mut Faults, state: &State, after: &After<'_>) {
    for (id, resource) in after {
        let Some(resource) = resource else { continue };
        for reference in references::from_resource(resource) {
            if after_write(state, after, &reference.to).is_none() {
                faults.add(
                    &id.to_string(),
                    &reference.field,
                    Reason::Unknown { id: reference.to.to_string() },
                );
            }
        }
        if let Resource::Deployment(deployment) = resource
            && let Some(Resource::Version(version)) =
                after_write(state, after, &ResourceId::Version(deployment.served_version()))
            && version.model != deployment.model
        {
            let to = ResourceId::Model(version.model.clone()).to_string();
            faults.add(&id.to_string(), "version", Reason::Taken { to });
        }
    }
}

/// A resource cannot be deleted while another one refers to it.
fn deletions(faults: &mut Faults, state: &State, after: &After<'_>) {
    for (id, resource) in after {
        if resource.is_some() {
            continue;
        }
        let mut referrers = state.referrers.get(id).filter(|by| match after.get(*by) {
            None => true,
            Some(None) => false,
            // This write changes the other resource. Whether that still refers to the deleted one was checked above.
            Some(Some(_)) => false,
        });
        if let Some(by) = referrers.next() {
            let reason = Reason::InUse { by: by.to_string(), more: referrers.count() as u64 };
            faults.add(&id.to_string(), "", reason);
        }
    }
}

fn counts(faults: &mut Faults, state: &State, after: &After<'_>, expects_shrink: bool) {
    for kind in Kind::ALL {
        let (mut made, mut lost) = (0, 0);
        for (id, resource) in after.iter().filter(|(id, _)| id.kind() == kind) {
            match (state.get(id), resource) {
                (None, Some(_)) => made += 1,
                (Some(_), None) => lost += 1,
                (None, None) | (Some(_), Some(_)) => {}
            }
        }
        let of = state.count(kind);
        let most = count_max(kind, state.version());
        if made > 0 && of + made - lost > most {
            faults.add("write", kind.as_str(), Reason::TooMany { most: most as u64 });
        }
        if !expects_shrink && is_large_loss(lost, of) {
            let reason = Reason::Shrink { kind: kind.to_string(), lost: lost as u64, of: of as u64 };
            faults.add("write", "expects_shrink", reason);
        }
    }
}

fn after_write<'a>(state: &'a State, after: &After<'a>, id: &ResourceId) -> Option<&'a Resource> {
    match after.get(id) {
        Some(resource) => *resource,
        None => state.get(id).map(|stored| &stored.resource),
    }
}

/// How many resources of a kind may exist.
fn count_max(kind: Kind, version: ClusterVersion) -> usize {
    if kind == Kind::Policy && version < ClusterVersion::HOLDS_LARGE_FLEETS {
        return 100_000;
    }
    kind.rules().count_max
}

pub(crate) const FAULTS_MAX: usize = 100;
const KEY_MODELS_MAX: usize = 64;
/// Some servers offer models of many providers. Each model is a row in the routing table of every edge.
const SERVER_MODELS_MAX: usize = 256;
/// As many connections as one edge keeps open to one server.
const SERVER_SLOTS_MAX: u64 = 4_096;
const SOURCE_BYTES_MAX: usize = 1_024;
const REASON_BYTES_MAX: usize = 256;
/// The same bounds as in the configuration of an agent.
const REPLICAS_PER_NODE_MAX: u64 = 256;
pub(crate) const SLOTS_MAX: u64 = 4_096;
const THREADS_MAX: u64 = 1_024;
const STEP_TIME_MS_MAX: u64 = 60_000;
const KV_TOKENS_MAX: u64 = 1 << 40;
/// Ten minutes. Clients, and the proxies before an edge, do not wait longer.
const TIME_OUT_SECONDS_MAX: u64 = 600;
/// More names than any provider has models.
const ALIASES_MAX: usize = 256;
