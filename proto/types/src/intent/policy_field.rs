//! One row for each field of a [`Policy`].
//!
//! No column has a default, and [`Policy::sets`] names every field and variant, so a new one does not compile until
//! each is decided. Never add `..` or `_ =>`.

#![deny(clippy::wildcard_enum_match_arm)]

use super::older_edges::{EdgePrecaution, IGNORE, NO_TRANSCRIPTS, NO_VECTOR_STORES};
use super::resource::{Policy, Resume};
use super::treatment::{EnginePriority, NearAction, NearLimit, OnStale, PromptCache};
use crate::access::Role;
use crate::{ClusterVersion, Priority};

/// The fields of a policy, apart from its name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PolicyField {
    Regions,
    Priority,
    Resume,
    OnStale,
    NearLimit,
    Aliases,
    EnginePriority,
    PromptCache,
    KeepResponsesSeconds,
    Fallbacks,
    EngineFields,
    SuspendSuspiciousKeys,
    CacheSeconds,
    KeepFilesSeconds,
    ScaleForBatches,
    SubjectsShare,
    LiveToolCalls,
    ServiceTiers,
    Embedder,
    Reranker,
    Transcripts,
}

/// The row of one field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PolicyFieldRules {
    /// The oldest cluster version that can hold another value than the default.
    pub since: ClusterVersion,
    pub right: FieldRight,
    /// The roles that act on the field.
    pub read_by: &'static [Role],
    pub written_by: FieldWriter,
    /// What is done about edges from before `since`.
    pub older_edges: &'static [EdgePrecaution],
}

/// Whether another value than the default changes what a tenant may do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FieldRight {
    No,
    /// It can give the tenant more, so tenants must not choose it.
    Grants,
    /// It takes something away, so an edge must not ignore it.
    Restricts,
}

/// Who may change a field of a tenant or its policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FieldWriter {
    /// Only operators, and tokens that are not limited to some tenants.
    Operators,
    /// A token that is limited to some tenants may restore the default too.
    TenantsOnlyClear,
    /// Such a token may choose any value too.
    Tenants,
}

crate::text_enum! { PolicyField {
    Regions: "regions",
    Priority: "priority",
    Resume: "resume",
    OnStale: "on_stale",
    NearLimit: "near_limit",
    Aliases: "aliases",
    EnginePriority: "engine_priority",
    PromptCache: "prompt_cache",
    KeepResponsesSeconds: "keep_responses_seconds",
    Fallbacks: "fallbacks",
    EngineFields: "engine_fields",
    SuspendSuspiciousKeys: "suspend_suspicious_keys",
    CacheSeconds: "cache_seconds",
    KeepFilesSeconds: "keep_files_seconds",
    ScaleForBatches: "scale_for_batches",
    SubjectsShare: "subjects_share",
    LiveToolCalls: "live_tool_calls",
    ServiceTiers: "service_tiers",
    Embedder: "embedder",
    Reranker: "reranker",
    Transcripts: "transcripts",
} }

