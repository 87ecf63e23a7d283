//! Converts resources.

mod deployment;
mod domain;
mod gpu_job;
mod guard;
mod issuer;
mod node;
mod storage;
mod tool;
mod version;

use crate::bad::{BadMessage, parse, parse_all, required};
use crate::v1;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::str::FromStr;
use types::intent::{
    Drain, Freeze, Key, Limits, Model, NearAction, NearLimit, OnStale, Policy, Region, Resource, Resume,
    Revision, SearchModels, Stored, Tenant, Transcripts, Zone,
};
use types::{KeyHash, ModelName, Money, Price, Priority, RegionName, UnixMs};

impl From<&Resource> for v1::Resource {
    fn from(resource: &Resource) -> Self {
        use v1::resource::Resource as Wire;
        let wire = match resource {
            Resource::Region(region) => Wire::Region(v1::Region {
                name: region.name.to_string(),
                latitude_e6: region.latitude_e6,
                longitude_e6: region.longitude_e6,
                guards: texts(&region.guards),
                store: region.store.clone(),
                grace_seconds: region.grace_seconds,
            }),
            Resource::Zone(zone) => {
                Wire::Zone(v1::Zone { region: zone.region.to_string(), name: zone.name.to_string() })
            }
            Resource::Node(node) => Wire::Node((&**node).into()),
            Resource::Policy(policy) => Wire::Policy(v1::Policy {
                name: policy.name.to_string(),
                regions: policy.regions.as_deref().map(names),
                priority: match policy.priority {
                    Priority::Batch => v1::Priority::Batch,
                    Priority::Standard => v1::Priority::Standard,
                    Priority::Interactive => v1::Priority::Interactive,
                }
                .into(),
                resume: match policy.resume {
                    Resume::Exact => v1::Resume::Exact,
                    Resume::Approximate => v1::Resume::Approximate,
                    Resume::Off => v1::Resume::Off,
                }
                .into(),
                on_stale: match policy.on_stale {
                    OnStale::Floor => v1::OnStale::Floor,
                    OnStale::Hold => v1::OnStale::Hold,
                    OnStale::Open => v1::OnStale::Open,
                }
                .into(),
                near_limit: policy.near_limit.map(near_limit_wire),
                engine_priority: choice_wire(policy.engine_priority),
                prompt_cache: choice_wire(policy.prompt_cache),
                aliases: aliases_wire(&policy.aliases),
                keep_responses_seconds: policy.keep_responses_seconds,
                fallbacks: policy.fallbacks,
                engine_fields: policy.engine_fields,
                suspend_suspicious_keys: policy.suspend_suspicious_keys,
                cache_seconds: policy.cache_seconds,
                keep_files_seconds: policy.keep_files_seconds,
                scale_for_batches: policy.scale_for_batches,
                subjects_share: policy.subjects_share,
                live_tool_calls: policy.live_tool_calls,
                service_tiers: policy.service_tiers,
                embedder: policy.search.embedder.as_ref().map(ToString::to_string),
                reranker: policy.search.reranker.as_ref().map(ToString::to_string),
                transcripts: policy
                    .transcripts
                    .map(|it| v1::Transcripts { keep_seconds: it.keep_seconds, per_million: it.per_million }),
            }),
            Resource::Tenant(tenant) => Wire::Tenant(v1::Tenant {
                name: tenant.name.to_string(),
                policy: tenant.policy.as_ref().map(ToString::to_string),
                limits: limits_wire(&tenant.limits),
                model_limits: tenant
                    .model_limits
                    .iter()
                    .map(|(model, limits)| v1::ModelLimits {
                        model: model.to_string(),
                        limits: limits_wire(limits),
                    })
                    .collect(),
                models: tenant.models.as_deref().map(names),
                private_models: texts(&tenant.private_models),
                suspended: tenant.suspended,
                share_usage: tenant.share_usage,
                cache_generation: tenant.cache_generation,
                guards: texts(&tenant.guards),
                cancelled_batches: texts(&tenant.cancelled_batches),
                suspended_subjects: texts(&tenant.suspended_subjects),
                tools: texts(&tenant.tools),
            }),
            Resource::Key(key) => Wire::Key(v1::Key {
                id: key.id.to_string(),
                tenant: key.tenant.to_string(),
                hash: key.hash.as_bytes().to_vec().into(),
                expires_unix_ms: key.expires_unix_ms.at().map(|at| at.0),
                name: text(&key.name),
                models: key.models.as_deref().map(names),
                limits: limits_wire(&key.limits),
                networks: key.extras.networks.as_deref().map(names),
                former_hash: key
                    .extras
                    .rotation
                    .map(|it| it.former_hash.as_bytes().to_vec().into())
                    .unwrap_or_default(),
                overlap_until_unix_ms: key.extras.rotation.and_then(|it| Some(it.overlap_until_unix_ms?.0)),
                suspended: key.suspended,
            }),
            Resource::Model(model) => Wire::Model(v1::Model {
                name: model.name.to_string(),
                first_token_seconds: model.first_token_seconds,
                stall_seconds: model.stall_seconds,
                fallbacks: texts(&model.fallbacks),
                long_context: text(&model.long_context),
                private: model.private,
                batch_price_percent: model.batch_price_percent,
                provider_prices: model.provider_prices.iter().map(provider_price_wire).collect(),
                aliases: texts(&model.aliases),
                default_max_tokens: model.default_max_tokens,
                largest_max_tokens: model.largest_max_tokens,
                query_prefix: (*model.query_prefix).clone(),
                document_prefix: (*model.document_prefix).clone(),
            }),
            Resource::Version(version) => Wire::Version((&**version).into()),
            Resource::Split(split) => Wire::Split((&**split).into()),
            Resource::Rollout(rollout) => Wire::Rollout((&**rollout).into()),
            Resource::Freeze(Freeze { reason, until_unix_ms }) => {
                Wire::Freeze(v1::Freeze { reason: reason.clone(), until_unix_ms: until_unix_ms.0 })
            }
            Resource::Deployment(deployment) => Wire::Deployment((&**deployment).into()),
            Resource::Pool(pool) => Wire::Pool((&**pool).into()),
            Resource::Domain(it) => Wire::Domain((&**it).into()),
            Resource::Frontend(it) => Wire::Frontend((&**it).into()),
            Resource::DnsKey(it) => Wire::DnsKey((&**it).into()),
            Resource::Certificate(it) => Wire::Certificate((&**it).into()),
            Resource::Acme(it) => Wire::Acme((&**it).into()),
            Resource::Guard(it) => Wire::Guard((&**it).into()),
            Resource::Issuer(it) => Wire::Issuer((&**it).into()),
            Resource::Tool(it) => Wire::Tool((&**it).into()),
            Resource::FormerStore(it) => Wire::FormerStore(it.into()),
            Resource::Erasure(it) => Wire::Erasure((&**it).into()),
            Resource::Adoption(it) => Wire::Adoption(it.into()),
            Resource::GpuJob(it) => Wire::GpuJob((&**it).into()),
            Resource::Drain(drain) => Wire::Drain(v1::Drain {
                scope: drain.scope.to_string(),
                reason: drain.reason.clone(),
                until_unix_ms: drain.until_unix_ms.map(|at| at.0),
                pod: drain.pod,
            }),
        };
        Self { resource: Some(wire) }
    }
}

