//! What to say about a setting that the import does not read.

use crate::omission::Effect::{LeftOut, NotNeeded};
use crate::omission::{Effect, Reason};

/// `parent` is the key of the mapping that has `key`.
pub(crate) fn for_key(parent: &str, key: &str) -> (Effect, Reason) {
    if parent == "environment_variables" {
        let advice = "it is not copied; edges need only the keys of servers";
        return (LeftOut, Reason::NoCounterpart { advice });
    }
    let matches = |pattern: &str| match pattern.split_once('*') {
        Some((start, end)) => key.starts_with(start) && key.ends_with(end),
        None => key == pattern || pattern.split_once('.') == Some((parent, key)),
    };
    match ADVICE.iter().find(|(patterns, ..)| patterns.split(' ').any(matches)) {
        Some(&(_, effect, advice)) => (effect, Reason::NoCounterpart { advice }),
        None => (LeftOut, Reason::Unknown),
    }
}

/// Keys as `KEY`, `PARENT.KEY` or with one `*`. The first row that matches applies.
#[rustfmt::skip]
const ADVICE: &[(&str, Effect, &str)] = &[
    ("master_key", LeftOut, "create keys for clients with `rhumb key create`; operators have their own credentials"),
    ("database_url store_model_in_db", LeftOut, "the models, teams, keys and spend in LiteLLM's database are not imported"),
    ("database_* redis_* cache_params.type cache_params.host cache_params.port cache_params.password cache_params.url",
        NotNeeded, "Rhumb needs no database and no Redis"),
    ("drop_params modify_params", NotNeeded, "edges learn what a server rejects, and adapt requests"),
    ("num_retries max_retries retry_policy retry_after", NotNeeded, "edges retry at other servers"),
    ("allowed_fails* cooldown_time background_health_checks health_check_*",
        NotNeeded, "edges probe servers, and avoid those that fail"),
    ("routing_strategy routing_strategy_args", LeftOut, "edges choose a server by distance, load and cached prompts"),
    ("weight order", LeftOut, "all servers of a model share its requests; make a reserve a fallback model"),
    ("tags enable_tag_filtering", LeftOut, "requests are not routed by tags; give such servers a model of their own"),
    ("content_policy_fallbacks", LeftOut, "a request that a provider has filtered is not sent to another model"),
    ("guardrails prompt_injection_params", LeftOut, "nothing checks prompts until the tenant has a guard; see `rhumb guard`"),
    ("access_groups team_id", LeftOut, "every tenant may use the model; limit them with `rhumb tenant set --models`"),
    ("enable_jwt_auth litellm_jwtauth", LeftOut, "add the identity provider with `rhumb issuer`"),
    ("callbacks *_callback *_callbacks callback_settings alerting*",
        LeftOut, "Rhumb runs no callbacks; it has Prometheus metrics, OTLP traces and usage records"),
    ("set_verbose json_logs telemetry", NotNeeded, "it is about LiteLLM's own process"),
    ("*key_generate_params default_team_* *_internal_user_* max_end_user_budget general_settings.max_parallel_requests",
        LeftOut, "set limits with `rhumb tenant set` and `rhumb key set`"),
    ("litellm_params.max_budget litellm_params.budget_duration provider_budget_config",
        LeftOut, "servers have no budgets; give a model one with `rhumb tenant set --model`"),
    ("*headers organization", LeftOut, "edges send a server no headers of yours, only its key"),
    ("api_version", NotNeeded, "the OpenAI-compatible API takes no version"),
    ("azure_ad_token tenant_id client_id client_secret", LeftOut, "edges fetch no tokens; they send a fixed key"),
    ("ssl_verify", LeftOut, "edges always verify certificates"),
    ("litellm_params.max_tokens max_completion_tokens", LeftOut, "set it with `rhumb model set --default-max-tokens`"),
    ("temperature top_p top_k seed stop *_penalty reasoning_effort thinking extra_body response_format num_ctx keep_alive",
        LeftOut, "edges add no parameters to requests; clients must send them"),
    ("model_info.id model_info.mode model_info.description supports_* model_info.max_tokens max_input_tokens \
      max_output_tokens",
        NotNeeded, "Rhumb keeps no descriptions of models"),
    ("allowed_ips", LeftOut, "keys work from all addresses until you bind each with `rhumb key set --networks`"),
    ("input_cost_* output_cost_* cache_creation_*", LeftOut, "only the prices of input, cached and output tokens are imported"),
    ("base_model", LeftOut, "Rhumb has no table of prices"),
    ("mcp_servers pass_through_endpoints", LeftOut, "edges forward only requests to models"),
];