impl PolicyField {
    pub const fn rules(self) -> PolicyFieldRules {
        match self {
            Self::Regions => PolicyFieldRules {
                since: ClusterVersion::FIRST,
                right: FieldRight::Restricts,
                read_by: &[Role::Edge, Role::ControlPlane],
                written_by: FieldWriter::Tenants,
                older_edges: IGNORE,
            },
            Self::Priority => PolicyFieldRules {
                since: ClusterVersion::FIRST,
                right: FieldRight::Grants,
                read_by: &[Role::Edge],
                written_by: FieldWriter::Tenants,
                older_edges: IGNORE,
            },
            Self::Resume => PolicyFieldRules {
                since: ClusterVersion::FIRST,
                right: FieldRight::No,
                read_by: &[Role::Edge],
                written_by: FieldWriter::Tenants,
                older_edges: IGNORE,
            },
            Self::OnStale => PolicyFieldRules {
                since: ClusterVersion::FIRST,
                right: FieldRight::Grants,
                read_by: &[Role::Edge],
                written_by: FieldWriter::Tenants,
                older_edges: IGNORE,
            },
            Self::NearLimit => PolicyFieldRules {
                since: ClusterVersion::FIRST,
                right: FieldRight::No,
                read_by: &[Role::Edge],
                written_by: FieldWriter::Tenants,
                older_edges: IGNORE,
            },
            Self::Aliases => PolicyFieldRules {
                since: ClusterVersion::ADAPTS_REQUESTS,
                right: FieldRight::No,
                read_by: &[Role::Edge],
                written_by: FieldWriter::Tenants,
                older_edges: IGNORE,
            },
            Self::EnginePriority => PolicyFieldRules {
                since: ClusterVersion::ADAPTS_REQUESTS,
                right: FieldRight::Grants,
                read_by: &[Role::Edge],
                written_by: FieldWriter::Tenants,
                older_edges: IGNORE,
            },
            Self::PromptCache => PolicyFieldRules {
                since: ClusterVersion::ADAPTS_REQUESTS,
                right: FieldRight::Grants,
                read_by: &[Role::Edge],
                written_by: FieldWriter::Tenants,
                older_edges: IGNORE,
            },
            Self::KeepResponsesSeconds => PolicyFieldRules {
                since: ClusterVersion::KEEPS_RESPONSES,
                right: FieldRight::Grants,
                read_by: &[Role::Edge, Role::ControlPlane],
                written_by: FieldWriter::Tenants,
                older_edges: IGNORE,
            },
            Self::Fallbacks => PolicyFieldRules {
                since: ClusterVersion::ROLLS_OUT,
                right: FieldRight::No,
                read_by: &[Role::Edge],
                written_by: FieldWriter::Tenants,
                older_edges: IGNORE,
            },
            Self::EngineFields => PolicyFieldRules {
                since: ClusterVersion::TRUSTS_ROUTERS,
                right: FieldRight::Grants,
                read_by: &[Role::Edge],
                // `lora_path` reaches any adapter of a server, private or not.
                written_by: FieldWriter::TenantsOnlyClear,
                older_edges: IGNORE,
            },
            Self::SuspendSuspiciousKeys => PolicyFieldRules {
                since: ClusterVersion::RESTRICTS_KEYS,
                right: FieldRight::Restricts,
                read_by: &[Role::ControlPlane],
                written_by: FieldWriter::Operators,
                older_edges: IGNORE,
            },
            Self::CacheSeconds => PolicyFieldRules {
                since: ClusterVersion::CACHES,
                right: FieldRight::Grants,
                read_by: &[Role::Edge],
                // Hits are free.
                written_by: FieldWriter::Operators,
                older_edges: IGNORE,
            },
            Self::KeepFilesSeconds => PolicyFieldRules {
                since: ClusterVersion::RUNS_BATCHES,
                right: FieldRight::Grants,
                read_by: &[Role::Edge],
                written_by: FieldWriter::Operators,
                older_edges: IGNORE,
            },
            Self::ScaleForBatches => PolicyFieldRules {
                since: ClusterVersion::RUNS_BATCHES,
                right: FieldRight::Grants,
                read_by: &[Role::Edge],
                written_by: FieldWriter::Operators,
                older_edges: IGNORE,
            },
            Self::SubjectsShare => PolicyFieldRules {
                since: ClusterVersion::GOVERNS_SUBJECTS,
                right: FieldRight::Grants,
                read_by: &[Role::Edge],
                written_by: FieldWriter::Operators,
                // Their subjects always share.
                older_edges: IGNORE,
            },
            Self::LiveToolCalls => PolicyFieldRules {
                since: ClusterVersion::HOLDS_TOOL_CALLS,
                right: FieldRight::No,
                read_by: &[Role::Edge],
                written_by: FieldWriter::Tenants,
                // They never hold a call.
                older_edges: IGNORE,
            },
            Self::ServiceTiers => PolicyFieldRules {
                since: ClusterVersion::RESERVES,
                right: FieldRight::Grants,
                read_by: &[Role::Edge],
                // `flex` costs less.
                written_by: FieldWriter::Operators,
                // Their responses name no tier, and cost the usual price.
                older_edges: IGNORE,
            },
            Self::Embedder => PolicyFieldRules {
                since: ClusterVersion::SEARCHES_FILES,
                right: FieldRight::Grants,
                read_by: &[Role::Edge],
                written_by: FieldWriter::Operators,
                // They would report an erasure as done, and leave its vector stores.
                older_edges: NO_VECTOR_STORES,
            },
            Self::Reranker => PolicyFieldRules {
                since: ClusterVersion::SEARCHES_FILES,
                right: FieldRight::No,
                read_by: &[Role::Edge],
                written_by: FieldWriter::Operators,
                older_edges: IGNORE,
            },
            Self::Transcripts => PolicyFieldRules {
                since: ClusterVersion::KEEPS_TRANSCRIPTS,
                right: FieldRight::Grants,
                read_by: &[Role::Edge],
                // Any operator may end them. Voters ask for an admin if a write keeps more.
                written_by: FieldWriter::Operators,
                // They would report an erasure as done, and leave its transcripts.
                older_edges: NO_TRANSCRIPTS,
            },
        }
    }
}