impl TryFrom<v1::Resource> for Resource {
    type Error = BadMessage;

    fn try_from(wire: v1::Resource) -> Result<Self, BadMessage> {
        use v1::resource::Resource as Wire;
        match required("resource", wire.resource)? {
            Wire::Region(region) => Ok(Self::Region(Region {
                name: parse("name", &region.name)?,
                latitude_e6: region.latitude_e6,
                longitude_e6: region.longitude_e6,
                guards: parse_all("guards", &region.guards)?.into(),
                store: region.store,
                grace_seconds: region.grace_seconds,
            })),
            Wire::Zone(zone) => Ok(Self::Zone(Zone {
                region: parse("region", &zone.region)?,
                name: parse("name", &zone.name)?,
            })),
            Wire::Node(node) => Ok(Self::Node(Box::new(node.try_into()?))),
            Wire::Policy(policy) => Ok(Self::Policy(Policy {
                name: parse("name", &policy.name)?,
                regions: policy
                    .regions
                    .map(|regions| parse_all("regions", &regions.names))
                    .transpose()?
                    .into(),
                priority: match v1::Priority::try_from(policy.priority) {
                    // Older peers do not set this field.
                    Ok(v1::Priority::Unspecified) => Priority::default(),
                    Ok(v1::Priority::Batch) => Priority::Batch,
                    Ok(v1::Priority::Standard) => Priority::Standard,
                    Ok(v1::Priority::Interactive) => Priority::Interactive,
                    Err(error) => return Err(BadMessage::malformed("priority", error)),
                },
                resume: match v1::Resume::try_from(policy.resume) {
                    Ok(v1::Resume::Unspecified) => Resume::default(),
                    Ok(v1::Resume::Exact) => Resume::Exact,
                    Ok(v1::Resume::Approximate) => Resume::Approximate,
                    Ok(v1::Resume::Off) => Resume::Off,
                    Err(error) => return Err(BadMessage::malformed("resume", error)),
                },
                on_stale: match v1::OnStale::try_from(policy.on_stale) {
                    Ok(v1::OnStale::Unspecified) => OnStale::default(),
                    Ok(v1::OnStale::Floor) => OnStale::Floor,
                    Ok(v1::OnStale::Hold) => OnStale::Hold,
                    Ok(v1::OnStale::Open) => OnStale::Open,
                    Err(error) => return Err(BadMessage::malformed("on_stale", error)),
                },
                near_limit: policy
                    .near_limit
                    .map(near_limit)
                    .transpose()
                    .map_err(|bad| bad.within("near_limit"))?,
                engine_priority: choice("engine_priority", policy.engine_priority)?,
                prompt_cache: choice("prompt_cache", policy.prompt_cache)?,
                aliases: aliases("aliases", &policy.aliases)?.into(),
                keep_responses_seconds: policy.keep_responses_seconds,
                fallbacks: policy.fallbacks,
                engine_fields: policy.engine_fields,
                suspend_suspicious_keys: policy.suspend_suspicious_keys,
                cache_seconds: policy.cache_seconds,
                keep_files_seconds: policy.keep_files_seconds,
                scale_for_batches: policy.scale_for_batches,
                subjects_share: policy.subjects_share,
                live_tool_calls: policy.live_tool_calls,
                service_tiers: policy.service_tiers,
                search: SearchModels {
                    embedder: optional("embedder", policy.embedder)?,
                    reranker: optional("reranker", policy.reranker)?,
                }
                .into(),
                transcripts: policy
                    .transcripts
                    .map(|it| Transcripts { keep_seconds: it.keep_seconds, per_million: it.per_million })
                    .into(),
            })),
            Wire::Tenant(tenant) => Ok(Self::Tenant(Tenant {
                name: parse("name", &tenant.name)?,
                policy: tenant.policy.map(|policy| parse("policy", &policy)).transpose()?,
                limits: limits(tenant.limits).into(),
                model_limits: model_limits(tenant.model_limits)?.into(),
                models: tenant.models.map(|models| parse_all("models", &models.names)).transpose()?.into(),
                private_models: parse_all("private_models", &tenant.private_models)?.into(),
                suspended: tenant.suspended,
                share_usage: tenant.share_usage,
                cache_generation: tenant.cache_generation,
                guards: parse_all("guards", &tenant.guards)?.into(),
                cancelled_batches: parse_all("cancelled_batches", &tenant.cancelled_batches)?.into(),
                suspended_subjects: parse_all("suspended_subjects", &tenant.suspended_subjects)?.into(),
                tools: parse_all("tools", &tenant.tools)?.into(),
            })),
            Wire::Key(key) => Ok(Self::Key(Key {
                id: parse("id", &key.id)?,
                tenant: parse("tenant", &key.tenant)?,
                name: optional("name", key.name)?.into(),
                hash: hash(&key.hash)?,
                expires_unix_ms: key.expires_unix_ms.map(UnixMs).into(),
                models: key.models.map(|models| parse_all("models", &models.names)).transpose()?.into(),
                limits: limits(key.limits).into(),
                extras: types::intent::KeyExtras {
                    networks: key.networks.map(|it| parse_all("networks", &it.names)).transpose()?,
                    rotation: rotation(&key.former_hash, key.overlap_until_unix_ms)?,
                }
                .into(),
                suspended: key.suspended,
            })),
            Wire::Model(model) => Ok(Self::Model(Box::new(Model {
                name: parse("name", &model.name)?,
                first_token_seconds: model.first_token_seconds,
                stall_seconds: model.stall_seconds,
                fallbacks: parse_all("fallbacks", &model.fallbacks)?.into(),
                long_context: optional("long_context", model.long_context)?,
                private: model.private,
                batch_price_percent: model.batch_price_percent,
                provider_prices: each("provider_prices", model.provider_prices, provider_price)?
                    .into_iter()
                    .collect::<BTreeMap<_, _>>()
                    .into(),
                aliases: parse_all("aliases", &model.aliases)?.into(),
                default_max_tokens: model.default_max_tokens,
                largest_max_tokens: model.largest_max_tokens,
                query_prefix: model.query_prefix.into(),
                document_prefix: model.document_prefix.into(),
            }))),
            Wire::Version(version) => Ok(Self::Version(Box::new(version.try_into()?))),
            Wire::Split(split) => Ok(Self::Split(Box::new(split.try_into()?))),
            Wire::Rollout(rollout) => Ok(Self::Rollout(Box::new(rollout.try_into()?))),
            Wire::Freeze(v1::Freeze { reason, until_unix_ms }) => {
                Ok(Self::Freeze(Freeze { reason, until_unix_ms: UnixMs(until_unix_ms) }))
            }
            Wire::Deployment(deployment) => Ok(Self::Deployment(Box::new(deployment.try_into()?))),
            Wire::Pool(pool) => Ok(Self::Pool(Box::new(pool.try_into()?))),
            Wire::Domain(it) => Ok(Self::Domain(Box::new(it.try_into()?))),
            Wire::Frontend(it) => Ok(Self::Frontend(Box::new(it.try_into()?))),
            Wire::DnsKey(it) => Ok(Self::DnsKey(Box::new(it.try_into()?))),
            Wire::Certificate(it) => Ok(Self::Certificate(Box::new(it.try_into()?))),
            Wire::Acme(it) => Ok(Self::Acme(Box::new(it.try_into()?))),
            Wire::Guard(it) => Ok(Self::Guard(Box::new(it.try_into()?))),
            Wire::Issuer(it) => Ok(Self::Issuer(Box::new(it.try_into()?))),
            Wire::Tool(it) => Ok(Self::Tool(Box::new(it.try_into()?))),
            Wire::FormerStore(it) => Ok(Self::FormerStore(it.try_into()?)),
            Wire::Erasure(it) => Ok(Self::Erasure(Box::new(it.try_into()?))),
            Wire::Adoption(it) => Ok(Self::Adoption(it.try_into()?)),
            Wire::GpuJob(it) => Ok(Self::GpuJob(Box::new(it.try_into()?))),
            Wire::Drain(drain) => Ok(Self::Drain(Drain {
                scope: parse("scope", &drain.scope)?,
                reason: drain.reason,
                until_unix_ms: drain.until_unix_ms.map(UnixMs),
                pod: drain.pod,
            })),
        }
    }
}

