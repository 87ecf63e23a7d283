//! The oldest cluster version that can hold each field and value, and what is done about older edges. Voters of an older
//! release would drop the rest, or stop at it. Kinds and the fields of policies have rows of their own.
//!
//! The patterns here name every field and variant, so a new one does not compile until it has a version. Never add `..`
//! or `_ =>`. `field: _` says that the field is as old as its struct.

#![deny(clippy::wildcard_enum_match_arm)]

mod deployment;

use super::older_edges::EdgePrecaution::{self, BarKeys, RejectWrite, Warn};
use super::older_edges::{IGNORE, NO_VECTOR_STORES};
use super::scaler::Webhook;
use super::{
    Acme, AcmeState, Adapter, Adoption, Agent, Certificate, Challenge, Dialect, DnsKey, DnsRecord, Domain,
    Drain, DrainScope, Erasure, Evaluation, ExtraBudget, Fault, Finding, FormerStore, Freeze, Frontend,
    Golden, Guard, GuardMode, GuardRule, Hosted, Issuer, Key, KeyExtras, Launch, Limits, Location, Milestone,
    Model, ModelFile, Node, NodeKey, NodeKind, OnFailure, OpenAiServer, Operation, Policy, PolicyField,
    PoolKey, Proof, Reason, RecordKind, Region, Resource, ResourceId, Role, Rollout, RolloutSettings,
    RolloutState, Rotation, Rule, RuleAction, Serves, Share, Speaks, Split, Supervision, Tenant, Tool,
    Version, VersionEngine, VersionSettings, Zone,
};
use crate::name::is_label;
use crate::{ClusterVersion, Engine, Price};

/// A cluster version, and the field that needs it. The field is empty if the kind itself does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Since {
    pub version: ClusterVersion,
    pub field: &'static str,
    /// What is done about edges from before that version.
    pub older_edges: &'static [EdgePrecaution],
}

/// Collects the parts of a resource that the first cluster version lacks.
struct NewerParts(Vec<Since>);

impl NewerParts {
    fn or(
        mut self,
        is_used: bool,
        field: &'static str,
        version: ClusterVersion,
        older_edges: &'static [EdgePrecaution],
    ) -> Self {
        debug_assert!(
            version <= EdgePrecaution::BARS_KEYS_BEFORE || !older_edges.contains(&BarKeys),
            "{field} bars keys, so raise BARS_KEYS_BEFORE"
        );
        if is_used && version > ClusterVersion::FIRST {
            self.0.push(Since { version, field, older_edges });
        }
        self
    }

    /// For the name of a tenant or policy.
    fn name(self, field: &'static str, name: &str) -> Self {
        self.or(!is_label(name), field, ClusterVersion::TAKES_USUAL_VALUES, IGNORE)
    }

    fn limits(self, limits: &Limits) -> Self {
        let Limits {
            requests_per_minute: _,
            tokens_per_minute: _,
            tokens_per_day: _,
            concurrent_requests: _,
            budget_per_month: _,
            extra_budget,
            burst_seconds: _,
        } = limits;
        let has_extra = extra_budget.iter().any(|ExtraBudget { month: _, amount: _ }| true);
        self.or(has_extra, "limits.extra_budget", ClusterVersion::EXTENDS_BUDGETS, &[Warn])
    }

