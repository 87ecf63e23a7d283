//! Which fields a change of a tenant gives, and whether a token that is limited to some tenants may give them.

#![deny(clippy::wildcard_enum_match_arm)]

use super::TenantChange;
use crate::limits::LimitsChange;
use types::intent::{FieldWriter, Policy, PolicyField};

/// The fields that one change gives.
struct Given {
    /// The fields of the tenant itself that only operators may write.
    for_operators: Vec<&'static str>,
    policy: Vec<PolicyField>,
}

impl TenantChange {
    /// The first field with which a tenant could give itself what its operator has kept from it.
    pub fn operators_field(&self) -> Option<&'static str> {
        let Given { for_operators, policy } = self.given();
        let changed = self.apply_to_policy(Policy::named("any".parse().expect("the name fits its pattern")));
        let is_closed = |field: &PolicyField| match field.rules().written_by {
            FieldWriter::Operators => true,
            FieldWriter::TenantsOnlyClear => changed.sets(*field),
            FieldWriter::Tenants => false,
        };
        for_operators.into_iter().chain(policy.into_iter().filter(is_closed).map(PolicyField::as_str)).next()
    }

    pub(super) fn changes_policy(&self) -> bool {
        !self.given().policy.is_empty()
    }

    /// The pattern has no `..`, so a new field does not compile until it has its writers.
    fn given(&self) -> Given {
        let Self {
            limits,
            model_limits,
            models,
            private_models,
            suspended,
            suspend_subject,
            unsuspend_subject,
            share_usage,
            guards,
            tools,
            clear_cache,
            cancel_batch,
            policy,
            regions,
            priority,
            resume,
            on_stale,
            near_limit,
            aliases,
            engine_priority,
            prompt_cache,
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
            embedder,
            reranker,
            transcripts,
        } = self;
        let tenant_fields = [
            // A tenant could name the policy of another one.
            ("policy", policy.is_some(), FieldWriter::Operators),
            ("models", models.is_some(), FieldWriter::Operators),
            ("private_models", private_models.is_some(), FieldWriter::Operators),
            ("guards", guards.is_some(), FieldWriter::Operators),
            ("tools", tools.is_some(), FieldWriter::Operators),
            ("suspended", suspended.is_some(), FieldWriter::Operators),
            ("suspend_subject", suspend_subject.is_some(), FieldWriter::Operators),
            ("unsuspend_subject", unsuspend_subject.is_some(), FieldWriter::Operators),
            ("share_usage", share_usage.is_some(), FieldWriter::Operators),
            ("limits", *limits != LimitsChange::default(), FieldWriter::Tenants),
            ("model_limits", model_limits.is_some(), FieldWriter::Tenants),
            ("clear_cache", *clear_cache, FieldWriter::Tenants),
            ("cancel_batch", cancel_batch.is_some(), FieldWriter::Tenants),
        ];
        let closed =
            tenant_fields.into_iter().filter(|(_, is_given, by)| *is_given && *by != FieldWriter::Tenants);
        let is_given = |field: &PolicyField| match field {
            PolicyField::Regions => regions.is_some(),
            PolicyField::Priority => priority.is_some(),
            PolicyField::Resume => resume.is_some(),
            PolicyField::OnStale => on_stale.is_some(),
            PolicyField::NearLimit => near_limit.is_some(),
            PolicyField::Aliases => aliases.is_some(),
            PolicyField::EnginePriority => engine_priority.is_some(),
            PolicyField::PromptCache => prompt_cache.is_some(),
            PolicyField::KeepResponsesSeconds => keep_responses_seconds.is_some(),
            PolicyField::Fallbacks => fallbacks.is_some(),
            PolicyField::EngineFields => engine_fields.is_some(),
            PolicyField::SuspendSuspiciousKeys => suspend_suspicious_keys.is_some(),
            PolicyField::CacheSeconds => cache_seconds.is_some(),
            PolicyField::KeepFilesSeconds => keep_files_seconds.is_some(),
            PolicyField::ScaleForBatches => scale_for_batches.is_some(),
            PolicyField::SubjectsShare => subjects_share.is_some(),
            PolicyField::LiveToolCalls => live_tool_calls.is_some(),
            PolicyField::ServiceTiers => service_tiers.is_some(),
            PolicyField::Embedder => embedder.is_some(),
            PolicyField::Reranker => reranker.is_some(),
            PolicyField::Transcripts => transcripts.is_some(),
        };
        Given {
            for_operators: closed.map(|(field, ..)| field).collect(),
            policy: PolicyField::ALL.into_iter().filter(is_given).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, from_value, json};

    fn closed(field: &str, value: Value) -> Option<&'static str> {
        from_value::<TenantChange>(json!({field: value})).unwrap().operators_field()
    }

    /// The list is what released tokens could write, and what is no right. Any other field must be closed, also a later one.
    #[test]
    fn a_field_is_closed_to_tenants_unless_it_is_listed_here() {
        let open = "aliases cancel_batch clear_cache engine_fields engine_priority fallbacks keep_responses_seconds \
                    limits live_tool_calls model_limits near_limit on_stale priority prompt_cache regions resume";
        let schema = schemars::schema_for!(TenantChange);
        for field in schema.get("properties").unwrap().as_object().unwrap().keys() {
            let value = match field.as_str() {
                "clear_cache" => json!(true),
                "suspend_subject" | "unsuspend_subject" => json!("0".repeat(32)),
                _ => Value::Null,
            };
            let is_open = open.split(' ').any(|it| it == field);
            assert_eq!(closed(field, value), if is_open { None } else { Some(field.as_str()) }, "{field}");
        }
    }

    #[test]
    fn a_tenant_can_give_up_engine_fields_but_not_take_them() {
        assert_eq!(closed("engine_fields", json!(false)), None);
        assert_eq!(closed("engine_fields", json!(true)), Some("engine_fields"));
    }

    #[test]
    fn each_field_of_a_policy_counts_as_itself() {
        for field in PolicyField::ALL {
            let change: TenantChange = from_value(json!({field.as_str(): null})).unwrap();
            assert_eq!(change.given().policy, [field]);
        }
    }
}