impl From<&Stored> for v1::Stored {
    fn from(stored: &Stored) -> Self {
        Self {
            resource: Some((&stored.resource).into()),
            revision: stored.revision.0,
            created_unix_ms: stored.created_unix_ms.0,
        }
    }
}

impl TryFrom<v1::Stored> for Stored {
    type Error = BadMessage;

    fn try_from(wire: v1::Stored) -> Result<Self, BadMessage> {
        Ok(Self {
            resource: required("resource", wire.resource)?.try_into()?,
            revision: Revision(wire.revision),
            created_unix_ms: UnixMs(wire.created_unix_ms),
        })
    }
}

/// The default takes no bytes, so voters that do not know the field compute the same checksum.
fn choice_wire<T: Default + PartialEq + Display>(choice: T) -> Option<String> {
    (choice != T::default()).then(|| choice.to_string())
}

fn choice<T: Default + FromStr<Err: Display>>(field: &str, wire: Option<String>) -> Result<T, BadMessage> {
    wire.map_or_else(|| Ok(T::default()), |text| parse(field, &text))
}

fn aliases_wire(aliases: &BTreeMap<impl Display, impl Display>) -> Vec<v1::Alias> {
    aliases.iter().map(|(from, to)| v1::Alias { from: from.to_string(), to: to.to_string() }).collect()
}