    fn node(self, Node { key: NodeKey { region: _, node: _ }, zone: _, kind }: &Node) -> Self {
        let OpenAiServer {
            location,
            models: _,
            served_as,
            slots: _,
            secret: _,
            key,
            dialect,
            quirks,
            version,
            role,
            from_tokens,
            bootstrap_port,
        } = match kind {
            NodeKind::Agent(Agent { ingress: _, server_name: _, public_ingress, dials_out }) => {
                return self
                    .or(public_ingress.is_some(), "public_ingress", ClusterVersion::RUNS_UNATTENDED, IGNORE)
                    .or(*dials_out, "dials_out", ClusterVersion::RUNS_UNATTENDED, IGNORE);
            }
            NodeKind::OpenAi(server) => server,
        };
        let is_hosted = match location {
            Location::Url(_) => false,
            Location::Hosted(hosted) => {
                let Hosted {
                    agent: _,
                    supervision:
                        Supervision::Attach(_)
                        | Supervision::Launch(Launch {
                            engine: Engine::Vllm | Engine::LlamaCpp | Engine::Sglang,
                            args: _,
                            env: _,
                            start_seconds: _,
                            hang_seconds: _,
                        }),
                } = **hosted;
                true
            }
        };
        let is_pinned = match dialect {
            Dialect::Auto => false,
            Dialect::Vllm | Dialect::Sglang | Dialect::LlamaCpp | Dialect::Ollama | Dialect::Generic => true,
        };
        self.or(key.is_some(), "key", ClusterVersion::ADAPTS_REQUESTS, IGNORE)
            .or(!served_as.is_empty(), "served_as", ClusterVersion::ADAPTS_REQUESTS, IGNORE)
            .or(is_hosted, "kind", ClusterVersion::HOSTS_SERVERS, IGNORE)
            .or(is_pinned, "dialect", ClusterVersion::PINS_DIALECTS, IGNORE)
            .or(!quirks.is_empty(), "quirks", ClusterVersion::PINS_DIALECTS, IGNORE)
            .or(version.is_some(), "version", ClusterVersion::ROLLS_OUT, IGNORE)
            .role(*role)
            .or(from_tokens.is_some(), "from_tokens", ClusterVersion::DISAGGREGATES, IGNORE)
            .or(bootstrap_port.is_some(), "bootstrap_port", ClusterVersion::DISAGGREGATES, IGNORE)
    }

    fn role(self, role: Option<Role>) -> Self {
        let (None | Some(Role::Prefill | Role::Decode)) = role;
        self.or(role.is_some(), "role", ClusterVersion::DISAGGREGATES, NO_PREFILL)
    }

    fn policy(self, policy: &Policy) -> Self {
        PolicyField::ALL.into_iter().fold(self, |since, field| {
            let rules = field.rules();
            since.or(policy.sets(field), field.as_str(), rules.since, rules.older_edges)
        })
    }

    fn key(self, key: &Key) -> Self {
        let Key { id: _, tenant, name, hash: _, expires_unix_ms: _, models: _, limits, extras, suspended } =
            key;
        let KeyExtras { networks, rotation } = &**extras;
        let is_rotated = rotation.iter().any(|Rotation { former_hash: _, overlap_until_unix_ms: _ }| true);
        self.name("tenant", tenant.as_str())
            .limits(limits)
            .or(name.is_some(), "name", ClusterVersion::GOVERNS_TENANTS, IGNORE)
            .or(
                networks.is_some(),
                "networks",
                ClusterVersion::RESTRICTS_KEYS,
                &[RejectWrite("networks of keys"), BarKeys],
            )
            .or(*suspended, "suspended", ClusterVersion::RESTRICTS_KEYS, &[BarKeys])
            // An older edge takes the new secret, and rejects the former one at once.
            .or(is_rotated, "rotation", ClusterVersion::ROTATES_KEYS, &[Warn])
    }

    fn tenant(self, tenant: &Tenant) -> Self {
        let Tenant {
            name: _,
            policy,
            limits,
            model_limits,
            models,
            private_models,
            suspended,
            share_usage,
            guards,
            cache_generation,
            cancelled_batches,
            suspended_subjects,
            tools,
        } = tenant;
        let since = policy.iter().fold(self, |since, policy| since.name("policy", policy.as_str()));
        let since = model_limits.values().fold(since.limits(limits), Self::limits);
        since
            .or(*suspended, "suspended", ClusterVersion::GOVERNS_TENANTS, &[Warn])
            .or(models.is_some(), "models", ClusterVersion::GOVERNS_TENANTS, &[Warn])
            .or(!private_models.is_empty(), "private_models", ClusterVersion::GOVERNS_TENANTS, &[Warn])
            .or(*share_usage, "share_usage", ClusterVersion::GOVERNS_TENANTS, &[Warn])
            .or(!guards.is_empty(), "guards", ClusterVersion::GUARDS, NO_GUARDS)
            .or(!tools.is_empty(), "tools", ClusterVersion::HOSTS_TOOLS, &[Warn])
            .or(*cache_generation > 0, "cache_generation", ClusterVersion::CACHES, &[Warn])
            .or(!cancelled_batches.is_empty(), "cancelled_batches", ClusterVersion::RUNS_BATCHES, &[Warn])
            .or(
                !suspended_subjects.is_empty(),
                "suspended_subjects",
                ClusterVersion::GOVERNS_SUBJECTS,
                &[Warn],
            )
    }