impl Policy {
    /// Whether the field has another value than its default.
    pub fn sets(&self, field: PolicyField) -> bool {
        // A new variant needs a cluster version too, so the patterns name them all.
        let Self {
            name: _,
            regions,
            priority: priority @ (Priority::Batch | Priority::Standard | Priority::Interactive),
            resume: resume @ (Resume::Exact | Resume::Approximate | Resume::Off),
            on_stale: on_stale @ (OnStale::Floor | OnStale::Hold | OnStale::Open),
            near_limit:
                near_limit @ (None
                | Some(NearLimit {
                    from_percent: _,
                    action: NearAction::LowerClass | NearAction::CapOutput { max_tokens: _ },
                })),
            engine_priority:
                engine_priority @ (EnginePriority::Omit | EnginePriority::Class | EnginePriority::Client),
            prompt_cache: prompt_cache @ (PromptCache::Tenant | PromptCache::Shared),
            aliases,
            keep_responses_seconds,
            fallbacks,
            engine_fields,
            suspend_suspicious_keys,
            cache_seconds,
            keep_files_seconds,
            scale_for_batches,
            subjects_share,
            live_tool_calls,
            service_tiers,
            search,
            transcripts,
        } = self;
        match field {
            PolicyField::Regions => regions.is_some(),
            PolicyField::Priority => *priority != Priority::default(),
            PolicyField::Resume => *resume != Resume::default(),
            PolicyField::OnStale => *on_stale != OnStale::default(),
            PolicyField::NearLimit => near_limit.is_some(),
            PolicyField::Aliases => !aliases.is_empty(),
            PolicyField::EnginePriority => *engine_priority != EnginePriority::default(),
            PolicyField::PromptCache => *prompt_cache != PromptCache::default(),
            PolicyField::KeepResponsesSeconds => keep_responses_seconds.is_some(),
            PolicyField::Fallbacks => *fallbacks,
            PolicyField::EngineFields => *engine_fields,
            PolicyField::SuspendSuspiciousKeys => *suspend_suspicious_keys,
            PolicyField::CacheSeconds => cache_seconds.is_some(),
            PolicyField::KeepFilesSeconds => keep_files_seconds.is_some(),
            PolicyField::ScaleForBatches => *scale_for_batches,
            PolicyField::SubjectsShare => *subjects_share,
            PolicyField::LiveToolCalls => *live_tool_calls,
            PolicyField::ServiceTiers => *service_tiers,
            PolicyField::Embedder => search.embedder.is_some(),
            PolicyField::Reranker => search.reranker.is_some(),
            PolicyField::Transcripts => transcripts.is_some(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::intent::Resource;
    use serde_json::{Value, json};
    use std::collections::BTreeSet;

    /// Another value than the default, and the cluster version that was released with the field.
    fn sample(field: PolicyField) -> (Value, u32) {
        match field {
            PolicyField::Regions => (json!(["a"]), 1),
            PolicyField::Priority => (json!("batch"), 1),
            PolicyField::Resume => (json!("off"), 1),
            PolicyField::OnStale => (json!("open"), 1),
            PolicyField::NearLimit => (json!({"from_percent": 80, "action": "lower-class"}), 1),
            PolicyField::Aliases => (json!({"a": "m"}), 3),
            PolicyField::EnginePriority => (json!("class"), 3),
            PolicyField::PromptCache => (json!("shared"), 3),
            PolicyField::KeepResponsesSeconds => (json!(1), 4),
            PolicyField::Fallbacks => (json!(true), 8),
            PolicyField::EngineFields => (json!(true), 12),
            PolicyField::SuspendSuspiciousKeys => (json!(true), 17),
            PolicyField::CacheSeconds => (json!(1), 18),
            PolicyField::KeepFilesSeconds => (json!(1), 19),
            PolicyField::ScaleForBatches => (json!(true), 19),
            PolicyField::SubjectsShare => (json!(true), 23),
            PolicyField::LiveToolCalls => (json!(true), 27),
            PolicyField::ServiceTiers => (json!(true), 31),
            PolicyField::Embedder | PolicyField::Reranker => (json!("m"), 33),
            PolicyField::Transcripts => (json!({"keep_seconds": 1}), 34),
        }
    }

    #[test]
    fn every_field_of_a_policy_has_a_row() {
        let schema = schemars::schema_for!(Policy);
        let fields = schema.get("properties").unwrap().as_object().unwrap().keys().map(String::as_str);
        let declared = PolicyField::ALL.map(PolicyField::as_str).into_iter().chain(["name"]);
        assert_eq!(BTreeSet::from_iter(fields), BTreeSet::from_iter(declared));
    }

    #[test]
    fn each_field_is_set_alone_and_needs_its_version() {
        for field in PolicyField::ALL {
            let (value, version) = sample(field);
            let policy: Policy = serde_json::from_value(json!({"name": "p", field.as_str(): value})).unwrap();
            let set = Vec::from_iter(PolicyField::ALL.into_iter().filter(|each| policy.sets(*each)));
            assert_eq!(set, [field]);
            assert_eq!(Resource::Policy(policy).since().version.number(), version, "{field}");
        }
    }

    /// Released tokens can choose these few, so they stay open. The list must never grow.
    #[test]
    fn no_further_right_is_open_to_tenants() {
        let is_open_right = |field: &PolicyField| {
            field.rules().right != FieldRight::No && field.rules().written_by == FieldWriter::Tenants
        };
        let open =
            Vec::from_iter(PolicyField::ALL.into_iter().filter(is_open_right).map(PolicyField::as_str));
        let released =
            ["regions", "priority", "on_stale", "engine_priority", "prompt_cache", "keep_responses_seconds"];
        assert_eq!(open, released);
    }

    #[test]
    fn no_restriction_is_ignored_by_older_edges_or_cleared_by_tenants() {
        for field in PolicyField::ALL.into_iter().filter(|it| it.rules().right == FieldRight::Restricts) {
            let PolicyFieldRules { since, read_by, written_by, older_edges, right: _ } = field.rules();
            let can_be_unknown = since > ClusterVersion::FIRST && read_by.contains(&Role::Edge);
            assert!(!can_be_unknown || older_edges.contains(&EdgePrecaution::BarKeys), "{field}");
            assert_ne!(written_by, FieldWriter::TenantsOnlyClear, "{field}");
        }
    }
}