fn aliases<K: FromStr<Err: Display> + Ord, T: FromStr<Err: Display>>(
    field: &str,
    wire: &[v1::Alias],
) -> Result<BTreeMap<K, T>, BadMessage> {
    wire.iter().map(|alias| Ok((parse(field, &alias.from)?, parse(field, &alias.to)?))).collect()
}

/// Returns `None` if no limit is set, which saves the bytes of an empty message.
fn limits_wire(limits: &Limits) -> Option<v1::Limits> {
    (!limits.is_empty()).then_some(v1::Limits {
        requests_per_minute: limits.requests_per_minute,
        tokens_per_minute: limits.tokens_per_minute,
        tokens_per_day: limits.tokens_per_day,
        concurrent_requests: limits.concurrent_requests,
        budget_nanos_per_month: limits.budget_per_month.map(|money| money.0),
        burst_seconds: limits.burst_seconds,
        extra_budget_nanos: limits.extra_budget.map(|extra| extra.amount.0),
        extra_budget_month: limits.extra_budget.map_or(0, |extra| extra.month.0),
    })
}

fn limits(wire: Option<v1::Limits>) -> Limits {
    let wire = wire.unwrap_or_default();
    Limits {
        requests_per_minute: wire.requests_per_minute,
        tokens_per_minute: wire.tokens_per_minute,
        tokens_per_day: wire.tokens_per_day,
        concurrent_requests: wire.concurrent_requests,
        budget_per_month: wire.budget_nanos_per_month.map(Money),
        extra_budget: wire.extra_budget_nanos.map(|nanos| types::intent::ExtraBudget {
            month: types::Month(wire.extra_budget_month),
            amount: Money(nanos),
        }),
        burst_seconds: wire.burst_seconds,
    }
}