    fn issuer(self, issuer: &Issuer) -> Self {
        let Issuer { name: _, url: _, audience: _, audience_claim, jwks_url: _, jwks: _, ca, rules } = issuer;
        let since = self
            .or(audience_claim.is_some(), "audience_claim", ClusterVersion::ADAPTS_TO_ISSUERS, &[Warn])
            .or(ca.is_some(), "ca", ClusterVersion::ADAPTS_TO_ISSUERS, &[Warn]);
        rules.iter().fold(since, |since, Rule { claim: _, has: _, key: _, subject_limits }| {
            since.limits(subject_limits)
        })
    }

    fn guard(self, guard: &Guard) -> Self {
        let Guard {
            name: _,
            rules,
            patterns: _,
            model: _,
            speaks: Speaks::Classify | Speaks::Moderations | Speaks::LlamaGuard | Speaks::Qwen3Guard,
            input: GuardMode::Off | GuardMode::Score | GuardMode::Block,
            output: _,
            categories: _,
            labels: _,
            threshold: _,
            on_failure: OnFailure::Refuse | OnFailure::Allow,
            timeout_ms: _,
            piece_bytes: _,
            wait: _,
            allow_unreadable: _,
            allow_unreadable_kinds,
            canary,
        } = guard;
        let has_rules = rules.iter().any(|rule| {
            let GuardRule {
                name: _,
                pattern: _,
                action: RuleAction::Block | RuleAction::Mask | RuleAction::Count,
                roles: _,
            } = rule;
            true
        });
        self.or(has_rules, "rules", ClusterVersion::MASKS, NO_RULES)
            .or(!allow_unreadable_kinds.is_empty(), "allow_unreadable_kinds", ClusterVersion::MASKS, &[Warn])
            .or(canary.is_some(), "canary", ClusterVersion::MASKS, &[Warn])
    }

    fn model(self, model: &Model) -> Self {
        let Model {
            name: _,
            first_token_seconds: _,
            stall_seconds: _,
            fallbacks,
            long_context,
            private,
            batch_price_percent,
            aliases,
            default_max_tokens,
            largest_max_tokens,
            provider_prices,
            query_prefix,
            document_prefix,
        } = model;
        self.or(!fallbacks.is_empty(), "fallbacks", ClusterVersion::ROLLS_OUT, &[Warn])
            .or(long_context.is_some(), "long_context", ClusterVersion::ROLLS_OUT, &[Warn])
            .or(*private, "private", ClusterVersion::GOVERNS_TENANTS, &[Warn])
            .or(batch_price_percent.is_some(), "batch_price_percent", ClusterVersion::RUNS_BATCHES, &[Warn])
            .or(!aliases.is_empty(), "aliases", ClusterVersion::NAMES_MODELS, &[Warn])
            .or(default_max_tokens.is_some(), "default_max_tokens", ClusterVersion::BOUNDS_OUTPUT, &[Warn])
            .or(largest_max_tokens.is_some(), "largest_max_tokens", ClusterVersion::BOUNDS_OUTPUT, &[Warn])
            .or(!provider_prices.is_empty(), "provider_prices", ClusterVersion::COUNTS_COSTS, IGNORE)
            .or(query_prefix.is_some(), "query_prefix", ClusterVersion::SEARCHES_FILES, IGNORE)
            .or(document_prefix.is_some(), "document_prefix", ClusterVersion::SEARCHES_FILES, IGNORE)
    }