fn model_limits(wire: Vec<v1::ModelLimits>) -> Result<BTreeMap<ModelName, Limits>, BadMessage> {
    let mut all = BTreeMap::new();
    for (at, one) in wire.into_iter().enumerate() {
        let field = format!("model_limits[{at}]");
        let model = parse("model", &one.model).map_err(|bad| bad.within(&field))?;
        if all.insert(model, limits(one.limits)).is_some() {
            return Err(BadMessage::malformed(&field, format!("{} is listed twice", one.model)));
        }
    }
    Ok(all)
}

fn near_limit_wire(near: NearLimit) -> v1::NearLimit {
    use v1::near_limit::Action;
    let action = match near.action {
        NearAction::LowerClass => Action::LowerClass(true),
        NearAction::CapOutput { max_tokens } => Action::CapOutputTokens(max_tokens),
    };
    v1::NearLimit { from_percent: near.from_percent.into(), action: Some(action) }
}

fn near_limit(wire: v1::NearLimit) -> Result<NearLimit, BadMessage> {
    use v1::near_limit::Action;
    let percent = wire.from_percent;
    Ok(NearLimit {
        from_percent: percent.try_into().map_err(|_| {
            BadMessage::malformed("from_percent", format!("{percent} is not between 0 and {}", u8::MAX))
        })?,
        action: match required("action", wire.action)? {
            Action::LowerClass(true) => NearAction::LowerClass,
            Action::LowerClass(false) => {
                return Err(BadMessage::malformed("lower_class", "is true or left out"));
            }
            Action::CapOutputTokens(max_tokens) => NearAction::CapOutput { max_tokens },
        },
    })
}

fn rotation(former_hash: &[u8], until: Option<u64>) -> Result<Option<types::intent::Rotation>, BadMessage> {
    if former_hash.is_empty() {
        return Ok(None);
    }
    Ok(Some(types::intent::Rotation {
        former_hash: hash(former_hash)?,
        overlap_until_unix_ms: until.map(UnixMs),
    }))
}

fn hash(bytes: &[u8]) -> Result<KeyHash, BadMessage> {
    match bytes.try_into() {
        Ok(bytes) => Ok(KeyHash::from_bytes(bytes)),
        Err(_) if bytes.is_empty() => Err(BadMessage::missing("hash")),
        Err(_) => Err(BadMessage::malformed("hash", format!("has {} bytes, not 32", bytes.len()))),
    }
}

fn names<T: ToString>(names: &[T]) -> v1::Names {
    v1::Names { names: names.iter().map(ToString::to_string).collect() }
}

fn each<W, T>(
    field: &str,
    wire: Vec<W>,
    convert: impl Fn(W) -> Result<T, BadMessage>,
) -> Result<Vec<T>, BadMessage> {
    let one = |(at, wire)| convert(wire).map_err(|bad| bad.within(&format!("{field}[{at}]")));
    wire.into_iter().enumerate().map(one).collect()
}

fn optional<T: FromStr<Err: Display>>(field: &str, wire: Option<String>) -> Result<Option<T>, BadMessage> {
    wire.map(|text| parse(field, &text)).transpose()
}

fn short<T: TryFrom<u32>>(field: &str, number: u32) -> Result<T, BadMessage> {
    let most = (1u64 << (8 * size_of::<T>())) - 1;
    let too_large = |_| BadMessage::malformed(field, format!("{number} is not between 0 and {most}"));
    number.try_into().map_err(too_large)
}

fn text(value: &Option<impl ToString>) -> Option<String> {
    value.as_ref().map(ToString::to_string)
}

fn texts(values: &[impl ToString]) -> Vec<String> {
    values.iter().map(ToString::to_string).collect()
}

fn provider_price_wire((region, price): (&RegionName, &Price)) -> v1::ProviderPrice {
    v1::ProviderPrice { region: region.to_string(), price: Some(version::price_wire(*price)) }
}

fn provider_price(wire: v1::ProviderPrice) -> Result<(RegionName, Price), BadMessage> {
    Ok((parse("region", &wire.region)?, version::price(wire.price.unwrap_or_default())))
}