    fn version(self, version: &Version) -> Self {
        let Version {
            version: _,
            model: _,
            name,
            source: _,
            origin,
            prefetch,
            price,
            engine,
            settings: VersionSettings { context_length, truncate, defaults },
            files,
            adapter,
        } = version;
        let is_adapter = adapter.iter().any(|Adapter { base: _, tenant: _, rank: _ }| true);
        let price @ Price { input: _, cached_input: _, output: _ } = price.unwrap_or_default();
        let (None
        | Some(VersionEngine {
            kind: Engine::Vllm | Engine::LlamaCpp | Engine::Sglang,
            release: _,
            args: _,
            env: _,
            gpus: _,
            target: _,
        })) = engine;
        let has_files = files.values().any(|ModelFile { bytes: _, digest: _ }| true);
        self.or(price.has_picos(), "price", ClusterVersion::TAKES_USUAL_VALUES, IGNORE)
            .or(name.is_some(), "name", ClusterVersion::ROLLS_OUT, IGNORE)
            .or(origin.is_some(), "origin", ClusterVersion::ROLLS_OUT, IGNORE)
            .or(!prefetch.is_empty(), "prefetch", ClusterVersion::ROLLS_OUT, IGNORE)
            .or(engine.is_some(), "engine", ClusterVersion::ROLLS_OUT, IGNORE)
            .or(has_files, "files", ClusterVersion::ROLLS_OUT, IGNORE)
            .or(is_adapter, "adapter", ClusterVersion::SERVES_ADAPTERS, IGNORE)
            .or(context_length.is_some(), "settings.context_length", ClusterVersion::ADAPTS_MODELS, IGNORE)
            .or(*truncate, "settings.truncate", ClusterVersion::ADAPTS_MODELS, CUTS_GUARDED_TEXTS)
            .or(!defaults.is_empty(), "settings.defaults", ClusterVersion::ADAPTS_MODELS, IGNORE)
    }

    fn split(self, Split { model: _, shares, by_tenant: _, shadow, pins: _ }: &Split) -> Self {
        shares.iter().chain(shadow).fold(self, |since, Share { version: _, percent: _ }| since)
    }

    fn rollout(self, rollout: &Rollout) -> Self {
        let Rollout {
            model: _,
            from: _,
            to: _,
            regions: _,
            started_unix_ms: _,
            state:
                RolloutState::Running
                | RolloutState::Paused
                | RolloutState::Promoted
                | RolloutState::RolledBack
                | RolloutState::Aborted,
            stage: _,
            percents: _,
            settings:
                RolloutSettings {
                    steps: _,
                    step_seconds: _,
                    start_seconds: _,
                    tolerance_per_million: _,
                    slowdown_percent: _,
                    golden,
                    mix_vectors,
                },
            evaluation,
            timeline,
            evidence,
        } = rollout;
        let finding = |since: Self, finding: &Finding| {
            let Finding { measure: _, new_bad: _, new_attempts: _, old_bad: _, old_attempts: _, verdict: _ } =
                finding;
            since
        };
        let since =
            evaluation.iter().fold(self, |since, Evaluation { file: _, cases: _, edge: _, export }| {
                since.or(true, "evaluation", ClusterVersion::EVALUATES, IGNORE).or(
                    export.is_some(),
                    "evaluation.export",
                    ClusterVersion::KEEPS_TRANSCRIPTS,
                    &[Warn],
                )
            });
        let since = since.or(*mix_vectors, "mix_vectors", ClusterVersion::EVALUATES, IGNORE);
        let since = golden.iter().fold(since, |since, Golden { prompt: _, expect: _ }| since);
        let since = timeline.iter().fold(since, |since, Milestone { unix_ms: _, text: _ }| since);
        evidence.iter().fold(since, finding)
    }

    fn domain(self, domain: &Domain) -> Self {
        let Domain {
            name: _,
            ttl_seconds: _,
            shift_seconds: _,
            residency: _,
            weights: _,
            networks: _,
            records,
            acme:
                None
                | Some(Acme {
                    directory: _,
                    contact: _,
                    challenge: Challenge::Dns | Challenge::TlsAlpn,
                    directory_ca: _,
                    eab_key_id: _,
                    eab_secret: _,
                }),
            route53_zone: _,
            webhook: None | Some(Webhook { url: _, secret: _ }),
        } = domain;
        records.iter().fold(self, |since, DnsRecord { name: _, kind, value: _, ttl_seconds: _ }| {
            let (RecordKind::A | RecordKind::Aaaa | RecordKind::Txt | RecordKind::Caa | RecordKind::Https) =
                kind;
            since
        })
    }

    fn acme(self, state: &AcmeState) -> Self {
        let AcmeState {
            domain: _,
            settings: _,
            directory: _,
            account: _,
            proofs,
            failures: _,
            not_before_unix_ms: _,
            problem: _,
        } = state;
        proofs.iter().fold(self, |since, Proof { name: _, digest: _ }| since)
    }

    fn certificate(self, certificate: &Certificate) -> Self {
        let Certificate {
            name: _,
            names: _,
            begins_unix_ms: _,
            ends_unix_ms: _,
            directory: _,
            chain: _,
            private_key: _,
        } = certificate;
        self
    }
}

impl ResourceId {
    fn collect_newer(&self) -> NewerParts {
        let kind = self.kind().rules();
        let since = NewerParts(Vec::new()).or(true, "", kind.since, kind.older_edges);
        match self {
            Self::Policy(name) => since.name("name", name.as_str()),
            Self::Tenant(name) => since.name("name", name.as_str()),
            // Voters send an edge no erasure that it cannot parse.
            Self::Erasure(key) => since.or(true, "name", key.scope.since(), IGNORE),
            Self::Pool(PoolKey { region: _, model: _, track }) => {
                since.or(*track > 0, "pool", ClusterVersion::ROLLS_OUT, IGNORE)
            }
            Self::Region(_)
            | Self::Zone(_, _)
            | Self::Node(_)
            | Self::Key(_)
            | Self::Model(_)
            | Self::Version(_)
            | Self::Deployment(_)
            | Self::Split(_)
            | Self::Rollout(_)
            | Self::Freeze
            | Self::Domain(_)
            | Self::Frontend(_)
            | Self::DnsKey(_, _)
            | Self::Certificate(_)
            | Self::Acme(_)
            | Self::Guard(_)
            | Self::Issuer(_)
            | Self::Tool(_)
            | Self::FormerStore(_, _)
            | Self::Adoption(_)
            | Self::GpuJob(_)
            | Self::Drain(DrainScope::Region(_) | DrainScope::Node(_)) => since,
        }
    }
}

impl Resource {
    /// The kind and the fields in use that the first cluster version lacks.
    pub(super) fn newer_parts(&self) -> Vec<Since> {
        self.collect_newer().0
    }

    pub fn since(&self) -> Since {
        newest(self.newer_parts())
    }

    fn collect_newer(&self) -> NewerParts {
        let since = self.id().collect_newer();
        match self {
            Self::Region(Region {
                name: _,
                latitude_e6: _,
                longitude_e6: _,
                guards,
                store,
                grace_seconds,
            }) => since
                .or(!guards.is_empty(), "guards", ClusterVersion::GUARDS, NO_GUARDS)
                .or(store.is_some(), "store", ClusterVersion::RUNS_BATCHES, &[Warn])
                .or(grace_seconds.is_some(), "grace_seconds", ClusterVersion::ORDERS_ERASURES, &[Warn]),
            Self::FormerStore(FormerStore { region: _, replaced: _, url: _ })
            | Self::Adoption(Adoption { owner: _, heir_created_unix_ms: _ }) => since,
            Self::Erasure(erasure) => {
                let Erasure { name: _, except_regions: _, ordered: _, ended_unix_ms: _ } = **erasure;
                since
            }
            Self::GpuJob(job) => {
                let super::GpuJob {
                    name: _,
                    id: _,
                    program: _,
                    args: _,
                    needs: _,
                    base: _,
                    ref owner,
                    store: _,
                    export: _,
                    complete_when: _,
                    price: _,
                    attempt: _,
                    nodes: _,
                    tally: _,
                    end: _,
                } = **job;
                // An older edge would not erase the job's files with its tenant.
                let older_edges = &[Warn, RejectWrite("jobs of tenants")];
                since.or(owner.is_some(), "owner", ClusterVersion::RUNS_JOBS, older_edges)
            }
            Self::Guard(guard) => since.guard(guard),
            Self::Issuer(issuer) => since.issuer(issuer),
            Self::Tool(tool) => {
                let Tool {
                    name: _,
                    url: _,
                    secret: _,
                    calls: _,
                    serves,
                    regions: _,
                    repeatable: _,
                    price: _,
                } = **tool;
                let is_for_files = match serves {
                    None | Some(Serves::WebSearch) => false,
                    Some(Serves::FileSearch | Serves::Convert) => true,
                };
                since.or(is_for_files, "serves", ClusterVersion::SEARCHES_FILES, NO_VECTOR_STORES)
            }
            Self::Zone(Zone { region: _, name: _ })
            | Self::Freeze(Freeze { reason: _, until_unix_ms: _ }) => since,
            Self::Drain(Drain { scope: _, reason: _, until_unix_ms: _, pod }) => {
                since.or(*pod, "pod", ClusterVersion::DRAINS_PODS, IGNORE)
            }
            Self::Model(model) => since.model(model),
            Self::Split(split) => since.split(split),
            Self::Rollout(rollout) => since.rollout(rollout),
            Self::Node(node) => since.node(node),
            Self::Policy(policy) => since.policy(policy),
            Self::Tenant(tenant) => since.tenant(tenant),
            Self::Key(key) => since.key(key),
            Self::Version(version) => since.version(version),
            Self::Deployment(deployment) => since.deployment(deployment),
            Self::Pool(pool) => since.pool(pool),
            Self::Domain(domain) => since.domain(domain),
            Self::Certificate(certificate) => since.certificate(certificate),
            Self::Acme(state) => since.acme(state),
            Self::Frontend(frontend) => {
                let Frontend { host: _, edge: _, tls: _, dns: _ } = **frontend;
                since
            }
            Self::DnsKey(key) => {
                let DnsKey { domain: _, tag: _, ds: _, private_key: _ } = **key;
                since
            }
        }
    }
}

impl Operation {
    pub(super) fn newer_parts(&self) -> Vec<Since> {
        match self {
            Self::Put(resource) => resource.newer_parts(),
            Self::Delete(id) => id.collect_newer().0,
        }
    }

    pub fn since(&self) -> Since {
        newest(self.newer_parts())
    }

    /// Why a cluster of this version cannot take it.
    pub fn too_new_for(&self, cluster: ClusterVersion) -> Option<Fault> {
        let Since { version, field, older_edges: _ } = self.since();
        let reason = Reason::Malformed { text: cluster.require(version).err()?.to_string() };
        Some(Fault { subject: self.id().to_string(), field: field.to_owned(), reason })
    }
}

/// The first part with the newest version. Errors name that one, so that one upgrade is enough.
fn newest(parts: Vec<Since>) -> Since {
    let first = Since { version: ClusterVersion::FIRST, field: "", older_edges: IGNORE };
    parts.into_iter().fold(first, |newest, part| if part.version > newest.version { part } else { newest })
}

/// An older edge would serve requests unchecked.
const NO_GUARDS: &[EdgePrecaution] = &[Warn, RejectWrite("guards"), BarKeys];
/// An older edge would send on what a rule masks or blocks.
const NO_RULES: &[EdgePrecaution] = &[Warn, RejectWrite("rules of guards"), BarKeys];
/// An older edge would wait for, and wake, the replicas of only one kind in each region.
const ONE_KIND: &[EdgePrecaution] = &[RejectWrite("kinds of hardware")];
/// An older edge would send whole requests to a prefill server.
const NO_PREFILL: &[EdgePrecaution] = &[RejectWrite("prefill servers")];
/// Their guards do not forbid truncation, so the end of a text would pass unchecked.
const CUTS_GUARDED_TEXTS: &[EdgePrecaution] = &[RejectWrite("versions that truncate")];
